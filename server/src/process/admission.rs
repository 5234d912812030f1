//! Decides which processes in gossip are members: those that share the store of this one. A
//! stranger with another bucket or prefix would acknowledge spans that no query finds.
//!
//! | process | is a member if |
//! |---|---|
//! | with an ingester | the owner record of its log is in the store and names it |
//! | another one | its proof in gossip was made with the secret in `@cluster/secret` |
//!
//! This protects against mistakes. Against an attacker in the network, only client certificates do.

use std::{
    collections::HashSet,
    sync::{Arc, Weak},
    time::Duration,
};

use async_trait::async_trait;
use futures::future::join_all;
use object_store::{ObjectStore, path::Path};
use ring::hmac;
use skein_base::error::{Error, Result};
use skein_compact::{Assignment, JobQueue, JobRequest, Progress};
use skein_ingest::log::owner::{self, CLUSTER_FOLDER, WalHolder};
use skein_ring::{Member, Membership, Role};
use skein_spans::BlockId;
use skein_store::swap;
use skein_wire::protocol::PROTOCOL;
use tokio::{sync::watch, time::timeout};

use super::identity::Identity;

/// The longest time that a question to the store may hold up all new processes.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Admits the processes that share a store.
pub(super) struct Admission {
    store: Arc<dyn ObjectStore>,
    own: WalHolder,
    secret: Vec<u8>,
    cluster_label: String,
    pub(super) identity: Arc<Identity>,
}

enum Verdict {
    Member,
    Stranger,
    /// An ingester that has no log of its own at the moment.
    Undecided,
}

pub(super) fn secret_path() -> Path {
    Path::from(CLUSTER_FOLDER).join("secret")
}

/// Returns the facts on which the verdict about a process depends.
fn evidence(process: &Member) -> (String, String, Option<String>) {
    (process.run_id(), process.proof.clone(), process.log.clone())
}

async fn in_time<T>(question: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(ANSWER_MAX, question)
        .await
        .map_err(|_| Error::unavailable("the object store request timed out"))?
}

impl Admission {
    /// Reads the secret of `store`, or makes one. `own` is this process. Errors: those of the store.
    pub(super) async fn open(
        store: Arc<dyn ObjectStore>,
        own: WalHolder,
        cluster_label: String,
    ) -> Result<Self> {
        let mut admission = Self {
            store,
            own,
            cluster_label,
            identity: Arc::default(),
            secret: BlockId::random().to_string().into(),
        };
        admission.read_secret().await?;
        Ok(admission)
    }

    /// Takes the secret of the store. If the store has none, gives it the one of this process.
    async fn read_secret(&mut self) -> Result<()> {
        let (store, path) = (&*self.store, secret_path());
        let mut found = swap::read(store, &path).await?;
        if found.is_none() {
            swap::create(store, &path, self.secret.clone().into()).await?;
            found = swap::read(store, &path).await?;
        }
        let gone = || Error::unavailable(format!("{path} was removed right after it was written"));
        self.secret = found.ok_or_else(gone)?.bytes.to_vec();
        self.identity.add(self.proof(&self.cluster_label, ""), self.own_proof());
        Ok(())
    }

    /// Returns the proof of this process.
    pub(super) fn own_proof(&self) -> String {
        self.proof(&self.own.instance, &self.own.address)
    }

