//! What an ingester needs to know about the other processes.

use std::fmt;

use crate::log::owner::WalHolder;

/// Whether another ingester is in contact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contact {
    /// It answers.
    Reached,
    /// It does not answer this process, but the other members still use it.
    Missed,
    /// It is dead, or this side of the cluster cannot use it.
    Lost,
}

/// Tells an ingester about the other processes. A wrong answer loses no span: at worst, a log is
/// taken over needlessly, or later than possible.
pub trait Neighbours: fmt::Debug + Send + Sync + 'static {
    /// Returns the contact to another ingester, whose open `logs` identify it if gossip does not.
    fn contact(&self, holder: &WalHolder, logs: &[&str]) -> Contact;

    /// Returns a number that grows with the part of the cluster that this process is connected to.
    /// Returns None if the members have excluded this process.
    fn rank(&self) -> Option<u32> {
        Some(0)
    }

    /// Returns true if this process is the one that should take over `log`.
    fn is_next(&self, _log: &str) -> bool {
        true
    }

    /// Returns true if contacts have changed since the last call.
    fn has_news(&self) -> bool {
        false
    }

    /// Tells the others which log this process writes, and whether it stores spans.
    fn announce(&self, _log: Option<&str>, _is_ready: bool) {}
}

/// A process that runs alone. All logs that others seem to hold are left over from runs that have
/// ended.
#[derive(Debug, Clone, Copy)]
pub struct Alone;

impl Neighbours for Alone {
    fn contact(&self, _: &WalHolder, _: &[&str]) -> Contact {
        Contact::Lost
    }
}
