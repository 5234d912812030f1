//! Over downsampled days, a panel by a built-in or listed attribute equals the counts that were sent.

use std::{collections::BTreeMap, sync::Arc};

use futures::TryStreamExt;
use object_store::{ObjectStore, ObjectStoreExt, memory::InMemory};
use skein_base::time::intervals::Intervals;
use skein_catalog::{deletions::Action, manifest::manifest_path, segment::segment_path};
use skein_compact::{TenantCompaction, jobs::TableLimits, restore::Restore};
use skein_query::{MetricsRequest, QueryService};
use skein_spans::{
    sample_rate::SampleRate,
    value::{Value, key_value},
};

use super::{
    compactors::{Compactors, MINUTE, Process, SECOND, tenant},
    downsampling::keeping,
    erasing::{pass_until_erased, request, unpacked},
    indexer::{DAY, FIRST_SECOND},
};
use crate::support::{harness::wait, otlp};

const DIMENSIONS: [&str; 4] =
    ["resource.k8s.namespace.name", "resource.service.version", "span.http.route", "span.tier"];
const TRACES_PER_DAY: u128 = 60;

fn attribute(dimension: &str, trace: u128) -> (&str, Value) {
    let key = dimension.split_once('.').unwrap().1;
    (key, format!("{key}-{}", trace % (2 + key.len() as u128 % 3)).as_str().into())
}

fn start_of(trace: u128) -> u64 {
    (FIRST_SECOND + (trace / TRACES_PER_DAY * 86_400 + 1 + trace % TRACES_PER_DAY * 20) as u64)
        * SECOND
}

/// A tenant, and the trace of each span that it was sent.
struct Month {
    world: Compactors,
    sent: Vec<u128>,
}

impl Month {
    /// Sends spans on the first `days` days, and downsamples all of them.
    async fn of(days: u128) -> (Self, Process) {
        let rules = keeping(2 * DAY, &[("{ }", 6 * DAY, 0.5), ("{ }", 40 * DAY, 0.1)]);
        let world =
            Compactors::new(TenantCompaction { rollup_attributes: vec!["tier".into()], ..rules });
        let (process, mut month) = (world.start(), Self { world, sent: Vec::new() });
        for day in 0..days {
            month.send((day * TRACES_PER_DAY).max(1)..(day + 1) * TRACES_PER_DAY, 1).await;
            assert_eq!(process.pass(DAY).await, 0);
        }
        assert_eq!(process.pass(3 * DAY).await, 0);
        assert!(month.world.search("{ }").await.len() < month.sent.len() * 2 / 3);
        (month, process)
    }

    /// Indexes two days before the tenant has rules. Then downsamples them.
    async fn with_later_rules(first_share: f64) -> (Self, Process) {
        let with_tier = |own: TenantCompaction| TenantCompaction {
            rollup_attributes: vec!["tier".into()],
            ..own
        };
        let world = Compactors::new(with_tier(keeping(3 * DAY, &[])));
        let (before, mut month) = (world.start(), Self { world, sent: Vec::new() });
        for traces in [1..TRACES_PER_DAY, TRACES_PER_DAY..2 * TRACES_PER_DAY] {
            month.send(traces, 1).await;
            assert_eq!(before.pass(DAY).await, 0);
        }
        month.world.own =
            with_tier(keeping(3 * DAY, &[("{ }", 7 * DAY, first_share), ("{ }", 40 * DAY, 0.1)]));
        let process = month.world.start();
        assert_eq!(process.pass(4 * DAY).await, 0);
        let segments = month.world.manifest().await.segments;
        assert!(segments.iter().all(|it| it.stage_nanos > 0 || it.totals.blocks == 0));
        (month, process)
    }

    async fn send(&mut self, traces: impl Iterator<Item = u128>, id: u64) {
        let mut requests = Vec::new();
        for trace in traces {
            let pairs = DIMENSIONS
                .map(|it| attribute(it, trace))
                .map(|(key, value)| key_value(key, &value));
            let mut span =
                otlp::span(trace.to_be_bytes(), id, id - 1, "work", start_of(trace), 1_000);
            span.attributes.extend_from_slice(&pairs[2..]);
            let mut request = otlp::request("shop", vec![span]);
            request.resource_spans[0]
                .resource
                .as_mut()
                .unwrap()
                .attributes
                .extend_from_slice(&pairs[..2]);
            requests.push(request);
            self.sent.push(trace);
        }
        self.world.write(&requests).await;
    }

