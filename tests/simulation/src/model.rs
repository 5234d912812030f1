//! The model of a tenant: which spans were acknowledged, and what the manual promises about each. It
//! knows nothing of blocks, index segments or jobs.
//!
//! Retention acts at no exact time, so a span goes from [required](Presence::Required) through
//! optional to forbidden. The flags of a span only ever weaken a promise, except in a restore.

use std::{collections::BTreeMap, fmt, time::Duration};

use skein_base::tenant::TenantId;
use skein_compact::{TenantCompaction, keep::KeepRule};
use skein_spans::{BlockId, sample_rate::SampleRate};

use crate::time::{DAY, HOUR, MINUTE, shown};

/// The largest error of the process's clock, apart from jumps.
pub const SKEW_MAX: u64 = 40 * MINUTE;
/// Promises end this much early, for clock skew and for the time until a late error is in a block.
const SLACK: u64 = 2 * SKEW_MAX + 80 * MINUTE;
/// Within this time without faults, the process must have done all that is due. It covers the daily
/// reconciliation, the grace period and an arrival window.
pub const CATCH_UP: u64 = 3 * DAY + 12 * HOUR;
/// The smaller size of patches. A larger trace may stay split, and then outlasts all but the longest rule.
pub const SMALL_PATCH_SPANS: u64 = 30;
pub const REDACTED: &str = "[redacted]";

/// The retention settings of a tenant. All times are nanoseconds.
#[derive(Clone, Copy, PartialEq)]
pub struct Policy {
    pub retention: u64,
    /// How long traces with an error stay.
    pub errors: Option<u64>,
    /// How long a sample of all traces stays.
    pub sample: Option<(u64, f64)>,
    pub max_bytes: u64,
}

impl Policy {
    pub fn overrides(&self, merges: bool) -> TenantCompaction {
        let rule = |name, query, time, rate| {
            KeepRule::new(name, query, Duration::from_nanos(time), rate).unwrap()
        };
        let errors = self.errors.map(|time| rule("errors", "{ status = error }", time, 1.));
        let sample = self.sample.map(|(time, rate)| rule("sample", "{ }", time, rate));
        TenantCompaction {
            block_retention: Duration::from_nanos(self.retention),
            keep: errors.into_iter().chain(sample).collect(),
            max_bytes: self.max_bytes,
            compaction_disabled: !merges,
            ..TenantCompaction::default()
        }
    }

    /// Returns the time and the rate of the sample, if it has this trace.
    fn sample_of(&self, trace: u128) -> Option<(u64, f64)> {
        self.sample.filter(|(_, rate)| SampleRate::of_number(*rate).unwrap().keeps(trace))
    }

    fn lifetime(&self, trace: u128, has_error: bool) -> u64 {
        let rules = self.errors.filter(|_| has_error).max(self.sample_of(trace).map(|it| it.0));
        self.retention.max(rules.unwrap_or(0))
    }

