//! Computes columns from the trees of traces: self times, critical paths, and the position of a
//! span.
//!
//! The rows of a trace lie in pre-order (each span before the spans below it), children by start,
//! so one pass over the rows computes each of these columns. `engine/sql/README.md` defines them.
//! An end before the start counts as the start. Only the time of a child that lies within its
//! parent counts, after the correction for clock skew.

use std::{cmp::Reverse, sync::Arc};

use arrow::{
    array::{ArrayRef, StringViewBuilder, UInt32Array},
    buffer::NullBuffer,
};
use skein_base::error::Result;
use skein_changes::clock_skew;
use skein_eval::{
    Frame,
    vector::{kind_of, status_of},
};
use skein_spans::{read::Texts, schema::Column};
use skein_traceql::{Kind, Status};

/// The columns that are needed for a tree with times.
pub const TIMED_TREE: [Column; 6] = [
    Column::ParentDistance,
    Column::Descendants,
    Column::StartOffset,
    Column::Duration,
    Column::Kind,
    Column::StatusCode,
];

/// The separator between the names of a path. Tools for flame graphs expect it.
const PATH_SEPARATOR: char = ';';

/// The memory per row for the results and for the work on them.
const WORKING_BYTES: usize = 24;

/// A part of a trace's time, in nanoseconds since its start. The correction for clock skew can move
/// a span before that start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Interval {
    start: i64,
    end: i64,
}

impl Interval {
    const EMPTY: Self = Self { start: 0, end: 0 };

    fn within(self, other: Self) -> Self {
        Self { start: self.start.max(other.start), end: self.end.min(other.end) }
    }

    fn is_empty(self) -> bool {
        self.start >= self.end
    }

    fn nanos(self) -> i64 {
        self.end.saturating_sub(self.start).max(0)
    }

    /// Returns the nanoseconds that none of `parts` covers. They must be ordered by start.
    fn nanos_outside(self, parts: impl Iterator<Item = Self>) -> i64 {
        let mut covered_until = self.start;
        let mut outside = 0;
        for part in parts.filter(|part| !part.is_empty()) {
            outside += Self { start: covered_until, end: part.start }.nanos();
            covered_until = covered_until.max(part.end);
        }
        outside + Self { start: covered_until, end: self.end }.nanos()
    }

    fn earlier_by(self, nanos: i64) -> Self {
        Self { start: self.start.saturating_sub(nanos), end: self.end.saturating_sub(nanos) }
    }

    /// Returns the [`clock_skew`] of this server span against its `client` span.
    fn skew_against(self, client: Self) -> i64 {
        let first = self.start.min(client.start);
        let range = |span: Self| span.start.abs_diff(first)..span.end.abs_diff(first);
        clock_skew(range(client), range(self))
    }
}

/// The trees of all traces of a frame, with the times of their spans.
#[derive(Debug)]
pub struct TimedTree<'a> {
    distance: &'a [i32],
    descendants: &'a [i32],
    offsets: &'a [i64],
    durations: &'a [i64],
    /// Tells which spans have a start. The others have no length. None if all have one.
    has_start: Option<NullBuffer>,
    /// The [clock skew](Self::skew_nanos_of) of each span. Empty if no span has any.
    skews: Vec<i64>,
}

impl<'a> TimedTree<'a> {
    /// Creates trees from rows in block order, for traces that are not in a frame. Every slice has
    /// one entry per row, with the values of [`TIMED_TREE`].
    pub fn new(
        distance: &'a [i32],
        descendants: &'a [i32],
        offsets: &'a [i64],
        durations: &'a [i64],
        kinds: &[i32],
        status_codes: &[i32],
    ) -> Self {
        Self { distance, descendants, offsets, durations, has_start: None, skews: Vec::new() }
            .with_skews(kinds, status_codes)
    }

