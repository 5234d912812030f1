//! Delays spans until their pod exports them, and writes the exports as a collector batches them.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use prost::Message;
use rand::{RngExt, rngs::StdRng};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    resource::v1::Resource,
    trace::v1::{ResourceSpans, ScopeSpans, Span},
};

use super::{Arguments, Pod, service_name};
use crate::{SECOND, corpus::values::text};

/// The longest delay of a stalled or repeated export.
const RETRY_SECONDS_MAX: u64 = 300;

pub(super) struct Exports<'a> {
    out: &'a mut dyn Write,
    arguments: &'a Arguments,
    /// By the time at which they are sent. The flag marks a second attempt.
    waiting: BTreeMap<(u64, Pod, bool), Vec<Span>>,
    request: ExportTraceServiceRequest,
    spans: usize,
    pub(super) requests: u64,
    pub(super) bytes: u64,
}

impl<'a> Exports<'a> {
    pub(super) fn new(arguments: &'a Arguments, out: &'a mut dyn Write) -> Self {
        let (waiting, request) = Default::default();
        Self { out, arguments, waiting, request, spans: 0, requests: 0, bytes: 0 }
    }

    pub(super) fn add(&mut self, pod: Pod, span: Span) {
        let interval = (u64::from(self.arguments.fleet.export_seconds) * SECOND).max(1);
        let phase = uid_of(pod) % interval;
        let due = (span.end_time_unix_nano + phase).next_multiple_of(interval) - phase;
        self.waiting.entry((due, pod, false)).or_default().push(span);
    }

    /// Sends the exports that are due at `now`.
    pub(super) fn pass_time(&mut self, now: u64, random: &mut StdRng) -> io::Result<()> {
        while let Some(first) = self.waiting.first_entry().filter(|first| first.key().0 <= now) {
            let ((due, pod, is_retry), spans) = first.remove_entry();
            let is_stalled = !is_retry && random.random_bool(self.arguments.fleet.stalled);
            if is_stalled || !is_retry && random.random_bool(self.arguments.fleet.resent) {
                let later = due + random.random_range(SECOND..RETRY_SECONDS_MAX * SECOND);
                self.waiting.entry((later, pod, true)).or_default().extend(spans.clone());
            }
            for own in spans.chunks(self.arguments.batch as usize).filter(|_| !is_stalled) {
                self.spans += own.len();
                let scope_spans = vec![ScopeSpans { spans: own.to_vec(), ..ScopeSpans::default() }];
                let resource = Some(resource_of(pod));
                self.request.resource_spans.push(ResourceSpans {
                    resource,
                    scope_spans,
                    ..ResourceSpans::default()
                });
                if self.spans >= self.arguments.batch as usize {
                    self.write()?;
                }
            }
        }
        Ok(())
    }

    /// Writes the open request, unless it is empty.
    pub(super) fn write(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.spans) == 0 {
            return Ok(());
        }
        let bytes = std::mem::take(&mut self.request).encode_to_vec();
        self.requests += 1;
        self.bytes += 4 + bytes.len() as u64;
        self.out.write_all(&(bytes.len() as u32).to_be_bytes())?;
        self.out.write_all(&bytes)
    }
}

fn uid_of(pod: Pod) -> u64 {
    ((pod.service as u64) << 32 | u64::from(pod.number)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

fn resource_of(pod: Pod) -> Resource {
    let (service, uid) = (service_name(pod.service), uid_of(pod));
    let attributes = vec![
        text("service.name", &service),
        text("service.version", format!("2.{}.1", pod.service % 17)),
        text("service.instance.id", format!("{uid:016x}{:016x}", uid.reverse_bits())),
        text("deployment.environment.name", "production"),
        text("k8s.namespace.name", format!("namespace-{}", pod.service / 12)),
        text("k8s.deployment.name", &service),
        text("k8s.pod.name", format!("{service}-{:06x}", uid >> 40)),
        text("k8s.node.name", format!("node-{}", uid % 101)),
        text("cloud.availability_zone", format!("zone-{}", uid % 101 % 3)),
        text("container.image.name", format!("registry.example/{service}")),
        text("telemetry.sdk.name", "opentelemetry"),
        text("telemetry.sdk.language", ["go", "java", "python"][pod.service % 3]),
    ];
    Resource { attributes, ..Resource::default() }
}
