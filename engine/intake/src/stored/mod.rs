//! Questions about the stored spans of a tenant. Totals come from the catalog and are exact. Their parts are
//! estimated from a sample of whole traces, so nothing more is stored for them.
//!
//! | module | job |
//! |---|---|
//! | `population` | the row groups of a time range, with their spans and bytes |
//! | `footprint` | the bytes of these in all objects, including the catalog |
//! | `sample` | chooses row groups and traces |
//! | `requests` | reads these traces as OTLP requests |
//! | `profile` | the distinct values of these requests, and who has them |
//! | `shares` | divides stored bytes among the spans and attributes of a profile |
//! | [`usage`] | bytes by service, attribute value, span name or attribute key |
//! | [`trial`] | the matches and the saving of rules |

mod footprint;
mod population;
mod profile;
mod requests;
mod sample;
mod shares;
pub mod trial;
pub mod usage;

use std::sync::Arc;

use skein_base::{memory::Reservation, time::Window};
use skein_source::{set::SourceSet, stats::ScanMetrics};

/// The spans that a question is about, and the resources of its query.
#[derive(Debug)]
pub struct Reading {
    /// The sources of the query.
    pub sources: Arc<SourceSet>,
    /// The traces that start in this window count. Its end is not included.
    pub window: Window,
    /// A reservation in the pool of the query.
    pub memory: Reservation,
    /// The counters of the query.
    pub metrics: Arc<ScanMetrics>,
}
