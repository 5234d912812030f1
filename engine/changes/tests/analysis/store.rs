//! A `Source` over spans in memory, and a reader of recordings.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    ops::Range,
    path::Path,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use async_trait::async_trait;
use prost::Message;
use skein_base::{
    error::{Error, Result},
    time::Window,
};
use skein_changes::{
    Changes, CountSeries, Incident, Key, Kind, Selection, SelectionSize, Source, Span, SpanId,
    Spans, Steps, TraceId, Value, trace_rank,
};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::{KeyValue, any_value},
};

/// The span kinds, indexed by their OTLP numbers.
pub(super) const KINDS: [Kind; 6] =
    [Kind::Unspecified, Kind::Internal, Kind::Server, Kind::Client, Kind::Producer, Kind::Consumer];

/// A span. Its texts live as long as the tests, so that it is cheap to make and to copy.
#[derive(Debug, Clone)]
pub(super) struct Stored {
    pub(super) id: SpanId,
    pub(super) parent: SpanId,
    pub(super) service: &'static str,
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) failed: bool,
    pub(super) start: u64,
    pub(super) nanos: u64,
    pub(super) attributes: Vec<(Key<'static>, Value<'static>)>,
    pub(super) links: Vec<(TraceId, SpanId)>,
    pub(super) weight: f32,
}

impl Stored {
    /// Adds a span attribute.
    pub(super) fn with(mut self, key: &'static str, text: &'static str) -> Self {
        self.attributes.push((Key::Span(key), Value::Text(text)));
        self
    }
}

#[derive(Default)]
pub(super) struct Store {
    /// True if memory suffices only for a first read, of some attributes.
    pub(super) has_little_memory: bool,
    /// True if it expects no change, and reads only the attributes that it is asked for.
    pub(super) is_quiet: bool,
    pub(super) traces: Vec<(TraceId, Vec<Stored>)>,
    /// The spans that all reads have returned.
    pub(super) spans_read: AtomicUsize,
    /// The traces whose evidence was asked for.
    pub(super) evidence_ids: Mutex<Vec<TraceId>>,
    /// Counting spans before this Unix second exceeds a limit.
    pub(super) limited_before: u32,
}

impl Store {
    /// Reads a zstd stream of OTLP requests, each after its length.
    pub(super) fn open(path: &Path) -> Self {
        Self::open_all(&[path])
    }

    pub(super) fn open_all(paths: &[impl AsRef<Path>]) -> Self {
        let mut bytes = Vec::new();
        for path in paths {
            let file = std::fs::File::open(path).expect("the recording exists");
            bytes.extend(zstd::decode_all(file).expect("the recording is zstd"));
        }
        let mut traces: BTreeMap<TraceId, Vec<Stored>> = BTreeMap::new();
        let mut rest = &bytes[..];
        while let Some((length, after)) = rest.split_first_chunk() {
            let (message, after) = after.split_at(u32::from_be_bytes(*length) as usize);
            rest = after;
            let request = ExportTraceServiceRequest::decode(message).expect("a request");
            add_request(Box::leak(Box::new(request)), &mut traces);
        }
        Self { traces: traces.into_iter().collect(), ..Self::default() }
    }

