//! Draws the steps. Most faults need several steps in the right order, so the unit is a *scenario*: a
//! short sequence with random parameters, between whose steps other steps may come.
//!
//! Each phase of a run enables only some kinds of scenarios (swarm testing). With all kinds enabled,
//! they would get in each other's way: restarts would always empty the caches, for example.

use skein_testkit::random::Random;

use crate::{
    corruption::Target,
    erasing::Erasure,
    model::{Policy, SKEW_MAX},
    restores::Recovery,
    steps::{Nanos, Step},
    time::{DAY, HOUR, MINUTE, SECOND},
    traffic::{Late, Traffic},
};

/// A kind of scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Kills,
    StoreFailures,
    Keeping,
    Erasing,
    Policies,
    MaxBytes,
    Clocks,
    CorruptBlocks,
    CorruptJson,
    CorruptSegments,
    LostMetas,
    LostCatalog,
    CorruptWal,
    Backlog,
    Disaster,
    LateAfterDownsampling,
    RemovedRule,
    FutureSpans,
    Mistakes,
    Cancellations,
    MergedBackups,
    SecondProcess,
    Moves,
    LifecycleRules,
    ReadErrors,
    DeletionsDuringUndo,
}

impl Kind {
    pub const ALL: [Self; 26] = [
        Self::Kills,
        Self::StoreFailures,
        Self::Keeping,
        Self::Erasing,
        Self::Policies,
        Self::MaxBytes,
        Self::Clocks,
        Self::CorruptBlocks,
        Self::CorruptJson,
        Self::CorruptSegments,
        Self::LostMetas,
        Self::LostCatalog,
        Self::CorruptWal,
        Self::Backlog,
        Self::Disaster,
        Self::LateAfterDownsampling,
        Self::RemovedRule,
        Self::FutureSpans,
        Self::Mistakes,
        Self::Cancellations,
        Self::MergedBackups,
        Self::SecondProcess,
        Self::Moves,
        Self::LifecycleRules,
        Self::ReadErrors,
        Self::DeletionsDuringUndo,
    ];
}

pub fn policy(random: &mut Random) -> Policy {
    let retention = random.pick(&[2 * DAY, 3 * DAY, 5 * DAY]);
    let longer = |random: &mut Random| retention + random.pick(&[4 * DAY, 10 * DAY, 20 * DAY]);
    Policy {
        retention,
        errors: (!random.one_in(4)).then(|| longer(random)),
        sample: random.one_in(2).then(|| (longer(random), random.pick(&[0.25, 0.5]))),
        max_bytes: 0,
    }
}

/// Returns settings that keep errors for long.
fn keeping_errors(random: &mut Random) -> Policy {
    Policy { retention: 2 * DAY, errors: Some(20 * DAY), sample: None, max_bytes: 0 }
        .with_sample(random)
}

impl Policy {
    fn with_sample(self, random: &mut Random) -> Self {
        Self { sample: random.one_in(3).then_some((12 * DAY, 0.25)), ..self }
    }
}

fn pass(random: &mut Random, least: u64, most: u64) -> Step {
    Step::Pass(Nanos(least + random.below(most - least) / SECOND * SECOND))
}

fn erasure(random: &mut Random, is_of_subject: bool) -> Erasure {
    Erasure { is_mask: random.one_in(2), is_by_query: random.one_in(2), is_of_subject }
}

/// Returns a step of ordinary operation that takes at most two hours.
fn ordinary(random: &mut Random) -> Step {
    match random.below(10) {
        0..3 => Step::Send(Traffic::Mixed),
        3..5 => Step::SendLate(Late::Any),
        5 => Step::Resend,
        6 => Step::Flush,
        7 => Step::Index,
        8 => pass(random, SECOND, MINUTE),
        _ => pass(random, 2 * MINUTE, 2 * HOUR),
    }
}

fn long_pass(random: &mut Random) -> Step {
    let most = random.pick(&[12 * HOUR, 2 * DAY, 2 * DAY, 5 * DAY, 14 * DAY]);
    pass(random, HOUR, most)
}

/// Returns a step that makes jobs run.
fn busy(random: &mut Random) -> Step {
    match random.below(3) {
        0 => Step::Index,
        1 => pass(random, HOUR, 3 * HOUR),
        _ => long_pass(random),
    }
}

fn corruption(random: &mut Random, targets: &[Target]) -> Vec<Step> {
    // Each corruption begins with the repair of the one before.
    let mut steps: Vec<_> =
        (0..1 + random.below(3)).map(|_| Step::Corrupt(random.pick(targets))).collect();
    // A restart empties the caches, and jobs read what queries may not.
    steps.extend(random.one_in(2).then_some(Step::Kill(Nanos(0))));
    match random.below(4) {
        0 => steps.extend([Step::SendLate(Late::Any), Step::Index]),
        1 => steps.push(long_pass(random)),
        _ => {}
    }
    steps.push(Step::Repair);
    steps
}

