//! Clusters within one process. `system` has clusters of real processes.
//!
//! | module | proves |
//! |---|---|
//! | `cluster` | a coordinator and three workers answer as one process does |

pub mod cluster;
