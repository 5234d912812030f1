//! Durability, formats, compaction, retention and deletion.
//!
//! | module | proves |
//! |---|---|
//! | `aging` | downsampling, `max_bytes` and repairs keep spans and counts, in a real process with backdated blocks |
//! | `durability` | no acknowledged span is lost or doubled by SIGKILL, a torn log or a full disk |
//! | `erasure` | deleted and masked traces leave all answers at once, and their text all objects, logs and caches, in one process and in a cluster |
//! | `formats` | that other tools open the blocks |
//! | `indexing` | indexing changes no answer, whatever fails; the cost of a query follows its answer and not the store |
//! | `integrity` | a flipped bit changes no result and deletes nothing; `skein verify` and the scrubber find it |
//! | `large_values` | values whose repeated text is kept once come back unchanged, are found by their phrases, and are erased |
//! | `retention` | rules keep what the manual and the plan say, with true rates; single traces are kept; the commands that delete and mask, and their errors |
//! | `stores` | the same over S3 and Azure servers that the tests start |
//! | `tempo_blocks` | blocks that a Tempo wrote give the recorded answers, beside our own and after they were rewritten; corrupt ones are named; a Tempo can open exported blocks |
//! | `unusable_blocks` | a corrupt Tempo block and a block of another tenant fail each kind of query that could need them, and no other |
//! | `tempo_encodings` | the dictionary of an exported column has all its values |
//! | `torn_wal` | zeros at the end of the WAL are a loss only if they replace acknowledged records |

pub mod aging;
pub mod durability;
pub mod erasure;
pub mod formats;
pub mod indexing;
pub mod integrity;
pub mod large_values;
pub mod retention;
pub mod stores;
pub mod tempo_blocks;
pub mod tempo_encodings;
pub mod torn_wal;
pub mod unusable_blocks;
