//! Loads the test kit's generated application into a [`Store`].

use skein_changes::{Key, Value};
pub(super) use skein_testkit::application::Event;
use skein_testkit::application::{self, Plan};

use super::{
    store::{KINDS, Store, Stored},
    system::START,
};

/// The second at which the event begins. It lasts to the end.
pub(super) const ONSET: u32 = 200;
pub(super) const SECONDS: u32 = 320;

pub(super) fn generate(seed: u64, event: Event) -> Store {
    let plan =
        Plan { seed, event, start: START, during: ONSET..u32::MAX, seconds: SECONDS, load: 1.0 };
    let traces = application::generate(&plan).traces.into_iter();
    let traces = traces.map(|(id, spans)| (id, spans.iter().map(stored).collect()));
    Store { traces: traces.collect(), ..Store::default() }
}

fn stored(span: &application::Span) -> Stored {
    let attributes = span.attributes.iter().map(|&(key, value)| match value {
        application::Value::Text(text) => (Key::Span(key), Value::Text(text)),
        application::Value::Int(number) => (Key::Span(key), Value::Int(number)),
    });
    let message =
        (!span.message.is_empty()).then_some((Key::StatusMessage, Value::Text(span.message)));
    Stored {
        id: span.id.to_be_bytes(),
        parent: span.parent.to_be_bytes(),
        service: span.service,
        name: span.name,
        kind: KINDS[span.kind as usize],
        failed: span.failed,
        start: span.start,
        nanos: span.nanos,
        attributes: attributes.chain(message).collect(),
        links: Vec::new(),
        weight: 1.0,
    }
}
