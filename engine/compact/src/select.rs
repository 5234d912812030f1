//! Selects the blocks to merge. This is a pure function: the same blocks at the same time give the
//! same merges.
//!
//! Blocks are grouped by the time window in which they end:
//!
//! - Windows of the last day: only blocks of the same level are merged. So each span is rewritten
//!   once per level while new blocks keep coming.
//! - Older windows: levels are mixed, but only blocks of similar size are merged. So a small late
//!   block does not cause a large one to be rewritten.
//! - Blocks of Grafana Tempo are rewritten one by one, if the settings say so, after all merges.
//! - Blocks beside which Tempo has put `nocompact.flg` are left alone.
//! - The window of 24 hours ago is left alone, since it could change from a new to an old one
//!   during a merge.

use std::{collections::BTreeMap, sync::Arc};

use skein_base::clock::nanos;
use skein_catalog::BlockMeta;

use super::{CompactionSettings, memory, retention::is_expired};

/// Windows that ended within this time are new: only blocks of the same level are merged in them.
/// The value is that of Tempo.
const ACTIVE_NANOS: u64 = 24 * 3_600 * 1_000_000_000;

/// In an old window, the largest input may have at most this many times the bytes of all others
/// together. So each merge multiplies the size of a span's block by at least 9/8, and the number of
/// remaining blocks grows only with the logarithm of the window's size.
const SIZE_RATIO_MAX: u64 = 8;

/// The inputs of one merge. They belong to the same tenant and window.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    /// At least `min_input_blocks` blocks, or a single block of Grafana Tempo that is to be
    /// rewritten.
    pub inputs: Vec<Arc<BlockMeta>>,
}

/// A group of blocks that may be merged. The order is that of the merges: new windows before old
/// ones, the newest first, lower levels first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    is_old: bool,
    /// The number of windows between this one and the present. Negative for blocks that end in the
    /// future.
    age: i64,
    level: u32,
    replication_factor: u32,
}

/// Returns the merges that are worth doing now among the live blocks of one tenant, the most urgent
/// first. No block is in two of them.
pub fn select(
    blocks: &[Arc<BlockMeta>],
    now_unix_nano: u64,
    settings: &CompactionSettings,
) -> Vec<Job> {
    let window_nanos = nanos(settings.compaction_window).max(1);
    let window = |unix_nano: u64| (unix_nano / window_nanos) as i64;
    let (present, border) =
        (window(now_unix_nano), window(now_unix_nano.saturating_sub(ACTIVE_NANOS)));

    let mut groups: BTreeMap<Group, Vec<&Arc<BlockMeta>>> = BTreeMap::new();
    for block in blocks.iter().filter(|block| block.tempo.is_none() && !block.no_compaction) {
        let (block_window, level) = (window(block.max_end_unix_nano), block.compaction_level);
        let finished = settings.max_compaction_level > 0 && level >= settings.max_compaction_level;
        let is_large = block.total_spans.saturating_mul(2) > settings.max_compaction_spans
            || memory::of_block(block) > settings.memory_bytes / 2;
        if finished || is_large || block_window == border {
            continue;
        }
        let is_old = block_window < border;
        // Both 0 and 1 mean that each span was written once.
        let replication_factor = block.replication_factor.max(1);
        let group = Group {
            is_old,
            age: present - block_window,
            level: if is_old { 0 } else { level },
            replication_factor,
        };
        groups.entry(group).or_default().push(block);
    }
    let merges = groups.into_iter().flat_map(|(group, own)| jobs_of_group(&group, own, settings));
    let is_rewritten = |block: &&Arc<BlockMeta>| {
        block.tempo.is_some()
            && !block.no_compaction
            && settings.may_change(block)
            && !is_expired(block, now_unix_nano, settings)
    };
    let rewritten = blocks.iter().filter(is_rewritten);
    merges.chain(rewritten.map(|block| Job { inputs: vec![block.clone()] })).collect()
}

fn jobs_of_group(
    group: &Group,
    mut blocks: Vec<&Arc<BlockMeta>>,
    settings: &CompactionSettings,
) -> Vec<Job> {
    if group.is_old {
        blocks.sort_by_key(|block| (block.data_bytes, block.id));
    } else {
        blocks.sort_by_key(|block| (block.total_traces, block.data_bytes, block.id));
    }
    let mut jobs = Vec::new();
    let mut rest = blocks.as_slice();
    while !rest.is_empty() {
        let count = run_length(group, rest, settings);
        if count >= settings.min_input_blocks {
            jobs.push(Job { inputs: rest[..count].iter().map(|&block| block.clone()).collect() });
            rest = &rest[count..];
        } else {
            rest = &rest[1..];
        }
    }
    jobs
}

