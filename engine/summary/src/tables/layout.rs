//! The dimensions and resolutions of the tables. A key without a dimension of its set means that the
//! spans lack the attribute. So any change here needs a new
//! [`Tables::VERSION`](skein_catalog::manifest::Tables::VERSION).

use std::fmt;

use skein_base::conventions;

pub(super) const RESOURCE: &str = "resource.";
pub(super) const SPAN: &str = "span.";
pub(super) const SERVICE: &str = "resource.service.name";
pub(super) const NAME: &str = "name";
pub(super) const KIND: &str = "kind";
pub(super) const STATUS: &str = "status";
/// `nestedSetParent`: -1 for a root span, and 0 for all others.
pub(super) const PARENT: &str = "parent";

/// The dimensions of [`DimensionSet::Names`].
pub(super) const NAME_DIMENSIONS: [&str; 5] = [SERVICE, NAME, KIND, STATUS, PARENT];

// Only the span table has these dimensions.
pub(super) const DURATION: &str = "duration";
pub(super) const STATUS_MESSAGE: &str = "statusMessage";
pub(super) const INSTRUMENTATION: &str = "instrumentation";
pub(super) const SCOPE_NAME: &str = "instrumentation:name";
pub(super) const SCOPE_VERSION: &str = "instrumentation:version";
// A root span has these only if they differ from its own name and service. Other spans never do.
pub(super) const ROOT_NAME: &str = "rootName";
pub(super) const ROOT_SERVICE: &str = "rootServiceName";
// The values of these are lists with one element per event.
pub(super) const EVENT_NAME: &str = "event:name";
/// Keys of event attributes, each with its dimension.
pub(super) const EVENT_KEYS: [(&str, &str); 2] =
    [("exception.type", "event:exceptionType"), ("exception.message", "event:exceptionMessage")];

/// The resource attributes that the instances of a service usually share.
pub(super) const SERVICE_KEYS: &[&str] = &[
    "cloud.provider",
    "cloud.region",
    "cluster",
    "deployment.environment",
    "deployment.environment.name",
    "env",
    "environment",
    "k8s.cluster.name",
    "k8s.container.name",
    "k8s.deployment.name",
    "k8s.namespace.name",
    "namespace",
    "service.name",
    "service.namespace",
    "service.version",
    "telemetry.sdk.language",
];

/// The span attributes of the semantic conventions that describe an operation, with their old and new
/// names. `service.name` is here for the unscoped `.service.name`.
pub(super) const OPERATION_KEYS: &[&str] = &[
    "client.service.name",
    "db.collection.name",
    "db.name",
    "db.namespace",
    "db.operation",
    "db.operation.name",
    "db.sql.table",
    conventions::DATABASE_SYSTEM[1],
    conventions::DATABASE_SYSTEM[0],
    "error.type",
    "gen_ai.operation.name",
    "gen_ai.provider.name",
    "gen_ai.request.model",
    "gen_ai.system",
    conventions::HTTP_METHOD[1],
    conventions::HTTP_METHOD[0],
    conventions::HTTP_STATUS[0],
    conventions::PATH[0],
    conventions::HTTP_STATUS[1],
    conventions::QUEUE[1],
    conventions::QUEUE[0],
    "messaging.operation",
    "messaging.operation.type",
    "messaging.system",
    "messaging.system.name",
    conventions::PEER_NAME,
    conventions::PEER_SERVICE,
    "rpc.grpc.status_code",
    "rpc.method",
    "rpc.response.status_code",
    "rpc.service",
    "rpc.status_code",
    "rpc.system",
    "rpc.system.name",
    conventions::SERVER_ADDRESS,
    "server.service.name",
    "service.name",
    "service.peer.name",
];

/// The [`OPERATION_KEYS`] that tables of version 3 lack.
pub(super) const KEYS_SINCE_VERSION_4: &[&str] = &[
    "client.service.name",
    "messaging.system.name",
    "rpc.response.status_code",
    "rpc.status_code",
    "rpc.system.name",
    "server.service.name",
    "service.peer.name",
];

/// The dimensions of a table. Each set has the kind, the status and [`PARENT`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DimensionSet {
    /// [`SERVICE_KEYS`].
    Service,
    /// All resource attributes.
    Instance,
    /// [`SERVICE_KEYS`], the span name, and [`OPERATION_KEYS`] in both scopes.
    Operation,
    /// [`SERVICE_KEYS`], and the attributes that the tenant lists, in both scopes. These have tables
    /// of their own, so that their cardinality cannot push out others.
    Custom,
    /// [`SERVICE_KEYS`], of root spans only. They are few enough for a resolution of one second, which
    /// Traces Drilldown needs: it divides the time range into steps such as 28 s.
    Root,
    /// [`SERVICE_KEYS`], without the minima, maxima and sums of durations. Those are most of the bytes,
    /// so a large tenant can afford one second for all spans, too.
    Counts,
    /// The name of the service and of the span. Only discarded spans are counted by these, in the place of
    /// the [operation tables](NAME_MINUTES_TABLE).
    Names,
}