    /// Returns for each dimension whether its panel claims to be exact, and checks that claim.
    async fn exact(&self) -> Vec<bool> {
        let mut exact = Vec::new();
        for dimension in DIMENSIONS {
            let mut expected = BTreeMap::new();
            for &trace in &self.sent {
                let labels =
                    format!("{:?}", [key_value(dimension, &attribute(dimension, trace).1)]);
                let end_ms = start_of(trace).next_multiple_of(86_400 * SECOND) / 1_000_000;
                *expected.entry((labels, end_ms as i64)).or_default() += 1.;
            }
            let (found, is_exact) =
                self.world.daily(&format!("{{ }} | count_over_time() by ({dimension})")).await;
            if is_exact {
                assert_eq!(found, expected, "{dimension}");
            }
            exact.push(is_exact);
        }
        if exact[0] {
            let (found, is_exact) = self.world.daily("{ } | count_over_time() by (name)").await;
            assert_eq!((found.values().sum::<f64>(), is_exact), (self.sent.len() as f64, true));
        }
        exact
    }
}

fn retained() -> u128 {
    (1..).find(|&trace| SampleRate::of_number(0.1).unwrap().keeps(trace)).unwrap()
}

#[test]
fn thirty_days_in_two_stages_are_exact_and_other_attributes_are_called_estimates() {
    wait(async {
        let month = Month::of(30).await.0;
        assert_eq!(month.exact().await, [true; 4]);
        assert!(!month.world.daily("{ } | rate() by (span.unlisted)").await.1);
        assert!(!month.world.daily("{ } > { } | rate()").await.1);
    });
}

#[test]
fn late_spans_and_deletions_keep_the_counts_exact() {
    wait(async {
        for (mut month, process) in [Month::of(2).await, Month::with_later_rules(0.5).await] {
            month.send(1..TRACES_PER_DAY, 2).await;
            assert_eq!(month.exact().await, [true; 4], "unindexed");
            process.run_indexing().await;
            assert_eq!(month.exact().await, [true; 4], "indexed");
            let id = request(&month.world, Action::Delete, &[retained()]).await;
            pass_until_erased(&month.world, &process, id).await;
            month.sent.retain(|&trace| trace != retained());
            assert_eq!(month.exact().await, [true; 4], "deleted");
            assert_eq!(process.pass(8 * DAY).await, 0);
            assert_eq!(month.exact().await, [true; 4], "downsampled again");
        }
    });
}

#[test]
fn a_mask_removes_the_values_of_discarded_spans() {
    wait(async {
        for (month, process) in [Month::of(2).await, Month::with_later_rules(0.5).await] {
            let traces = Vec::from_iter(month.world.search("{ }").await.into_keys());
            let id = request(
                &month.world,
                Action::Mask {
                    attributes: vec!["tier".into()],
                    pattern: None,
                    detectors: Vec::new(),
                },
                &traces,
            )
            .await;
            pass_until_erased(&month.world, &process, id).await;
            assert_eq!(month.exact().await, [true, true, true, false]);
            let store = &month.world.store;
            for object in store.list(None).try_collect::<Vec<_>>().await.unwrap() {
                let bytes = store.get(&object.location).await.unwrap().bytes().await.unwrap();
                assert!(
                    !unpacked(bytes).iter().any(|it| it.windows(5).any(|it| it == b"tier-")),
                    "{}",
                    object.location
                );
            }
        }
    });
}

