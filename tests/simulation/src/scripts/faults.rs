//! Scripts in which a segment or a manifest is corrupt, archived or without a replica.

use skein_catalog::{manifest::manifest_path, segment::segment_path};
use skein_spans::BlockId;

use super::{KEEPING_ERRORS, take};
use crate::{
    Situation,
    checks::{Questions, Search},
    corruption::Target,
    model::Policy,
    steps::{Nanos, Step},
    store::Refusal,
    time::{DAY, HOUR, MINUTE},
    traffic::Traffic,
    world::Simulation,
};

/// Overwrites the first `bytes` of a segment, and lets a process without a compactor find that out.
/// Returns the new tag.
fn corrupt_unrepaired(world: &mut Simulation, segment: BlockId, bytes: usize) -> u64 {
    let path = segment_path(&world.tenant().id, segment);
    world.kill(0);
    let mut content = world.objects()[path.as_ref()].bytes.to_vec();
    content.iter_mut().take(bytes).for_each(|byte| *byte = 0);
    let tag = world.bucket.set(path.as_ref(), content.into());
    world.bucket.state().objects.retain(|path, _| !path.starts_with("@catalog/replicas/"));
    world.settings.has_compactor = false;
    world.restart(0);
    // The query that finds the corruption may fail.
    _ = world.search_all(None);
    tag
}

pub(super) fn corrupt_segment_between_copies(world: &mut Simulation) {
    use Step::*;
    world.merges = false;
    world.write_overrides();
    // Only a tenant with downsampled days goes on using the rest of its manifest.
    take(world, &[Send(Traffic::NoErrors), PassRetention]);
    world.take(SetPolicy(Policy { retention: 10 * DAY, ..KEEPING_ERRORS }));
    (0..8).for_each(|_| world.send(Traffic::NoErrors));
    // The patch of a larger trace would stay where it is.
    world.subject = world.any_trace(|_, it| it.spans.len() == 1 && it.spans[0].is_protected());
    for _ in 0..2 {
        take(world, &[Index, Pass(Nanos(2 * DAY))]);
        world.send_late_to(&[world.subject.unwrap()], false);
    }
    world.take(Index);
    let segments = world.manifest().unwrap().segments;
    let between = segments.iter().find(|it| it.hidden.is_some() && it.totals.blocks == 0);
    corrupt_unrepaired(world, between.unwrap().id, usize::MAX);
    let questions = Questions::draw(&mut world.random, &world.tenants[world.focus], world.subject);
    world.with_check(async |check| check.all(&questions).await).unwrap();
}

pub(super) fn corrupt_segment_with_sound_list(world: &mut Simulation) {
    use Step::*;
    take(world, &[Send(Traffic::Errors), Send(Traffic::NoErrors), PassRetention, Index]);
    let segments = world.manifest().unwrap().segments;
    let segment = segments.iter().find(|it| it.stage_nanos > 0 && it.totals.blocks > 0).unwrap();
    corrupt_unrepaired(world, segment.id, segment.blocks.offset as usize);
    world.tenants[world.focus].spans_mut().for_each(|span| span.is_estimated = true);
    let questions = Questions::draw(&mut world.random, &world.tenants[world.focus], None);
    world.with_check(async |check| check.all(&questions).await).unwrap();
}

pub(super) fn lose_manifest_with_only_counts(world: &mut Simulation) {
    use Step::*;
    take(world, &[Send(Traffic::NoErrors), Index, PassRetention, Pass(Nanos(DAY))]);
    // Downsampling has left an empty block.
    world.kill(0);
    let blocks = format!("{}/", world.tenant().id);
    world.bucket.state().objects.retain(|path, _| !path.starts_with(&blocks));
    world.restart(0);
    world.take(Index);
    assert!(world.manifest().is_some_and(|it| it.counts_downsampled() && it.totals().blocks == 0));
    take(world, &[Corrupt(Target::Manifest), Repair]);
    world.kill(0);
    world.bucket.state().objects.remove(manifest_path(&world.tenant().id).as_ref());
    world.restart(0);
    take(world, &[Flush, Send(Traffic::NoErrors), Index]);
    assert!(world.manifest().unwrap().counts_downsampled(), "the replica was not used");
}