    pub fn longest(&self) -> u64 {
        self.retention.max(self.errors.max(self.sample.map(|it| it.0)).unwrap_or(0))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Presence {
    Forbidden,
    Optional,
    Required,
}

#[derive(Clone, Default)]
pub struct Span {
    pub id: u64,
    pub parent: u64,
    pub start: u64,
    pub duration: u64,
    pub is_error: bool,
    /// The time of its request. The spans that a trace has of one request stay or go together.
    pub sent: u64,
    /// How often it was sent again.
    pub copies: u64,
    /// No retention setting has protected it at some time.
    pub is_expired: bool,
    /// It was still required when its trace was kept.
    pub is_pinned: bool,
    /// Its WAL segment was corrupt.
    pub is_lost: bool,
    pub may_be_downsampled: bool,
    /// No rollup has to count it once it is downsampled.
    pub is_estimated: bool,
    /// The largest weight that downsampling may have given it, or 0.
    pub weight: f64,
    /// It was required when its trace was deleted, so rollups must lose it too.
    pub is_uncounted: bool,
    /// It was expired when its deletion was undone, so the restore may have skipped it.
    pub may_stay_deleted: bool,
    /// It was expired when its mask was undone, so it may still be masked.
    pub may_stay_masked: bool,
    /// It was first sent while a mask was in force, so no undo has its original.
    pub has_arrived_masked: bool,
    /// It was sent again, and one of its copies arrived masked.
    pub has_masked_copy: bool,
}

/// The effect of a request to delete or mask on one trace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Fate {
    #[default]
    Untouched,
    /// The trace is hidden, or visible with its mask.
    Masking,
    Masked,
    Deleted,
    /// The trace is on its way back, or the search of the request has not found it.
    Undecided,
}

#[derive(Clone, Default)]
pub struct Trace {
    pub id: u128,
    /// The value of the attribute `user` of all its spans. A user has a few traces.
    pub user: String,
    pub spans: Vec<Span>,
    pub fate: Fate,
    pub kept_until: u64,
    /// The latest time from which the age of its blocks may count.
    pub arrival: u64,
    pub is_live: bool,
    pub is_growing: bool,
    /// Other settings than the current ones may have decided what downsampling keeps of it.
    pub has_seen_other_rules: bool,
}

/// A request to delete or mask all traces of a user.
#[derive(Debug, Clone)]
pub struct Request {
    pub id: BlockId,
    pub user: String,
    pub is_mask: bool,
    pub is_cancelled: bool,
    /// True if the store was copied from a backup that lacks the metas of the blocks that it replaced.
    pub lacks_originals: bool,
    /// The time at which the receipt was first seen to say `rewritten`.
    pub rewritten: Option<u64>,
    pub requested: u64,
    /// True if the clock was set back since. Then a new block can look older than the request.
    pub is_clock_set_back: bool,
    /// The traces of the user that its query did not find, because the store no longer had them.
    pub unlisted: Vec<u128>,
}

#[derive(Debug, Clone)]
pub struct Tenant {
    pub id: TenantId,
    pub policy: Policy,
    pub traces: BTreeMap<u128, Trace>,
    pub open: Vec<Request>,
    pub erased: Vec<Request>,
    /// True while the process has other settings than `policy`, which a restore will undo.
    pub has_wrong_settings: bool,
    /// New spans may be merged with blocks of this time, which a wrong clock has dated.
    pub arrival_min: u64,
    /// Until then, the last hour may have downsampled spans.
    pub recent_gaps_until: u64,
    /// The time at which the model last caught up, and the time since which nothing has failed.
    now: u64,
    calm_since: u64,
}

impl Span {
    pub fn is_protected(&self) -> bool {
        !self.is_expired && !self.is_lost
    }
}

impl Trace {
    /// Returns true if a request has or had this trace. It gets no ordinary traffic.
    pub fn is_erasing(&self) -> bool {
        self.fate != Fate::Untouched
    }

    pub fn has_late_spans(&self) -> bool {
        self.spans.iter().any(|span| span.sent != self.spans[0].sent)
    }

    pub fn has_error(&self) -> bool {
        self.spans.iter().any(|span| span.is_error)
    }

    /// Returns true if a query may show `value` as the user of a span of this trace.
    pub fn may_show(&self, span: &Span, value: &str) -> bool {
        match self.fate {
            _ if span.has_arrived_masked => value == REDACTED,
            Fate::Untouched if value == REDACTED => self.spans.iter().any(|it| it.may_stay_masked),
            Fate::Untouched | Fate::Deleted => value == self.user,
            Fate::Masking | Fate::Masked => value == REDACTED,
            Fate::Undecided => value == self.user || value == REDACTED,
        }
    }

    fn age(&mut self, policy: &Policy, now: u64) {
        let is_older = |span: &Span, age| policy.max_bytes > 0 || now + SLACK > span.sent + age;
        // An error protects its trace only as long as it is protected itself.
        for span in self.spans.iter_mut().filter(|span| span.is_error) {
            span.is_expired |= is_older(span, policy.lifetime(self.id, true));
        }
        let has_error = self.spans.iter().any(|span| span.is_error && span.is_protected());
        let (lifetime, longest) = (policy.lifetime(self.id, has_error), policy.longest());
        // If the sample outlasts the rule for errors, it gives its weight to errors too.
        let is_kept_as_error = |span: &Span| {
            span.is_error
                && span.is_protected()
                && policy.errors.is_some_and(|age| !is_older(span, age))
        };
        let sample = policy.sample_of(self.id).filter(|_| !self.spans.iter().any(is_kept_as_error));
        // A rollup ends with its oldest spans, and covers up to two arrival windows.
        let rollup_lifetime = longest - longest / 5;
        let mut is_estimated = false;
        for span in &mut self.spans {
            span.is_expired |= is_older(span, lifetime);
            span.may_be_downsampled |= is_older(span, policy.retention);
            if span.may_be_downsampled {
                span.weight = span.weight.max(sample.map_or(1., |(_, rate)| 1. / rate));
            }
            let has_lost_rules = span.may_be_downsampled && longest == policy.retention;
            is_estimated |= span.is_estimated || has_lost_rules || is_older(span, rollup_lifetime);
        }
        // Late spans are stored with the others, and counted like them.
        self.spans.iter_mut().for_each(|span| span.is_estimated = is_estimated);
    }
}

impl Tenant {
    pub fn new(id: TenantId, policy: Policy) -> Self {
        Self {
            id,
            policy,
            traces: BTreeMap::new(),
            open: Vec::new(),
            erased: Vec::new(),
            has_wrong_settings: false,
            arrival_min: 0,
            recent_gaps_until: 0,
            now: 0,
            calm_since: 0,
        }
    }

