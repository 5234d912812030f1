//! The steps of senders: new traces, late spans and repeated spans.

use std::time::Duration;

use skein_proto::otlp::trace::v1 as otlp;
use skein_spans::{payload::Payload, sink::SpanMetrics};
use tokio::time::timeout;

use crate::{
    Situation,
    model::{Fate, Presence, Request, Span, Tenant, Trace},
    process::Node,
    spans::{has_text, otlp_span, request},
    time::{DAY, HOUR, MINUTE, SECOND, sleep},
    world::Simulation,
};

/// A trace gets late spans up to this size. Only growing traces get larger.
pub const TRACE_SPANS_MAX: usize = 8;
const SERVICE: &str = "shop";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Traffic {
    Mixed,
    Errors,
    NoErrors,
    /// One span ends next year.
    EndsNextYear,
    /// The traces have the user of the subject.
    SameUser,
}

/// The traces that get late spans.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Late {
    Any,
    /// Those of the last two days get an error.
    Error,
    /// Those that only a rule keeps.
    Downsampled,
}

impl Simulation {
    pub fn new_span(&mut self, trace_start: u64, parent: u64, is_error: bool) -> Span {
        self.last_span_id += 1;
        Span {
            id: self.last_span_id,
            parent,
            // An odd time lies on no bound of an interval.
            start: (trace_start + self.random.below(SECOND)) | 1,
            duration: 1 + self.random.below(3 * SECOND),
            is_error,
            sent: self.now(),
            ..Span::default()
        }
    }

    pub fn send(&mut self, traffic: Traffic) {
        let (mut added, mut user) = (Vec::new(), None);
        if traffic == Traffic::SameUser || self.random.one_in(3) {
            let subject = self.subject.filter(|_| traffic == Traffic::SameUser);
            let known =
                self.any_trace(|_, it| !it.is_erasing() && subject.is_none_or(|id| id == it.id));
            user = known.map(|id| self.tenant().traces[&id].user.clone());
        }
        for number in 0..2 + self.random.below(5) {
            let id = u128::from(self.random.bits()) << 64 | u128::from(self.random.bits());
            let age = self.random.pick(&[10 * SECOND, 10 * SECOND, MINUTE, 20 * MINUTE]);
            let start = self.now() - 5 * SECOND - self.random.below(age);
            let has_error = match traffic {
                Traffic::Errors => true,
                Traffic::NoErrors => false,
                _ => self.random.one_in(3),
            };
            let mut spans = vec![self.new_span(start, 0, has_error)];
            for _ in 0..self.random.below(3) {
                spans.push(self.new_span(start, spans[0].id, false));
            }
            if traffic == Traffic::EndsNextYear && number == 0 {
                (spans[0].duration, spans[0].is_error) = (365 * DAY, true);
            }
            let own = user.take().unwrap_or_else(|| format!("U{:016x}", self.random.bits()));
            user = self.random.one_in(3).then(|| own.clone());
            self.tenant_mut().traces.insert(id, Trace { id, user: own, ..Trace::default() });
            added.extend(spans.into_iter().map(|span| (id, span)));
        }
        self.add(added);
    }

    pub fn send_late(&mut self, late: Late) {
        let now = self.now();
        let is_meant = |tenant: &Tenant, trace: &Trace| {
            let first = &trace.spans[0];
            let is_suitable = match late {
                Late::Any => true,
                Late::Error => now < first.sent + 2 * DAY && !trace.has_error(),
                Late::Downsampled => first.may_be_downsampled && tenant.is_promised(trace, first),
            };
            is_suitable && !trace.is_erasing() && trace.spans.len() < TRACE_SPANS_MAX
        };
        let draws = if late == Late::Any { 1 + self.random.below(3) } else { 3 };
        let mut ids: Vec<u128> = (0..draws).filter_map(|_| self.any_trace(is_meant)).collect();
        ids.sort_unstable();
        ids.dedup();
        let tenant = self.tenant();
        let is_patched = |id| tenant.traces[id].has_late_spans();
        if late == Late::Downsampled && !tenant.open.is_empty() && ids.iter().any(is_patched) {
            self.reach(Situation::LateSpanOfDownsampledTraceDuringDeletion);
        }
        self.subject = ids.first().copied().or(self.subject);
        self.send_late_to(&ids, late == Late::Error);
    }

    pub fn send_late_to(&mut self, ids: &[u128], are_errors: bool) {
        let mut added = Vec::new();
        for id in ids {
            let Span { start, id: parent, .. } = self.tenant().traces[id].spans[0];
            let is_error = are_errors || self.random.one_in(8);
            added.push((*id, self.new_span(start, parent, is_error)));
        }
        self.add(added);
    }

    /// Sends the young spans of a trace again.
    pub fn resend(&mut self) {
        let is_meant =
            |tenant: &Tenant, trace: &Trace| !trace.is_erasing() && is_young(tenant, trace);
        let Some(id) = self.any_trace(is_meant) else { return };
        self.note(format!("  trace {id:x}"));
        self.resend_from(id, 0);
    }

    /// Sends the spans of a trace again, from the position `first` on.
    pub fn resend_from(&mut self, id: u128, first: usize) {
        let trace = &self.tenant().traces[&id];
        let attempts = self.push(
            SERVICE,
            trace.spans[first..].iter().map(|it| otlp_span(id, &trace.user, it)).collect(),
        );
        let trace = self.tenant_mut().traces.get_mut(&id).unwrap();
        trace.is_live = true;
        let arrives_unmasked = !trace.is_erasing();
        for span in &mut trace.spans[first..] {
            span.copies += attempts;
            span.has_masked_copy |= span.has_arrived_masked || !arrives_unmasked;
            // An original replaces the masked copy that arrived before it.
            span.has_arrived_masked &= !arrives_unmasked;
        }
    }

