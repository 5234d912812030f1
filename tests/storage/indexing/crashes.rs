//! A kill between any two writes of a flush or an indexing job loses and doubles nothing.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use serde_json::json;
use skein_spans::BlockId;
use skein_testkit::effort::crash_points;

use super::bucket_server::{BucketServer, MARKERS, is_write, merging, without_compactor};
use crate::{
    storage::tempo_blocks::copy,
    support::harness::{self, PATIENCE, until},
};

/// Asks for an indexing job, and kills the process at the first write that `is_fatal`. Neither this write
/// nor a later one happens. Returns false if the indexing job has ended without such a write.
fn index_until_killed(
    shop: &mut BucketServer,
    is_fatal: impl Fn(&str) -> bool + Send + Sync + 'static,
) -> bool {
    let held = Arc::new(AtomicUsize::new(0));
    shop.bucket.intercept({
        let held = held.clone();
        move |request| {
            let is_held = is_write(&request) && (held.load(SeqCst) > 0 || is_fatal(&request));
            if is_held && held.fetch_add(1, SeqCst) == 0 {
                println!("killed at {request}");
            }
            async move { if is_held { std::future::pending().await } else { None } }
        }
    });
    let client = shop.client().clone();
    let indexing = harness::spawn(async move { client.try_indexing().await });
    until("a fatal write", PATIENCE, || held.load(SeqCst) > 0 || indexing.is_finished());
    shop.server.kill();
    shop.bucket.intercept(|_| async { None });
    held.load(SeqCst) > 0
}

/// Kills an indexing job at its first write, another one at its second write, and so on. The writes are
/// those of patches, the index segment, the manifest, the metas of patches and the marks of replaced blocks.
fn kill_at_each_write(merges: bool) {
    for fatal in crash_points(5).map(usize::from).take_while(|&it| it < 100) {
        let when = format!("killed at write {fatal}");
        let mut shop = BucketServer::start(merging(merges));
        shop.index_round();
        shop.flush_round();
        let writes = AtomicUsize::new(0);
        let was_killed =
            index_until_killed(&mut shop, move |_| writes.fetch_add(1, SeqCst) == fatal);
        shop.assert_exact_without_catalog(&when);
        // Without a compactor, the queries see just what the kill has left.
        shop.server.configure(without_compactor());
        shop.server.restart();
        shop.assert_exact(&when);
        shop.server.configure(json!({ "compactor": { "disabled": false } }));
        shop.restart();
        shop.assert_exact(&when);
        shop.index_round();
        shop.assert_indexed(&when);
        if !was_killed {
            assert!(fatal >= 5, "an indexing job with a patch has made only {fatal} writes");
            return;
        }
    }
    panic!("an indexing job of one block makes 100 writes");
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn a_marker_without_a_meta_is_skipped_and_the_log_has_the_spans() {
        let mut shop = BucketServer::indexed(json!({}));
        let (markers, metas) = (shop.objects(MARKERS).len(), shop.metas());
        shop.send_round();
        assert!(index_until_killed(&mut shop, |request| request.ends_with("/meta.json")));
        assert!(shop.objects(MARKERS).len() > markers, "the marker is written before the meta");
        assert_eq!(shop.metas(), metas);
        // The block of this marker never comes.
        shop.bucket.set_object(&format!("{MARKERS}{}", BlockId::random()), Some("".into()));
        shop.server.restart();
        shop.assert_exact("after the kill");
        shop.assert_recovers("after the kill");
    }

    #[test]
    fn a_kill_at_each_write_of_an_indexing_that_patches() {
        kill_at_each_write(false);
    }

    #[test]
    fn a_kill_at_each_write_of_an_indexing_that_merges() {
        kill_at_each_write(true);
    }

    /// The process has died after it wrote a block, but before it removed the block's part of the log.
    /// Another process has indexed the block since.
    #[test]
    fn a_log_whose_blocks_are_indexed_is_not_stored_again() {
        for merges in [false, true] {
            let mut shop = BucketServer::start(merging(merges));
            shop.index_round();
            shop.send_round();
            let log = tempfile::tempdir().unwrap();
            copy(&shop.server.wal(), log.path());
            shop.client().run_indexing();
            shop.server.kill();
            let metas = shop.metas();
            // The markers go a minute after the indexing job.
            shop.remove(MARKERS);
            fs::remove_dir_all(shop.server.wal()).unwrap();
            copy(log.path(), &shop.server.wal());
            shop.server.restart();
            shop.assert_exact("replayed");
            shop.client().flush();
            assert_eq!(shop.metas(), metas, "merges: {merges}");
            shop.assert_recovers("replayed");
        }
    }

    #[test]
    fn answers_stay_exact_while_the_compactor_is_away() {
        let mut shop = BucketServer::indexed(json!({}));
        shop.server.configure(without_compactor());
        shop.restart();
        let indexed = shop.manifest().totals();
        for round in 0..4 {
            shop.flush_round();
            shop.assert_exact(&format!("unindexed round {round}"));
        }
        shop.restart();
        shop.assert_exact("restarted");
        assert_eq!(shop.manifest().totals(), indexed);
        shop.server.configure(json!({ "compactor": { "disabled": false } }));
        shop.restart();
        shop.assert_recovers("the compactor is back");
    }
}