    pub fn spans_mut(&mut self) -> impl Iterator<Item = &mut Span> {
        self.traces.values_mut().flat_map(|trace| &mut trace.spans)
    }

    /// Ages all spans up to `now`, and forgets the traces that must be gone. Call it before each
    /// change and before each check.
    pub fn catch_up(&mut self, now: u64, calm_since: u64, has_live_spans: bool) {
        (self.now, self.calm_since) = (now, calm_since);
        if self.policy.max_bytes > 0 || self.has_wrong_settings {
            self.recent_gaps_until = now.max(self.arrival_min) + 2 * DAY;
        }
        for trace in self.traces.values_mut() {
            trace.age(&self.policy, now);
            if trace.is_live {
                trace.arrival = trace.arrival.max(now).max(self.arrival_min);
                trace.is_live = has_live_spans;
            }
        }
        let mut traces = std::mem::take(&mut self.traces);
        traces.retain(|_, trace| !self.is_overdue(trace, self.policy.longest()));
        self.erased.retain(|request| traces.values().any(|trace| trace.user == request.user));
        self.traces = traces;
    }

    pub fn set_policy(&mut self, policy: Policy) {
        self.policy = policy;
        self.traces.values_mut().for_each(|trace| trace.has_seen_other_rules = true);
    }

    /// Keeps a trace until a time. A time in the past releases it.
    pub fn keep(&mut self, id: u128, until: u64) {
        let trace = &self.traces[&id];
        let pins: Vec<bool> = trace.spans.iter().map(|it| self.is_promised(trace, it)).collect();
        let trace = self.traces.get_mut(&id).unwrap();
        trace.spans.iter_mut().zip(pins).for_each(|(span, pin)| span.is_pinned = pin);
        trace.kept_until = until;
    }

    pub fn is_kept(&self, trace: &Trace) -> bool {
        self.now + SLACK < trace.kept_until
    }

    /// Returns true if the span must be stored, unless it is deleted.
    pub fn is_promised(&self, trace: &Trace, span: &Span) -> bool {
        span.is_protected() && !self.has_wrong_settings
            || span.is_pinned && !span.is_lost && self.is_kept(trace)
    }

    /// Returns true if the process has had the time to do what became due at `due`.
    pub fn has_had_time(&self, due: u64) -> bool {
        self.now > due.max(self.calm_since) + CATCH_UP
    }

    fn is_overdue(&self, trace: &Trace, lifetime: u64) -> bool {
        self.has_had_time((trace.arrival + lifetime + lifetime / 5).max(trace.kept_until))
    }

    pub fn presence(&self, trace: &Trace, span: &Span) -> Presence {
        let lifetime = self.policy.lifetime(trace.id, trace.has_error());
        match trace.fate {
            Fate::Deleted => Presence::Forbidden,
            Fate::Untouched | Fate::Masked if self.is_promised(trace, span) => Presence::Required,
            _ if !trace.has_seen_other_rules
                && trace.spans.len() as u64 <= SMALL_PATCH_SPANS
                && self.is_overdue(trace, lifetime) =>
            {
                Presence::Forbidden
            }
            _ => Presence::Optional,
        }
    }

