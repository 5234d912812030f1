//! Block metas for the tests of this crate and of those above it. They are not in `skein-testkit`,
//! because unit tests here could not use types that come through another crate.

use skein_base::tenant::TenantId;
use skein_spans::BlockId;

use crate::BlockMeta;

/// The nanoseconds of a second.
pub const SECOND: u64 = 1_000_000_000;

/// Returns a block of two traces and three spans between two seconds. `number` becomes its id.
pub fn block(number: u128, start_second: u64, end_second: u64) -> BlockMeta {
    BlockMeta {
        min_start_unix_nano: start_second * SECOND,
        max_end_unix_nano: end_second * SECOND,
        created_unix_nano: end_second * SECOND,
        total_traces: 2,
        total_spans: 3,
        data_bytes: 100,
        footer_bytes: 10,
        row_groups: 1,
        bloom_shards: 1,
        ..BlockMeta::new(id(number), tenant())
    }
}

/// Returns the block id that ends in `number`.
pub fn id(number: u128) -> BlockId {
    BlockId::parse(&format!("00000000-0000-4000-8000-{number:012x}")).expect("the text is valid")
}

/// Returns the tenant of these blocks.
pub fn tenant() -> TenantId {
    TenantId::parse("acme").expect("the text is valid")
}
