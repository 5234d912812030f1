//! The owners of attributes.

/// The part of a request that an attribute belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Scope {
    Resource,
    Instrumentation,
    Span,
    Event,
    Link,
}

impl Scope {
    const ALL: [Self; 5] =
        [Self::Resource, Self::Instrumentation, Self::Span, Self::Event, Self::Link];

    /// Returns what TraceQL writes before a key.
    pub(crate) fn prefix(self) -> &'static str {
        match self {
            Self::Resource => "resource.",
            Self::Instrumentation => "instrumentation.",
            Self::Span => "span.",
            Self::Event => "event.",
            Self::Link => "link.",
        }
    }

    /// Returns the number of the field that has the attributes in the OTLP message.
    pub(crate) fn field(self) -> u32 {
        match self {
            Self::Resource => 1,
            Self::Instrumentation | Self::Event => 3,
            Self::Span => 9,
            Self::Link => 4,
        }
    }

    /// Splits a name such as `span.http.url`. Returns None if it has no scope.
    pub(crate) fn split(name: &str) -> Option<(Self, &str)> {
        Self::ALL.into_iter().find_map(|scope| Some((scope, name.strip_prefix(scope.prefix())?)))
    }
}