impl DimensionSet {
    /// The sets that every tenant has, the one with the fewest rows first.
    pub(super) const FIXED: [Self; 3] = [Self::Service, Self::Instance, Self::Operation];

    /// The sets that have several resolutions.
    pub(super) const AGGREGATED: [Self; 4] =
        [Self::Service, Self::Instance, Self::Operation, Self::Custom];

    /// Returns the keys of the set's span attributes. `custom` are those that the tenant lists.
    pub(super) fn span_keys(self, custom: &[String]) -> Vec<&str> {
        match self {
            Self::Service | Self::Instance | Self::Root | Self::Counts | Self::Names => Vec::new(),
            Self::Operation => OPERATION_KEYS.to_vec(),
            Self::Custom => custom.iter().map(String::as_str).collect(),
        }
    }

    pub(super) fn has(self, dimension: &str, custom: &[String]) -> bool {
        if self == Self::Names {
            return NAME_DIMENSIONS.contains(&dimension);
        }
        if let Some(key) = dimension.strip_prefix(RESOURCE) {
            return self == Self::Instance
                || SERVICE_KEYS.contains(&key)
                || self.span_keys(custom).contains(&key);
        }
        match dimension.strip_prefix(SPAN) {
            Some(key) => self.span_keys(custom).contains(&key),
            None => {
                [KIND, STATUS, PARENT].contains(&dimension)
                    || self == Self::Operation && dimension == NAME
            }
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Service => "service",
            Self::Instance => "instance",
            Self::Operation => "operation",
            Self::Custom => "custom",
            Self::Root => "root",
            Self::Counts => "counts",
            Self::Names => "names",
        }
    }

    /// Returns the numbers of the set's tables, the coarsest first.
    pub(super) fn tables(self) -> impl DoubleEndedIterator<Item = usize> {
        (0..TABLES.len()).rev().filter(move |&table| TABLES[table].set == self)
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Table {
    pub(super) set: DimensionSet,
    /// The resolution.
    pub(super) slot_seconds: u64,
    /// No chunk crosses a multiple of this.
    pub(super) chunk_seconds: u64,
}

impl Table {
    /// Returns true if rows have the minimum, maximum, sum and spread of their durations.
    pub(super) fn has_durations(self) -> bool {
        self.set != DimensionSet::Counts
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}s", self.set.name(), self.slot_seconds)
    }
}

const fn table(set: DimensionSet, slot_seconds: u64, chunk_seconds: u64) -> Table {
    Table { set, slot_seconds, chunk_seconds }
}

/// The first table of each set is its **base table**. Spans are counted into the finest table that is
/// worth storing, and each further one is added up from the one before it.
pub(super) const TABLES: [Table; 11] = [
    table(DimensionSet::Service, 5, 600),
    table(DimensionSet::Service, 60, 3_600),
    table(DimensionSet::Service, 3_600, 86_400),
    table(DimensionSet::Instance, 60, 600),
    table(DimensionSet::Instance, 3_600, 86_400),
    table(DimensionSet::Operation, 60, 600),
    table(DimensionSet::Operation, 3_600, 86_400),
    table(DimensionSet::Custom, 60, 600),
    table(DimensionSet::Custom, 3_600, 86_400),
    table(DimensionSet::Root, 1, 600),
    table(DimensionSet::Counts, 1, 60),
];

/// The table of [`DimensionSet::Service`] at the usual step of a dashboard.
pub(super) const SERVICE_MINUTES_TABLE: usize = 1;
/// The minute table with span names. It is followed by its hour table.
pub(super) const NAME_MINUTES_TABLE: usize = 5;
/// The hour tables of services and operations, which answer the usual panels of a month.
pub(super) const MONTH_TABLES: [usize; 2] = [SERVICE_MINUTES_TABLE + 1, NAME_MINUTES_TABLE + 1];
/// The only table of [`DimensionSet::Root`].
pub(super) const ROOT_TABLE: usize = 9;
/// The only table of [`DimensionSet::Counts`].
pub(super) const COUNTS_TABLE: usize = 10;
/// The tables with a resolution of one second. Many tenants have too few spans for them, so a merge
/// keeps their gaps instead of reading blocks to fill them.
pub(super) const FINE_TABLES: [usize; 2] = [ROOT_TABLE, COUNTS_TABLE];

/// The minute tables that count discarded spans. Each is followed by its hour table. The instance
/// tables are not among them: any resource attribute may be personal data.
pub(super) const LASTING_TABLES: [usize; 3] = [1, 5, 7];

/// A multiple of the resolution of each base table.
pub(super) const BASE_SECONDS: u64 = 60;

pub(super) fn is_base(table: usize) -> bool {
    table == 0 || TABLES[table - 1].set != TABLES[table].set
}
