//! Decides which messages of a call are new, given the earlier calls of its conversation.
//!
//! Content alone cannot decide this: a user who says "yes" again has said something new. So the input
//! of a call is aligned with the input and output of the call that it continues, and whatever follows
//! that call's end is new. The end is found after a common prefix, or, if the history was windowed or
//! summarised, by the longest run of messages that leads up to it.
//!
//! A conversation has several **threads** if sub-agents or side calls keep histories of their own. A
//! call continues the thread with which it shares the most. System prompts and reasoning come and go
//! between calls, so they take no part in the alignment, and count once by content.

use std::hash::{Hash, Hasher};

use hashbrown::{HashMap, HashSet};
use serde_json::Value;
use skein_base::error::{Error, Result};
use twox_hash::XxHash64;

use super::{
    forms::hash_of,
    histories::History,
    parts::{ASSISTANT, Kind, Part, SYSTEM, USER},
};

/// The most recent threads that a call may continue.
const THREADS_MAX: usize = 64;
/// A run is followed back for at most this many parts.
const RUN_MAX: usize = 64;
/// Two replies that begin with this many equal characters are the same one.
const ALIKE_CHARS: usize = 48;
/// The memory per part for its entries in the sets.
const ENTRY_BYTES: usize = 96;

/// The facts about a call besides its messages.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Call {
    /// The hash of its trace id.
    pub(super) trace: u64,
    pub(super) start_unix_nano: i64,
    pub(super) end_unix_nano: i64,
    pub(super) is_failed: bool,
}

/// A part in the form in which it is compared.
#[derive(Debug, Clone, Copy)]
struct Entry {
    /// The key of the whole part.
    part: u64,
    /// The hash of what it says, which does not depend on spacing or on the order of JSON keys.
    content: u64,
    /// The hash of its kind and its tool call id.
    id: Option<u64>,
    kind: Kind,
    is_of_model: bool,
    is_of_user: bool,
    is_aligned: bool,
}

impl Entry {
    fn of(key: u64, part: &Part) -> Self {
        let tool = part.tool.as_ref().filter(|_| part.kind == Kind::ToolCall);
        Self {
            part: key,
            content: hash_of(&(part.kind, &part.role, tool, text_hash(&part.text))),
            id: part.id.as_ref().map(|id| hash_of(&(part.kind, id))),
            kind: part.kind,
            is_of_model: part.role == ASSISTANT,
            is_of_user: part.role == USER && part.kind != Kind::Raw,
            is_aligned: part.role != SYSTEM && part.kind != Kind::Reasoning,
        }
    }

    /// Some providers return a tool call without an id, and the framework adds one.
    fn matches(&self, other: &Self) -> bool {
        self.content == other.content && self.id.zip(other.id).is_none_or(|(a, b)| a == b)
    }
}

/// The last call of a thread.
#[derive(Debug)]
struct Thread {
    /// Its input, and then its output.
    entries: Vec<Entry>,
    inputs: usize,
    /// The hash of its system prompts.
    instructions: u64,
    call: Call,
}

/// The entries of an input that a thread has too: a prefix, and a later run.
#[derive(Debug, Clone, Copy, Default)]
struct Overlap {
    prefix: usize,
    run: usize,
    /// The position after the run, or after the prefix if there is no run.
    end: usize,
    /// The number of the thread's entries up to there.
    reached: usize,
}

impl Thread {
    fn overlap(&self, input: &[Entry]) -> Overlap {
        let prefix = input.iter().zip(&self.entries).take_while(|(a, b)| a.matches(b)).count();
        let mut best = Overlap { prefix, run: 0, end: prefix, reached: prefix };
        if prefix >= self.inputs {
            return best;
        }
        // The end of the output is looked for first, and wins a tie. The input may end at the last
        // position only if it is the thread's end: otherwise something must have been added.
        for reached in [self.entries.len(), self.inputs] {
            let last_end =
                input.len() - usize::from(reached < self.entries.len() && !input.is_empty());
            for end in (prefix + 1..=last_end).rev() {
                let pairs =
                    input[prefix..end].iter().rev().zip(self.entries[..reached].iter().rev());
                let run = pairs.take(RUN_MAX).take_while(|(a, b)| a.matches(b)).count();
                if run > best.run {
                    best = Overlap { prefix, run, end, reached };
                }
            }
        }
        best
    }

    /// Returns true if `call` can bring an answer of the user to this thread. It cannot if it is a
    /// retry, runs at the same time, or hands the same request to another agent.
    fn is_answered_by(&self, call: &Call, instructions: u64) -> bool {
        !self.call.is_failed
            && call.start_unix_nano >= self.call.end_unix_nano
            && (instructions == self.instructions || call.trace != self.call.trace)
    }
}