    /// Sends the original spans of the erased traces again. Those of a deletion must be discarded. Those of a
    /// mask must become copies of the masked spans.
    pub fn resend_erased(&mut self) {
        let tenant = self.tenant();
        let mut deleted = Vec::new();
        let mut masked = Vec::new();
        for request in &tenant.erased {
            for trace in listed_traces(tenant, request) {
                match trace.fate {
                    Fate::Deleted if !request.is_mask => deleted.extend(
                        trace.spans.iter().map(|span| otlp_span(trace.id, &trace.user, span)),
                    ),
                    Fate::Masked if is_young(tenant, trace) => masked.push(trace.id),
                    _ => {}
                }
            }
        }
        if !deleted.is_empty() || !masked.is_empty() {
            self.reach(Situation::ErasedTraceResent);
        }
        if !deleted.is_empty() {
            self.push(SERVICE, deleted);
        }
        for id in masked {
            self.resend_from(id, 0);
        }
    }

    /// Sends a new span of the first trace of each mask, open or finished. It must be masked before the WAL.
    pub fn send_late_to_masked(&mut self) {
        // An ingester that cannot read a request leaves its spans to the jobs.
        if self.bucket.state().failure_percent > 0 || self.damage.is_some() {
            return;
        }
        let tenant = self.tenant();
        let requests = tenant.open.iter().chain(&tenant.erased);
        let masks = requests.filter(|request| request.is_mask && !request.is_cancelled);
        let first_trace = |request| {
            listed_traces(tenant, request).find(|trace| {
                matches!(trace.fate, Fate::Masking | Fate::Masked)
                    && trace.spans.len() < TRACE_SPANS_MAX
            })
        };
        let traces: Vec<Trace> = masks.filter_map(first_trace).cloned().collect();
        for Trace { id, user, spans, .. } in traces {
            let span = self.new_span(spans[0].start, spans[0].id, false);
            let span_id = span.id;
            self.add(vec![(id, Span { has_arrived_masked: true, ..span })]);
            for (path, _) in self.wal.iter().filter(|(_, (_, spans))| spans.contains(&span_id)) {
                let bytes = self.bucket.state().objects[path].bytes.clone();
                assert!(!has_text(&bytes, &user), "{path} has the masked {user}");
            }
            self.reach(Situation::LateSpanOfMaskedTrace);
        }
    }

    /// Sends new spans, and adds them to the model.
    pub fn add(&mut self, added: Vec<(u128, Span)>) {
        let Some((first, last)) = added.first().zip(added.last()) else { return };
        self.note(format!("  spans {} to {}", first.1.id, last.1.id));
        let traces = &self.tenant().traces;
        let spans = added.iter().map(|(id, span)| otlp_span(*id, &traces[id].user, span)).collect();
        self.bucket.state().wal_writes.clear();
        let attempts = self.push(SERVICE, spans);
        let ids: Vec<u64> = added.iter().map(|(_, span)| span.id).collect();
        {
            let mut state = self.bucket.state();
            self.wal.extend(state.wal_writes.drain(..).map(|it| (it, (self.focus, ids.clone()))));
            self.wal.retain(|path, _| state.objects.contains_key(path));
        }
        let tenant = self.tenant_mut();
        for (id, span) in added {
            let is_pinned = tenant.is_kept(&tenant.traces[&id]);
            let trace = tenant.traces.get_mut(&id).unwrap();
            let is_uncounted = trace.fate == Fate::Deleted;
            trace.spans.push(Span { copies: attempts - 1, is_pinned, is_uncounted, ..span });
            trace.is_live = true;
        }
    }

    /// Sends spans until they are acknowledged, as an exporter does. Returns the number of attempts.
    pub fn push(&mut self, service: &str, spans: Vec<otlp::Span>) -> u64 {
        let (tenant, bytes, began) =
            (self.tenant().id.clone(), request(service, spans), self.now());
        for attempts in 1.. {
            let pushed = self.run(async |node| {
                let payload = Payload::Otlp(bytes.clone());
                let pushed = node.sink.push(&tenant, payload, SpanMetrics::Skip).await;
                if pushed.is_err() {
                    sleep(SECOND).await;
                }
                pushed
            });
            match pushed {
                Some(Ok(_)) => return attempts,
                Some(Err(error)) => {
                    self.excuses().accept("a push", &error);
                    assert!(self.now() - began < 10 * MINUTE, "spans are refused: {error}");
                }
                None => {}
            }
        }
        unreachable!()
    }

    pub fn flush(&mut self) {
        let flush = async |node: Node| {
            let flushed = timeout(Duration::from_nanos(HOUR), node.ingester.flush(None)).await;
            flushed.expect("a flush never ends").unwrap();
        };
        while self.run(flush).is_none() {}
    }
}

/// Returns true if all spans of a trace must be stored, and none is downsampled.
fn is_young(tenant: &Tenant, trace: &Trace) -> bool {
    let is_young = |span: &Span| {
        tenant.presence(trace, span) == Presence::Required && !span.may_be_downsampled
    };
    trace.spans.iter().all(is_young)
}

fn listed_traces<'a>(tenant: &'a Tenant, request: &'a Request) -> impl Iterator<Item = &'a Trace> {
    let traces = tenant.traces.values();
    traces.filter(|trace| trace.user == request.user && !request.unlisted.contains(&trace.id))
}
