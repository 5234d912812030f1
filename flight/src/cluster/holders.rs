//! Asks the holders of all logs, and waits until each log that a query needs has an answer.
//!
//! A query does not need a log whose [scope](HeldLog::may_have) excludes it. But a scope grows just before
//! a span is acknowledged, so only an owner record that was read after the query began proves that.
//! Asking a healthy holder is cheaper than this read, so the scope is used only if a holder is late.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
    time::Duration,
};

use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, try_join_all},
    stream::FuturesUnordered,
};
use skein_base::{
    clock::Stopwatch,
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;
use skein_wire::peers::{HeldLog, Logs, Workers, worker_names};
use tokio::time::sleep;

use super::retries::query_age;

/// The time between two questions if the holder of a log is gone.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(250);

/// While answers are missing, the owner records are read at this interval.
const SLOW_ANSWER: Duration = Duration::from_secs(1);

/// A holder gets this long for its answer, even if the query has waited long before.
const ANSWER_MIN: Duration = Duration::from_secs(15);

/// The wait for holders that probably have no spans of the query.
const NEEDLESS_WAIT: Duration = Duration::from_millis(100);

/// Asks one worker, and returns its answer with the logs that it covers.
pub(super) type Ask<'a, T> =
    &'a (dyn Fn(Arc<str>) -> BoxFuture<'a, Result<(T, Vec<String>)>> + Sync);

/// The logs with spans of a tenant that start by some second.
pub(super) struct Holders<'a> {
    pub(super) workers: &'a dyn Workers,
    pub(super) tenant: &'a TenantId,
    pub(super) last_second: u64,
}

/// The answers to one round of questions.
struct Round<T> {
    answers: Vec<T>,
    served: HashSet<String>,
    failure: Option<Error>,
}

impl Holders<'_> {
    /// Returns the answers, and the [`Logs::ended_blocks`] of the tenant. Errors: those of the workers;
    /// `Unavailable` if a log has no holder within [`Workers::live_wait`] of the query's beginning.
    pub(super) async fn ask<T>(&self, ask: Ask<'_, T>) -> Result<(Vec<T>, Vec<BlockId>)> {
        let Some(mut logs) = self.workers.logs(false).await? else {
            let asking: Vec<_> = worker_names(self.workers)?.into_iter().map(ask).collect();
            return Ok((
                try_join_all(asking).await?.into_iter().map(|(answer, _)| answer).collect(),
                Vec::new(),
            ));
        };
        let (age, mut rounds) = (query_age(), 0);
        loop {
            let Round { answers, served, failure } = self.round(&logs, ask).await?;
            let Some(HeldLog { log, worker, .. }) =
                logs.held.iter().find(|it| !served.contains(&*it.log))
            else {
                let ended = logs.ended_blocks.iter().filter(|(owner, _)| owner == self.tenant);
                return Ok((answers, ended.map(|(_, block)| *block).collect()));
            };
            // The first round may have had an outdated list.
            if rounds > 0 && age.elapsed() >= self.workers.live_wait() {
                let message = format!(
                    "recent spans are temporarily unavailable: WAL {log} of {worker} has no new owner yet"
                );
                return Err(
                    failure.map_or_else(|| Error::unavailable(&message), |it| it.context(&message))
                );
            }
            if rounds == 1 {
                tracing::warn!(%log, %worker, tenant = %self.tenant, "query is waiting for recent spans until another ingester takes over the WAL of an unresponsive one");
            }
            if rounds > 0 {
                sleep(ASK_AGAIN_AFTER).await;
            }
            (logs, rounds) = (self.needed_now().await?, rounds + 1);
        }
    }

    fn needs(&self, held: &HeldLog) -> bool {
        held.may_have(self.tenant, self.last_second)
    }

    async fn needed_now(&self) -> Result<Logs> {
        let mut logs = self.workers.logs(true).await?.unwrap_or_default();
        logs.held.retain(|held| self.needs(held));
        Ok(logs)
    }

    /// Asks the holders of `logs`. Ends early if the missing answers are probably of no use.
    async fn round<T>(&self, logs: &Logs, ask: Ask<'_, T>) -> Result<Round<T>> {
        let holders: BTreeSet<Arc<str>> =
            logs.held.iter().map(|held| held.worker.clone()).collect();
        let mut asking: FuturesUnordered<_> = holders.into_iter().map(ask).collect();
        let (mut round, mut moved) = (
            Round { answers: Vec::new(), served: HashSet::new(), failure: None },
            self.moved(logs).boxed(),
        );
        loop {
            let has_enough =
                logs.held.iter().all(|it| round.served.contains(&*it.log) || !self.needs(it));
            let answer = tokio::select! {
                biased;
                answer = asking.next() => answer,
                () = sleep(NEEDLESS_WAIT), if has_enough => None,
                () = &mut moved => None,
            };
            match answer {
                None => return Ok(round),
                Some(Ok((answer, served))) => {
                    round.answers.push(answer);
                    round.served.extend(served);
                }
                Some(Err(error)) if error.kind() == ErrorKind::Unavailable => {
                    round.failure = Some(error)
                }
                Some(Err(error)) => return Err(error),
            }
        }
    }

    /// Returns as soon as one of `logs` has another holder or has ended, or the wait is over.
    async fn moved(&self, logs: &Logs) {
        let (age, asked) = (query_age(), Stopwatch::start());
        while age.elapsed() < self.workers.live_wait() || asked.elapsed() < ANSWER_MIN {
            sleep(SLOW_ANSWER).await;
            let stays = |now: &Logs, held: &HeldLog| {
                now.held.iter().any(|it| it.log == held.log && it.worker == held.worker)
            };
            match self.workers.logs(true).await {
                Ok(Some(now)) if !logs.held.iter().all(|held| stays(&now, held)) => return,
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "failed to list WALs"),
            }
        }
    }
}
