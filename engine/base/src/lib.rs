//! The few things that all other crates need. Begin with [`error`].
//!
//! | module | job |
//! |---|---|
//! | [`error`] | the error type and its kinds |
//! | [`tenant`] | ids of tenants |
//! | [`clock`], [`time`] | the time of day and its text; windows and intervals of queries |
//! | [`memory`] | reservations of memory, reused buffers |
//! | [`stop`] | ends work whose client has left |
//! | [`text`] | reads text files in the encodings in which people save them |

pub mod clock;
pub mod error;
pub mod memory;
pub mod stop;
pub mod tenant;
pub mod text;
pub mod time;
