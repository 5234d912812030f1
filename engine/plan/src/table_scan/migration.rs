//! Counts the discarded spans of segments that still have the rollup of an earlier version. The query does
//! the same [conversion](skein_summary::tables::migration) as the segment merge that will replace them.

use std::slice;

use skein_base::{
    error::{Error, Result},
    memory::Reservation,
    stop,
};
use skein_catalog::segment::{VisibleBlock, segment_path};
use skein_eval::Frame;
use skein_series::observe::Observer;
use skein_summary::tables::{
    Cover, TableReader,
    migration::{Balance, Conversion},
    name_needs,
};

use super::{DiscardedScan, HELD, TableSeries};

impl TableSeries<'_> {
    /// Adds the partition's share of the unconverted segments to `observer`. Cost: their rollups, and a scan
    /// of the blocks that these count. Errors: those of index segments and blocks, `Exhausted`.
    pub(crate) async fn read_unconverted(
        &self,
        scan: &DiscardedScan,
        observer: &mut Observer,
    ) -> Result<()> {
        let (shard, shards) = self.part.shard;
        let of_shard = scan.unconverted.iter().skip(shard as usize).step_by(shards.max(1) as usize);
        let own: Vec<_> = self.partition.own(of_shard.collect());
        let all = self.part.all_segments();
        let tenant = self.sources.tenant();
        for (segment, seconds) in own {
            let reader = TableReader { segments: self.sources.segments()?, tenant, segment };
            let mut conversion = Conversion::new(reader, &all, seconds.clone()).await?;
            while let Some((mut balance, blocks)) = conversion.next_balance().await? {
                let held = Reservation::new(HELD, self.partition.pool());
                held.grow(balance.memory_bytes())?;
                for visible in &blocks {
                    self.subtract(&mut balance, visible).await?;
                }
                let counts = balance.finish()?;
                if !counts.contradicted.is_empty() {
                    return Err(Error::data(format!(
                        "the rollup in {} lacks spans that are stored; try again when the compactor \
                         has converted it",
                        segment_path(tenant, segment.id)
                    )));
                }
                scan.query.observe(&Cover::of_projected(), &counts.into_chunk(), observer)?;
            }
        }
        Ok(())
    }

    async fn subtract(&self, balance: &mut Balance, visible: &VisibleBlock) -> Result<()> {
        let metas = slice::from_ref(&visible.block.meta);
        for source in self.sources.resolver().open_indexed(metas, true).await? {
            for group in 0..source.row_groups().len() {
                stop::check()?;
                let mut frame = Frame::new(source.clone(), group, None, self.partition.pool());
                frame.load(&name_needs(&source), &self.partition.metrics).await?;
                balance.subtract(&frame, &visible.hidden)?;
            }
        }
        Ok(())
    }
}
