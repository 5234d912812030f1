//! Indexing changes no answer, whatever fails. The cost of a query follows its answer, and not the
//! size of the store.
//!
//! | module | proves |
//! |---|---|
//! | `recorded` | the truth files hold if spans come in pieces, late and twice; so does an export |
//! | `crashes` | a kill at any write loses and doubles nothing |
//! | `damage` | lost or corrupt manifests, index segments and blocks; restored backups |
//! | `flips` | random corruption of any object changes no result, loses nothing, and is found |
//! | `sharing` | other processes and other programs on the same bucket |
//! | `progress` | the gauges of unindexed blocks |
//! | `cost` | requests and memory of queries, in a store that counts them |
//! | `accounting` | a query reports the reads that the bucket counts |
//! | `deadlines` | a hopeless scan fails early, and one that recovers counts every span |
//! | `downsampling` | rules, single kept traces and `max_bytes` keep just what they promise |
//! | `aging` | downsampling waits for indexing; `max_bytes` takes the newest spans last |
//! | `repair` | lost or corrupt metas, segments and manifests cost no span and no exact count |
//! | `rates` | metrics over downsampled blocks are exact, weighted, or known to be partial |
//! | `edges` | the step that retention cuts does not show as a drop |
//! | `quantiles` | quantiles are close to exact percentiles, and the same in every storage state |
//! | `tables` | rollup tables give the answers of a scan, and spare it |
//! | `refreshed_sql` | a refreshed page reads only new row groups, and sees every change |
//! | `small_tenants` | the month of a small tenant takes few requests |
//! | `migration` | the rollups of released versions keep their counts while they are converted |
//! | `erasing` | deleted and masked text leaves all objects of the store |
//! | `restoring` | restores, cancelled deletions and the grace period bring back just what was lost |
//!
//! Shared by the tests: `orders` (spans and the answers about them), `bucket_server` (a process on
//! a bucket), `indexer` (the scheduler inside a test, with a test clock), `compactors` (schedulers
//! that can be killed), `seeded` (repeatable ids).

mod accounting;
mod aging;
mod bucket_server;
mod calls;
mod compactors;
mod cost;
mod crashes;
mod damage;
mod deadlines;
mod downsampling;
mod edges;
mod erasing;
mod flips;
pub mod indexer;
mod links;
mod losses;
mod migration;
mod months;
mod orders;
mod progress;
mod quantiles;
mod rates;
mod recorded;
mod refreshed_sql;
mod repair;
mod restoring;
mod seeded;
mod sharing;
mod small_tenants;
mod sql_tables;
mod tables;