    /// Creates the trees of `frame`, which must have loaded [`TIMED_TREE`] and the columns for
    /// [`Frame::has_start`]. The caller may ask for
    /// the times of the first `rows` rows only, since memory is reserved for these. Errors:
    /// `Internal` if columns are missing, `Exhausted`.
    pub fn of(frame: &'a Frame, rows: usize) -> Result<Self> {
        frame.hold(rows * WORKING_BYTES)?;
        let kinds = frame.small_ints(Column::Kind)?.values();
        let status_codes = frame.small_ints(Column::StatusCode)?.values();
        let tree = Self {
            distance: frame.small_ints(Column::ParentDistance)?.values(),
            descendants: frame.small_ints(Column::Descendants)?.values(),
            offsets: frame.ints(Column::StartOffset)?.values(),
            durations: frame.ints(Column::Duration)?.values(),
            has_start: frame.has_start()?,
            skews: Vec::new(),
        };
        let tree = tree.with_skews(kinds, status_codes);
        frame.hold(size_of_val(tree.skews.as_slice()))?;
        Ok(tree)
    }

    /// Finds the clock skew of all spans. Nothing is allocated unless a call is skewed.
    fn with_skews(mut self, kinds: &[i32], status_codes: &[i32]) -> Self {
        for (row, &distance) in self.distance.iter().enumerate() {
            if distance <= 0 {
                continue;
            }
            let parent = row - distance as usize;
            // After a client has timed out, its server can really run later.
            let is_successful_call = kind_of(kinds[row]) == Kind::Server
                && kind_of(kinds[parent]) == Kind::Client
                && status_of(status_codes[parent]) != Status::Error;
            let skew = if is_successful_call {
                self.skew_of_call(parent, row)
            } else {
                self.skew_nanos_of(parent)
            };
            if skew != 0 {
                self.skews.resize(self.distance.len(), 0);
                self.skews[row] = skew;
            }
        }
        self
    }

    /// Returns the clock skew of `server`. That of `client` must be known.
    fn skew_of_call(&self, client: usize, server: usize) -> i64 {
        let served = self.recorded(server);
        // A callee that fits its caller as recorded shares the caller's clock.
        if served.is_empty() || served.skew_against(self.recorded(client)) == 0 {
            return self.skew_nanos_of(client);
        }
        served.skew_against(self.interval(client))
    }

    /// Returns the nanoseconds by which the clock of span `row` is ahead of its root's.
    pub fn skew_nanos_of(&self, row: usize) -> i64 {
        self.skews.get(row).copied().unwrap_or(0)
    }

    /// Returns the time of a span by its own clock.
    fn recorded(&self, row: usize) -> Interval {
        if self.has_start.as_ref().is_some_and(|known| known.is_null(row)) {
            return Interval::EMPTY;
        }
        let start = self.offsets[row];
        Interval { start, end: start.saturating_add(self.durations[row].max(0)) }
    }

    /// Returns the time of a span by the clock of its root.
    fn interval(&self, row: usize) -> Interval {
        self.recorded(row).earlier_by(self.skew_nanos_of(row))
    }