#[test]
fn replicas_and_backups_have_the_counts_and_a_rollback_makes_them_estimates() {
    wait(async {
        for (mut month, process) in [Month::of(2).await, Month::with_later_rules(0.5).await] {
            for segment in month.world.manifest().await.segments {
                month.world.store.delete(&segment_path(&tenant(), segment.id)).await.unwrap();
            }
            process.pass(DAY).await;
            assert_eq!(month.exact().await, [true; 4], "from replicas");

            let backup = month.world.store.clone();
            month.world = month.world.with_store(Arc::new(InMemory::new()));
            let (world, settings) =
                (&month.world, month.world.settings.of_tenant(&month.world.own));
            let mut restore = Restore::new(
                world.store.clone(),
                Some(backup),
                world.clock.clone(),
                tenant(),
                settings,
                Default::default(),
            );
            assert_eq!(restore.apply().await.unwrap().problems, [""; 0]);
            world.start().pass(MINUTE).await;
            assert_eq!(month.exact().await, [true; 4], "restored");

            let mut manifest = world.manifest().await;
            let segment =
                manifest.segments.iter_mut().find(|it| it.has_discarded_tables()).unwrap();
            Arc::make_mut(segment).tables = None;
            world
                .store
                .put(&manifest_path(&tenant()), manifest.to_bytes().unwrap().into())
                .await
                .unwrap();
            assert_eq!(month.exact().await, [false; 4]);
        }
    });
}

#[test]
fn a_rule_that_keeps_every_trace_makes_no_estimate() {
    const QUERY: &str = "{ traceDuration > 0 } | count_over_time()";
    wait(async {
        let (mut month, process) = Month::with_later_rules(1.0).await;
        month.send(1..5, 2).await;
        process.run_indexing().await;
        let (found, is_exact) = month.world.daily(QUERY).await;
        assert_eq!((found.values().sum::<f64>(), is_exact), (month.sent.len() as f64, true));
        assert_eq!(process.pass(5 * DAY).await, 0);
        assert!(!month.world.daily(QUERY).await.1, "the next stage is a sample");
        assert_eq!(month.exact().await, [true; 4]);
    });
}

#[test]
fn retained_spans_come_from_the_span_table_unless_they_need_their_weights() {
    wait(async {
        let engine = Month::of(2).await.0.world.engine().await;
        let (start, day) = (FIRST_SECOND * SECOND, 86_400 * SECOND);
        let intervals = Intervals::of_range(start, start + 3 * day, day).unwrap();
        for (key, is_scanned) in [("tier", false), ("unlisted", true)] {
            let request = MetricsRequest::new(format!("{{ }} | rate() by (span.{key})"), intervals);
            let stats = engine.metrics(&tenant(), request, None).await.unwrap().stats;
            assert_eq!(stats.row_groups > 0, is_scanned, "{key}");
        }
    });
}

#[test]
fn blocks_from_before_and_after_the_first_rule_are_counted_alike() {
    wait(async {
        let world = Compactors::new(keeping(3 * DAY, &[]));
        let mut month = Month { world, sent: Vec::new() };
        for traces in [1..30, 30..60] {
            month.send(traces, 1).await;
            month.world.start().run_indexing().await;
            month.world.clock.advance(DAY / 3);
            month.world.own = keeping(3 * DAY, &[("{ status = error }", 40 * DAY, 1.0)]);
        }
        assert_eq!(month.world.start().pass(8 * DAY).await, 0);
        let segments = month.world.manifest().await.segments;
        assert!(segments.iter().any(|it| it.downsampled.count() == 2));
        assert_eq!(month.exact().await, [true, true, true, false]);
    });
}

#[test]
fn counts_by_name_stay_exact_for_too_many_and_too_long_names() {
    wait(async {
        let rules = keeping(2 * DAY, &[("{ }", 6 * DAY, 0.5), ("{ }", 40 * DAY, 0.1)]);
        let tables = TableLimits { service_keys_max: 8, ..TableLimits::ALWAYS };
        let world = Compactors { tables, ..Compactors::new(rules) };
        let span = |trace: u128| {
            let name = format!("GET /{}", "x".repeat(trace as usize % 50 * 20));
            otlp::span(trace.to_be_bytes(), 1, 0, &name, start_of(trace % 7), 1_000)
        };
        world.write(&[otlp::request("shop", (1..=200).map(span).collect())]).await;
        let process = world.start();
        for stage in 1..=2 {
            assert_eq!(process.pass(4 * DAY).await, 0);
            assert!(world.search("{ }").await.len() < 140);
            let (found, is_exact) = world.daily("{ } | count_over_time() by (name)").await;
            let counts: Vec<f64> = found.into_values().collect();
            assert_eq!((counts, is_exact), (vec![4.0; 50], true), "stage {stage}");
        }
    });
}
