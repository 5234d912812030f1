//! Scripts in which a deletion or a mask runs to its end.

use std::{sync::Arc, time::Duration};

use skein_catalog::{
    deletions::{Action, Deletion, Receipt},
    manifest::{IndexSegment, manifest_path},
};
use skein_proto::otlp::trace::v1::span::Link;
use skein_spans::BlockId;

use super::{KEEPING_ERRORS, Script, send_new_user, take};
use crate::{
    Situation,
    corruption::Target,
    erasing::Erasure,
    model::{Policy, SMALL_PATCH_SPANS, Span, Tenant, Trace},
    spans::{has_text, otlp_span},
    steps::{Nanos, Step},
    store::Refusal,
    time::{DAY, HOUR, MINUTE, SECOND},
    traffic::Traffic,
    world::Simulation,
};

/// Sends a span of the open deletion again and again, whenever the scheduler works.
pub(super) fn resend_until_erased(world: &mut Simulation) {
    let id = world.any_trace(|tenant, it| it.user == tenant.open[0].user).unwrap();
    let trace = &world.tenant().traces[&id];
    let span = otlp_span(id, &trace.user, &trace.spans[0]);
    for _ in 0..8 {
        world.wait_until_quiet();
        world.run(async |_| tokio::time::advance(Duration::from_nanos(2 * HOUR)).await);
        for _ in 0..20 {
            world.push("shop", vec![span.clone()]);
            world.pass(SECOND / 20);
        }
    }
}

/// Sends late and resent spans in each state of a mask, and late spans of a mask that is then cancelled.
pub(super) fn extend_masked_traces(world: &mut Simulation) {
    use Step::*;
    let mask = Erase(Erasure { is_mask: true, is_by_query: false, is_of_subject: true });
    send_new_user(world);
    take(world, &[Index, mask, Resend, Index, Cancel, Pass(Nanos(HOUR)), Index]);
    assert!(world.reached.contains_key(&Situation::RequestUndone));
    take(world, &[Resend, Resend, Resend, Index]);
    for masks in 1..=3 {
        send_new_user(world);
        take(world, &[Index, mask, Resend, Index, Pass(Nanos(20 * MINUTE)), Resend]);
        take(world, &[Pass(Nanos(2 * HOUR)); 3]);
        assert_eq!(world.tenant().erased.len(), masks);
        take(world, &[Resend, Kill(Nanos(0)), Resend, Index]);
        world.assert_erased_text_is_gone();
    }
}

pub(super) fn corrupt_final_request(world: &mut Simulation) {
    use Step::*;
    send_new_user(world);
    let erase = Erase(Erasure { is_mask: false, is_by_query: false, is_of_subject: true });
    take(world, &[Index, erase, Index, Pass(Nanos(10 * MINUTE)), Corrupt(Target::Request)]);
    // No poll of the ingester lies between the end of the request and the spans.
    for _ in 0..8 {
        world.run(async |_| tokio::time::advance(Duration::from_nanos(2 * HOUR)).await);
        world.wait_until_quiet();
        world.follow_requests();
        world.resend_erased();
        world.check();
    }
    assert!(world.reached.contains_key(&Situation::ErasedTraceResent));
    world.take(Repair);
}

/// Changes the tenant's segments in the manifest while the process is down.
fn edit_segments(world: &mut Simulation, downtime: u64, edit: impl Fn(&mut IndexSegment)) {
    world.wait_until_quiet();
    world.kill(0);
    let mut manifest = world.manifest().unwrap();
    manifest.segments.iter_mut().map(Arc::make_mut).for_each(edit);
    world.bucket.set(manifest_path(&world.tenant().id).as_ref(), manifest.to_bytes().unwrap());
    world.restart(downtime);
}

