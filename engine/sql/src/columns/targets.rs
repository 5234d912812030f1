//! The columns behind `call_target('part')`: the server that each client span calls.

use std::sync::Arc;

use arrow::array::{ArrayRef, StringViewBuilder};
use serde::{Deserialize, Serialize};
use skein_base::{
    conventions::{PORT, TARGET, TargetForm},
    error::Result,
};
use skein_eval::{ColumnNeeds, Frame};
use skein_source::SourceRef;
use skein_spans::value::Value;
use skein_traceql::{AttributeScope, FieldRef, Intrinsic, Kind, escaped, quoted};

use super::{
    Selection,
    attribute_texts::{Attributes, any_equal, field},
};

const KIND: FieldRef = FieldRef::Intrinsic(Intrinsic::Kind);

/// The argument of `call_target()`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TargetPart {
    /// The host, the service or the database system.
    Name,
    /// The TraceQL condition for the spans that name their target in the same way.
    Condition,
    /// The port, if an attribute of its own has it.
    Port,
    /// The TraceQL condition for the spans with this port.
    PortCondition,
}

impl TargetPart {
    /// The advice for a call with another argument.
    pub(crate) const USAGE: &'static str =
        "call_target() takes one of 'name', 'condition', 'port' and 'port_condition'";

    pub(crate) fn named(name: &str) -> Option<Self> {
        Some(match name {
            "name" => Self::Name,
            "condition" => Self::Condition,
            "port" => Self::Port,
            "port_condition" => Self::PortCondition,
            _ => return None,
        })
    }

    fn keys(self) -> Vec<&'static str> {
        match self {
            Self::Name | Self::Condition => TARGET.map(|(key, _)| key).to_vec(),
            Self::Port | Self::PortCondition => PORT.to_vec(),
        }
    }

    pub(super) fn add_needs(self, needs: &mut ColumnNeeds, source: &SourceRef) {
        needs.add_field(&KIND, source);
        for key in self.keys() {
            needs.add_field(&field(AttributeScope::Span, key), source);
        }
    }

    /// Returns this part of each selected span, or null if it is no client span. Errors: those of
    /// [`Frame::vector`].
    pub(super) fn values(self, frame: &Frame, selection: &Selection) -> Result<ArrayRef> {
        let kinds = frame.vector(&KIND)?;
        let attributes = Attributes::of(frame, AttributeScope::Span, self.keys())?;
        let rows = selection.rows(frame.len());
        let mut texts = StringViewBuilder::with_capacity(rows.len());
        for row in rows.values().iter().map(|&row| row as usize) {
            if kinds.get(row) == Value::Kind(Kind::Client) {
                texts.append_option(self.text(&attributes, row));
            } else {
                texts.append_null();
            }
        }
        Ok(Arc::new(texts.finish()))
    }

    fn text(self, attributes: &Attributes, row: usize) -> Option<String> {
        let port = || PORT.into_iter().find_map(|key| attributes.text(key, row));
        let target = || {
            TARGET.into_iter().find_map(|(key, form)| {
                let value = attributes.text(key, row)?;
                let name = form.name(&value)?.to_owned();
                Some((key, form, name))
            })
        };
        match self {
            Self::Name => target().map(|(_, _, name)| name),
            Self::Condition => target().map(|(key, form, name)| target_condition(key, form, &name)),
            Self::Port => port(),
            Self::PortCondition => port().map(|port| any_equal(&PORT, &port)),
        }
    }
}

/// Returns the TraceQL for the spans whose attribute `key` names the target `name`.
pub(crate) fn target_condition(key: &str, form: TargetForm, name: &str) -> String {
    if form == TargetForm::Url {
        let pattern = format!("[^/]*//([^/]*@)?{}([/?#].*)?", escaped(name));
        return format!("span.{key} =~ {}", quoted(&pattern));
    }
    format!("span.{key} = {}", quoted(name))
}
