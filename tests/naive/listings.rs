//! Indexed blocks give the names, the values and the traces that one unindexed block gives.

use std::collections::BTreeSet;

use rand::{SeedableRng, rngs::StdRng};
use skein_base::{tenant::TenantId, time::Window};
use skein_query::{QueryService, TagNamesRequest, TagValuesRequest, TraceRequest};
use skein_spans::{TraceId, schema::ColumnPolicy};
use skein_testkit::effort::scaled;

use super::{
    engines::{engine_of, indexed_cluster, indexed_engines, spans},
    traces::{BASE_SECONDS, Dataset},
};
use crate::support::{
    harness::{self, wait},
    otlp,
};

const TAGS: &str = "name status kind resource.service.name .service.name span.flag span.n \
    span.f span.s span.list .a resource.b event.s link.a instrumentation.n event:name";

/// Returns all answers of an engine as text, each with its question.
async fn answers(engine: &dyn QueryService, world: &Dataset) -> Vec<String> {
    let (tenant, base, mut answers) = (TenantId::single(), BASE_SECONDS as u32, Vec::new());
    let days = Window { start_seconds: base - 86_400, end_seconds: base + 86_400 };
    let before = Window { start_seconds: base - 86_400, end_seconds: base - 7200 };
    for (window, filter) in
        [(None, None), (Some(days), None), (Some(before), None), (None, Some("{ name = `a` }"))]
    {
        let (asked, filter) = (format!("{window:?} {filter:?}"), filter.map(str::to_owned));
        let request = TagNamesRequest { scope: None, filter: filter.clone(), window };
        let names = engine.tag_names(&tenant, request, None).await.unwrap().scopes;
        // The names of live spans are listed for any window.
        if window != Some(before) {
            answers.push(format!("names, {asked}: {names:?}"));
        }
        for tag in TAGS.split_whitespace() {
            let request = TagValuesRequest {
                tag: tag.into(),
                filter: filter.clone(),
                window,
                ..Default::default()
            };
            let values = engine.tag_values(&tenant, request, None).await.unwrap().values;
            let values: BTreeSet<(&str, &str)> =
                values.iter().map(|it| (&*it.r#type, &*it.value)).collect();
            answers.push(format!("values of {tag}, {asked}: {values:?}"));
        }
    }
    let mut ids: Vec<u128> = world.all().map(|span| span.trace).chain([0x7777]).collect();
    ids.dedup();
    for id in ids {
        let request = TraceRequest::whole(TraceId(id.to_be_bytes()));
        let trace = engine.trace_by_id(&tenant, request).await.unwrap();
        let spans: Vec<u64> =
            otlp::canonical(&trace.resource_spans().unwrap()).iter().map(otlp::digest).collect();
        answers.push(format!("trace {id:x}: {spans:?}"));
    }
    answers
}

#[test]
fn indexed_blocks_list_what_one_block_lists() {
    let seed = harness::seed("listings");
    for own_seed in (0..scaled(6_u64) / 5).map(|number| seed.wrapping_add(number)) {
        let mut world = Dataset::random(&mut StdRng::seed_from_u64(own_seed));
        // Whether a span without times lies in a window depends on the other spans of its block.
        world.spans.retain(|(span, _)| span.start != 0 && span.end != 0);
        wait(async {
            let block = engine_of(&[], &[(spans(world.all()), ColumnPolicy::BLOCK)]).await;
            let expected = answers(&*block, &world).await;
            let mut all =
                vec![("a cluster", answers(&*indexed_cluster(&world).await, &world).await)];
            for (name, engine) in indexed_engines(&world).await {
                all.push((name, answers(&*engine, &world).await));
            }
            for (name, found) in all {
                for (expected, found) in expected.iter().zip(found) {
                    assert!(
                        *expected == found,
                        "SKEIN_TEST_SEED={own_seed} {name}\n{world}expected {expected:.2000}\nfound {found:.2000}"
                    );
                }
            }
        });
    }
}
