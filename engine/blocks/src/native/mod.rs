//! Skein's own block format: a Parquet file with spans, an index, and bloom filters. See
//! `engine/FORMAT.md`.
//!
//! The ingester and compaction write blocks; queries read them column by column.
//!
//! | module | job |
//! |---|---|
//! | [`writer`] | encodes ordered spans as the objects of a block |
//! | [`put`] | writes the objects to the store |
//! | [`reader`] | fetches columns of row groups and decodes them |
//! | [`recovery`] | recovers a lost meta from the other objects |
//! | `footer` | the parsed footer; blocks with the same columns share their schemas |
//! | `chunk` | the place and the statistics of a column in a row group |
//! | `data_file` | the bytes of the data file, in the store or in memory |
//! | `checksums` | a checksum for each piece of the data file that can be read alone |
//! | [`verify`] | reads and verifies all bytes of a block |
//! | [`index`] | the `index` object: resources, scopes, rows of traces, row groups |
//! | [`page_places`] | the rows and sizes of pages, so that a read of few rows skips the others |
//! | [`heap`] | the pages with the bytes of large values, and the chunks that refer to them |
//! | [`key_set`] | the keys without a column, in memory |
//! | `entries` | shares resources and scopes between open blocks |
//! | [`bloom`] | the `bloom-N` objects: which traces a block may have |
//! | `row_group` | the columns of a fetched row group as one batch |
//! | `pages` | decompresses the pages of a row group |
//! | [`decode`] | decodes pages of the usual encodings to arrays |

pub mod bloom;
mod checksums;
mod chunk;
mod data_file;
pub mod decode;
mod entries;
mod footer;
pub mod heap;
pub mod index;
pub mod key_set;
pub mod page_places;
mod pages;
pub mod put;
pub mod reader;
pub mod recovery;
mod row_group;
pub mod verify;
pub mod writer;
