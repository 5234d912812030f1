//! Writes the rollup tables of the spans that downsampling discards.

use std::sync::Arc;

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use skein_base::error::Result;
use skein_catalog::{
    BlockMeta,
    manifest::{DiscardedBy, DiscardedTables, Tables},
    ranges::Ranges,
    segment::SegmentWriter,
};
use skein_summary::tables::{ChunkParts, DiscardedBuilder, Mask, TableDirectory, TableReader};

use super::{
    JobLimits, computed,
    deletions::Deletions,
    loading::load_for_tables,
    reading::{BlockReads, GroupRows, bits_of},
};

/// The row groups, or the chunks, that are read while one is worked on.
const READS_AT_ONCE: usize = 4;

/// The tables of one segment.
pub(super) struct DiscardedWriter<'a> {
    pub(super) limits: JobLimits,
    pub(super) deletions: &'a Arc<Deletions>,
    /// The Unix seconds that the discarded spans may touch.
    pub(super) times: Ranges,
    pub(super) out: &'a mut SegmentWriter,
}

impl DiscardedWriter<'_> {
    /// Counts the discarded `rows` of the blocks `serials`, and names the result in `tables`. Errors: those
    /// of the store, `Data`.
    pub(super) async fn count(
        mut self,
        reads: &Arc<BlockReads>,
        rows: Vec<(Arc<BlockMeta>, Ranges)>,
        serials: Ranges,
        origins: Ranges,
        attributes: &[String],
        tables: &mut Tables,
    ) -> Result<()> {
        let mut builders = Box::new(DiscardedBy::ALL.map(|by| self.builder(by, attributes)));
        let attributes = Arc::<[String]>::from(attributes);
        let load = move |rows: GroupRows| load_for_tables(rows, attributes.clone());
        let mut frames = reads.row_groups(rows.clone(), READS_AT_ONCE, load);
        while let Some((GroupRows { block, rows: own, .. }, frame)) = frames.try_next().await? {
            let added = computed(move || {
                let discarded = bits_of(&own, frame.len());
                builders.iter_mut().try_for_each(|it| it.add_frame(&frame, &discarded))?;
                Ok(builders)
            });
            builders = reads.checked(&rows[block].0, added.await).await?;
            builders.iter_mut().for_each(|builder| builder.write_chunks(self.out));
            self.out.drain().await?;
        }
        let [by_attributes, by_names] = *builders;
        tables.discarded =
            Some(self.finish(by_attributes, serials.clone(), origins.clone()).await?);
        tables.discarded_names = Some(self.finish(by_names, serials, origins).await?);
        Ok(())
    }

    /// Adds up the tables of the `inputs`. `intact` are the intact origins of the manifest. Errors: those of
    /// the store, `Data`.
    pub(super) async fn merge(
        &mut self,
        by: DiscardedBy,
        inputs: &[TableReader<'_>],
        intact: &Ranges,
    ) -> Result<Option<DiscardedTables>> {
        let mut inputs: Vec<_> =
            inputs.iter().filter_map(|&it| Some((it, it.segment.discarded_tables(by)?))).collect();
        let serials = inputs.iter().fold(Ranges::default(), |all, (_, own)| all.with(&own.serials));
        let mut omitted =
            inputs.iter().fold(Ranges::default(), |all, (_, own)| all.with(&own.omitted));
        // Orphaned counts would make the others useless. Their serials stay, or the blocks of earlier stages
        // would look uncounted. A restore may bring their origins back, so these are recorded.
        if inputs.iter().any(|(_, own)| !own.is_orphaned(intact)) {
            for (_, orphan) in inputs.extract_if(.., |(_, own)| own.is_orphaned(intact)) {
                omitted = omitted.with(orphan.origins());
            }
        }
        let Some((_, newest)) = inputs.last() else { return Ok(None) };
        let mut builder = self.builder(by, &newest.attributes);
        let mut origins = Ranges::default();
        let mut fetches = Vec::new();
        for (reader, own) in inputs {
            let directory: Arc<TableDirectory> =
                reader.segments.section(reader.tenant, reader.segment, own.directory).await?;
            for (second, place) in builder.merge(&directory, &own.attributes) {
                fetches.push((
                    second,
                    reader
                        .chunk(
                            place,
                            ChunkParts { durations: true, exemplars: false, spreads: true },
                        )
                        .boxed(),
                ));
            }
            origins = origins.with(own.origins());
        }
        fetches.sort_by_key(|it| it.0);
        let fetches: Vec<_> = fetches.into_iter().map(|it| it.1).collect();
        let mut chunks = stream::iter(fetches).buffered(READS_AT_ONCE);
        while let Some(chunk) = chunks.try_next().await? {
            builder = computed(move || builder.add_chunk(chunk).map(|()| builder)).await?;
            builder.write_chunks(self.out);
            self.out.drain().await?;
        }
        Ok(Some(DiscardedTables { omitted, ..self.finish(builder, serials, origins).await? }))
    }

    fn builder(&self, by: DiscardedBy, attributes: &[String]) -> DiscardedBuilder {
        let (deletions, times) = (self.deletions.clone(), self.times.clone());
        let mask: Mask = Box::new(move |key, text| {
            let mut masked = text.to_owned();
            let mut has_changed = false;
            for mask in deletions.iter().filter_map(|it| it.mask_of_discarded(&times)) {
                has_changed |= match key {
                    Some(key) => mask.attribute_text(key, &mut masked),
                    None => mask.name(&mut masked),
                };
            }
            has_changed.then_some(masked)
        });
        let mask = self.deletions.iter().any(|it| it.mask.is_some()).then_some(mask);
        let memory_bytes = self.limits.job_bytes() / if by == DiscardedBy::Names { 8 } else { 4 };
        DiscardedBuilder::new(by, self.limits.tables, attributes, mask, memory_bytes)
    }

    async fn finish(
        &mut self,
        mut builder: DiscardedBuilder,
        serials: Ranges,
        origins: Ranges,
    ) -> Result<DiscardedTables> {
        computed(move || builder.close_chunks().map(|()| builder))
            .await?
            .finish(serials, origins, self.out)
    }
}
