//! Segment merges add the postings that earlier versions did not write.

use skein_catalog::segment::{PostingsWriter, SegmentWriter, VALUE_HASH_BITS, segment_path};
use skein_proto::otlp::trace::v1::Status;
use skein_summary::substrings::add_substring_hashes;

use super::*;

async fn postings(world: &Jobs) -> Vec<Posting> {
    let (segment, mut all) = (&world.manifest.segments[0], Vec::new());
    let mut cursor = world.segments().cursor(&tenant(), segment, &segment.values.unwrap());
    while let Some(bucket) = cursor.next_bucket().await.unwrap() {
        all.extend(bucket);
    }
    all
}

#[tokio::test]
async fn merges_add_substrings_within_their_budget() {
    let (mut world, mut blocks, mut substrings) = (Jobs::new().await, Vec::new(), Vec::new());
    for (trace, message) in [(1_u128, "deadlock detected"), (2, "connection refused")] {
        let span = Span {
            trace_id: trace.to_be_bytes().to_vec(),
            span_id: vec![1; 8],
            name: "query".into(),
            start_time_unix_nano: START,
            end_time_unix_nano: START + SECOND,
            status: Some(Status { code: 2, message: message.into() }),
            ..Default::default()
        };
        let scope_spans = vec![ScopeSpans { spans: vec![span], ..Default::default() }];
        let meta = world.block_of(vec![ResourceSpans { scope_spans, ..Default::default() }]).await;
        blocks.push(meta.id);
        let source: SourceRef =
            Arc::new(OpenBlock::open(world.store.clone(), Arc::new(meta)).await.unwrap());
        let frame = load_all(GroupRows { block: 0, source, group: 0, rows: Vec::new() }).await;
        let frame = frame.unwrap();
        let attributes = FrameAttributes::of(&frame).unwrap();
        add_substring_hashes(&frame, &attributes, 0, &mut substrings).unwrap();
    }
    let outcome = world.run(world.indexing(&blocks)).await;
    world.apply(&outcome).await;
    let expected = postings(&world).await;

    // Replace the segment with one as an earlier version writes it.
    let (mut manifest, id) = (world.manifest.clone(), BlockId::random());
    let segment = Arc::make_mut(&mut manifest.segments[0]);
    let object = world.store.get(&segment_path(&tenant(), segment.id)).await.unwrap();
    let mut out = SegmentWriter::new(world.store.clone(), &tenant(), id);
    out.append(&object.bytes().await.unwrap());
    let mut writer = PostingsWriter::new(VALUE_HASH_BITS, expected.len() as u64, 2);
    for posting in expected.iter().filter(|it| !substrings.contains(&it.hash)) {
        writer.push(*posting, &mut out).unwrap();
    }
    (segment.id, segment.values, segment.tables) =
        (id, Some(writer.finish(&mut out).unwrap()), None);
    outcome.write(out).await.unwrap();
    world.set_manifest(manifest).await;

    world.limits.tables.backfill_spans_max = 1;
    for is_partial in [true, false] {
        let before = postings(&world).await.len();
        world.merge_segments(0..1).await;
        assert!(postings(&world).await.len() > before + 10);
        assert_eq!(world.manifest.segments[0].tables.as_ref().unwrap().is_partial, is_partial);
    }
    assert_eq!(postings(&world).await, expected);
}
