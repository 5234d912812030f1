//! Reads a world as queries would, and searches its unpacked objects.

use std::io::Read;

use object_store::path::Path;
use skein_catalog::{
    manifest::DiscardedBy,
    meta::{block_path, mark_compacted},
    segment::segment_path,
};
use skein_spans::{sample_rate::SampleRate, schema::RareField};
use skein_summary::tables::{TableDirectory, TableReader, start_seconds};

use super::*;

const MINUTE: u64 = 60 * SECOND;

/// A visible span.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Row {
    pub(super) span: Sent,
    pub(super) sample_rate: SampleRate,
    /// True if the origin of its block is accounted for.
    pub(super) is_accounted: bool,
}

/// Returns the number of spans per minute.
pub(super) fn per_minute(spans: impl IntoIterator<Item = Sent>) -> BTreeMap<u64, f64> {
    let mut counts = BTreeMap::new();
    spans.into_iter().for_each(|span| *counts.entry(span.2.div_ceil(MINUTE)).or_default() += 1.0);
    counts
}

/// Returns `bytes`, followed by the content of each zstd frame in them.
fn unpacked(bytes: &[u8]) -> Vec<u8> {
    let mut all = bytes.to_vec();
    for at in (0..bytes.len()).filter(|&at| bytes[at..].starts_with(&[0x28, 0xb5, 0x2f, 0xfd])) {
        let mut frame = zstd::Decoder::with_buffer(&bytes[at..]).unwrap().single_frame();
        // Other bytes may look like the start of a frame.
        frame.read_to_end(&mut all).ok();
    }
    all
}

impl Jobs {
    /// Returns the visible spans, ascending. Checks that their segments describe them.
    pub(super) async fn rows(&self) -> Vec<Row> {
        const SAMPLE_RATE: Column = Column::Rare(RareField::SampleRate);
        let (mut rows, mut totals) = (Vec::new(), Totals::default());
        for visible in self.visible().await {
            let meta = &visible.block.meta;
            assert_eq!(
                meta.stage_nanos(),
                self.manifest.segment_of(visible.block.serial).unwrap().stage_nanos
            );
            totals = totals.plus(Totals::of(meta));
            let open = OpenBlock::open(self.store.clone(), meta.clone()).await.unwrap();
            let mut sample_rates = vec![SampleRate::ALL; meta.total_spans as usize];
            if open.schema().has(SAMPLE_RATE) {
                assert!(meta.downsampled.is_some() && meta.row_groups == 1);
                let (batch, _) = open.read(0, &[SAMPLE_RATE], &[], None).await.unwrap();
                let stored = skein_spans::read::ints(&batch, "share").unwrap().iter();
                sample_rates = stored.map(|it| SampleRate::of_stored(it.unwrap_or(0))).collect();
            }
            let sample_rates =
                (0..).zip(sample_rates).filter(|(row, _)| !visible.hidden.contains(*row));
            let accounts = |origin| self.manifest.segments.iter().any(|it| it.accounts_for(origin));
            let is_accounted = visible.block.origin().is_some_and(accounts);
            let row = |(span, (_, sample_rate))| Row { span, sample_rate, is_accounted };
            rows.extend(self.spans_of(&visible).await.into_iter().zip(sample_rates).map(row));
        }
        assert_eq!(totals, self.manifest.totals());
        rows.sort();
        rows
    }

    pub(super) async fn visible_spans(&self) -> Vec<Sent> {
        self.rows().await.into_iter().map(|row| row.span).collect()
    }

    /// Counts the spans per minute as a metrics query does: the discarded ones from their tables, and the
    /// stored ones from their blocks. These have their weights where the tables do not account for them.
    pub(super) async fn counts(&self) -> BTreeMap<u64, f64> {
        let (segments, tenant) = (self.segments(), tenant());
        let unaccounted = start_seconds(&self.manifest.unaccounted_seconds(DiscardedBy::Names));
        let is_exact = |minute: u64| !unaccounted.overlaps(&(minute.max(1) * 60 - 60..minute * 60));
        let mut counts: BTreeMap<u64, f64> = BTreeMap::new();
        let intact = self.manifest.intact_origins();
        for segment in &self.manifest.segments {
            let tables = segment.discarded_tables(DiscardedBy::Names);
            let Some(tables) = tables.filter(|it| !it.is_orphaned(&intact)) else { continue };
            let directory: Arc<TableDirectory> =
                segments.section(&tenant, segment, tables.directory).await.unwrap();
            let reader = TableReader { segments: &segments, tenant: &tenant, segment };
            for (second, spans) in reader.spans_per_slot(&directory, 60).await.unwrap() {
                if is_exact(second / 60 + 1) {
                    *counts.entry(second / 60 + 1).or_default() += spans as f64;
                }
            }
        }
        for row in self.rows().await {
            let minute = row.span.2.div_ceil(MINUTE);
            let is_unweighted = row.is_accounted && is_exact(minute);
            *counts.entry(minute).or_default() +=
                if is_unweighted { 1.0 } else { row.sample_rate.weight() };
        }
        counts
    }

