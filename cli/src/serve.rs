//! The server: what the process is without a subcommand.

use std::{process::ExitCode, time::Duration};

use skein_base::{
    error::{Error, Result},
    secret_url::{SecretUrl, redact_urls},
};
use skein_config::{flags, flags::Flags, walk::Warning};
use skein_server::{process, version};

use crate::{
    access::{Access, advice, innermost},
    http, logging, output, store_errors,
};

/// The help text above the list of all flags.
const HELP: &str = "\
Usage: skein [flags]      run the server; by default it stores data in ./skein-data
       skein COMMAND …    run a command; skein --help lists the commands

  -config.file=tempo.yaml         configuration file; Tempo configurations are accepted
  -config.expand-env              expand ${NAME} environment variables in the file
  -config.verify                  validate the configuration and exit
  -server.http-listen-port=3200   the port of the query API
  -storage.trace.local.path=DIR   directory for blocks
  -storage.trace.wal.path=DIR     directory for the write-ahead log (WAL)
  -health                         check whether the server with this configuration is ready
  -version                        print the version

Every configuration key is also a flag. docs/reference/configuration.md describes the keys.

";

/// How long the readiness page may take to answer.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads flags and configuration, then serves until told to stop. `command_in` finds a subcommand
/// among arguments, for the advice about an unknown flag.
pub fn run(args: &[String], command_in: fn(&[String]) -> Option<&str>) -> Result<ExitCode> {
    let flags = flags::parse(args).map_err(|wrong| {
        Error::invalid(match command_in(args) {
            Some(command) => {
                format!("{wrong}; options must follow the command: skein {command} …")
            }
            None => wrong,
        })
    })?;
    if flags.help {
        output::print(&format!("{HELP}{}\n", flags::help()))?;
        return Ok(ExitCode::SUCCESS);
    }
    if flags.version {
        let commit = version::commit().unwrap_or("unknown");
        output::print(&format!("skein, version {} (revision: {commit})\n", version::NUMBER))?;
        return Ok(ExitCode::SUCCESS);
    }
    if flags.health || flags.health_url.is_some() {
        return super::block_on(check_health(&flags));
    }
    let mut loaded = skein_config::load(&flags)?;
    if flags.verify {
        loaded.check_certificates()?;
        for warning in &loaded.warnings {
            let weight = if warning.is_harmless { "note" } else { "warning" };
            eprintln!("{weight}: {}", redact_urls(&warning.text));
        }
        // As Tempo: doubtful settings make the check fail. Keys that Skein has no use for do not.
        if !flags.verify_errors_only && loaded.warnings.iter().any(|warning| !warning.is_harmless) {
            output::print("skein: the settings can be read, but the warnings need attention\n")?;
            return Ok(ExitCode::FAILURE);
        }
        output::print("skein: the settings are valid\n")?;
        return Ok(ExitCode::SUCCESS);
    }
    let format = loaded.settings.server.log_format.clone();
    logging::start(&loaded.settings.server.log_level, &format);
    loaded.warnings.iter().for_each(Warning::log);
    let line = |text: &str| logging::announcement(text, &format);
    let listening = |name, address| line(&format!("skein: {name} listening on {address}"));
    let served = process::run(
        loaded,
        |gossip| say(&listening("gossip", gossip)),
        |addresses, _| {
            let lines = addresses.named().map(|(name, address)| listening(name, address));
            say(&(lines.collect::<String>() + &line("skein: ready")));
        },
    );
    match served {
        Err(error) if format == logging::JSON => {
            let text = error.to_string();
            tracing::error!("{}", store_errors::explain(&text).unwrap_or(text));
            Ok(ExitCode::FAILURE)
        }
        served => served.map(|()| ExitCode::SUCCESS),
    }
}

/// Prints lines for the program or the person that has started this process.
fn say(lines: &str) {
    // Go on without an error: the server works even if nobody reads its output.
    if let Err(error) = output::print(lines) {
        tracing::warn!(%error, "failed to print the listen addresses");
    }
}

/// Returns the readiness page of the process that `flags` start, and how to reach it. `-health.url`
/// overrides the page. Errors: `Invalid` for wrong settings.
fn health_page(flags: &Flags) -> Result<(SecretUrl, Access)> {
    let access = Access::of_environment()?;
    if let Some(url) = &flags.health_url {
        return Ok((url.as_str().into(), access));
    }
    // A mistake in the limits of a tenant does not stop a running process, so it must not fail
    // here.
    let server = skein_config::load_without_tenants(flags)?.settings.server;
    if server.http_listen_port == 0 {
        return Err(Error::invalid(
            "server.http_listen_port is 0, so the server has chosen a port: specify it with -health.url=http://HOST:PORT/ready",
        ));
    }
    let here = server.http_endpoint_here();
    Ok(match server.http_tls()? {
        Some(tls) => {
            (format!("https://{here}/ready").into(), access.trusting_own(&tls.certificate)?)
        }
        None => (format!("http://{here}/ready").into(), access),
    })
}

/// Asks a running process whether it is ready, for the health checks of containers without a shell.
/// Errors: `Unavailable` without an answer.
async fn check_health(flags: &Flags) -> Result<ExitCode> {
    let (url, access) = health_page(flags)?;
    let client = http::client(url.expose(), &access)?;
    let answer = client.get(url.expose()).timeout(HEALTH_TIMEOUT).send().await.map_err(|error| {
        let cause = innermost(&error);
        let advice = advice(&cause).unwrap_or(
            "use -config.file=FILE to check the configured port, or -health.url=URL for another address",
        );
        Error::unavailable(format!("no response from {url}: {cause}; {advice}"))
    })?;
    let status = answer.status();
    if status.is_success() {
        output::print("skein is ready\n")?;
        return Ok(ExitCode::SUCCESS);
    }
    eprintln!("skein is not ready: {status}: {}", answer.text().await.unwrap_or_default().trim());
    Ok(ExitCode::FAILURE)
}
