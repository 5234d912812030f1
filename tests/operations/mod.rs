//! Configuration, security, resource limits and the manual.
//!
//! | module | proves |
//! |---|---|
//! | `access` | each path, gRPC method and receiver refuses wrong keys, missing rights and foreign tenants; tokens and logins work |
//! | `defence` | mistakes of operators, old logs, little memory and awkward clients delete nothing and stop nobody |
//! | `diagnostics` | status pages, logs and errors name the setting that applies |
//! | `environment` | proxy variables, permissions and incomplete settings work, or are named at startup |
//! | `exposure` | a server without keys refuses erasures, foreign web pages and other machines |
//! | `manual` | links and paths of the manual exist; its examples run; its lists of keys, commands and metrics are right |
//! | `secrets` | passwords are never shown, and files with spans are private |
//! | `tempo_config` | every key and flag of Tempo is accepted, in every spelling that YAML and Go allow |
//! | `tls` | each port speaks TLS by its own section, and reads new certificates |

pub mod access;
pub mod defence;
pub mod diagnostics;
pub mod environment;
pub mod exposure;
pub mod manual;
pub mod secrets;
pub mod tempo_config;
pub mod tls;
