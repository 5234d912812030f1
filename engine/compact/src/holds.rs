//! Invariant UN-1: while something can be undone, no other job destroys what it concerns. Each
//! destructive step of the scheduler asks [`may_destroy`]. Indexing always continues.
//!
//! | hold | holds back | ends |
//! |---|---|---|
//! | a [restore](skein_catalog::restore_hold) | everything | with the restore, or a day after its interruption |
//! | a request that can be cancelled | retention | when it is final or rolled back, or at [`Holds::cancellable_until_unix_nano`] |
//! | a [grace period](crate::grace) | removals | after a day. It undoes retention, so retention continues |
//!
//! On a nearly full disk, retention and removals do not wait, since ingestion would stop.

use std::time::Duration;

use skein_catalog::restore_hold::HOLD_TIME;

/// A step that destroys data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destruction {
    /// Expiring or downsampling blocks.
    Retention,
    /// Carrying out a deletion or mask, or deleting directories without a meta.
    Purge,
    /// Deleting the files of obsolete blocks and index segments.
    Removal,
}

/// The operations of a tenant that are undoing something, or still can.
#[derive(Debug, Clone, Copy, Default)]
pub struct Holds {
    /// The time at which an unfinished restore last renewed its hold.
    pub restore_unix_nano: Option<u64>,
    /// Set while a request can be cancelled. A series of requests must not stop retention for good, so
    /// their hold ends at this time.
    pub cancellable_until_unix_nano: Option<u64>,
    /// True if a grace period keeps the files.
    pub keeps_files: bool,
    /// True if the store is a directory whose disk is nearly full.
    pub is_disk_full: bool,
}

impl Holds {
    /// Returns the time since a restore renewed its hold, unless that has ended. A wrong clock cannot
    /// prolong a hold by more than a day.
    pub fn restore_idle(&self, now_unix_nano: u64) -> Option<Duration> {
        let idle = Duration::from_nanos(now_unix_nano.abs_diff(self.restore_unix_nano?));
        (idle < HOLD_TIME).then_some(idle)
    }
}

/// The type of [`may_destroy`].
pub type Rule = fn(&Holds, Destruction, u64) -> bool;

/// Returns true if no hold forbids `step` now.
pub fn may_destroy(holds: &Holds, step: Destruction, now_unix_nano: u64) -> bool {
    let is_restoring = holds.restore_idle(now_unix_nano).is_some();
    let is_cancellable = holds.cancellable_until_unix_nano > Some(now_unix_nano);
    match step {
        Destruction::Retention => holds.is_disk_full || !is_restoring && !is_cancellable,
        Destruction::Purge => !is_restoring,
        // A full disk ends the grace period itself.
        Destruction::Removal => !holds.keeps_files && (holds.is_disk_full || !is_restoring),
    }
}

#[cfg(test)]
mod tests {
    use super::{Destruction::*, *};

    #[test]
    fn each_hold_forbids_its_steps_until_it_ends() {
        let (none, day) = (Holds::default(), HOLD_TIME.as_nanos() as u64);
        let restore = Holds { restore_unix_nano: Some(day), ..none };
        let request = Holds { cancellable_until_unix_nano: Some(7), ..none };
        for case @ (holds, now, allowed) in [
            (restore, 2 * day - 1, [false; 3]),
            (restore, 2 * day, [true; 3]),
            (restore, 0, [true; 3]),
            (Holds { is_disk_full: true, ..restore }, day, [true, false, true]),
            (request, 6, [false, true, true]),
            (request, 7, [true; 3]),
            (Holds { keeps_files: true, ..none }, 0, [true, true, false]),
        ] {
            let found = [Retention, Purge, Removal].map(|step| may_destroy(&holds, step, now));
            assert_eq!(found, allowed, "{case:?}");
        }
    }
}
