//! Corrupts or loses one object at a time. Until it is repaired, queries are right or name it.
//! Afterwards nothing may be missing.

use std::{cmp::Reverse, sync::Arc};

use bytes::Bytes;
use futures::executor::block_on;
use parquet::file::reader::{FileReader, SerializedFileReader};
use skein_catalog::{
    manifest::{Manifest, manifest_path},
    markers::write_trigger,
    meta::{DATA_NAME, META_NAME},
    segment::segment_path,
};
use skein_source::live::NoLiveSpans;
use skein_spans::BlockId;

use crate::{
    Situation,
    model::Tenant,
    process::Reader,
    store::{Refusal, Tripwire},
    time::{MINUTE, SECOND},
    world::Simulation,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// A bit of `data.parquet`.
    Data,
    /// A bit of the index or a bloom filter of a block.
    Index,
    LostData,
    /// A digit of a `meta.json`.
    Meta,
    /// The `meta.json` of an indexed block is removed or emptied.
    LostMeta,
    Manifest,
    LostManifest,
    Segment,
    NewestSegment,
    LostSegment,
    Kept,
    Request,
    /// Each read of a segment, or of an object of a block, fails.
    Unreadable,
}

pub struct Damage {
    target: Target,
    tenant: usize,
    path: String,
    original: Bytes,
    /// The tag of the corrupt object. None if it is lost.
    tag: Option<u64>,
}

impl Damage {
    /// Returns the texts by which an error can name the object.
    pub fn names(&self) -> Vec<String> {
        let ids = self.path.split('/').filter(|part| BlockId::parse(part).is_ok());
        ids.chain([self.path.as_str()]).map(str::to_owned).collect()
    }
}

impl Simulation {
    fn candidates(&self, target: Target, manifest: Option<&Manifest>) -> Vec<String> {
        let (tenant, objects) = (&self.tenant().id, self.objects());
        let below = |prefix: String| objects.keys().filter(move |path| path.starts_with(&prefix));
        let metas = below(format!("{tenant}/")).filter_map(|path| path.strip_suffix(META_NAME));
        let mut segments = manifest.map(|it| it.segments.clone()).unwrap_or_default();
        segments.sort_by_key(|segment| segment.last_arrival_unix_nano);
        let segment_paths =
            segments.iter().map(|segment| segment_path(tenant, segment.id).to_string());
        let mut paths: Vec<String> = match target {
            Target::Data | Target::LostData => metas.map(|it| format!("{it}{DATA_NAME}")).collect(),
            Target::Index => metas
                .flat_map(|it| ["index", "bloom-0"].map(|name| format!("{it}{name}")))
                .collect(),
            Target::Meta => metas.map(|it| format!("{it}{META_NAME}")).collect(),
            Target::LostMeta => {
                let reader = Reader::cold(self.snapshot(), Arc::new(NoLiveSpans), &self.settings);
                block_on(reader.poller.poll_tenant(tenant)).unwrap();
                let unindexed = reader.catalog.snapshot(tenant).known_ids();
                let is_indexed =
                    |it: &&str| !unindexed.iter().any(|id| it.contains(&id.to_string()));
                metas.filter(is_indexed).map(|it| format!("{it}{META_NAME}")).collect()
            }
            Target::Manifest | Target::LostManifest => vec![manifest_path(tenant).to_string()],
            Target::Segment | Target::LostSegment => segment_paths.collect(),
            Target::NewestSegment => segment_paths.rev().take(1).collect(),
            Target::Unreadable => metas
                .flat_map(|it| {
                    [DATA_NAME, META_NAME, "index", "bloom-0"].map(|name| format!("{it}{name}"))
                })
                .chain(segment_paths)
                .collect(),
            Target::Kept => vec![format!("@kept/{tenant}")],
            Target::Request => below(format!("@deletions/open/{tenant}/")).cloned().collect(),
        };
        paths.retain(|path| objects.contains_key(path));
        paths
    }

    pub fn corrupt(&mut self, target: Target) {
        self.repair();
        let manifest = self.manifest();
        let paths = self.candidates(target, manifest.as_ref());
        let Some(path) = paths.get(self.random.index(paths.len())).cloned() else { return };
        self.corrupt_object(target, path, manifest);
    }