    /// Gossip is not encrypted. So a proof holds for one process only, and hides the secret.
    fn proof(&self, id: &str, address: &str) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.secret);
        hex::encode(&hmac::sign(&key, format!("{id} {address}").as_bytes()).as_ref()[..16])
    }

    fn has_proof(&self, process: &Member) -> bool {
        process.proof == self.proof(&process.id, &process.address)
    }

    /// Judges applicants for as long as `members` exists. Cost: one request per new ingester, and
    /// one or two per new stranger.
    pub(super) fn spawn(self, members: &Arc<Membership>) {
        tokio::spawn(self.run(Arc::downgrade(members), members.applicants()));
    }

    async fn run(
        mut self,
        members: Weak<Membership>,
        mut applicants: watch::Receiver<Vec<Member>>,
    ) {
        let mut refused = HashSet::new();
        while applicants.changed().await.is_ok() {
            let Some(members) = members.upgrade() else { return };
            let mut new = applicants.borrow_and_update().clone();
            refused =
                new.iter().map(evidence).filter(|it| refused.contains(it)).collect::<HashSet<_>>();
            new.retain(|process| !refused.contains(&evidence(process)));
            // If the secret was deleted, the next process that started has made a new one.
            if new.iter().any(|process| !process.proof.is_empty() && !self.has_proof(process)) {
                if let Err(error) = in_time(self.read_secret()).await {
                    tracing::warn!(%error, "cannot admit new processes until the object store responds");
                    continue;
                }
                members.set_proof(self.own_proof());
            }
            let judging: Vec<_> =
                new.iter().map(|process| self.decide(&members, process)).collect();
            let outcomes = join_all(judging).await;
            for (process, outcome) in new.iter().zip(outcomes) {
                match outcome {
                    Ok(Verdict::Member) => {}
                    Ok(_) => {
                        refused.insert(evidence(process));
                    }
                    Err(error) => {
                        tracing::warn!(name = process.id, %error, "cannot admit a new ingester until the object store responds");
                    }
                }
            }
        }
    }

    /// Admits a process, or logs that it is a stranger. Errors: those of the store.
    async fn decide(&self, members: &Membership, process: &Member) -> Result<Verdict> {
        let Member { id: name, address, protocol, .. } = process;
        let verdict = in_time(self.verdict(process)).await?;
        match verdict {
            Verdict::Member => {
                members.admit(process);
                if *protocol != PROTOCOL {
                    tracing::warn!(
                        name,
                        address,
                        protocol,
                        own_protocol = PROTOCOL,
                        "a member runs another version of Skein, so queries can fail and compaction \
                         waits until all members are upgraded"
                    );
                }
            }
            Verdict::Stranger => tracing::warn!(
                name,
                address,
                "a gossip member uses a different object store, so it receives no spans, query \
                 plans or compaction jobs; configure the same bucket and prefix on both, or \
                 different values of memberlist.cluster_label"
            ),
            Verdict::Undecided => {}
        }
        Ok(verdict)
    }

    async fn verdict(&self, process: &Member) -> Result<Verdict> {
        if !process.has_role(Role::Ingester) {
            return Ok(if self.has_proof(process) { Verdict::Member } else { Verdict::Stranger });
        }
        // The secret would not be enough here: a copy of the bucket has it too.
        let Some(log) = &process.log else { return Ok(Verdict::Undecided) };
        let holder = WalHolder { instance: process.id.clone(), address: process.address.clone() };
        Ok(match owner::read(&*self.store, log).await? {
            Some(record) if record.owner.holder == holder => Verdict::Member,
            Some(_) => Verdict::Undecided,
            None => Verdict::Stranger,
        })
    }
}

/// Hands out the jobs of `queue` only to workers that share the store and the protocol.
pub(super) struct JobsForMembers {
    pub(super) queue: Arc<dyn JobQueue>,
    pub(super) members: Arc<Membership>,
}

#[async_trait]
impl JobQueue for JobsForMembers {
    async fn next(&self, request: &JobRequest) -> Result<Option<Assignment>> {
        let (members, worker) = (self.members.members(), request.worker.as_str());
        if members.iter().any(|member| member.id == worker && member.protocol == PROTOCOL) {
            return self.queue.next(request).await;
        }
        // With this kind of error, a worker goes on to the other schedulers that it knows.
        Err(Error::unavailable(format!(
            "worker {worker} receives no compaction jobs yet: it has just started, runs another \
             version, or uses a different object store"
        )))
    }

    async fn update(&self, job: BlockId, progress: Progress) -> Result<bool> {
        self.queue.update(job, progress).await
    }
}
