//! Proves that clients that cannot decode dictionaries get plain columns over Flight SQL.

use crate::support::tools::{python, run_python};
use crate::system::flight::{TENANT, expected, loaded};

/// How Arrow's JDBC driver names itself since version 19, and before.
const DRIVERS: [&str; 2] =
    ["JDBC Flight SQL Driver 19.0.0 grpc-java-netty/1.73.0", "grpc-java-netty/1.71.0"];

#[test]
fn the_jdbc_driver_can_read_what_it_asks_for() {
    let python = python();
    let server = loaded();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), expected().to_string()).unwrap();
    let grpc = server.client().addresses.grpc.to_string();
    for driver in DRIVERS {
        let told = run_python(
            &python,
            include_str!("jdbc.py"),
            &[driver, &grpc, TENANT, file.path().to_str().unwrap()],
        );
        assert_eq!(told.trim(), "all right", "{driver}");
    }
}