    pub fn corrupt_object(&mut self, target: Target, path: String, manifest: Option<Manifest>) {
        let original = self.bucket.state().objects[&path].bytes.clone();
        let is_lost =
            matches!(target, Target::LostData | Target::LostManifest | Target::LostSegment);
        let tag = if is_lost || target == Target::LostMeta && self.random.one_in(2) {
            self.note(format!("  removed {path}"));
            self.bucket.state().objects.remove(&path);
            None
        } else if target == Target::Unreadable {
            self.note(format!("  {path} is unreadable"));
            let mut state = self.bucket.state();
            let tag = state.objects[&path].tag;
            state.refused.insert(tag, Refusal::ReadError);
            Some(tag)
        } else if target == Target::LostMeta {
            self.note(format!("  emptied {path}"));
            Some(self.bucket.set(&path, Bytes::new()))
        } else {
            let mut segments = manifest.iter().flat_map(|it| &it.segments);
            let segment = segments.find(|segment| path.ends_with(&segment.id.to_string()));
            let (offset, bit) = match target {
                Target::Meta | Target::Manifest | Target::Kept | Target::Request => {
                    (self.digit_in(&original), 0)
                }
                Target::Data if !self.random.one_in(4) => {
                    (self.byte_of_column(&original), self.random.below(8))
                }
                // Every reader of a segment needs its list of blocks.
                _ => match segment.map(|it| it.blocks).filter(|_| !self.random.one_in(3)) {
                    Some(list) => {
                        (list.offset + self.random.below(list.bytes), self.random.below(8))
                    }
                    None => (self.random.below(original.len() as u64), self.random.below(8)),
                },
            };
            Some(self.flip(&path, offset, bit))
        };
        if target == Target::LostMeta {
            self.reach(Situation::MetaOfIndexedBlockLost);
        }
        self.damage = Some(Damage { target, tenant: self.focus, path, original, tag });
    }

    /// Returns a position in the pages of a Parquet file. In a small one, most bytes are metadata.
    fn byte_of_column(&mut self, file: &Bytes) -> u64 {
        let file = SerializedFileReader::new(file.clone()).unwrap();
        let columns = file.metadata().row_groups().iter().flat_map(|group| group.columns());
        let mut ranges: Vec<(u64, u64)> = columns.map(|column| column.byte_range()).collect();
        // The largest columns have ids, times and attributes.
        ranges.sort_by_key(|&(start, bytes)| (Reverse(bytes), start));
        ranges.truncate(8);
        if ranges.is_empty() {
            return 0;
        }
        let (start, bytes) = self.random.pick(&ranges);
        start + self.random.below(bytes)
    }

    /// Returns the position of a digit in JSON. Most often, changing it moves a time by hours or more.
    fn digit_in(&mut self, json: &[u8]) -> u64 {
        // Unix times have ten digits or more.
        let is_time = |&at: &usize| match &json[at..] {
            [b':' | b',' | b'[', rest @ ..] => {
                rest.iter().take_while(|it| it.is_ascii_digit()).count() >= 10
            }
            _ => false,
        };
        let times: Vec<usize> = (0..json.len()).filter(is_time).collect();
        let digits: Vec<usize> = (0..json.len()).filter(|&at| json[at].is_ascii_digit()).collect();
        if times.is_empty() || self.random.one_in(3) {
            return self.random.pick(&digits) as u64;
        }
        (self.random.pick(&times) + 2 + self.random.index(4)) as u64
    }

    /// Flips a bit. As with real bit rot, the time and the tag of the object stay. Returns the tag.
    fn flip(&mut self, path: &str, offset: u64, bit: u64) -> u64 {
        self.note(format!("  flipped bit {bit} of byte {offset} of {path}"));
        let mut state = self.bucket.state();
        state.tripwire = Some(Tripwire { path: path.to_owned(), offset, was_read: false });
        let object = state.objects.get_mut(path).unwrap();
        let mut bytes = object.bytes.to_vec();
        bytes[offset as usize] ^= 1 << bit;
        object.bytes = bytes.into();
        object.tag
    }

    /// Counts the situation if the corrupt byte was read.
    pub fn note_tripwire(&mut self) {
        if self.bucket.state().tripwire.take_if(|wire| wire.was_read).is_none() {
            return;
        }
        let has_rollups = |tenant: &Tenant| {
            let mut spans = tenant.traces.values().flat_map(|trace| &trace.spans);
            spans.any(|span| span.is_expired && !span.is_estimated)
        };
        let situation = match self.damage.as_ref().map(|it| (it.target, it.tenant)) {
            None => Situation::CorruptWalReplayed,
            Some((Target::Data, _)) => Situation::CorruptDataRead,
            Some((Target::Meta, _)) => Situation::CorruptMetaRead,
            Some((Target::Manifest, _)) => Situation::CorruptManifestRead,
            Some((Target::Kept, _)) => Situation::CorruptKeptListRead,
            Some((Target::Segment | Target::NewestSegment, at))
                if has_rollups(&self.tenants[at]) =>
            {
                Situation::CorruptSegmentReadBesideRollups
            }
            Some(_) => return,
        };
        self.reach(situation);
    }

