//! Events and links with many keys and large values, which blocks also store by key.

use rand::{SeedableRng, rngs::StdRng};
use skein_base::tenant::TenantId;
use skein_query::{QueryService, SearchRequest, TagNamesRequest, TagScope};
use skein_spans::schema::ColumnPolicy;
use skein_testkit::{
    effort::{in_turns, scaled},
    random::{Random, seed},
};
use skein_traceql::{QueryBody, parse};

use super::{
    Case, Question,
    engines::{Engines, engine_of, engines, spans},
    found::{attribute, with_event},
    model::{Attributes, Link, Scope, Span, Value},
    tables::rows,
    traces::Dataset,
};
use crate::support::harness::wait;

fn list_of(text: String) -> Value {
    Value::Array(vec![Value::Text(text)])
}

/// Adds to the attributes of an event or link. Arrays never get a column.
fn widen(attributes: &mut Attributes, number: u64) {
    let large = "x".repeat(600);
    attributes.extend((0..32).map(|key| {
        (format!("k{}", number % 3 * 32 + key), Value::Array(vec![Value::Int((number % 4) as i64)]))
    }));
    attributes.extend(match number % 5 {
        0 => vec![attribute("s", list_of(large))],
        1 => vec![attribute("s", Value::Text("a".into())), attribute("s", Value::Text(large))],
        2 => vec![attribute("s", list_of("b".into()))],
        _ => Vec::new(),
    });
}

#[test]
fn single_keys_agree_with_the_naive_evaluator() {
    let many = Vec::from_iter((24..44).map(|key| format!("@.k{key} = 1"))).join(" || ");
    let (alone, between) =
        (format!("{{ {many} }}"), format!("{{ @.s != nil }} | {{ {many} }} | select(@.a)"));
    let queries = [
        "{ @.k1 = 1 }",
        "{ @.k40 = nil }",
        "{ @.s =~ `x+` }",
        "{ @.s = `b` && @.k70 >= 0 }",
        "{ @.n > 0 || @.a != nil } | select(@.s, @.list)",
        "{ name = `a` && @.s != nil } || { name = `b` && @.k2 > 0 }",
        "{ } | by(@.k33) | select(@.s, event:name, link:spanID)",
        "{ @.k3 != nil } ~ { event.s != nil && link.k64 = nil }",
        alone.as_str(),
        between.as_str(),
    ];
    let mut random = StdRng::seed_from_u64(seed("nested keys"));
    for _ in 0..scaled(2_usize) {
        let mut world = Dataset::random(&mut random);
        for (span, _) in &mut world.spans {
            let events = span.events.iter_mut().map(|it| &mut it.attributes);
            let all = events.chain(span.links.iter_mut().map(|it| &mut it.attributes));
            all.zip(span.id % 60..).for_each(|(attributes, number)| widen(attributes, number));
        }
        let all = wait(engines(&world));
        let texts =
            queries.iter().flat_map(|it| ["event", "link"].map(|scope| it.replace('@', scope)));
        for (turn, text) in texts.enumerate() {
            let QueryBody::Search(query) = parse(&text).unwrap().body else { panic!("{text}") };
            let case = Case { query, window: None, ..Case::random(&mut random, &world) };
            let asked: Engines = in_turns(&all, turn / 2, 4).cloned().collect();
            assert!(!case.disagrees(&asked), "{}", case.report(&asked));
        }
    }
}

#[test]
fn a_key_is_read_without_other_keys_and_large_values() {
    let mut random = Random::new(seed("nested bytes"));
    let mut noise =
        |words: usize| Vec::from_iter((0..words).map(|_| format!("{:x}", random.bits()))).concat();
    // In each scope, the prompts take 250 kB and the other values 120 kB.
    let sent = Vec::from_iter((1..=600_u64).map(|id| {
        let mut attributes = vec![attribute(&format!("k{id}"), Value::Text(noise(25)))];
        attributes.extend((id % 150 == 7).then(|| attribute("prompt", list_of(noise(8000)))));
        let links = vec![Link { trace: 1, span: 1, attributes: attributes.clone() }];
        Span { trace: id.into(), links, ..with_event(id, attributes) }
    }));
    let (block, tenant) = ([(spans(sent.iter()), ColumnPolicy::BLOCK)], TenantId::single());
    let late = Span { trace: 7, ..with_event(1000, Vec::new()) };
    wait(async {
        // With the late span, the matching trace is merged.
        for live in [Vec::new(), vec![spans([&late].into_iter())]] {
            for (name, scope) in [("event", TagScope::Event), ("link", TagScope::Link)] {
                // Both scopes have the same prompts, which one engine would read only once.
                let engine = engine_of(&live, &block).await;
                for (key, traces, bytes) in [("k7", 1, 1..70_000), ("prompt", 4, 250_000..u64::MAX)]
                {
                    let query = format!("{{ {name}.{key} > `` }} | count() > 0");
                    let request =
                        SearchRequest { query, limit: 20, spans_per_spanset: 1, window: None };
                    let found = engine.search(&tenant, request, None).await.unwrap();
                    assert_eq!(found.traces.len(), traces, "{name}.{key}");
                    assert!(bytes.contains(&found.stats.bytes), "{name}.{key}: {:?}", found.stats);
                }
                let filter = Some(format!("{{ {name}.k7 != nil }}"));
                let request = TagNamesRequest { scope: Some(scope), filter, window: None };
                let names = engine.tag_names(&tenant, request, None).await.unwrap();
                assert_eq!(names.scopes[0].1, ["k7", "prompt"]);
                // The copies of both scopes were read whole, so they have no prompts.
                assert!(names.stats.bytes < 400_000, "{:?}", names.stats);
                let counts =
                    format!(r#"SELECT count("{name}.k7"), count("{name}.prompt") FROM {name}s"#);
                assert_eq!(rows(&*engine, &counts).await, [["1", "4"]]);
            }
        }
    });
}

#[test]
fn filtered_names_come_from_blocks_with_and_without_scope_attributes() {
    let only = |key: &str| vec![attribute(key, Value::Int(1))];
    let named = |id: u64, name: &str, key: &str, attributes: Attributes| Span {
        trace: id.into(),
        name: name.to_owned(),
        scope: Some(Scope { attributes, ..Scope::default() }),
        ..with_event(id, only(key))
    };
    let sent = [
        [named(1, "a", "both", Vec::new()), named(2, "b", "second", Vec::new())],
        [named(3, "a", "second", only("wanted")), named(4, "b", "neither", only("other"))],
        [named(5, "a", "both", Vec::new()), named(6, "b", "neither", Vec::new())],
    ];
    let blocks = sent.each_ref().map(|it| (spans(it.iter()), ColumnPolicy::BLOCK));
    wait(async {
        let engine = engine_of(&[], &blocks).await;
        for (scope, expected) in
            [(TagScope::Event, vec!["both", "second"]), (TagScope::Instrumentation, vec!["wanted"])]
        {
            let filter = Some("{ name = `a` }".to_owned());
            let request = TagNamesRequest { scope: Some(scope), filter, window: None };
            let names = engine.tag_names(&TenantId::single(), request, None).await.unwrap();
            assert_eq!(names.scopes[0].1, expected);
        }
    });
}
