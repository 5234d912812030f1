#![allow(clippy::unwrap_used)]

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use super::*;

/// Returns a plan as released versions write it. Each list has at most one trace.
fn released(lists: &[Option<u128>], has_live: bool) -> Value {
    let block = json!({"block": {"id": BlockId::from_u128(1)}});
    let live = json!({"live": {"id": BlockId::from_u128(2), "at": {"worker": "w", "version": 7}}});
    let mut names = vec![block.clone()];
    for list in lists {
        let traces = list.map(|id| STANDARD.encode(id.to_be_bytes())).unwrap_or_default();
        names.push(json!({"merged": {"traces": traces}}));
    }
    let from = if has_live { vec![live, block] } else { vec![block] };
    json!({"tenant": "shop", "names": names, "merged_from": from})
}

fn decoded(json: &Value) -> ScanPlan {
    serde_json::from_str(&json.to_string()).unwrap()
}

#[test]
fn the_split_traces_of_all_lists_in_a_released_plan_are_merged() {
    for case in 1..16u128 {
        let lists = [1, 2, 4, 8].map(|id| (case & id > 0).then_some(id));
        for has_live in [false, true] {
            let split = decoded(&released(&lists, has_live)).split.unwrap();
            assert_eq!(union_of([&split.traces]), Vec::from_iter(lists.into_iter().flatten()));
            assert_eq!((split.live.len(), split.blocks.len()), (has_live.into(), 1));
        }
    }
}

#[test]
fn split_traces_are_written_where_released_versions_merge_from_all_sources() {
    for has_live in [false, true] {
        let plan = decoded(&released(&[Some(9)], has_live));
        assert_eq!(
            serde_json::to_value(&plan).unwrap(),
            released(&[None, None, Some(9)], has_live)
        );
    }
}
