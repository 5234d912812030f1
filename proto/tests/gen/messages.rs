//! Generates the messages and services in `src/gen`, one file per package.

use std::{fs, path::Path};

/// Each package with its files.
const PACKAGES: [(&str, &[&str]); 8] = [
    ("tempopb", &["tempo.proto", "backendwork.proto"]),
    ("skein.live", &["live.proto"]),
    ("skein.push", &["push.proto"]),
    ("skein.flight_session", &["flight_session.proto"]),
    ("prometheus", &["remote_write_v1.proto"]),
    ("io.prometheus.write.v2", &["remote_write_v2.proto"]),
    ("opentelemetry.proto.experimental.arrow.v1", &["otel_arrow.proto"]),
    ("google.rpc", &["rpc_status.proto"]),
];

/// The packages that other packages import, with their modules in this crate.
pub(crate) const IMPORTED: [(&str, &str); 5] = [
    ("tempopb", "tempo"),
    ("io.prometheus.write.v2", "remote_write_v2"),
    ("opentelemetry.proto.common.v1", "otlp::common::v1"),
    ("opentelemetry.proto.resource.v1", "otlp::resource::v1"),
    ("opentelemetry.proto.trace.v1", "otlp::trace::v1"),
];

/// Returns the path and the code of each package.
pub(crate) fn generate(schemas: &Path) -> Vec<(String, String)> {
    let file = |&(package, files): &(&str, &[&str])| {
        (format!("src/gen/{package}.rs"), code_of(schemas, package, files))
    };
    PACKAGES.iter().map(file).collect()
}

fn code_of(schemas: &Path, package: &str, files: &[&str]) -> String {
    let out = tempfile::tempdir().unwrap();
    let mut builder = tonic_prost_build::configure()
        .emit_rerun_if_changed(false)
        .btree_map(".")
        .out_dir(out.path());
    if package != "tempopb" {
        // These messages carry spans and blocks. With `Bytes`, decoding does not copy them.
        builder = builder.bytes(".");
    }
    for (other, module) in IMPORTED.into_iter().filter(|(other, _)| *other != package) {
        builder = builder.extern_path(format!(".{other}"), format!("crate::{module}"));
    }
    builder.compile_fds(protox::compile(files, [schemas]).unwrap()).unwrap();
    fs::read_to_string(out.path().join(format!("{package}.rs"))).unwrap()
}
