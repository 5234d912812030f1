//! Asserts at each manifest commit, and at each deletion of a block's data, that nothing is destroyed
//! while it can be undone. It judges by the stored objects alone, and not by the scheduler's rule.

use skein_catalog::{
    checkpoint::Checkpoint,
    manifest::{IndexSegment, Manifest},
};
use skein_store::checksum::from_json;

use crate::{
    store::Objects,
    time::{HOUR, MINUTE, Time},
};

/// The beginning of each violation's message.
pub const VIOLATION: &str = "a hold was ignored";
/// A commit that was on its way when a hold began may still arrive.
const IN_FLIGHT: u64 = MINUTE;
/// The lengths of holds, less the largest change of the clock's error.
const RESTORE_HOLD: u64 = 22 * HOUR;
const REQUEST_HOLD: u64 = 100 * MINUTE;

/// Checks a write of `bytes` that is about to take effect.
pub fn check_write(objects: &Objects, path: &str, bytes: &[u8], time: &Time) {
    let Some(tenant) = path.strip_prefix("@catalog/roots/") else { return };
    let is_restoring = is_restoring(objects, tenant, time);
    if !is_restoring && !is_cancellable(objects, tenant, time) {
        return;
    }
    let parse = |bytes: &[u8]| from_json::<Manifest>(&path.into(), bytes).ok();
    let before = objects.get(path).and_then(|object| parse(&object.bytes));
    // Restores and repairs begin a new epoch.
    let Some((before, after)) = before.zip(parse(bytes)).filter(|(a, b)| a.epoch == b.epoch) else {
        return;
    };
    let old = |new: &IndexSegment| before.segments.iter().find(|it| it.id == new.id);
    let pairs = || after.segments.iter().filter_map(|new| Some((old(new)?, new)));
    let has_purged = pairs().any(|(old, new)| new.purged_of.len() > old.purged_of.len());
    let has_downsampled = pairs().any(|(old, new)| new.downsampled != old.downsampled);
    let has_expired = pairs().any(|(old, new)| new.is_cut && !old.is_cut)
        || pairs().count() == after.segments.len() && after.segments.len() < before.segments.len();
    let hold = if is_restoring { "a restore is unfinished" } else { "a request can be cancelled" };
    assert!(!has_downsampled, "{VIOLATION}: {tenant} is downsampled while {hold}");
    assert!(!has_expired, "{VIOLATION}: blocks of {tenant} expire while {hold}");
    assert!(!(has_purged && is_restoring), "{VIOLATION}: {tenant} is purged while {hold}");
}

/// Checks a deletion that is about to take effect.
pub fn check_delete(objects: &Objects, path: &str, time: &Time) {
    let Some(block) = path.strip_suffix("/data.parquet") else { return };
    let tenant = block.split('/').next().unwrap();
    assert!(
        !(objects.contains_key(&format!("{block}/meta.compacted.json"))
            && is_restoring(objects, tenant, time)),
        "{VIOLATION}: {path} is deleted while a restore is unfinished"
    );
}

fn is_restoring(objects: &Objects, tenant: &str, time: &Time) -> bool {
    let hold = objects.get(&format!("@catalog/new/{tenant}/restore"));
    hold.is_some_and(|it| (IN_FLIGHT..RESTORE_HOLD).contains(&(time.now() - it.written_unix_nano)))
}

/// Returns true if a young request can be cancelled. A series of requests holds retention only for a
/// limited time, so no other one may be open or have ended recently.
fn is_cancellable(objects: &Objects, tenant: &str, time: &Time) -> bool {
    let below = |kind: &str| {
        let prefix = format!("@deletions/{kind}/{tenant}/");
        objects.range(prefix.clone()..).take_while(move |(path, _)| path.starts_with(&prefix))
    };
    let (now, checkpoints) = (time.now(), Vec::from_iter(below("checkpoints")));
    let [(path, object)] = checkpoints[..] else { return false };
    let Ok(checkpoint) = from_json::<Checkpoint>(&path.as_str().into(), &object.bytes) else {
        return false;
    };
    // The scheduler has dated the checkpoint by its own clock.
    let age = skein_base::clock::Clock::now_unix_nano(time).checked_sub(checkpoint.taken_unix_nano);
    let is_committed = |bytes: &[u8]| memchr::memmem::find(bytes, b"\"commit\"").is_some();
    age.is_some_and(|age| age < REQUEST_HOLD)
        && now - object.written_unix_nano >= IN_FLIGHT
        && below("open").map(|it| it.0).eq([&path.replace("/checkpoints/", "/open/")])
        && !below("decisions").any(|(_, it)| is_committed(&it.bytes))
        && below("done").all(|(_, it)| it.written_unix_nano + IN_FLIGHT < object.written_unix_nano)
}
