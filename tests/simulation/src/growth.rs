//! A trace that keeps growing across flushes and jobs, as from a leaked context. It becomes long-running,
//! then oversized, and in half of the runs too large for a patch.

use crate::{
    Situation,
    model::{Span, Trace},
    time::SECOND,
    world::Simulation,
};

/// Once a run has a growing trace, a split trace with more spans is oversized.
const WHOLE_SPANS_MAX: u64 = 16;
/// At this size, another trace takes over.
const GROWN_SPANS: usize = 40;
/// A request has one span of the trace, and one more for each so many that it has already.
const SPANS_PER_FURTHER_SPAN: usize = 12;

impl Simulation {
    /// Adds spans to the tenant's growing trace in two indexed blocks and in a head block. The latter may
    /// also get duplicates of indexed spans.
    pub fn grow(&mut self) {
        if std::mem::replace(&mut self.settings.whole_spans_max, WHOLE_SPANS_MAX) != WHOLE_SPANS_MAX
        {
            self.restart(0);
        }
        let known = self
            .any_trace(|_, it| it.is_growing && !it.is_erasing() && it.spans.len() < GROWN_SPANS);
        let id = known.unwrap_or_else(|| self.new_trace(true));
        self.note(format!("  trace {id:x}"));
        self.subject = Some(id);
        self.extend(id);
        self.flush();
        let first_resent = self.tenant().traces[&id].spans.len();
        self.extend(id);
        self.flush();
        self.request_indexing();
        if self.random.one_in(2) {
            self.resend_from(id, first_resent);
        }
        self.extend(id);
        let Some(manifest) = self.manifest() else { return };
        if (0..manifest.next_serial).any(|serial| manifest.has_vacated(id, serial)) {
            self.reach(Situation::LongRunningTrace);
        }
        if manifest.split.iter().any(|it| it.id == id && it.distinct_spans.is_some()) {
            self.reach(Situation::OversizedTrace);
        }
    }

    pub fn new_trace(&mut self, is_growing: bool) -> u128 {
        let id = u128::from(self.random.bits()) << 64 | u128::from(self.random.bits());
        let user = format!("U{:016x}", self.random.bits());
        self.tenant_mut().traces.insert(id, Trace { id, user, is_growing, ..Trace::default() });
        id
    }

    /// Sends current spans of a trace, and another trace that keeps their block alive after a patch.
    fn extend(&mut self, id: u128) {
        let (start, known) = (self.now() - 5 * SECOND, &self.tenant().traces[&id].spans);
        let (parent, count) =
            (known.last().map_or(0, |it| it.id), 1 + known.len() / SPANS_PER_FURTHER_SPAN);
        let mut added: Vec<(u128, Span)> =
            vec![(self.new_trace(false), self.new_span(start, 0, false))];
        for _ in 0..count {
            let is_error = self.random.one_in(GROWN_SPANS as u64);
            added.push((id, self.new_span(start, parent, is_error)));
        }
        self.add(added);
    }
}