/// Returns how many of the first blocks go into one merge. `blocks` must be in ascending order of
/// size.
fn run_length(group: &Group, blocks: &[&Arc<BlockMeta>], settings: &CompactionSettings) -> usize {
    let (mut traces, mut spans, mut bytes, mut held) = (0u64, 0u64, 0u64, 0u64);
    for (count, block) in blocks.iter().enumerate() {
        let too_large =
            group.is_old && count > 0 && block.data_bytes > bytes.saturating_mul(SIZE_RATIO_MAX);
        traces = traces.saturating_add(block.total_traces);
        spans = spans.saturating_add(block.total_spans);
        bytes = bytes.saturating_add(block.data_bytes);
        held = held.saturating_add(memory::of_block(block));
        let over = count == settings.max_input_blocks
            || held > settings.memory_bytes
            || traces > settings.max_compaction_objects
            || spans > settings.max_compaction_spans
            || bytes > settings.max_block_bytes;
        if too_large || over {
            return count;
        }
    }
    blocks.len()
}

#[cfg(test)]
mod tests {
    use skein_catalog::examples::{SECOND, block, id};

    use super::*;

    const HOUR: u64 = 3_600;
    /// Half past ten on some day.
    const NOW: u64 = 19_000 * 24 * HOUR + 10 * HOUR + 1_800;

    #[derive(Clone, Copy)]
    struct Case {
        hours_ago: u64,
        level: u32,
        traces: u64,
        bytes: u64,
        replication: u32,
    }

    const FRESH: Case = Case { hours_ago: 1, level: 0, traces: 100, bytes: 1_000, replication: 1 };
    const OLD: Case = Case { hours_ago: 48, ..FRESH };

    /// Checks the merges for `cases`. Blocks are numbered from 1 in this order, and `expected`
    /// lists these numbers.
    fn check(what: &str, cases: &[Case], settings: &CompactionSettings, expected: &[&[u128]]) {
        let blocks = cases.iter().zip(1..).map(|(case, number)| {
            let end = NOW - case.hours_ago * HOUR;
            let mut meta = block(number, end - 60, end);
            (meta.compaction_level, meta.total_traces, meta.data_bytes) =
                (case.level, case.traces, case.bytes);
            meta.replication_factor = case.replication;
            Arc::new(meta)
        });
        let jobs = select(&blocks.collect::<Vec<_>>(), NOW * SECOND, settings);
        let chosen: Vec<Vec<_>> =
            jobs.iter().map(|job| job.inputs.iter().map(|block| block.id).collect()).collect();
        let expected: Vec<Vec<_>> =
            expected.iter().map(|job| job.iter().map(|&number| id(number)).collect()).collect();
        assert_eq!(chosen, expected, "{what}");
    }

    #[test]
    fn blocks_of_one_window_and_level_are_merged() {
        let settings = CompactionSettings::default();
        let at = |hours_ago, level| Case { hours_ago, level, ..FRESH };
        check("nothing", &[], &settings, &[]);
        check("one block", &[FRESH], &settings, &[]);
        check("two blocks", &[FRESH, FRESH], &settings, &[&[1, 2]]);
        check("at most four", &[FRESH; 7], &settings, &[&[1, 2, 3, 4], &[5, 6, 7]]);
        check("one is left over", &[FRESH; 5], &settings, &[&[1, 2, 3, 4]]);
        check(
            "levels",
            &[at(1, 0), at(1, 1), at(1, 1), at(1, 0), at(1, 2)],
            &settings,
            &[&[1, 4], &[2, 3]],
        );
        check(
            "windows, newest first",
            &[at(3, 0), at(2, 0), at(3, 0), at(2, 0)],
            &settings,
            &[&[2, 4], &[1, 3]],
        );
        check(
            "lower levels first",
            &[at(2, 1), at(2, 1), at(2, 0), at(2, 0)],
            &settings,
            &[&[3, 4], &[1, 2]],
        );
    }

    #[test]
    fn replication_is_kept_apart() {
        let with = |replication| Case { replication, ..FRESH };
        check(
            "3 and 1",
            &[with(3), with(1), with(3), with(1)],
            &CompactionSettings::default(),
            &[&[2, 4], &[1, 3]],
        );
        check(
            "0 and 1 are the same",
            &[with(0), with(1)],
            &CompactionSettings::default(),
            &[&[1, 2]],
        );
    }

    #[test]
    fn limits_end_a_run() {
        let objects = CompactionSettings { max_compaction_objects: 250, ..Default::default() };
        check("traces", &[FRESH; 4], &objects, &[&[1, 2], &[3, 4]]);
        let bytes = CompactionSettings { max_block_bytes: 3_500, ..Default::default() };
        check("bytes", &[FRESH; 4], &bytes, &[&[1, 2, 3]]);
        check(
            "smallest first",
            &[Case { traces: 900, bytes: 3_400, ..FRESH }, FRESH, FRESH],
            &bytes,
            &[&[2, 3]],
        );
        check("all too large", &[Case { bytes: 4_000, ..FRESH }; 3], &bytes, &[]);
        let inputs =
            CompactionSettings { min_input_blocks: 3, max_input_blocks: 3, ..Default::default() };
        check("number of inputs", &[FRESH; 5], &inputs, &[&[1, 2, 3]]);
        let level = CompactionSettings { max_compaction_level: 1, ..Default::default() };
        check(
            "level",
            &[Case { level: 1, ..FRESH }, Case { level: 1, ..FRESH }, FRESH, FRESH],
            &level,
            &[&[3, 4]],
        );
    }