pub(super) fn lose_meta_and_index(world: &mut Simulation) {
    use Step::*;
    take(world, &[Send(Traffic::Mixed), Index, Pass(Nanos(DAY))]);
    world.kill(0);
    let snapshot = world.objects();
    let is_lost = |path: &str| path.ends_with("/meta.json") || path.ends_with("/index");
    world.bucket.state().objects.retain(|path, _| !is_lost(path));
    world.restart(0);
    world.pass(MINUTE);
    assert!(world.gauge("skein_catalog_lost_blocks") > 0, "traces are lost without an alert");
    world.kill(0);
    world.bucket.state().objects = snapshot;
    world.restart(0);
}

pub(super) fn archive_kept_trace(world: &mut Simulation) {
    use Step::*;
    take(world, &[Send(Traffic::EndsNextYear), Index]);
    let id = world.any_trace(|_, it| it.spans[0].duration < DAY).unwrap();
    world.change_kept(id, Some(world.now() + 90 * DAY));
    take(world, &[Pass(Nanos(30 * DAY)), ArchiveObjects]);
    assert!(world.reached.contains_key(&Situation::SearchedBesideArchive));
}

pub(super) fn unlist_oversized_trace(world: &mut Simulation) {
    use Step::*;
    let is_oversized = (0..100).any(|_| {
        world.take(Grow);
        world.reached.contains_key(&Situation::OversizedTrace)
    });
    assert!(is_oversized);
    world.take(Index);
    // Jobs read the meta of a new block, but the queries of the process that wrote it do not.
    world.bucket.state().failing_requests =
        Some(|it| it.starts_with("GET ") && it.ends_with("/meta.json"));
    world.resend_from(world.subject.unwrap(), 0);
    world.take(Flush);
    take(world, &[Pass(Nanos(15 * MINUTE)); 6]);
    assert!(world.manifest().unwrap().split.is_empty(), "the trace is still listed");
    assert!(!world.node().reader.catalog.snapshot(&world.tenant().id).blocklist.live().is_empty());
}

pub(super) fn merge_with_failing_replicas(world: &mut Simulation) {
    use Step::*;
    (0..3).for_each(|_| world.send(Traffic::Errors));
    let errors: Vec<u128> = world.tenant().traces.keys().copied().collect();
    take(world, &[Send(Traffic::NoErrors), PassRetention]);
    // Two of these patches share an arrival window.
    for trace in errors.chunks(1).take(3) {
        world.pass(61 * MINUTE);
        world.send_late_to(trace, false);
        world.take(Index);
    }
    let before = world.manifest().unwrap().segments;
    world.bucket.state().failing_requests = Some(|it| it.starts_with("PUT @catalog/replicas/"));
    (0..8).for_each(|_| world.pass(HOUR));
    assert_eq!(world.manifest().unwrap().segments, before);
    world.bucket.state().failing_requests = None;
    take(world, &[Pass(Nanos(6 * HOUR)), Index]);
    assert!(world.manifest().unwrap().segments.len() < before.len());
}

pub(super) fn fail_replicas(world: &mut Simulation) {
    use Step::*;
    world.take(Send(Traffic::Errors));
    let errors: Vec<u128> = world.tenant().traces.keys().copied().collect();
    take(world, &[Send(Traffic::NoErrors), PassRetention, Index]);
    let metas = |world: &Simulation| -> Vec<String> {
        world.objects().into_keys().filter(|path| path.ends_with("/meta.json")).collect()
    };
    let write_patch = |world: &mut Simulation| {
        world.bucket.state().failing_requests =
            Some(|it| it.starts_with("PUT @catalog/replicas/") && !it.contains("manifest.json"));
        world.send_late_to(&errors, false);
        world.take(Flush);
        let before = metas(world);
        world.take(Index);
        assert!(!world.manifest().unwrap().unpublished.is_empty());
        assert_eq!(metas(world), before, "blocks were replaced before the replicas were written");
        before
    };
    write_patch(world);
    world.take(Corrupt(Target::LostManifest));
    world.bucket.state().failing_requests = None;
    take(world, &[Kill(Nanos(0)), Repair]);

    let before = write_patch(world);
    (0..30).for_each(|_| world.pass(MINUTE));
    assert_ne!(metas(world), before, "indexing still waits for the replicas");
    world.bucket.state().failing_requests = None;
}

