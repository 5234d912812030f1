//! The table `llm_messages`: each message of a conversation once, although each call repeats all.
//!
//! ```text
//! scan of llm_calls ──▶ sort by conversation and start ──▶ LlmMessagesExec
//!   hashes per call,       may spill                         one conversation in memory
//!   each text once
//! ```
//!
//! | file | owns |
//! |---|---|
//! | `table` | which calls a statement needs |
//! | `forms` | the attributes and events that have messages |
//! | `parts` | the JSON of a message |
//! | `histories` | the column that the scan adds to each call |
//! | `transcript` | which messages are new |
//! | `exec` | the node that returns them as rows |

mod exec;
mod forms;
mod histories;
mod parts;
mod table;
mod transcript;

pub use self::{
    exec::LlmMessagesExec,
    forms::{AGENT_HISTORY, is_message_key, message_event},
};
pub(crate) use self::{
    exec::{HISTORY, KEY},
    forms::hash_of,
    histories::{history_needs, read_histories},
    table::MessageTable,
};