    /// Returns the spans that have arrived by a Unix second. Every five seconds, each process exports
    /// the spans that have ended. The seed decides when it has started.
    pub(super) fn exported_by(&self, now: u32, seed: u64) -> Self {
        const PERIOD_NANOS: u64 = 5_000_000_000;
        let has_arrived = |span: &&Stored| {
            let pod = span.attributes.iter().find_map(|it| match it {
                (Key::Resource("k8s.pod.name"), Value::Text(name)) => Some(*name),
                _ => None,
            });
            let phase =
                BuildHasherDefault::<DefaultHasher>::new().hash_one((span.service, pod, seed))
                    % PERIOD_NANOS;
            (span.start + span.nanos - phase).next_multiple_of(PERIOD_NANOS) + phase
                <= u64::from(now) * 1_000_000_000
        };
        let traces = self
            .traces
            .iter()
            .map(|(id, spans)| (*id, spans.iter().filter(has_arrived).cloned().collect()));
        Self { traces: traces.collect(), ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.traces.iter().map(|(_, spans)| spans.len()).sum()
    }

    /// Runs the analysis, and checks that all TraceQL in its answer is valid.
    pub(super) fn changes(&self, seconds: Range<u32>, spans_max: usize) -> Changes {
        let window = Window { start_seconds: seconds.start, end_seconds: seconds.end };
        let answer = skein_changes::changes(self, window, spans_max);
        let changes = futures::executor::block_on(answer).expect("the store never fails");
        for incident in changes.incidents.iter().chain(&changes.harmless) {
            let differences = incident.evidence.iter().chain(&incident.failure);
            let filters = differences.map(|difference| format!("{{ {} }}", difference.condition));
            for query in filters.chain([incident.query.clone()]) {
                assert!(skein_traceql::parse(&query).is_ok(), "{query}");
            }
            let figures = [incident.before, incident.after, incident.share];
            assert!(figures.iter().all(|figure| figure.is_finite()), "{incident:?}");
        }
        changes
    }

    /// Returns the traces that have a matching span.
    pub(super) fn select(&self, matches: impl Fn(&Stored) -> bool) -> Spans {
        table(self.traces.iter().filter(|(_, spans)| spans.iter().any(&matches)), &matches)
    }
}

#[async_trait]
impl Source for Store {
    async fn counts(&self, steps: Steps) -> Result<Vec<CountSeries>> {
        if steps.start_seconds < self.limited_before {
            return Err(Error::exhausted("too many series"));
        }
        let mut series = BTreeMap::new();
        for span in self.traces.iter().flat_map(|(_, spans)| spans) {
            let since = (span.start / 1_000_000_000).checked_sub(steps.start_seconds.into());
            let step = since.map(|since| (since / u64::from(steps.step_seconds)) as usize);
            if let Some(step) = step.filter(|&step| step < steps.len) {
                let key = (span.nanos.next_power_of_two(), span.failed, span.service, span.name);
                series.entry(key).or_insert_with(|| vec![0; steps.len])[step] += 1;
            }
        }
        let series =
            series.into_iter().map(|((duration_nanos_max, failed, service, name), counts)| {
                CountSeries {
                    service: service.into(),
                    name: name.into(),
                    failed,
                    duration_nanos_max,
                    counts,
                }
            });
        Ok(series.collect())
    }

    async fn evidence(&self, selections: &[(Selection, usize)], ids: &[TraceId]) -> Result<Spans> {
        self.evidence_ids.lock().expect("no read panics").extend_from_slice(ids);
        Ok(self.traces_of_several(selections, None).await?.0)
    }

    fn expects_changes(&self) -> bool {
        !self.is_quiet
    }

    async fn traces_with(
        &self,
        selection: &Selection,
        spans_max: usize,
        keys: Vec<Key<'static>>,
    ) -> Result<Spans> {
        if self.is_quiet {
            let mut stripped = Self { traces: self.traces.clone(), ..Self::default() };
            for span in stripped.traces.iter_mut().flat_map(|it| &mut it.1) {
                span.attributes.retain(|it| keys.contains(&it.0));
            }
            let mut spans = stripped.traces(selection, spans_max).await?;
            spans.set_lacks_attributes();
            return Ok(spans);
        }
        let mut spans = self.traces(selection, spans_max).await?;
        if self.has_little_memory {
            spans.set_lacks_attributes();
        }
        Ok(spans)
    }