fn scenario(random: &mut Random, kind: Kind) -> Vec<Step> {
    use Step::*;
    let send = Send(Traffic::Mixed);
    match kind {
        Kind::Kills => match random.below(6) {
            0 => vec![send, Kill(Nanos(random.pick(&[0, 0, HOUR, 4 * DAY])))],
            1 => vec![Restart { has_compactor: true }],
            2 => vec![KillAtWrite(random.below(16)), send, Flush],
            _ => vec![ordinary(random), KillAtWrite(random.below(50)), busy(random)],
        },
        Kind::StoreFailures => {
            let percent = random.pick(&[2, 10, 25]);
            vec![FailRequests(percent), send, ordinary(random), busy(random), EndFaults]
        }
        Kind::Keeping => vec![random.pick(&[Keep, Keep, Release])],
        Kind::Erasing => {
            vec![
                Erase(erasure(random, false)),
                ordinary(random),
                pass(random, HOUR, 5 * HOUR),
                Resend,
            ]
        }
        Kind::Policies => vec![SetPolicy(policy(random))],
        Kind::MaxBytes => {
            let (usual, max_bytes) = (policy(random), random.pick(&[1, 10_000, 30_000]));
            vec![
                send,
                Keep,
                SetPolicy(Policy { max_bytes, ..usual }),
                send,
                busy(random),
                SetPolicy(usual),
            ]
        }
        Kind::Clocks if random.one_in(4) => vec![ClockJump],
        Kind::Clocks => {
            let most = SKEW_MAX / SECOND;
            vec![Skew { seconds: random.below(2 * most) as i64 - most as i64 }]
        }
        Kind::CorruptBlocks => {
            let targets =
                [Target::Data, Target::Data, Target::Data, Target::Index, Target::LostData];
            [vec![send, random.pick(&[Flush, Index])], corruption(random, &targets)].concat()
        }
        Kind::CorruptJson => match random.below(6) {
            0 => vec![send, Keep, Corrupt(Target::Kept), PassRetention, PassRetention, Repair],
            1 => [vec![send, Flush], corruption(random, &[Target::Meta])].concat(),
            2 => [vec![Erase(erasure(random, false))], corruption(random, &[Target::Request])]
                .concat(),
            _ => [vec![send, Index], corruption(random, &[Target::Manifest])].concat(),
        },
        Kind::CorruptSegments => {
            use Target::{LostManifest, LostSegment, NewestSegment, Segment};
            let targets =
                [NewestSegment, NewestSegment, Segment, Segment, LostSegment, LostManifest];
            let rules = SetPolicy(keeping_errors(random));
            [vec![rules, send, PassRetention, send, Index], corruption(random, &targets)].concat()
        }
        Kind::LostMetas => [vec![send, Index], corruption(random, &[Target::LostMeta])].concat(),
        Kind::LostCatalog => vec![LoseCatalog, busy(random)],
        Kind::CorruptWal => vec![send, send, SendLate(Late::Any), CorruptWal],
        Kind::Backlog => vec![
            SetPolicy(keeping_errors(random)),
            Restart { has_compactor: false },
            Send(Traffic::NoErrors),
            pass(random, 10 * HOUR, DAY),
            SendLate(Late::Error),
            PassRetention,
            Restart { has_compactor: true },
            pass(random, HOUR, 2 * DAY),
        ],
        Kind::Disaster if random.one_in(3) => {
            vec![
                BackUp,
                ordinary(random),
                long_pass(random),
                ReplaceStore(random.pick(&[Recovery::Snapshot, Recovery::Copy, Recovery::Restore])),
            ]
        }
        Kind::Disaster => vec![
            SetPolicy(keeping_errors(random)),
            send,
            pass(random, 6 * HOUR, 12 * HOUR),
            SendLate(Late::Any),
            Index,
            BackUp,
            PassRetention,
            ReplaceStore(random.pick(&[Recovery::Copy, Recovery::Copy, Recovery::Restore])),
            pass(random, HOUR, 2 * DAY),
        ],
        Kind::LateAfterDownsampling => vec![
            SetPolicy(keeping_errors(random)),
            Send(Traffic::Errors),
            PassRetention,
            SendLate(Late::Downsampled),
            Index,
            Erase(erasure(random, true)),
            SendLate(Late::Downsampled),
            pass(random, 2 * MINUTE, 20 * MINUTE),
            SendLate(Late::Downsampled),
        ],
        Kind::RemovedRule => {
            let rules = Policy { sample: Some((20 * DAY, 0.25)), ..keeping_errors(random) };
            vec![
                SetPolicy(rules),
                Send(Traffic::Errors),
                PassRetention,
                SendLate(Late::Downsampled),
                Index,
                SetPolicy(Policy { errors: None, ..rules }),
                PassRetention,
                Send(Traffic::SameUser),
                Erase(Erasure { is_by_query: true, ..erasure(random, true) }),
                pass(random, DAY, 2 * DAY),
            ]
        }
        Kind::FutureSpans => {
            let rules = Policy { sample: None, ..keeping_errors(random) };
            vec![SetPolicy(rules), Send(Traffic::EndsNextYear), PassRetention, send, Index]
        }
        Kind::Mistakes | Kind::SecondProcess => {
            let right = keeping_errors(random);
            let wrong = match random.below(3) {
                0 => Policy { errors: None, sample: None, ..right },
                1 => Policy { retention: HOUR, errors: None, sample: None, ..right },
                _ => Policy { retention: HOUR, ..right.with_sample(random) },
            };
            let mut steps = vec![SetPolicy(right), send, PassRetention, send];
            steps.extend(random.one_in(2).then_some(Keep));
            steps.extend([
                pass(random, 3 * HOUR, 9 * HOUR),
                if kind == Kind::Mistakes { Mistake(wrong) } else { SecondProcess(wrong) },
                pass(random, 2 * HOUR, 8 * HOUR),
            ]);
            if random.one_in(2) {
                steps.extend([Kill(Nanos(0)), pass(random, 2 * HOUR, 8 * HOUR)]);
            }
            steps.extend([UndoMistake, busy(random)]);
            steps
        }
        Kind::Moves => vec![
            send,
            ordinary(random),
            BeginMove,
            ordinary(random),
            Erase(erasure(random, false)),
            pass(random, HOUR, 4 * HOUR),
            send,
            Index,
            pass(random, HOUR, 12 * HOUR),
            EndMove,
            busy(random),
        ],
        Kind::LifecycleRules => vec![
            send,
            Index,
            pass(random, 26 * HOUR, 36 * HOUR),
            random.pick(&[ExpireObjects, ArchiveObjects]),
        ],
        Kind::ReadErrors => {
            [vec![send, random.pick(&[Flush, Index])], corruption(random, &[Target::Unreadable])]
                .concat()
        }
        Kind::DeletionsDuringUndo => {
            let erase =
                |is_by_query| Erase(Erasure { is_mask: false, is_by_query, is_of_subject: false });
            if random.one_in(2) {
                let wait = random.pick(&[2 * SECOND, 40 * MINUTE]);
                return vec![
                    send,
                    ordinary(random),
                    erase(false),
                    pass(random, SECOND, wait),
                    EraseAgainAndCancel,
                    busy(random),
                ];
            }
            let wrong = Policy { retention: HOUR, errors: None, sample: None, max_bytes: 0 };
            vec![
                SetPolicy(keeping_errors(random)),
                send,
                PassRetention,
                send,
                pass(random, 3 * HOUR, 9 * HOUR),
                Mistake(wrong),
                pass(random, 2 * HOUR, 8 * HOUR),
                erase(true),
                UndoMistake,
                busy(random),
            ]
        }
        Kind::Cancellations => {
            let wait = random.pick(&[2 * SECOND, 5 * MINUTE, 50 * MINUTE, 2 * HOUR]);
            let (erase, wait) = (Erase(erasure(random, false)), pass(random, SECOND, wait));
            vec![send, erase, wait, Cancel, pass(random, 20 * MINUTE, 3 * HOUR)]
        }
        Kind::MergedBackups => {
            let erase = Erase(erasure(random, false));
            vec![
                send,
                BackUp,
                ordinary(random),
                erase,
                pass(random, 3 * HOUR, 3 * DAY),
                MergeBackup,
                busy(random),
            ]
        }
    }
}