    /// Checks that a metrics query counts each span that was sent, once.
    pub(super) async fn assert_exact(&self) {
        assert_eq!(self.counts().await, per_minute(self.sent.iter().copied()));
    }

    /// Checks the facts by which a metrics query reports that it lacks `span`.
    pub(super) fn assert_gap_at(&self, span: Sent) {
        let second = span.2 / SECOND;
        let mut segments = self.manifest.segments.iter();
        assert!(segments.any(|it| it.has_gaps && it.times.contains(second)), "{span:?}");
        for by in DiscardedBy::ALL {
            assert!(self.manifest.unaccounted_seconds(by).contains(second), "{span:?}, {by:?}");
        }
    }

    /// Returns the objects of the manifest, its segments and their blocks that have `wanted`, unpacked.
    pub(super) async fn objects_with(&self, wanted: &[u8]) -> Vec<Path> {
        let mut paths = vec![manifest_path(&tenant())];
        paths.extend(
            self.manifest.segments.iter().map(|segment| segment_path(&tenant(), segment.id)),
        );
        for visible in self.visible().await {
            let listing = self.store.list(Some(&block_path(&tenant(), visible.block.meta.id)));
            paths.extend(listing.map_ok(|it| it.location).try_collect::<Vec<_>>().await.unwrap());
        }
        let mut found = Vec::new();
        for path in paths {
            let bytes = self.store.get(&path).await.unwrap().bytes().await.unwrap();
            if unpacked(&bytes).windows(wanted.len()).any(|window| window == wanted) {
                found.push(path);
            }
        }
        found
    }

    /// Takes the first `writes` steps by which the scheduler publishes a job: the metas of the
    /// patches, then the marks. Returns true if there are no more.
    pub(super) async fn publish(
        &self,
        outcome: &Outcome,
        applied: &Applied,
        writes: usize,
    ) -> bool {
        let mut patches = self.visible().await;
        patches.retain(|visible| outcome.patches().contains(&visible.block.meta.id));
        for patch in patches.iter().take(writes) {
            write_meta(&*self.store, &patch.block.meta).await.unwrap();
        }
        for meta in applied.retired.iter().take(writes.saturating_sub(patches.len())) {
            mark_compacted(&*self.store, meta).await.unwrap();
        }
        writes >= patches.len() + applied.retired.len()
    }

    /// Begins with an empty manifest, and indexes the blocks that a listing shows as live.
    pub(super) async fn lose_manifest(&mut self) {
        let listing = self.store.list(Some(&tenant_path(&tenant())));
        let mut metas = Vec::new();
        for object in listing.try_collect::<Vec<_>>().await.unwrap() {
            if object.location.filename().is_some_and(|name| name.starts_with("meta.")) {
                let bytes = self.store.get(&object.location).await.unwrap().bytes().await.unwrap();
                let meta: BlockMeta = serde_json::from_slice(&bytes).unwrap();
                metas.push((meta, object.location.filename() == Some("meta.json")));
            }
        }
        let replaced: Vec<BlockId> = metas.iter().flat_map(|it| it.0.replaces.clone()).collect();
        metas.retain(|(meta, is_live)| *is_live && !replaced.contains(&meta.id));
        let mut left: Vec<BlockId> = metas.iter().map(|(meta, _)| meta.id).collect();
        self.set_manifest(Manifest::empty()).await;
        while !left.is_empty() {
            let indexed = self.run_indexing(&left).await.indexed;
            assert!(!indexed.is_empty());
            left.retain(|id| !indexed.contains(id));
        }
    }
}
