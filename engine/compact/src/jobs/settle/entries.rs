//! Collects the postings of a settle in eight bytes each, and writes them in order.

use skein_base::error::{Error, Result};
use skein_catalog::period::{PeriodWriter, Posting, Postings, PostingsWriter};

/// The top bits of a hash choose its bucket, so an entry need not store them. A bucket is also
/// small enough to be sorted within the caches of the processor.
const BUCKET_BITS: u32 = 8;

/// The low bits of an entry, which hold the number of the row group.
const GROUP_BITS: u32 = 24;

/// Postings in any order.
#[derive(Debug)]
pub(super) struct Entries {
    /// The bits of a hash that an entry stores. At most 40.
    low_bits: u32,
    buckets: Vec<Vec<u64>>,
    count: u64,
}

impl Entries {
    /// Makes an empty collection for hashes of at most 48 bits.
    pub(super) fn new(hash_bits: u32) -> Self {
        debug_assert!(hash_bits - BUCKET_BITS + GROUP_BITS <= u64::BITS);
        let buckets = vec![Vec::new(); 1 << BUCKET_BITS];
        Self { low_bits: hash_bits - BUCKET_BITS, buckets, count: 0 }
    }

    pub(super) fn add(&mut self, hash: u64, group: u32) {
        let low = hash & ((1 << self.low_bits) - 1);
        self.buckets[(hash >> self.low_bits) as usize].push(low << GROUP_BITS | u64::from(group));
        self.count += 1;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.count * size_of::<u64>() as u64
    }

    /// Sorts the entries. Cost: some 15 ns for each.
    pub(super) fn sort(&mut self) {
        self.buckets.iter_mut().for_each(|bucket| bucket.sort_unstable());
    }

    /// Appends the sorted entries as a section for a period with `groups` row groups. Errors: those
    /// of the store; `Internal` for more than 16 million row groups.
    pub(super) async fn write(self, groups: u32, out: &mut PeriodWriter) -> Result<Postings> {
        if groups > 1 << GROUP_BITS {
            return Err(Error::internal(format!("a settle has {groups} row groups")));
        }
        let mut writer = PostingsWriter::new(self.low_bits + BUCKET_BITS, self.count, groups);
        for (top, bucket) in self.buckets.into_iter().enumerate() {
            for entry in bucket {
                let hash = (top as u64) << self.low_bits | entry >> GROUP_BITS;
                let group = (entry & ((1 << GROUP_BITS) - 1)) as u32;
                writer.push(Posting { hash, group }, out)?;
            }
            out.drain().await?;
            tokio::task::yield_now().await;
        }
        writer.finish(out)
    }
}
