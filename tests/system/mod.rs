//! The suites that have only system tests: clusters of processes, other programs and deployment.
//!
//! | module | proves |
//! |---|---|
//! | `chaos` | a cluster loses and doubles nothing while processes, connections and the store fail, and recovers while a fault lasts |
//! | `deploy` | Kubernetes, Docker, nginx and Prometheus accept the files of `deploy/`, and spans and queries find their way through them; the commands of the runbooks do what they say |
//! | `flight_tools` | Superset's driver works within its key's permissions; ADBC and result parts work behind a load balancer |
//! | `flight` | pyarrow, ADBC, DuckDB and Polars read spans over Arrow Flight; hostile messages are refused |
//! | `jdbc` | clients that cannot decode dictionaries get plain columns over Flight SQL |
//! | `notebooks` | the Python package is typed and agrees with the recorded traces, as do the notebooks, run from top to bottom; one command opens them |
//! | `oversized` | a leaked trace fails no query, and is named in responses, metrics and the log |
//! | `processes` | a cluster of real processes answers like one, and goes on when an ingester is killed |
//! | `rollouts` | processes with new settings, such as TLS, replace old ones without stopping ingestion |
//! | `shards` | a quiet tenant has one ingester, and a busy one gets more |
//! | `sql_dialect` | generated statements give the same rows as in DuckDB |
//! | `sql_warnings` | the warnings of a statement reach HTTP, Flight, ADBC, MCP and Python clients |
//! | `tail` | matches as they arrive over Arrow Flight, across flushes, until either side leaves; slow clients |
//! | `ui` | the page in the binary is built from its sources; in Chromium, people find failures and slow spans with it |

mod chaos;
mod deploy;
mod flight;
mod flight_tools;
mod jdbc;
mod notebooks;
mod oversized;
mod processes;
mod rollouts;
mod shards;
mod sql_dialect;
mod sql_warnings;
mod tail;
mod ui;