    /// Sends `POST /flush?settle=true` without the flush, and waits for the jobs.
    pub fn request_indexing(&mut self) {
        let (tenant, store) = (self.tenant().id.clone(), self.bucket.reliable());
        self.run(async |node| {
            write_trigger(&*store, &tenant).await.unwrap();
            node.wake_scheduler();
        });
        self.wait_until_quiet();
    }

    /// Ends all failures of the store and all planned kills, and enables the compactor.
    pub fn end_faults(&mut self) {
        self.catch_up();
        self.bucket.state().kill_countdown = None;
        if std::mem::take(&mut self.bucket.state().failure_percent) > 0 {
            // Requests in flight may still fail, and queries remember a failure for some seconds.
            self.pass(15 * SECOND);
        }
        if !std::mem::replace(&mut self.settings.has_compactor, true) {
            self.restart(0);
        }
    }

    /// Lets the process repair what it can. Then copies the object back from a backup, if need be.
    pub fn repair(&mut self) {
        let Some(tenant) = self.damage.as_ref().map(|damage| damage.tenant) else { return };
        let focus = std::mem::replace(&mut self.focus, tenant);
        self.end_faults();
        self.request_indexing();
        self.pass(2 * MINUTE);
        self.wait_until_quiet();
        self.check();
        let (Damage { target, path, original, tag, .. }, objects) =
            (self.damage.take().unwrap(), self.objects());
        let directory = &path[..=path.rfind('/').unwrap()];
        let has = |name: &str| objects.contains_key(&format!("{directory}{name}"));
        let is_as_left = objects.get(&path).map(|object| object.tag) == tag;
        let is_needed = match target {
            Target::LostMeta => {
                let is_live = has(DATA_NAME) && !has("meta.compacted.json");
                assert!(!(is_as_left && is_live), "{path} was not written again");
                false
            }
            Target::Manifest => {
                assert!(!is_as_left, "{path} is still corrupt");
                false
            }
            Target::LostManifest => false,
            Target::LostSegment => self.manifest().is_some_and(|manifest| {
                manifest.segments.iter().any(|segment| path.ends_with(&segment.id.to_string()))
            }),
            Target::LostData => has("index"),
            _ => true,
        };
        self.bucket.state().tripwire = None;
        self.bucket.state().refused.clear();
        if is_as_left && is_needed {
            self.note(format!("  copied {path} back"));
            self.bucket.set(&path, original);
            // A process remembers a corrupt segment until it restarts.
            if path.starts_with("@catalog/") {
                self.restart(0);
            }
        }
        self.request_indexing();
        self.disturb();
        self.focus = focus;
    }

    /// Deletes everything below `@catalog/` while the process is down.
    pub fn lose_catalog(&mut self) {
        self.repair();
        self.kill(0);
        self.bucket.state().objects.retain(|path, _| !path.starts_with("@catalog/"));
        self.note_ownerless(&self.objects());
        self.hide_masked_traces();
        for span in self.tenants.iter_mut().flat_map(Tenant::spans_mut) {
            span.is_estimated |= span.may_be_downsampled;
        }
        self.disturb();
        self.restart(0);
    }

    /// Corrupts a WAL segment and kills the process. Only the spans of that segment may be lost.
    pub fn corrupt_wal(&mut self) {
        self.repair();
        self.kill(0);
        let objects = self.objects();
        self.wal.retain(|path, _| objects.contains_key(path));
        let paths: Vec<String> = self.wal.keys().cloned().collect();
        if let Some(path) = paths.get(self.random.index(paths.len())) {
            let (offset, bit) =
                (self.random.below(objects[path].bytes.len() as u64), self.random.below(8));
            self.flip(path, offset, bit);
            let (tenant, ids) = &self.wal[path];
            self.tenants[*tenant]
                .spans_mut()
                .for_each(|span| span.is_lost |= ids.contains(&span.id));
        }
        self.restart(0);
        self.note_tripwire();
    }
}
