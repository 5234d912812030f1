//! `skein key`: makes API keys.

use std::{fs::OpenOptions, io::Write, path::PathBuf, process::ExitCode};

use clap::{Args, Subcommand};
use skein_base::{
    error::{Error, Result},
    tenant::SINGLE_TENANT,
};
use skein_net::access::{
    Right,
    grant::Scope,
    keys::{KeyLine, new_key, sha256},
};

use super::output;

/// Arguments of `skein key`.
#[derive(Args)]
pub struct Arguments {
    #[command(subcommand)]
    command: KeyCommand,
}

#[derive(Subcommand)]
enum KeyCommand {
    /// Make a key. It is shown once; the server's file gets only its hash.
    New(New),
}

/// Arguments of `skein key new`.
#[derive(Args)]
struct New {
    /// Who will use the key. The server's log shows this name.
    name: String,
    /// What the key allows: read (queries), write (sending spans), admin (operating the server).
    #[arg(long = "right", required = true, value_delimiter = ',', value_parser = right)]
    rights: Vec<Right>,
    /// A tenant, or '*' for all. The default fits a server without tenants.
    #[arg(long = "tenant", value_delimiter = ',', default_value = SINGLE_TENANT)]
    tenants: Vec<String>,
    /// The most requests per second.
    #[arg(long)]
    requests_per_second: Option<f64>,
    /// Add the line to this file, and print only the key.
    #[arg(long)]
    file: Option<PathBuf>,
}

fn right(name: &str) -> std::result::Result<Right, String> {
    let found = Right::ALL.into_iter().find(|right| right.name() == name);
    found.ok_or_else(|| "the rights are read, write and admin".to_owned())
}

/// Runs the subcommand.
pub fn run(Arguments { command: KeyCommand::New(new) }: Arguments) -> Result<ExitCode> {
    Scope::parse(new.tenants.iter().map(String::as_str))?;
    if new.requests_per_second.is_some_and(|rate| !rate.is_finite() || rate <= 0.0) {
        return Err(Error::invalid("--requests-per-second must be more than 0"));
    }
    let key = new_key()?;
    let line = KeyLine {
        name: new.name,
        sha256: sha256(&key),
        tenants: new.tenants,
        rights: new.rights,
        requests_per_second: new.requests_per_second,
    };
    let Some(path) = new.file else {
        output::print(&format!(
            "The key, which is shown only now:\n{key}\n\nIts line for the file that access.key_file names:\n{line}\n"
        ))?;
        return Ok(ExitCode::SUCCESS);
    };
    let failed = |error: std::io::Error| {
        Error::unavailable(format!("writing to {}", path.display())).with_source(error)
    };
    let begun = std::fs::read(&path).is_ok_and(|text| text.last().is_some_and(|end| *end != b'\n'));
    let mut file = OpenOptions::new().append(true).create(true).open(&path).map_err(failed)?;
    // Write the line in one piece, because the server may read the file at any moment.
    let line = format!("{}{line}\n", if begun { "\n" } else { "" });
    file.write_all(line.as_bytes()).map_err(failed)?;
    output::print(&format!("{key}\n"))?;
    Ok(ExitCode::SUCCESS)
}
