//! Checks that the committed code is the one that the generators make from the files in `proto`.
//! `UPDATE_GEN=1` rewrites it.
#![allow(clippy::unwrap_used)]

mod json_fields;
mod messages;

use std::{fs, path::Path};

#[test]
fn generated_code_is_current() {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let schemas = here.join("proto");
    let mut generated = messages::generate(&schemas);
    generated.push(("../frontend/src/jsonpb/fields.rs".into(), json_fields::generate(&schemas)));
    for (path, made) in generated {
        let committed = here.join(&path);
        let is_current = || fs::read_to_string(&committed).is_ok_and(|current| current == made);
        // Writing an unchanged file would make Cargo build all crates above it again.
        if std::env::var_os("UPDATE_GEN").is_some() && !is_current() {
            fs::write(&committed, &made).unwrap();
        }
        assert!(
            is_current(),
            "{path} is not what the files in proto generate: run this test with UPDATE_GEN=1"
        );
    }
}
