//! `attr('key')` and `attr_list('key')`: any attribute, as a text or as a list of texts.
//! `failure('part')` and `call_target('part')`: why a span failed, and what it calls. A call with a
//! constant argument is replaced by a column before the statement is planned. The functions only report
//! an error for other calls, and appear in lists of functions.

use arrow::datatypes::DataType;
use datafusion::{
    common::{Result, plan_err},
    logical_expr::{
        ColumnarValue, Documentation, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
        Volatility,
    },
    sql::{parser::Statement, sqlparser::ast},
};
use skein_eval::needs::FieldLevel;

use crate::{
    columns::{Content, FailurePart, SqlType, TargetPart},
    dialect::selects_of,
    system::documentation,
    walk,
};

const FAILURE: &str = "failure";
const CALL_TARGET: &str = "call_target";
/// The names of the functions, with the types of their results.
const FUNCTIONS: [(&str, SqlType); 4] = [
    ("attr", SqlType::Text),
    ("attr_list", SqlType::TextList),
    (FAILURE, SqlType::Text),
    (CALL_TARGET, SqlType::Text),
];

/// A call with a constant key.
#[derive(Debug, PartialEq)]
pub(crate) struct AttrCall {
    function: &'static str,
    pub(crate) kind: SqlType,
    pub(crate) key: String,
    /// Whether the column belongs to the tables of spans, to `events` or to `links`.
    pub(crate) level: FieldLevel,
    /// Set if the key names no attribute, but a part of what the function derives from several.
    pub(crate) derived: Option<Content>,
}

impl AttrCall {
    fn of(expr: &ast::Expr, level: FieldLevel) -> Option<Self> {
        let ast::Expr::Function(call) = expr else { return None };
        let name = call.name.to_string();
        let (function, kind) =
            FUNCTIONS.into_iter().find(|(function, _)| name.eq_ignore_ascii_case(function))?;
        let ast::FunctionArguments::List(arguments) = &call.args else { return None };
        match arguments.args.as_slice() {
            [ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(ast::Expr::Value(value)))] => {
                let key = value.value.clone().into_string()?;
                let derived = match function {
                    FAILURE => Some(Content::Failure(FailurePart::named(&key)?)),
                    CALL_TARGET => Some(Content::Target(TargetPart::named(&key)?)),
                    _ => None,
                };
                let level = if derived.is_some() { FieldLevel::Span } else { level };
                Some(Self { function, kind, key, level, derived })
            }
            _ => None,
        }
    }

    /// Returns the name of the column that stands for the call.
    pub(crate) fn column_name(&self) -> String {
        format!("{}({})", self.function, self.key)
    }
}

/// Replaces each call with a constant key by a column, and returns the distinct calls. The scan can
/// then read these attributes and use filters on them, as for any other column.
pub(crate) fn calls_as_columns(statement: &mut Statement) -> Vec<AttrCall> {
    let mut calls = Vec::new();
    if let Statement::Explain(explained) = statement {
        return calls_as_columns(&mut explained.statement);
    }
    let Statement::Statement(statement) = statement else { return calls };
    let mut replace = |expr: &mut ast::Expr, level| {
        if let Some(call) = AttrCall::of(expr, level) {
            *expr = ast::Expr::Identifier(ast::Ident::with_quote('"', call.column_name()));
            if !calls.contains(&call) {
                calls.push(call);
            }
        }
    };
    walk::change_queries(statement, &mut |query| {
        for select in selects_of(&mut query.body) {
            let Some(level) = nested_level(select) else { continue };
            let mut replace = |expr: &mut ast::Expr| {
                replace(expr, level);
                Ok(())
            };
            let _ = walk::change_own_expressions(select, &mut replace);
            let _ = walk::change_own_expressions(&mut query.order_by, &mut replace);
        }
    });
    walk::change_expressions(statement, &mut |expr| replace(expr, FieldLevel::Span));
    calls
}

/// Returns the level of `events` or `links`, if that is the only table of `select`.
fn nested_level(select: &ast::Select) -> Option<FieldLevel> {
    let [ast::TableWithJoins { relation: ast::TableFactor::Table { name, .. }, joins }] =
        &select.from[..]
    else {
        return None;
    };
    match name.0.last()?.as_ident()?.value.to_lowercase().as_str() {
        "events" if joins.is_empty() => Some(FieldLevel::Event),
        "links" if joins.is_empty() => Some(FieldLevel::Link),
        _ => None,
    }
}

/// Returns the functions.
pub(super) fn functions() -> [ScalarUDF; 4] {
    FUNCTIONS.map(|(name, kind)| {
        ScalarUDF::new_from_impl(AttrFunction {
            name,
            result: kind.data_type(),
            signature: Signature::exact(vec![DataType::Utf8], Volatility::Immutable),
            documentation: documentation(name),
        })
    })
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct AttrFunction {
    name: &'static str,
    result: DataType,
    signature: Signature,
    documentation: Option<Documentation>,
}

impl ScalarUDFImpl for AttrFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.result.clone())
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match self.name {
            FAILURE => plan_err!("{}", FailurePart::USAGE),
            CALL_TARGET => plan_err!("{}", TargetPart::USAGE),
            name => plan_err!(
                "{name}() takes one key as a string in single quotes, and reads that attribute from \
                 the spans of the queried table"
            ),
        }
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.documentation.as_ref()
    }
}