    async fn traces(&self, selection: &Selection, spans_max: usize) -> Result<Spans> {
        if self.has_little_memory && self.spans_read.load(Relaxed) > 0 {
            return Err(Error::exhausted("query memory limit exceeded"));
        }
        let (traces, is_downsampled) = self.choose(selection, spans_max);
        let mut spans = table(traces.into_iter(), |_| false);
        if is_downsampled {
            spans.set_downsampled();
        }
        self.spans_read.fetch_add(spans.len(), Relaxed);
        Ok(spans)
    }
}

type Trace = (TraceId, Vec<Stored>);

impl Store {
    /// Returns the traces of a selection, and whether some were left out.
    fn choose(&self, selection: &Selection, spans_max: usize) -> (Vec<&Trace>, bool) {
        let within = |slices: &[Range<u64>], time: u64| {
            let slice = slices.get(slices.partition_point(|slice| slice.end <= time));
            slice.is_some_and(|slice| slice.contains(&time))
        };
        let is_selected = |(id, spans): &&(TraceId, Vec<Stored>)| match selection {
            Selection::Window(times) => spans.iter().any(|span| times.contains(&span.start)),
            Selection::Slices(slices) => {
                spans.iter().map(|span| span.start).min().is_some_and(|it| within(slices, it))
            }
            Selection::Matches { filter, slices } => spans.iter().any(|span| {
                within(slices, span.start)
                    && (span.failed || !filter.contains("status = error"))
                    && filter.contains(&format!("= {:?} && name = {:?}", span.service, span.name))
            }),
            Selection::Ids { ids, .. } => ids.binary_search(id).is_ok(),
        };
        let mut traces: Vec<_> = self.traces.iter().filter(is_selected).collect();
        let mut ranked = traces.clone();
        ranked.sort_by_cached_key(|(id, _)| trace_rank(id));
        let mut len = 0;
        let first_over = ranked.iter().find(|(_, spans)| {
            len += spans.len();
            len > spans_max
        });
        let limit = first_over.map(|(id, _)| trace_rank(id));
        traces.retain(|(id, _)| limit.is_none_or(|limit| trace_rank(id) < limit));
        (traces, limit.is_some())
    }
}

/// A store that reads several selections in one pass, as the engine does.
pub(super) struct SharedPasses<'a> {
    pub(super) store: &'a Store,
    /// The number of selections of each pass.
    pub(super) passes: Mutex<Vec<usize>>,
}

#[async_trait]
impl Source for SharedPasses<'_> {
    async fn counts(&self, steps: Steps) -> Result<Vec<CountSeries>> {
        self.store.counts(steps).await
    }

    async fn traces(&self, selection: &Selection, spans_max: usize) -> Result<Spans> {
        self.store.traces(selection, spans_max).await
    }

    async fn traces_of_several(
        &self,
        selections: &[(Selection, usize)],
        _: Option<Vec<Key<'static>>>,
    ) -> Result<(Spans, Vec<Vec<TraceId>>)> {
        self.passes.lock().expect("no pass panics").push(selections.len());
        let chosen: Vec<_> = selections.iter().map(|it| self.store.choose(&it.0, it.1)).collect();
        let ids: Vec<Vec<TraceId>> =
            chosen.iter().map(|it| it.0.iter().map(|trace| trace.0).collect()).collect();
        let all: BTreeSet<TraceId> = ids.iter().flatten().copied().collect();
        let mut spans = table(self.store.traces.iter().filter(|it| all.contains(&it.0)), |_| false);
        if chosen[0].1 {
            spans.set_downsampled();
        }
        Ok((spans, ids))
    }

    async fn measure(
        &self,
        selection: &Selection,
        spans_max: usize,
    ) -> Result<Option<SelectionSize>> {
        let (traces, _) = self.store.choose(selection, spans_max);
        let spans = traces.iter().map(|trace| trace.1.len()).sum();
        Ok(Some(SelectionSize { traces: traces.len(), spans }))
    }
}

fn table<'a>(
    traces: impl Iterator<Item = &'a (TraceId, Vec<Stored>)>,
    matches: impl Fn(&Stored) -> bool,
) -> Spans {
    let mut table = Spans::default();
    let mut attributes = Vec::new();
    for (trace_id, spans) in traces {
        for span in spans {
            attributes.clear();
            for &(key, value) in &span.attributes {
                attributes.push(table.attribute(key, value));
            }
            table.push(Span {
                trace_id: *trace_id,
                span_id: span.id,
                parent_id: span.parent,
                service: span.service,
                name: span.name,
                kind: span.kind,
                failed: span.failed,
                start_unix_nano: span.start,
                duration_nanos: span.nanos,
                attributes: &attributes,
                links: &span.links,
                matched: matches(span),
                weight: span.weight,
            });
        }
    }
    table
}