    #[test]
    fn old_windows_mix_levels_but_not_sizes() {
        let settings = CompactionSettings::default();
        let of = |level, bytes| Case { level, bytes, ..OLD };
        check("levels mix", &[of(2, 1_000), of(0, 1_000)], &settings, &[&[1, 2]]);
        check(
            "a small one does not move a large one",
            &[of(3, 100_000), of(0, 1_000)],
            &settings,
            &[],
        );
        check(
            "several small ones do",
            &[of(3, 100_000), of(0, 1_000), of(1, 8_000), of(1, 8_000)],
            &settings,
            &[&[2, 3, 4, 1]],
        );
        check("the border is left alone", &[Case { hours_ago: 24, ..FRESH }; 2], &settings, &[]);
        check("just new", &[Case { hours_ago: 23, ..FRESH }; 2], &settings, &[&[1, 2]]);
        check("just old", &[Case { hours_ago: 25, ..FRESH }; 2], &settings, &[&[1, 2]]);
        check(
            "years old, after new",
            &[
                Case { hours_ago: 30_000, ..FRESH },
                Case { hours_ago: 30_000, ..FRESH },
                FRESH,
                FRESH,
            ],
            &settings,
            &[&[3, 4], &[1, 2]],
        );
    }

    #[test]
    fn blocks_of_tempo_are_left_alone_unless_they_are_to_be_rewritten() {
        use skein_catalog::tempo::{TempoFormat, TempoVersion};
        let tempo = |number, bytes| {
            let format = TempoFormat { version: TempoVersion::V4, dedicated_columns: Vec::new() };
            let tempo = Some(Arc::new(format));
            Arc::new(BlockMeta { tempo, data_bytes: bytes, ..block(number, NOW - HOUR, NOW) })
        };
        let own = |number| Arc::new(block(number, NOW - HOUR, NOW));
        let expired = BlockMeta { created_unix_nano: 0, ..(*tempo(5, 1_000)).clone() };
        let blocks = [tempo(1, 1_000), own(2), tempo(3, 1_000_000_000), own(4), Arc::new(expired)];
        let inputs = |settings: &CompactionSettings| -> Vec<Vec<_>> {
            let jobs = select(&blocks, NOW * SECOND, settings);
            jobs.iter().map(|job| job.inputs.iter().map(|block| block.id).collect()).collect()
        };
        let settings = CompactionSettings::default();
        assert_eq!(inputs(&settings), [[id(2), id(4)]]);
        let rewriting = CompactionSettings { rewrite_tempo_blocks: true, ..settings };
        assert_eq!(inputs(&rewriting), [vec![id(2), id(4)], vec![id(1)], vec![id(3)]]);

        let marked = |block: &Arc<BlockMeta>| {
            let no_compaction = [id(1), id(2)].contains(&block.id);
            Arc::new(BlockMeta { no_compaction, ..(**block).clone() })
        };
        let jobs = select(&blocks.iter().map(marked).collect::<Vec<_>>(), NOW * SECOND, &rewriting);
        let left: Vec<_> = jobs.iter().flat_map(|job| &job.inputs).map(|block| block.id).collect();
        assert_eq!(left, [id(3)], "marked blocks are left alone");
    }

    #[test]
    fn blocks_of_the_future_are_merged_too() {
        let ahead: Vec<_> =
            (1..3).map(|number| Arc::new(block(number, NOW, NOW + 900 * HOUR))).collect();
        assert_eq!(select(&ahead, NOW * SECOND, &CompactionSettings::default()).len(), 1);
        let mut end_of_time = block(3, NOW, NOW);
        end_of_time.max_end_unix_nano = u64::MAX;
        assert!(
            select(&[Arc::new(end_of_time)], NOW * SECOND, &CompactionSettings::default())
                .is_empty()
        );
    }

    #[test]
    fn a_merge_fits_into_its_memory() {
        let settings = CompactionSettings { memory_bytes: 64 << 20, ..Default::default() };
        let inputs = |mebibytes: u64| -> Vec<usize> {
            let unpacked_bytes = Some(mebibytes << 20);
            let sized = |number| Arc::new(BlockMeta { unpacked_bytes, ..block(number, NOW, NOW) });
            let jobs = select(&[1, 2, 3, 4].map(sized), NOW * SECOND, &settings);
            jobs.iter().map(|job| job.inputs.len()).collect()
        };
        assert_eq!([1, 5, 7, 9].map(inputs), [vec![4], vec![3], vec![2, 2], vec![]]);
    }
}
