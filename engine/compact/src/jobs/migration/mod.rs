//! Brings the index segments of earlier versions up to date. The scheduler has each of them merged alone, also
//! after a restore has brought it back. The old segment stays in use until the manifest names the new one.
//!
//! | module | old data |
//! |---|---|
//! | `rollups` | the rollups and corrections of Skein 0.6 and earlier |
//! | `substrings` | the row groups that Skein 0.3 indexed without substrings and links |

pub(super) mod rollups;
pub(super) mod substrings;