fn add_request(
    request: &'static ExportTraceServiceRequest,
    traces: &mut BTreeMap<TraceId, Vec<Stored>>,
) {
    fn id<const N: usize>(bytes: &[u8]) -> [u8; N] {
        bytes.try_into().unwrap_or([0; N])
    }
    for batch in &request.resource_spans {
        let resource: Vec<_> = (batch.resource.iter())
            .flat_map(|resource| attributes(&resource.attributes, Key::Resource))
            .collect();
        let service = resource.iter().find_map(|attribute| match *attribute {
            (Key::Resource("service.name"), Value::Text(service)) => Some(service),
            _ => None,
        });
        for span in batch.scope_spans.iter().flat_map(|scope| &scope.spans) {
            let mut all = resource.clone();
            all.extend(attributes(&span.attributes, Key::Span));
            for event in &span.events {
                all.push((Key::EventName, Value::Text(&event.name)));
                all.extend(attributes(&event.attributes, Key::Event));
            }
            let with_message = span.status.iter().filter(|status| !status.message.is_empty());
            all.extend(
                with_message.map(|status| (Key::StatusMessage, Value::Text(&status.message))),
            );
            traces.entry(id(&span.trace_id)).or_default().push(Stored {
                id: id(&span.span_id),
                parent: id(&span.parent_span_id),
                service: service.unwrap_or_default(),
                name: &span.name,
                kind: KINDS[span.kind as usize],
                failed: span.status.as_ref().is_some_and(|status| status.code == 2),
                start: span.start_time_unix_nano,
                nanos: span.end_time_unix_nano.saturating_sub(span.start_time_unix_nano),
                attributes: all,
                weight: 1.0,
                links: span
                    .links
                    .iter()
                    .map(|link| (id(&link.trace_id), id(&link.span_id)))
                    .collect(),
            });
        }
    }
}

fn attributes(
    attributes: &'static [KeyValue],
    key: fn(&'static str) -> Key<'static>,
) -> impl Iterator<Item = (Key<'static>, Value<'static>)> {
    attributes.iter().filter_map(move |attribute| {
        let value = match attribute.value.as_ref()?.value.as_ref()? {
            any_value::Value::StringValue(text) => Value::Text(text),
            any_value::Value::IntValue(number) => Value::Int(*number),
            any_value::Value::DoubleValue(number) => Value::Float(*number),
            any_value::Value::BoolValue(truth) => Value::Bool(*truth),
            _ => return None,
        };
        Some((key(&attribute.key), value))
    })
}

/// Writes the incidents for a message of a test, with times since the start of the window.
pub(super) fn describe(changes: &Changes) -> String {
    let lines = changes.incidents.iter().map(|incident| {
        let since = |time: u32| i64::from(time) - i64::from(changes.start);
        let evidence: Vec<_> = incident.evidence.iter().map(|it| &it.condition).collect();
        let (start, end) = (since(incident.start), incident.end.map(since));
        format!("    {} {start}..{end:?} {} {evidence:?}\n", incident.id, incident.summary)
    });
    lines.collect()
}

/// Writes all that is needed to diagnose a wrong answer.
pub(super) fn explain(changes: &Changes) -> String {
    let details: Vec<String> = (changes.incidents.iter())
        .map(|it| format!("    {:?} {:?} {:?} {}\n", it.origin, it.impact, it.services, it.query))
        .collect();
    let harmless = Changes { incidents: changes.harmless.clone(), ..changes.clone() };
    format!(
        "  incidents in {} spans:\n{}{}  harmless:\n{}  releases: {:?}\n",
        changes.spans,
        describe(changes),
        details.concat(),
        describe(&harmless),
        changes.releases
    )
}

/// Returns the incident of an answer that must have exactly one.
#[track_caller]
pub(super) fn only(changes: &Changes) -> &Incident {
    let [only] = &changes.incidents[..] else { panic!("{}", explain(changes)) };
    only
}
