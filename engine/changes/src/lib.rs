//! What changed, and why: finds the incidents of a window ([`changes`]), and ranks the differences
//! between two sets of traces ([`differences`]). It reads only through a [`Source`].
//! `engine/changes/README.md` explains the method.
//!
//! ```text
//! Source → sample → forest → visits → find/* → merge → origin → impact → report → Changes
//!                      └─────────────→ ranking → Differences
//! ```
//!
//! | module | job |
//! |---|---|
//! | `answers` | the answers, as JSON has them |
//! | `analysis` | runs the steps, and ranks the incidents |
//! | `history`, `old_faults` | the baseline from before the window; when it reaches back for days |
//! | `recovery` | checks an earlier slowdown against the counts |
//! | `source`, `spans` | the reads, and the table of spans that they fill |
//! | `counts` | counts per step of time, and the candidates that they show |
//! | `sample`, `slices` | decide which traces are read |
//! | `forest` | spans as trees, in one fixed order |
//! | `visits`, `nesting` | charge time and errors to services, also if spans are not nested as their work is |
//! | `series` | the visits of each operation and service, by trace |
//! | `scan`, `rise` | find the period in which a share, or a size, is higher |
//! | `find` | one search per kind of incident |
//! | `merge`, `fallback`, `same_cause` | join the findings of one fault, the faults of a cascade, and errors with one message |
//! | `components`, `vanished`, `unreachable`, `origin` | the candidates for a fault's origin, and the choice among them |
//! | `overload` | a service that overloads its database |
//! | `widespread` | a slowdown of everything |
//! | `impact`, `timeouts` | separate incidents from harmless changes, and count affected requests |
//! | `exceptions` | logged exceptions that are new |
//! | `labels`, `wording`, `names` | semantic conventions; the wording of libraries; ids in span names |
//! | `targets`, `requests` | what a span calls; which traces are user requests |
//! | `releases`, `skew` | new versions; clock skew |
//! | `report`, `chart` | callers, evidence and examples of an incident |
//! | `concurrent` | keeps the evidence of concurrent incidents apart |
//! | `ranking`, `keys` | the ranking of differences; what the name of an attribute means for it |
//! | `selection`, `alike` | the two sides of [`differences`]; which of their traces are comparable |
//! | `statistics`, `text` | formulas; figures and TraceQL as text |
//!
//! Invariant CH-1: the answer does not depend on the order of the spans. Ties are broken by ids and
//! texts, never by the numbers of [`Spans`] or the order of a hash table.
//!
//! Invariant CH-2: the number of spans that are read has a bound that no volume changes.
//!
//! Invariant CH-3: the newest seconds are incomplete. They may start an incident, but never end one.

mod alike;
mod analysis;
mod answers;
mod chart;
mod components;
mod concurrent;
mod counts;
mod exceptions;
mod fallback;
mod find;
mod forest;
mod history;
mod impact;
mod keys;
mod labels;
mod merge;
mod names;
mod nesting;
mod old_faults;
mod origin;
mod overload;
mod ranking;
mod recovery;
mod releases;
mod report;
mod requests;
mod rise;
mod same_cause;
mod sample;
mod scan;
mod selection;
mod series;
mod skew;
mod slices;
mod source;
mod spans;
mod statistics;
mod targets;
mod text;
mod timeouts;
mod unreachable;
mod vanished;
mod visits;
mod widespread;
mod wording;

pub use analysis::changes;
pub use answers::{
    Changes, Difference, Differences, Group, Impact, Incident, IncidentKind, KeyValue, Operation,
    Origin, OriginType, Release, TimeSeries, Unit,
};
pub use history::{longest_window_read, windows_read};
pub use sample::detection_keys;
pub use scan::PAUSE_SECONDS_MAX;
pub use selection::{comparable, differences};
pub use skein_traceql::Kind;
pub use skew::clock_skew;
pub use source::{CountSeries, Selection, SelectionSize, Source, Steps, trace_rank};
pub use spans::{
    AttributeId, Excerpt, Excerpter, Key, KeyId, Span, SpanId, Spans, TEXT_BYTES_MAX, TextId,
    ToTextId, TraceId, Value,
};
pub use text::operation_condition;

/// The usual value of `spans_max` for [`changes`].
pub const SPANS_MAX: usize = 200_000;
