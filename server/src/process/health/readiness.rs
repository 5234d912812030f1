//! Decides whether a problem makes a process unready. It does only if another replica can do better.

use std::time::Duration;

use skein_ring::{Member, Role, health::Problem};

/// In this time, other replicas find and gossip a fault of the store that they share.
const SHARED_WITHIN: Duration = Duration::from_secs(4);

/// Returns true if a process with `roles`, which has had `problem` for `age`, should get no requests.
pub(super) fn is_unready(
    problem: Problem,
    age: Duration,
    roles: &[Role],
    others: &[&Member],
) -> bool {
    let as_bad: &[Problem] = match problem {
        // Probes keep the known members alive.
        Problem::Gossip => return false,
        Problem::Isolated => return true,
        Problem::Store | Problem::SlowStore
            if roles == [Role::Distributor] || age < SHARED_WITHIN =>
        {
            return false;
        }
        Problem::SlowStore => &[Problem::SlowStore, Problem::Store],
        Problem::Store => &[Problem::Store],
        Problem::Wal => &[Problem::Wal, Problem::Store],
        Problem::Peers => &[Problem::Peers],
    };
    let heard = others.iter().filter(|it| it.is_heard());
    let mut replicas =
        heard.clone().filter(|it| roles.iter().all(|role| it.has_role(*role))).peekable();
    match replicas.peek() {
        Some(_) => replicas
            .any(|it| !it.health.has_any(as_bad) && !it.health.has_any(&[Problem::Isolated])),
        // Its replicas may be on the other side of a partition.
        None => problem != Problem::SlowStore && !heard.clone().any(|it| it.health.has_any(as_bad)),
    }
}