    /// Returns the direct children of `row`, ordered by recorded start.
    fn children(&self, row: usize) -> impl Iterator<Item = usize> + '_ {
        let below = row + 1..(row + 1 + self.descendants[row] as usize).min(self.distance.len());
        let first = Some(below.start).filter(|first| below.contains(first));
        std::iter::successors(first, move |&child| {
            Some(child + 1 + self.descendants[child] as usize).filter(|next| below.contains(next))
        })
    }

    /// Returns the number of spans.
    pub fn rows(&self) -> usize {
        self.distance.len()
    }

    /// Returns for each of the first `rows` spans the nanoseconds in which none of its children
    /// runs.
    pub fn self_nanos(&self, rows: usize) -> Vec<i64> {
        (0..rows).map(|row| self.self_nanos_of(row)).collect()
    }

    fn self_nanos_of(&self, row: usize) -> i64 {
        let own = self.interval(row);
        // Most spans have no children. Their self time is their whole duration.
        if self.descendants[row] == 0 {
            return own.nanos();
        }
        let parts = self.children(row).map(|child| self.interval(child).within(own));
        let has_own_clock = |child: usize| self.skews[child] != self.skews[row];
        if self.skews.is_empty() || !self.children(row).any(has_own_clock) {
            return own.nanos_outside(parts);
        }
        // The correction can change the order of the children.
        let mut parts: Vec<Interval> = parts.collect();
        parts.sort_unstable_by_key(|part| part.start);
        own.nanos_outside(parts.into_iter())
    }

    /// Returns for each of the first `rows` spans the nanoseconds that it is on the critical path
    /// of its root. Later spans are only looked at if they are children of these. Cost: each child
    /// is sorted once among its siblings.
    pub fn critical_path_nanos(&self, rows: usize) -> Vec<i64> {
        // The part of the critical path that belongs to a span and the spans below it. Parents come
        // first, so one pass can divide all parts among the children.
        let mut parts = vec![Interval::EMPTY; rows];
        let mut nanos = vec![0; rows];
        let mut latest_first: Vec<(Interval, usize)> = Vec::new();
        for row in 0..rows {
            if self.distance[row] <= 0 {
                parts[row] = self.interval(row);
            }
            let own = parts[row];
            if own.is_empty() {
                continue;
            }
            if self.descendants[row] == 0 {
                nanos[row] = own.nanos();
                continue;
            }
            latest_first.clear();
            let children =
                self.children(row).map(|child| (self.interval(child).within(own), child));
            latest_first.extend(children.filter(|(part, _)| !part.is_empty()));
            latest_first
                .sort_unstable_by_key(|&(part, child)| (Reverse(part.end), part.start, child));
            let (mut point, mut handed_down) = (own.end, 0);
            for &(part, child) in &latest_first {
                if part.end <= point {
                    if child < rows {
                        parts[child] = part;
                    }
                    handed_down += part.nanos();
                    point = part.start;
                }
            }
            nanos[row] = own.nanos() - handed_down;
        }
        nanos
    }
}

/// Returns for each span the number of spans above it. `distance` has the values of
/// [`Column::ParentDistance`].
pub fn depths(distance: &[i32]) -> Vec<i64> {
    let mut depths: Vec<i64> = Vec::with_capacity(distance.len());
    for (row, &distance) in distance.iter().enumerate() {
        depths.push(if distance > 0 { depths[row - distance as usize] + 1 } else { 0 });
    }
    depths
}

/// Returns for each of `rows` the names from the root to the span, separated by `;`. A `;` within a
/// name becomes a comma. Errors: `Exhausted`, because a deep trace has long paths.
pub fn paths(
    frame: &Frame,
    distance: &[i32],
    names: &Texts,
    rows: &UInt32Array,
) -> Result<ArrayRef> {
    let parent = |row: usize| (distance[row] > 0).then(|| row - distance[row] as usize);
    let mut lengths: Vec<usize> = Vec::with_capacity(distance.len());
    for row in 0..distance.len() {
        let own = names.get(row).map_or(0, str::len);
        lengths.push(
            parent(row).map_or(own, |parent| lengths[parent] + PATH_SEPARATOR.len_utf8() + own),
        );
    }
    frame.hold(rows.values().iter().map(|&row| lengths[row as usize] + size_of::<u128>()).sum())?;
    let mut paths = StringViewBuilder::with_capacity(rows.len());
    let (mut path, mut way) = (String::new(), Vec::new());
    for &row in rows.values() {
        way.clear();
        way.extend(std::iter::successors(Some(row as usize), |&row| parent(row)));
        path.clear();
        for (depth, &row) in way.iter().rev().enumerate() {
            if depth > 0 {
                path.push(PATH_SEPARATOR);
            }
            path.extend(
                names
                    .get(row)
                    .unwrap_or_default()
                    .chars()
                    .map(|c| if c == PATH_SEPARATOR { ',' } else { c }),
            );
        }
        paths.append_value(&path);
    }
    Ok(Arc::new(paths.finish()))
}
