//! Measures the ingest of a server that runs already, such as a Tempo.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use serde_json::{Value, json};
use skein_base::{
    clock::Stopwatch,
    error::{Error, ErrorKind, Result},
};
use skein_cli::{child, http::Api, otlp::Sender};

use super::{first_tenant, rounds::Input, send, senders};
use crate::{
    IDLE_PERIOD, SETTLE_MAX,
    blocks::{Blocks, stored_by_any_server},
};

/// A server counts as idle while it uses less than this share of a core. Some servers poll a lot.
const IDLE_SHARE: f64 = 0.1;

pub(crate) struct Running {
    pub(crate) api: Api,
    /// The address of its OTLP receiver.
    pub(crate) endpoint: String,
    pub(crate) senders: Vec<Sender>,
    pid: Option<u32>,
    /// The server's folder of blocks. It is only read.
    blocks: Option<PathBuf>,
}

/// The state of a server at one moment, as far as it is known.
#[derive(Clone, Copy)]
struct Reading {
    seconds: f64,
    cpu_micros: Option<u64>,
    blocks: Option<Blocks>,
}

impl Running {
    /// Checks that the server can be measured, so that a mistake does not show only after minutes.
    pub(crate) async fn find(
        url: &str,
        endpoint: Option<&str>,
        pid: Option<u32>,
        blocks: Option<&Path>,
        tenants: Option<u16>,
    ) -> Result<Self> {
        pid.map(child::cpu_micros).transpose()?;
        if let Some(blocks) = blocks {
            if !blocks.is_dir() {
                return Err(Error::invalid(format!("{} is not a directory", blocks.display())));
            }
            if stored_by_any_server(blocks)?.count > 0 {
                return Err(Error::invalid(format!(
                    "{} already contains blocks; start that server on an empty directory",
                    blocks.display()
                )));
            }
        }
        let api = Api::new(url, first_tenant(tenants))?;
        api.get("/api/echo", &[], "*/*").await?;
        let endpoint = match endpoint {
            Some(endpoint) => endpoint.to_owned(),
            None => api.receiver().await?.map_or_else(|| api.usual_receiver(), Ok)?,
        };
        Ok(Self {
            api,
            senders: senders(tenants, &endpoint)?,
            endpoint,
            pid,
            blocks: blocks.map(Path::to_owned),
        })
    }

    /// Sends the spans and waits until the server has finished. Unknown figures are null.
    pub(crate) async fn measure(
        &self,
        input: &Input,
        connections: usize,
        quiet: Duration,
    ) -> Result<Value> {
        let payloads = input.payloads()?;
        let watch = Stopwatch::start();
        let before = self.read(watch)?;
        let sent = send(&self.senders, payloads, connections, &mut 0).await?;
        let send_seconds = watch.seconds();
        let mut after = self.read(watch)?;
        if self.pid.is_some() || self.blocks.is_some() {
            // A server without this path writes its blocks when they are due.
            if let Err(error) = self.api.post("/flush").await
                && error.kind() != ErrorKind::NotFound
            {
                eprintln!("skein: {}", error.context("failed to flush the server"));
            }
            after = self.settle(quiet, watch).await?;
        }
        let cpu_micros =
            after.cpu_micros.zip(before.cpu_micros).map(|(after, before)| after - before);
        let per_span = |total: u64| total as f64 / sent.spans.max(1) as f64;
        Ok(json!({
            "spans": sent.spans,
            "otlp_bytes": sent.bytes,
            "retries": sent.retries,
            "cpu_seconds": cpu_micros.map(|micros| micros as f64 / 1e6),
            "cpu_micros_per_span": cpu_micros.map(per_span),
            "bytes_per_span": after.blocks.map(|blocks| per_span(blocks.bytes)),
            "blocks": after.blocks.map(|blocks| blocks.count),
            "peak_resident_bytes": self.pid.map(child::peak_resident_bytes).transpose()?,
            "send_seconds": send_seconds,
            "wall_seconds": after.seconds,
        }))
    }

    /// Waits until the server has been idle for `quiet`, and returns its CPU time before that wait.
    pub(crate) async fn wait_until_idle(&self, quiet: Duration) -> Result<u64> {
        Ok(self.settle(quiet, Stopwatch::start()).await?.cpu_micros.unwrap_or(0))
    }

    fn read(&self, watch: Stopwatch) -> Result<Reading> {
        Ok(Reading {
            seconds: watch.seconds(),
            cpu_micros: self.pid.map(child::cpu_micros).transpose()?,
            blocks: self.blocks.as_deref().map(stored_by_any_server).transpose()?,
        })
    }

    /// Waits until the server has been idle for `quiet`. Returns its state at the beginning of that
    /// time, so that the wait adds nothing to its cost.
    async fn settle(&self, quiet: Duration, watch: Stopwatch) -> Result<Reading> {
        let first = self.read(watch)?;
        let (mut idle_since, mut last) = (first, first);
        while last.seconds - first.seconds < SETTLE_MAX.saturating_add(quiet).as_secs_f64() {
            tokio::time::sleep(quiet.clamp(Duration::from_millis(100), IDLE_PERIOD)).await;
            let now = self.read(watch)?;
            let used = now.cpu_micros.unwrap_or(0) - last.cpu_micros.unwrap_or(0);
            let is_idle = (used as f64) < IDLE_SHARE * (now.seconds - last.seconds) * 1e6
                && now.blocks == last.blocks
                && now.blocks.is_none_or(|blocks| blocks.count > 0);
            if !is_idle {
                idle_since = now;
            } else if now.seconds - idle_since.seconds >= quiet.as_secs_f64() {
                return Ok(idle_since);
            }
            last = now;
        }
        Err(Error::unavailable(format!(
            "{SETTLE_MAX:?} after the last span, the server is still busy or its directory has no blocks"
        )))
    }
}
