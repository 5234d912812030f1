//! The command line.
//!
//! | module | proves |
//! |---|---|
//! | `bench` | a server and DuckDB answer the same over the same blocks |
//! | `cli` | the command line |
//! | `client_tls` | the command line and the Python package over TLS, and their credentials |
//! | `explanations` | the command line and MCP lead from an incident to its cause, follow queues, and say why an answer is empty |
//! | `export` | a Parquet export can be repeated and resumed, and importing it gives the same traces |
//! | `first_hour` | mistakes of new users are answered with what they meant |
//! | `log_events` | logs of the real Python and Node.js SDKs become events of their spans |
//! | `terminal` | what the command line looks like in terminals of 80, 120 and 200 columns |
//! | `terminal_demo` | the story of the demo, and the commands that it prints |
//! | `terminal_pipes` | formats, pipes and errors of the command line |

pub mod bench;
pub mod cli;
pub mod client_tls;
pub mod explanations;
pub mod export;
pub mod first_hour;
pub mod log_events;
pub mod terminal;
pub mod terminal_demo;
pub mod terminal_pipes;
