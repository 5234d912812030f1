//! The components that take part in a span. They are the candidates for the origin of a fault.

use skein_traceql::Kind;

use crate::{
    answers::OriginType,
    labels::Label,
    visits::{Role, Visits},
};

/// Of two components that explain the same symptoms, the earlier class is the origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Class {
    Version,
    Pod,
    /// A service as the sender of calls that get no answer.
    Caller,
    Database,
    Host,
    Queue,
    /// A service whose address a call names, if no server span shows it.
    Callee,
    /// A callee that an error message names.
    Mentioned,
    Node,
    Zone,
}

const CLASSES: [Class; 10] = [
    Class::Version,
    Class::Pod,
    Class::Caller,
    Class::Database,
    Class::Host,
    Class::Queue,
    Class::Callee,
    Class::Mentioned,
    Class::Node,
    Class::Zone,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Component<'a> {
    pub(crate) class: Class,
    pub(crate) name: &'a str,
    /// The service that it belongs to. None if services share it.
    pub(crate) service: Option<&'a str>,
}

impl Class {
    pub(crate) fn origin_type(self) -> OriginType {
        match self {
            Self::Version => OriginType::Version,
            Self::Pod => OriginType::Pod,
            Self::Caller | Self::Callee | Self::Mentioned => OriginType::Service,
            Self::Database => OriginType::Database,
            Self::Host => OriginType::Host,
            Self::Queue => OriginType::Queue,
            Self::Node => OriginType::Node,
            Self::Zone => OriginType::Zone,
        }
    }

    /// Returns the component of this class that a span names.
    pub(crate) fn of<'a>(self, visits: &Visits<'a>, node: usize) -> Option<Component<'a>> {
        let (row, own) = (visits.forest.nodes[node].row, visits.forest.service(node));
        let label = |label: Label| visits.label(node, label);
        let is_external =
            visits.roles[node] == Role::Work && matches!(row.kind, Kind::Client | Kind::Producer);
        let target = || visits.targets[node].filter(|it| it.class == self).map(|it| it.name);
        let (name, service) = match self {
            Self::Version => (label(Label::Version)?, Some(own)),
            Self::Pod => (label(Label::Pod)?, Some(own)),
            Self::Node => (label(Label::Node)?, None),
            Self::Zone => (label(Label::Zone)?, None),
            Self::Queue => (label(Label::Queue)?, None),
            Self::Caller if is_external || visits.roles[node] == Role::Unanswered => {
                (own, Some(own))
            }
            Self::Database | Self::Host => (target()?, None),
            Self::Callee => (target()?, target()),
            Self::Mentioned if row.failed && visits.roles[node] == Role::Work => {
                let callees = visits.callees.get(own)?;
                let is_boundary = |it: char| !it.is_alphanumeric() && it != '-' && it != '_';
                let mut words = label(Label::Reason)?.split(is_boundary);
                let callee = words.find(|&word| word != own && callees.contains(word))?;
                (callee, Some(callee))
            }
            _ => return None,
        };
        Some(Component { class: self, name, service })
    }
}

impl<'a> Component<'a> {
    /// Returns the distinct components that take part in a span.
    pub(crate) fn all(visits: &Visits<'a>, node: usize) -> Vec<Self> {
        let mut all = Vec::new();
        for end in ends(visits, node) {
            all.extend(CLASSES.iter().filter_map(|class| class.of(visits, end)));
        }
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Returns the end of a span at which this component takes part.
    pub(crate) fn end_in(self, visits: &Visits<'a>, node: usize) -> Option<usize> {
        ends(visits, node).find(|&end| self.class.of(visits, end) == Some(self))
    }
}

/// Returns a span and, for a client span, its server span: either side may cause a slow call.
pub(crate) fn ends(visits: &Visits<'_>, node: usize) -> std::ops::Range<usize> {
    node..node + 1 + usize::from(visits.roles[node] == Role::Client)
}