pub(super) fn end_mask_in_grace_period(world: &mut Simulation, script: Script) {
    use Step::*;
    send_new_user(world);
    let mask = Erase(Erasure { is_mask: true, is_by_query: false, is_of_subject: true });
    // The mask deletes the originals, but cannot take its last step.
    world.bucket.state().failing_requests = Some(|it| it.starts_with("PUT @deletions/erased/"));
    take(world, &[Index, mask, Index, Pass(Nanos(3 * HOUR)), Pass(Nanos(3 * HOUR))]);
    let is_unmarked = script == Script::MaskEndsBesideUnmarkedBlock;
    fn is_mark(request: &str) -> bool {
        request.starts_with("PUT ") && request.contains("/meta.compacted.json")
    }
    if is_unmarked {
        world.bucket.state().failing_requests =
            Some(|it| it.starts_with("PUT @deletions/erased/") || is_mark(it));
    }
    world.reload_with_mistake(Policy { retention: HOUR, errors: None, sample: None, max_bytes: 0 });
    world.take(Pass(Nanos(HOUR)));
    assert!(world.tenant().erased.is_empty());
    world.bucket.state().failing_requests = is_unmarked.then_some(is_mark as fn(&str) -> bool);
    if script == Script::MaskEndsBesideArchivedBlock {
        let indexes = world.objects().into_iter().filter(|(path, _)| path.ends_with("/index"));
        world.bucket.state().refused.extend(indexes.map(|(_, it)| (it.tag, Refusal::Archived)));
        world.take(Pass(Nanos(HOUR)));
        assert!(world.tenant().erased.is_empty());
        world.bucket.state().refused.clear();
    }
    world.take(Pass(Nanos(HOUR)));
    assert_eq!(world.tenant().erased.len(), 1);
    world.bucket.state().failing_requests = None;
    world.take(Pass(Nanos(HOUR)));
    take(world, &[UndoMistake, Index, Pass(Nanos(HOUR))]);
}

pub(super) fn resend_to_masked_oversized_trace(world: &mut Simulation) {
    use Step::*;
    world.merges = false;
    world.write_overrides();
    world.settings.compaction.max_compaction_spans = SMALL_PATCH_SPANS;
    take(world, &[Grow; 7]);
    let mask = Erasure { is_mask: true, is_by_query: false, is_of_subject: true };
    take(world, &[Erase(mask), Index]);
    let id = world.subject.unwrap();
    world.resend_from(id, world.tenant().traces[&id].spans.len() - 2);
    world.take(Index);
    take(world, &[Pass(Nanos(3 * HOUR)); 3]);
    assert_eq!(world.tenant().erased.len(), 1);
    take(world, &[Pass(Nanos(2 * HOUR)), Index]);
    assert!(world.manifest().unwrap().split.iter().any(|it| it.distinct_spans.is_some()));
}

pub(super) fn keep_mask_of_oversized_trace_open(world: &mut Simulation) {
    use Step::*;
    world.merges = false;
    world.write_overrides();
    world.settings.compaction.max_compaction_spans = SMALL_PATCH_SPANS;
    take(world, &[Grow; 5]);
    // The mask must wait for a block that was marked while the clock was ahead.
    world.bucket.state().failing_requests =
        Some(|it| it.starts_with("DELETE ") && it.ends_with("/data.parquet"));
    world.jump_clock(3 * HOUR);
    world.bucket.state().failing_requests = None;
    take(world, &[Grow; 3]);
    let id = world.subject.unwrap();
    world.resend_from(id, world.tenant().traces[&id].spans.len() - 2);
    let mask = Erasure { is_mask: true, is_by_query: false, is_of_subject: true };
    take(world, &[Erase(mask), Index]);
    take(world, &[Pass(Nanos(2 * HOUR)); 3]);
    assert!(!world.tenant().open.is_empty());
    assert!(world.manifest().unwrap().split.iter().any(|it| it.distinct_spans.is_some()));
    world.take(Recover);
}

pub(super) fn erase_beside_partly_deleted_block(world: &mut Simulation) {
    use Step::*;
    world.bucket.state().failing_requests =
        Some(|it| it.starts_with("DELETE ") && it.ends_with("/meta.compacted.json"));
    take(world, &[Send(Traffic::NoErrors), Index, PassRetention, Pass(Nanos(DAY))]);
    send_new_user(world);
    let short = Policy { retention: HOUR, errors: None, ..KEEPING_ERRORS };
    take(world, &[Index, Mistake(short), Pass(Nanos(3 * HOUR))]);
    let objects = world.objects();
    let mut marked = objects.keys().filter_map(|it| it.strip_suffix("meta.compacted.json"));
    assert!(marked.any(|block| !objects.contains_key(&format!("{block}data.parquet"))));
    world.take(Erase(Erasure { is_mask: false, is_by_query: true, is_of_subject: true }));
    world.bucket.state().failing_requests = None;
    take(world, &[UndoMistake, Pass(Nanos(3 * HOUR)), Pass(Nanos(3 * HOUR))]);
    assert_eq!(world.tenant().erased.len(), 1);
}