/// Returns the steps of a scenario of one of `kinds`, or some ordinary steps.
pub fn draw(random: &mut Random, kinds: &[Kind]) -> Vec<Step> {
    if kinds.is_empty() || random.one_in(4) {
        return vec![ordinary(random), ordinary(random), long_pass(random)];
    }
    let kind = random.pick(kinds);
    let mut steps = scenario(random, kind);
    // The faults of other kinds may strike in the middle of it.
    if kinds.contains(&Kind::Kills) && random.one_in(2) {
        steps.insert(random.index(steps.len()), Step::KillAtWrite(random.below(40)));
    }
    if kinds.contains(&Kind::StoreFailures) && random.one_in(3) {
        steps.insert(random.index(steps.len()), Step::FailRequests(random.pick(&[2, 10])));
        steps.push(Step::EndFaults);
    }
    steps
}

/// Returns the steps of a trace that grows between scenarios of `kinds`, and may be erased in the end.
pub fn draw_growth(random: &mut Random, kinds: &[Kind]) -> Vec<Step> {
    let mut steps = Vec::new();
    for _ in 0..2 {
        steps.extend(std::iter::repeat_n(Step::Grow, 3 + random.index(3)));
        steps.extend(draw(random, kinds));
    }
    if random.one_in(2) {
        let erase = Step::Erase(erasure(random, true));
        steps.extend([erase, pass(random, HOUR, 5 * HOUR), Step::Resend]);
    }
    steps
}
