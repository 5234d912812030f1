//! Tails over Arrow Flight: matches as they arrive, in pyarrow.

use crate::support::harness::{Server, nothing_is_cut};
use crate::support::tools::{python, run_python};

/// The memory that clients may add to the process if they do not read: the spans themselves, the
/// rows that one client has in one pass, and a few messages for each of the others. All rows
/// together would take twice as much.
const GROWTH_MAX: u64 = 384 << 20;

fn run(server: &Server, part: &str) -> String {
    let addresses = server.client().addresses;
    let [grpc, http, otlp] =
        [addresses.grpc, addresses.http, addresses.otlp_http].map(|address| address.to_string());
    run_python(&python(), include_str!("tail.py"), &[&grpc, &http, &otlp, part]).trim().to_owned()
}

#[test]
fn matches_are_sent_as_they_arrive_until_either_side_leaves() {
    let server = Server::start(nothing_is_cut());
    let told = run(&server, "follow");
    assert_eq!(told, "all right");
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn slow_clients_hold_their_tails_back_and_miss_nothing() {
        let server = Server::start(nothing_is_cut());
        let before = server.peak_bytes();
        let told = run(&server, "slow");
        assert_eq!(told, "all right");
        let grown = server.peak_bytes() - before;
        assert!(grown < GROWTH_MAX, "the process grew by {grown} bytes");
    }
}