/// A new part of a call.
#[derive(Debug)]
pub(super) struct Said<'a> {
    pub(super) part: &'a Part,
    /// The name of the tool. Most results have only the id of their call.
    pub(super) tool: Option<&'a str>,
    pub(super) is_output: bool,
}

/// What is known of one conversation.
#[derive(Debug, Default)]
pub(super) struct Transcript {
    parts: HashMap<u64, (Entry, Part)>,
    /// The contents and ids that have appeared.
    seen: HashSet<u64>,
    /// The part of the last tool call with each id.
    tool_calls: HashMap<String, u64>,
    /// The most recent thread is the last.
    threads: Vec<Thread>,
    part_bytes: usize,
}

impl Transcript {
    /// Estimates the memory.
    pub(super) fn bytes(&self) -> usize {
        let entries: usize = self.threads.iter().map(|thread| thread.entries.capacity()).sum();
        self.part_bytes + entries * size_of::<Entry>()
    }

    /// Adds the next call, and returns its new parts. Errors: `Internal` if a part was never sent.
    pub(super) fn add(&mut self, history: History<'_>, call: Call) -> Result<Vec<Said<'_>>> {
        for (key, part) in history.parts {
            if !self.parts.contains_key(&key) {
                self.part_bytes += part.bytes() + ENTRY_BYTES;
                self.parts.insert(key, (Entry::of(key, &part), part.into_owned()));
            }
        }
        let input = self.entries(&history.input)?;
        let output = self.entries(&history.output)?;
        let mut aligned: Vec<Entry> = input.iter().filter(|it| it.is_aligned).copied().collect();
        let prompts = input.iter().filter(|it| !it.is_aligned && !it.is_of_model);
        let instructions = hash_of(&prompts.map(|it| it.content).collect::<Vec<_>>());
        let overlaps = self.threads.iter().map(|thread| thread.overlap(&aligned)).enumerate();
        let best = overlaps.max_by_key(|(_, it)| it.prefix + it.run).filter(|(_, it)| it.end > 0);
        let mut are_new = self.news(&aligned, best);
        if !history.is_cut
            && self.is_said_again(&aligned, best, &call, instructions)
            && let Some(last) = are_new.last_mut()
        {
            *last = true;
        }

        let mut are_new = are_new.into_iter();
        let mut said = Vec::new();
        for entry in &input {
            let is_unseen = self.note(entry);
            let is_new = if entry.is_aligned { are_new.next() == Some(true) } else { is_unseen };
            if is_new {
                said.push((entry.part, false));
            }
        }
        for entry in &output {
            self.note(entry);
            said.push((entry.part, true));
        }

        if let Some((at, _)) = best.filter(|(at, it)| it.reached >= self.threads[*at].inputs) {
            self.threads.remove(at);
        } else if self.threads.len() == THREADS_MAX {
            self.threads.remove(0);
        }
        let inputs = aligned.len();
        aligned.extend(output.into_iter().filter(|it| it.is_aligned));
        self.threads.push(Thread { entries: aligned, inputs, instructions, call });
        Ok(self.with_tools(said))
    }

    fn entries(&self, keys: &[u64]) -> Result<Vec<Entry>> {
        let entries = keys.iter().map(|key| self.parts.get(key).map(|(entry, _)| *entry));
        let entries: Option<Vec<Entry>> = entries.collect();
        entries.ok_or_else(|| Error::internal("the calls of a conversation are out of order"))
    }

    fn part(&self, entry: &Entry) -> &Part {
        &self.parts[&entry.part].1
    }

    /// Notes that `entry` has appeared. Returns true if its content has not before.
    fn note(&mut self, entry: &Entry) -> bool {
        self.seen.extend(entry.id.into_iter().flat_map(|id| [id, id ^ entry.content]));
        self.seen.insert(entry.content)
    }

    /// Returns true if `entry` has appeared before. An agent may shorten or clear a result that the
    /// model has answered, so then its id suffices. Some providers reuse ids, so otherwise it does not.
    fn has_seen(&self, entry: &Entry, is_answered: bool) -> bool {
        let Some(id) = entry.id else { return self.seen.contains(&entry.content) };
        self.seen.contains(&(id ^ entry.content))
            || is_answered && self.seen.contains(&id)
            || entry.kind == Kind::ToolCall && self.seen.contains(&entry.content)
    }

    /// Returns for each entry of `input` whether it is new. `best` is the thread that it resembles.
    fn news(&self, input: &[Entry], best: Option<(usize, Overlap)>) -> Vec<bool> {
        let overlap = best.map(|(_, overlap)| overlap).unwrap_or_default();
        let Overlap { prefix, run, end, reached } = overlap;
        let continued = best.map(|(at, _)| &self.threads[at]).filter(|it| reached >= it.inputs);
        // A short run can be a coincidence, so earlier replies before it leave room for doubt.
        let is_certain = continued.is_some()
            && (run >= RUN_MAX || !input[prefix..end - run].iter().any(|it| it.is_of_model));
        let answered = input.iter().rposition(|it| it.is_of_model).map_or(0, |last| last + 1);
        let certain_from = match continued {
            Some(_) if is_certain => end,
            Some(_) => end.max(answered),
            None => input.len(),
        };
        let replies = input[end..].iter().take_while(|it| it.is_of_model).count();
        let missing_output = continued.map_or(&[][..], |thread| &thread.entries[reached..]);
        let is_new = |(at, entry): (usize, &Entry)| {
            let is_known = at < prefix
                || (end - run..end).contains(&at)
                || (end..end + replies).contains(&at)
                    && missing_output.iter().any(|reply| self.is_echo(entry, reply));
            !is_known && (at >= certain_from || !self.has_seen(entry, at < answered))
        };
        input.iter().enumerate().map(is_new).collect()
    }

    /// Returns true if `entry` is `reply` in another form, such as trimmed or without its reasoning.
    fn is_echo(&self, entry: &Entry, reply: &Entry) -> bool {
        let one = self.part(entry);
        let other = self.part(reply);
        if one.kind != other.kind {
            return false;
        }
        if one.kind == Kind::ToolCall {
            return one.tool == other.tool;
        }
        let signs =
            |text: &str| -> String { text.chars().filter(|it| it.is_alphanumeric()).collect() };
        let one = signs(&one.text);
        let other = signs(&other.text);
        let same = one.chars().zip(other.chars()).take_while(|(a, b)| a == b).count();
        let has_signs = !one.is_empty() && !other.is_empty();
        let is_inside = has_signs && (one.contains(&other) || other.contains(&one));
        entry.matches(reply) || same >= ALIKE_CHARS || is_inside
    }

    /// Returns true if the user has said the last entry of `input` now, even if it is known.
    fn is_said_again(
        &self,
        input: &[Entry],
        best: Option<(usize, Overlap)>,
        call: &Call,
        instructions: u64,
    ) -> bool {
        if !input.last().is_some_and(|last| last.is_of_user) {
            return false;
        }
        let Some((at, _)) = best.filter(|(_, overlap)| overlap.end == input.len()) else {
            return self.threads.last().is_some_and(|it| it.is_answered_by(call, instructions));
        };
        // The whole input is known. Unless it has the thread's reply, the reply is generated anew.
        let thread = &self.threads[at];
        let has_reply = input.iter().rfind(|it| it.is_of_model).is_none_or(|reply| {
            thread.entries[thread.inputs..].last().is_some_and(|own| own.matches(reply))
        });
        has_reply && thread.is_answered_by(call, instructions)
    }

    fn with_tools(&mut self, said: Vec<(u64, bool)>) -> Vec<Said<'_>> {
        let mut all = Vec::with_capacity(said.len());
        for (key, is_output) in said {
            let part = &self.parts[&key].1;
            let mut tool = part.tool.as_deref();
            match (part.kind, &part.id) {
                (Kind::ToolCall, Some(id)) => _ = self.tool_calls.insert(id.clone(), key),
                (Kind::ToolResult, Some(id)) if tool.is_none() => {
                    if let Some(call) = self.tool_calls.get(id) {
                        tool = self.parts[call].1.tool.as_deref();
                    }
                }
                _ => {}
            }
            all.push(Said { part, tool, is_output });
        }
        all
    }
}

/// Hashes a text without its white space, or JSON without its spelling.
fn text_hash(text: &str) -> u64 {
    if text.trim_start().starts_with(['{', '['])
        && let Ok(value) = serde_json::from_str::<Value>(text)
    {
        return json_hash(&value);
    }
    let mut hasher = XxHash64::with_seed(0);
    text.split_ascii_whitespace().for_each(|word| hasher.write(word.as_bytes()));
    hasher.finish()
}

fn json_hash(value: &Value) -> u64 {
    let mut hasher = XxHash64::with_seed(0);
    match value {
        Value::Object(fields) => {
            let hashes = fields.iter().map(|(key, value)| hash_of(&(key, json_hash(value))));
            hashes.fold(0, u64::wrapping_add).hash(&mut hasher);
        }
        Value::Array(items) => items.iter().for_each(|item| json_hash(item).hash(&mut hasher)),
        other => other.to_string().hash(&mut hasher),
    }
    hasher.finish()
}