pub(super) fn erase_hidden_rows(world: &mut Simulation) {
    use Step::*;
    let began = world.now();
    (0..8).for_each(|_| world.send(Traffic::NoErrors));
    take(world, &[Index, Pass(Nanos(36 * HOUR))]);
    // No rule may keep the trace, and no other trace may lead the deletion to its block.
    let is_suitable = |tenant: &Tenant, trace: &Trace| {
        !trace.has_error() && tenant.traces.values().filter(|it| it.user == trace.user).count() == 1
    };
    while world.subject.is_none_or(|id| world.tenant().traces[&id].has_error()) {
        world.subject = world.any_trace(is_suitable);
        world.send_late_to(&[world.subject.unwrap()], false);
    }
    world.take(Index);
    // Expiry avoids cutting a segment, so the first block waits for the overlapping one of its patch.
    edit_segments(world, 20 * DAY - 35 * HOUR, |it| it.first_arrival_unix_nano = began);
    let erase = Erase(Erasure { is_mask: false, is_by_query: true, is_of_subject: true });
    take(world, &[Pass(Nanos(6 * HOUR)), Send(Traffic::SameUser), erase]);
    assert!(world.tenant().open[0].unlisted.contains(&world.subject.unwrap()));
    // The long downtime looks like a wrong clock, and its grace period would delay the erasure.
    let (store, tenant) = (world.bucket.reliable(), world.tenant().id.clone());
    world.run(async |_| skein_compact::grace::confirm(&*store, &tenant).await.unwrap());
    take(world, &[Pass(Nanos(2 * HOUR)); 5]);
    assert_eq!(world.tenant().erased.len(), 1);
}

/// The model knows neither links nor services, so this script checks only the stored bytes.
pub(super) fn erase_link_target(world: &mut Simulation, has_expired: bool) {
    const SECRET: &str = "secret-producer";
    world.merges = false;
    world.take(Step::SetPolicy(Policy { errors: None, ..KEEPING_ERRORS }));
    let began = world.now();
    // Each trace gets a segment of its own. Trace 2 links to trace 1, and trace 3 to trace 2.
    for (trace, service) in [(1_u64, SECRET), (2, "relay"), (3, "consumer")] {
        let start = began - HOUR + trace * 10 * MINUTE;
        let mut span = otlp_span(trace.into(), "", &Span { id: 1, start, ..Span::default() });
        let (trace_id, span_id) =
            (u128::from(trace - 1).to_be_bytes().into(), span.span_id.clone());
        span.links.extend((trace > 1).then(|| Link { trace_id, span_id, ..Link::default() }));
        world.push(service, vec![span]);
        world.flush();
        world.request_indexing();
        world.pass(if trace == 1 { 30 * HOUR } else { 6 * HOUR });
    }
    let segments = world.manifest().unwrap().segments;
    assert!(segments[1..3].iter().all(|it| it.call_table().unwrap().targets.is_some()));
    if has_expired {
        world.pass(12 * HOUR);
        world.wait_until_quiet();
        assert_eq!(world.manifest().unwrap().segments, segments[1..]);
    } else {
        edit_segments(world, 0, |it| _ = it.tables.take_if(|_| it.id == segments[1].id));
    }
    let holders = |world: &Simulation| -> Vec<String> {
        let objects = world.objects().into_iter();
        objects.filter(|(_, it)| has_text(&it.bytes, SECRET)).map(|(path, _)| path).collect()
    };
    assert!(holders(world).iter().any(|path| path.contains(&segments[1].id.to_string())));
    world.store_request(&Arc::new(Deletion {
        id: BlockId::random(),
        action: Action::Delete,
        query: None,
        traces: vec![1],
        times: std::iter::once(0..u64::MAX).collect(),
        receipt: Receipt { requested_unix_nano: world.now(), ..Receipt::default() },
    }));
    (0..4).for_each(|_| world.pass(HOUR));
    assert_eq!(holders(world), [""; 0]);
    let is_untouched = world.manifest().unwrap().segments.iter().any(|it| it.id == segments[2].id);
    assert!(is_untouched, "a segment with other link targets was rewritten");
}
