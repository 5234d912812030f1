//! Everything below `@catalog/` can be lost, and is built again. Blocks that an operator removes or
//! restores are noticed.

use serde_json::json;

use super::{
    bucket_server::{
        BucketServer, CATALOG, MANIFEST, MARKERS, SEGMENTS, watchful, without_compactor,
    },
    orders::Fault,
};
use crate::support::harness::{PATIENCE, until};

/// Makes the same change under a running process and under a stopped one.
fn survives(what: &str, change: impl Fn(&BucketServer)) {
    let mut shop = BucketServer::indexed(watchful());
    change(&shop);
    shop.orders.assert_never_wrong(&format!("{what}, running"), shop.client());
    shop.assert_recovers(&format!("{what}, running"));
    shop.server.stop();
    change(&shop);
    shop.server.restart();
    shop.orders.assert_never_wrong(&format!("{what}, stopped"), shop.client());
    shop.assert_recovers(&format!("{what}, stopped"));
}

/// Damages the catalog of a stopped process. Without a compactor, the next process must name an
/// object that begins with `name` and answer from the blocks. With one, it must repair the catalog.
fn is_named_and_built_again(name: &str, damage: impl Fn(&BucketServer)) {
    let mut shop = BucketServer::indexed(watchful());
    shop.server.stop();
    damage(&shop);
    shop.server.configure(without_compactor());
    shop.server.restart();
    match shop.orders.check(shop.client()) {
        Ok(()) => {}
        Err(Fault::Failed(text)) => assert!(text.contains(name), "{text}"),
        Err(wrong) => panic!("{wrong:?}"),
    }
    shop.orders.assert_never_wrong("damaged", shop.client());
    until("an error that names the object", PATIENCE / 4, || {
        shop.server.log().lines().any(|line| line.contains("ERROR") && line.contains(name))
    });
    shop.server.configure(json!({ "compactor": { "disabled": false } }));
    shop.restart();
    shop.orders.assert_never_wrong("damaged", shop.client());
    shop.assert_recovers("damaged");
}

/// Returns a shop with three indexed blocks that share no trace, and the folder of the second one.
fn three_blocks() -> (BucketServer, String) {
    let mut shop = BucketServer::start(watchful());
    let mut folders: Vec<String> = Vec::new();
    for _ in 0..3 {
        shop.orders.send_whole_traces(shop.server.client());
        shop.client().run_indexing();
        let new = shop.metas().into_keys().find(|name| !folders.contains(name));
        folders.push(new.unwrap());
    }
    shop.assert_indexed("three blocks");
    let second = format!("shop/{}/", folders[1]);
    (shop, second)
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn a_deleted_manifest_is_built_again() {
        survives("no manifest", |shop| drop(shop.remove(MANIFEST)));
    }

    #[test]
    fn a_deleted_catalog_is_built_again() {
        survives("no catalog", |shop| drop(shop.remove(CATALOG)));
    }

    #[test]
    fn a_block_that_loses_its_marker_still_counts() {
        let mut shop =
            BucketServer::indexed(json!({ "storage": { "trace": { "blocklist_poll": "100ms" } } }));
        shop.flush_round();
        shop.remove(MARKERS);
        shop.assert_exact("no markers");
        shop.restart();
        shop.assert_exact("no markers, restarted");
        shop.assert_recovers("no markers");
    }

    #[test]
    fn a_corrupt_manifest_is_named() {
        is_named_and_built_again(MANIFEST, |shop| {
            let manifest = shop.bucket.object(MANIFEST).unwrap();
            shop.bucket.set_object(MANIFEST, Some(manifest.slice(..manifest.len() / 2)));
        });
    }

    #[test]
    fn a_deleted_segment_is_named() {
        is_named_and_built_again(SEGMENTS, |shop| {
            let newest = shop.manifest().segments.last().unwrap().id;
            shop.remove(&format!("{SEGMENTS}{newest}"));
        });
    }

    #[test]
    fn a_segment_with_other_bytes_is_named() {
        is_named_and_built_again(SEGMENTS, |shop| {
            for (key, bytes) in shop.objects(SEGMENTS) {
                shop.bucket.set_object(&key, Some(bytes.iter().map(|byte| byte ^ 1).collect()));
            }
        });
    }

    /// The blocks that the patches were made of still have all spans.
    #[test]
    fn a_removed_patch_loses_no_span() {
        survives("a patch less", |shop| drop(shop.remove(&shop.patches()[0])));
    }

    /// Rollups and names must forget the block too.
    #[test]
    fn a_removed_block_leaves_all_answers_and_comes_back_when_it_is_restored() {
        let (mut shop, second) = three_blocks();
        let all = shop.orders.clone();
        let backup = shop.remove(&second);
        shop.orders.forget_round(1);
        shop.orders.assert_exact_soon("removed", shop.client());
        shop.client().run_indexing();
        shop.restart();
        shop.assert_indexed("removed");

        shop.put(&backup);
        shop.orders = all;
        shop.orders.assert_exact_soon("restored", shop.client());
        shop.assert_recovers("restored");
    }

    #[test]
    fn blocks_without_markers_count_from_the_start_and_are_indexed() {
        let other = BucketServer::indexed(json!({}));
        let mut shop = BucketServer::start(json!({}));
        // Both have the first round, in blocks of their own.
        shop.index_round();
        shop.server.stop();
        shop.put(&other.objects("shop/"));
        shop.orders = other.orders.clone();
        shop.server.restart();
        shop.assert_exact("copied in");
        shop.assert_recovers("copied in");
    }

    /// A backup is not made in one moment. So its catalog may be older or newer than its blocks.
    #[test]
    fn a_backup_is_restored_with_a_catalog_of_any_age() {
        let mut shop = BucketServer::start(json!({}));
        let backups = [(); 3].map(|()| {
            shop.index_round();
            (shop.objects("shop/"), shop.objects(CATALOG), shop.orders.clone())
        });
        let (blocks, _, orders) = &backups[1];
        for (age, (_, catalog, _)) in ["older", "as old", "newer"].iter().zip(&backups) {
            let mut shop = BucketServer::start(json!({}));
            shop.server.stop();
            shop.put(blocks);
            shop.put(catalog);
            shop.orders = orders.clone();
            shop.server.restart();
            let when = format!("the catalog is {age}");
            shop.assert_exact(&when);
            shop.assert_recovers(&when);
        }
    }
}