    /// Returns the least and the most that a span adds to `count_over_time()`.
    pub fn count(&self, trace: &Trace, span: &Span, uses_rollups: bool) -> (f64, f64) {
        let is_required = self.presence(trace, span) == Presence::Required;
        // While a request is open, queries read blocks in place of rollups.
        let is_exact = uses_rollups
            && !span.is_estimated
            && !span.is_lost
            && self.open.is_empty()
            && !self.has_wrong_settings;
        let mut most = if is_exact { 1. } else { span.weight.max(1.) };
        // A known limit: until its late span is indexed, a trace counts with its weight.
        if trace.has_late_spans() && self.now < trace.arrival.max(self.calm_since) + 2 * DAY {
            most = span.weight.max(1.);
        }
        if self.has_wrong_settings {
            most = most.max(4.);
        }
        // A known limit: a span that is sent again counts twice if its first copy is gone.
        if !self.is_promised(trace, span) || span.is_expired {
            most *= 1. + span.copies as f64;
        }
        match trace.fate {
            Fate::Deleted if span.is_uncounted => (0., 0.),
            Fate::Deleted | Fate::Undecided | Fate::Masking => (0., most),
            Fate::Untouched | Fate::Masked => {
                (f64::from(is_required || is_exact && !span.may_stay_deleted), most)
            }
        }
    }

    /// Adds the traces of a backup. Those of the `undone` requests are as they were in the backup.
    /// The unlisted traces of another request may come back only if a warning says to repeat it.
    pub fn merge(&mut self, backup: Self, undone: &[Request], warnings: &[String]) {
        let is_to_repeat = |request: &&Request| {
            warnings
                .iter()
                .any(|it| it.contains("repeat each") && it.contains(&request.id.to_string()))
        };
        let unlisted: Vec<u128> =
            self.erased.iter().filter(is_to_repeat).flat_map(|it| it.unlisted.clone()).collect();
        for (id, old) in backup.traces {
            let Some(trace) = self.traces.get_mut(&id) else {
                // Its deletion may be forgotten too. It is past its retention in any case.
                self.traces.insert(id, Trace { fate: Fate::Undecided, ..old });
                continue;
            };
            if let Some(request) = undone.iter().find(|request| request.user == trace.user) {
                trace.fate = Fate::Untouched;
                for (span, old) in trace.spans.iter_mut().zip(&old.spans) {
                    span.is_expired |= old.is_expired;
                    span.may_stay_deleted |= span.is_expired && !request.is_mask;
                    span.may_stay_masked |= span.is_expired && request.is_mask;
                    span.is_pinned = false;
                }
            } else if unlisted.contains(&id) && !old.is_erasing() {
                trace.fate = Fate::Undecided;
            }
            // The restore keeps a trace for the longer of the two times.
            if old.kept_until > trace.kept_until {
                trace.kept_until = old.kept_until;
                trace.spans.iter_mut().for_each(|span| span.is_pinned = false);
            }
        }
        self.erased.retain(|request| undone.iter().all(|it| it.id != request.id));
        self.set_policy(self.policy);
    }

    /// Sets the fate of the traces of a user for which `is_meant` returns true.
    pub fn set_fate(&mut self, user: &str, fate: Fate, is_meant: impl Fn(&Trace) -> bool) {
        let mut traces = std::mem::take(&mut self.traces);
        for trace in traces.values_mut().filter(|it| it.user == user && is_meant(it)) {
            if trace.fate == Fate::Untouched {
                for at in 0..trace.spans.len() {
                    trace.spans[at].is_uncounted = self.is_promised(trace, &trace.spans[at]);
                }
            }
            trace.fate = fate;
        }
        self.traces = traces;
    }
}

impl fmt::Debug for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hours = |time: u64| time / HOUR;
        let (errors, sample) = (self.errors.map(hours), self.sample.map(|it| (hours(it.0), it.1)));
        let (all, max_bytes) = (hours(self.retention), self.max_bytes);
        write!(f, "hours: all {all}, errors {errors:?}, sample {sample:?}; max_bytes {max_bytes}")
    }
}

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, user, fate, .. } = self;
        let (arrival, kept) = (shown(self.arrival), shown(self.kept_until));
        write!(f, "\n  trace {id:x} of {user}, {fate:?}, arrived by {arrival}, kept until {kept}")?;
        for span in &self.spans {
            let Span { id, copies, weight, .. } = span;
            write!(
                f,
                "\n    span {id}, sent {}, {copies} copies, weight {weight}",
                shown(span.sent)
            )?;
            let flags = [
                (span.is_error, "error"),
                (span.is_expired, "expired"),
                (span.is_pinned, "pinned"),
                (span.is_lost, "lost"),
                (span.is_estimated, "estimated"),
            ];
            flags.iter().filter(|it| it.0).try_for_each(|it| write!(f, ", {}", it.1))?;
        }
        Ok(())
    }
}
