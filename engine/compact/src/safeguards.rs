//! Announces what retention is going to delete, and holds back deletions that may rest on a mistake.
//!
//! | mistake | safeguard |
//! |---|---|
//! | a retention that is too short, a lost rule, or a low `max_bytes` | a warning with the blocks that expire or are downsampled. Their files stay for the [grace period](crate::grace) |
//! | a clock that jumps ahead | no block expires or is downsampled for a day, and folders without a meta are watched anew |
//! | a block is being copied into the store, with the old times of its files | a folder must lack its meta for `compacted_block_retention` while this process watches |

use std::{collections::HashMap, sync::Arc, time::Duration};

use skein_base::{
    clock::{Stopwatch, format_duration, format_rfc3339},
    tenant::TenantId,
};
use skein_catalog::{BlockMeta, TenantBlocks};
use skein_spans::BlockId;

use super::{
    CompactionSettings,
    grace::{losses, shown},
    retention,
};

/// If the clock gains more than this between two passes, no block expires for as long.
const JUMP: Duration = Duration::from_hours(24);

/// The memory of earlier passes of retention.
#[derive(Debug, Default)]
pub(super) struct Safeguards {
    tenants: HashMap<TenantId, Watched>,
    /// The clock's last reading, and the time that has really passed since.
    reading: Option<(u64, Stopwatch)>,
    since_jump: Option<Stopwatch>,
}

#[derive(Debug, Default)]
struct Watched {
    /// The settings of the last pass.
    settings: Option<CompactionSettings>,
    unfinished: HashMap<BlockId, Unfinished>,
}

#[derive(Debug, Clone, Copy)]
struct Unfinished {
    first_seen_unix_nano: u64,
    is_logged: bool,
}

impl Safeguards {
    /// Forgets the tenants that are not in `tenants`, which must be sorted.
    pub(super) fn keep_tenants(&mut self, tenants: &[TenantId]) {
        self.tenants.retain(|tenant, _| tenants.binary_search(tenant).is_ok());
    }

    /// Returns false for a day after the clock has jumped ahead.
    pub(super) fn may_expire(&mut self, now_unix_nano: u64) -> bool {
        self.note_clock(now_unix_nano);
        self.since_jump.is_none_or(|since| since.elapsed() > JUMP)
    }

    /// Warns of the `blocks` that expire now and of the number of blocks that are to be downsampled, if
    /// the settings keep less than before or may do so.
    pub(super) fn announce(
        &mut self,
        tenant: &TenantId,
        blocks: &[Arc<BlockMeta>],
        blocks_to_downsample: u64,
        settings: &CompactionSettings,
        deleted_in: Duration,
    ) {
        let (kept, watched) =
            (settings.block_retention, self.tenants.entry(tenant.clone()).or_default());
        if watched.settings.as_ref() == Some(settings) {
            return;
        }
        let news = match watched.settings.replace(settings.clone()) {
            Some(before) => losses(&before, settings).join(", and "),
            // The retention before the start is not known, and may have been longer.
            None if !blocks.is_empty() || blocks_to_downsample > 0 => {
                "blocks are past their retention at startup".to_owned()
            }
            None => String::new(),
        };
        if news.is_empty() {
            return;
        }
        let written = || blocks.iter().map(|block| block.created_unix_nano);
        tracing::warn!(
            %tenant,
            block_retention = %shown(kept),
            blocks = blocks.len(),
            traces = blocks.iter().map(|block| block.total_traces).sum::<u64>(),
            bytes = blocks.iter().map(|block| block.data_bytes).sum::<u64>(),
            oldest = written().min().map(format_rfc3339),
            newest = written().max().map(format_rfc3339),
            blocks_to_downsample,
            deleted_in = %format_duration(deleted_in),
            "{news}; until the blocks are deleted, skein restore can recover them (see docs/runbooks/undo.md)"
        );
    }

    fn note_clock(&mut self, now_unix_nano: u64) {
        if let Some((before, since)) = self.reading.replace((now_unix_nano, Stopwatch::start()))
            && Duration::from_nanos(now_unix_nano.saturating_sub(before)) > since.elapsed() + JUMP
        {
            let (from, to) = (format_rfc3339(before), format_rfc3339(now_unix_nano));
            tracing::error!(%from, %to, "the clock has jumped ahead, so retention is paused for a day; if the time is wrong, correct it before restarting the process");
            self.since_jump = Some(Stopwatch::start());
            // By the new time, a block that is still being written would look abandoned.
            self.tenants.values_mut().for_each(|watched| watched.unfinished.clear());
        }
    }

    /// Returns the folders without a meta that are to be deleted now.
    pub(super) fn abandoned(
        &mut self,
        tenant: &TenantId,
        view: &TenantBlocks,
        now_unix_nano: u64,
        settings: &CompactionSettings,
    ) -> Vec<BlockId> {
        self.note_clock(now_unix_nano);
        let watched = &mut self.tenants.entry(tenant.clone()).or_default().unfinished;
        let before = std::mem::take(watched);
        let new = Unfinished { first_seen_unix_nano: now_unix_nano, is_logged: false };
        let ids = view.blocklist.unfinished().iter().map(|folder| folder.id);
        watched.extend(ids.map(|id| (id, before.get(&id).copied().unwrap_or(new))));
        let mut blocks = retention::abandoned(view, now_unix_nano, settings);
        blocks.retain(|block| {
            let Some(folder) = watched.get_mut(block) else { return false };
            if !std::mem::replace(&mut folder.is_logged, true) {
                tracing::warn!(%tenant, %block, "an abandoned block has no meta.json and will be deleted");
            }
            let wait = settings.compacted_block_retention;
            retention::is_past(folder.first_seen_unix_nano, wait, now_unix_nano)
        });
        blocks
    }
}

#[cfg(test)]
mod tests {
    use skein_catalog::{
        Blocklist, UnfinishedBlock,
        examples::{SECOND, block, id, tenant},
    };

    use super::*;

    const HOUR: u64 = 3_600 * SECOND;

    /// Returns a block and a folder without a meta, both of the time 0.
    fn list() -> TenantBlocks {
        let folder = UnfinishedBlock { id: id(2), modified_unix_nano: 0 };
        let blocklist =
            Blocklist::new(vec![Arc::new(block(1, 0, 0))], vec![], vec![], vec![folder]);
        TenantBlocks { blocklist, ..TenantBlocks::default() }
    }

    #[test]
    fn a_clock_that_jumps_ahead_expires_nothing() {
        let may_expire = |hours: [u64; 3]| {
            let mut guards = Safeguards::default();
            hours.map(|hour| guards.may_expire(hour * HOUR))
        };
        assert_eq!(may_expire([335, 336, 337]), [true; 3]);
        assert_eq!(may_expire([1, 9_000, 9_001]), [true, false, false]);
    }

    #[test]
    fn a_copy_with_old_times_has_an_hour_to_get_its_meta() {
        let (mut guards, settings) = (Safeguards::default(), CompactionSettings::default());
        let abandoned = |hour: u64| guards.abandoned(&tenant(), &list(), hour * HOUR, &settings);
        assert_eq!([72, 73, 74].map(abandoned), [vec![], vec![], vec![id(2)]]);
    }

    #[test]
    fn a_clock_that_jumps_ahead_abandons_no_block_that_is_being_written() {
        let (mut guards, settings) = (Safeguards::default(), CompactionSettings::default());
        let abandoned = |hour: u64| guards.abandoned(&tenant(), &list(), hour * HOUR, &settings);
        assert_eq!([0, 72, 74].map(abandoned), [vec![], vec![], vec![id(2)]]);
    }
}