pub(super) fn archive_segment_of_patch(world: &mut Simulation, has_meta: bool) {
    use Step::*;
    world.merges = false;
    world.write_overrides();
    take(world, &[Send(Traffic::Mixed), Index, Pass(Nanos(HOUR))]);
    // The patch replaces a block of an earlier segment, and a new block.
    let traces: Vec<u128> = world.tenant().traces.keys().copied().collect();
    world.send_late_to(&traces, false);
    world.take(Flush);
    if !has_meta {
        world.bucket.state().failing_requests =
            Some(|it| it.starts_with("PUT ") && it.contains("/meta.json"));
    }
    world.take(Index);
    world.kill(0);
    world.bucket.state().failing_requests = None;
    let before = world.manifest().unwrap();
    assert!(!before.unpublished.is_empty());
    let path = segment_path(&world.tenant().id, before.segments.last().unwrap().id).to_string();
    let tag = world.objects()[&path].tag;
    world.bucket.state().refused.insert(tag, Refusal::Archived);
    world.restart(0);
    world.pass(6 * HOUR);
    world.send(Traffic::Mixed);
    world.flush();
    world.request_indexing();
    (0..5).for_each(|_| world.pass(MINUTE));
    let after = world.manifest().unwrap();
    assert_eq!(after.totals().blocks, before.totals().blocks + 1, "only the new block is added");
    assert_eq!(after.unpublished, before.unpublished);
    (0..5).for_each(|_| world.pass(MINUTE));
    assert_eq!(world.manifest().unwrap().write, after.write, "an idle tenant is written to");

    world.bucket.state().refused.clear();
    (0..5).for_each(|_| world.pass(MINUTE));
    world.check();
    assert!(world.manifest().unwrap().unpublished.is_empty());
    world.take(LoseCatalog);
}

pub(super) fn archive_corrupt_segment(world: &mut Simulation) {
    use Step::*;
    take(world, &[Send(Traffic::Mixed), Index, Pass(Nanos(HOUR))]);
    let tenant = world.tenant().id.clone();
    let tag = corrupt_unrepaired(world, world.manifest().unwrap().segments[0].id, usize::MAX);
    let all = world.search_all(None).unwrap();
    assert_eq!(all.len(), world.tenant().traces.len());
    world.bucket.state().refused.insert(tag, Refusal::Archived);
    world.run(async |node| node.reader.poller.reconcile(&tenant).await.map(drop).unwrap());
    assert_eq!(world.search_all(None).unwrap(), all);
}

pub(super) fn extend_trace_of_unreadable_segment(world: &mut Simulation) {
    use Step::*;
    take(world, &[Send(Traffic::Mixed), Index]);
    // A new process caches what a search needs, but no trace postings.
    world.restart(0);
    let search = |world: &mut Simulation| {
        world.with_check(async |check| check.search(&Search::All).await).flatten().is_some()
    };
    assert!(search(world));
    let path = segment_path(&world.tenant().id, world.manifest().unwrap().segments[0].id);
    world.corrupt_object(Target::Unreadable, path.into(), None);
    // After a read error, a segment that can be rebuilt would be replaced.
    world.bucket.state().refused.values_mut().for_each(|it| *it = Refusal::Archived);
    let id = world.any_trace(|_, _| true).unwrap();
    world.send_late_to(&[id], false);
    search(world);
    world.flush();
    world.request_indexing();
    assert_eq!(world.manifest().unwrap().totals().blocks, 2, "indexing has stopped");
    search(world);
    world.pass(3 * HOUR);
    world.take(Repair);
    assert!(search(world));
    take(world, &[Pass(Nanos(2 * HOUR)), Pass(Nanos(2 * HOUR)), Index]);
    assert!(search(world) && world.manifest().unwrap().split.is_empty());
}

pub(super) fn leave_listed_trace_past_retention(world: &mut Simulation) {
    use Step::*;
    world.settings.whole_spans_max = 2;
    world.restart(0);
    let id = world.new_trace(true);
    let extend = |world: &mut Simulation| {
        let start = world.now() - MINUTE;
        let spans = (0..2).map(|_| (id, world.new_span(start, 0, false))).collect();
        world.add(spans);
    };
    for _ in 0..2 {
        extend(world);
        world.take(Index);
    }
    assert!(world.manifest().unwrap().split.iter().any(|it| it.id == id));
    world.take(Restart { has_compactor: false });
    extend(world);
    take(world, &[Flush, PassRetention, Restart { has_compactor: true }, Recover]);
    assert_eq!(world.manifest().unwrap().totals().spans, 0);
}
