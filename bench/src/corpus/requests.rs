//! Writes spans as OTLP requests, each behind its length in four bytes. Spans leave in the order of
//! their ends, so a trace is spread over several requests, as it is behind a collector.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    rc::Rc,
};

use prost::Message;
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    trace::v1::{ResourceSpans, ScopeSpans, Span},
};

use super::services::Pod;

/// If more spans than this have not ended yet, the first ones leave early. This bounds the memory
/// for a corpus with very many spans per second.
const RUNNING_SPANS_MAX: usize = 100_000;

/// A span, and the pod that has made it.
pub(super) struct PodSpan {
    pub(super) pod: Rc<Pod>,
    /// A position in [`Pod::scopes`].
    pub(super) scope: usize,
    pub(super) span: Span,
}

pub(super) struct Requests<'a> {
    out: &'a mut dyn Write,
    batch: usize,
    /// If true, resources have only the names of their service and their pod.
    is_small: bool,
    /// Spans that have not ended, by their end and their number.
    running: BTreeMap<(u64, u64), PodSpan>,
    /// The spans of the next request.
    ended: Vec<PodSpan>,
    spans: u64,
    requests: u64,
    bytes: u64,
}

impl<'a> Requests<'a> {
    pub(super) fn new(out: &'a mut dyn Write, batch: usize, is_small: bool) -> Self {
        Self {
            out,
            batch,
            is_small,
            running: BTreeMap::new(),
            ended: Vec::new(),
            spans: 0,
            requests: 0,
            bytes: 0,
        }
    }

    /// Takes the spans of a trace that begins `now`, and writes the requests that are full by then.
    pub(super) fn add(&mut self, now: u64, spans: Vec<PodSpan>) -> io::Result<()> {
        for span in spans {
            self.spans += 1;
            self.running.insert((span.span.end_time_unix_nano, self.spans), span);
        }
        self.pass_time(now)
    }

    /// Writes all other spans. Returns the numbers of all requests and of all bytes.
    pub(super) fn finish(mut self) -> io::Result<(u64, u64)> {
        self.pass_time(u64::MAX)?;
        if !self.ended.is_empty() {
            self.write()?;
        }
        Ok((self.requests, self.bytes))
    }

    fn pass_time(&mut self, now: u64) -> io::Result<()> {
        loop {
            let is_full = self.running.len() > RUNNING_SPANS_MAX;
            let due = self.running.first_entry().filter(|first| is_full || first.key().0 <= now);
            let Some(due) = due else { return Ok(()) };
            self.ended.push(due.remove());
            if self.ended.len() == self.batch {
                self.write()?;
            }
        }
    }

    fn write(&mut self) -> io::Result<()> {
        self.ended.sort_by_key(|span| (span.pod.uid, span.scope));
        let mut request = ExportTraceServiceRequest::default();
        for of_pod in self.ended.chunk_by_mut(|a, b| a.pod.uid == b.pod.uid) {
            let pod = of_pod[0].pod.clone();
            let scopes = of_pod.chunk_by_mut(|a, b| a.scope == b.scope).map(|spans| ScopeSpans {
                scope: Some(pod.scopes[spans[0].scope].clone()),
                spans: spans.iter_mut().map(|span| std::mem::take(&mut span.span)).collect(),
                ..ScopeSpans::default()
            });
            let mut resource = pod.resource.clone();
            if self.is_small {
                resource
                    .attributes
                    .retain(|it| ["service.name", "k8s.pod.name"].contains(&&*it.key));
            }
            request.resource_spans.push(ResourceSpans {
                resource: Some(resource),
                scope_spans: scopes.collect(),
                ..ResourceSpans::default()
            });
        }
        self.ended.clear();
        let bytes = request.encode_to_vec();
        self.out.write_all(&(bytes.len() as u32).to_be_bytes())?;
        self.out.write_all(&bytes)?;
        self.requests += 1;
        self.bytes += 4 + bytes.len() as u64;
        Ok(())
    }
}
