//! Background tasks of the process, and those that every process runs, whatever its roles.

use std::sync::Arc;

use axum::Router;
use skein_base::error::{Error, Result};
use skein_ingest::receivers::all::ReceiverServer;
use tokio::{sync::watch, task::JoinHandle};

use super::{
    Addresses, ProcessContext, access, disk_space::Disks, overrides, rules_marker,
    storage::Storage, user_overrides, user_overrides::UserOverridesStore,
};
use crate::{
    process::control::StopHandle,
    roles::query_frontend::{Api, Listeners},
};

/// The ports of a process. They are bound but do not accept requests yet.
pub struct Ports {
    /// The ports for spans.
    pub receivers: ReceiverServer,
    /// The API.
    pub api: Api,
    /// The ports of the API.
    pub listeners: Listeners,
    /// Further pages on the HTTP port.
    pub pages: Router,
}

impl Ports {
    /// Returns the addresses of all ports.
    pub fn addresses(&self) -> Addresses {
        Addresses {
            http: self.listeners.http_address,
            grpc: self.listeners.grpc_address,
            jaeger_query: self.listeners.jaeger_address,
            otlp_grpc: self.receivers.otlp_grpc_address(),
            otlp_http: self.receivers.otlp_http_address(),
            otlp_has_tls: self.receivers.otlp_has_tls(),
            others: self.receivers.other_addresses(),
        }
    }
}

/// The tasks that every process runs.
pub struct CommonTasks {
    /// Accepts spans.
    pub receivers: Task,
    /// Read the list of blocks, the limits, the keys of clients and the free disk space from time to time.
    pub refreshers: Vec<Task>,
    /// Answers the API.
    pub api: Task,
}

impl CommonTasks {
    /// Starts the tasks. If the receivers or the API fail, they stop the process.
    pub(super) async fn start(
        shared: &Arc<ProcessContext>,
        storage: &Storage,
        ports: Ports,
        user_overrides: Option<Arc<UserOverridesStore>>,
        disks: Disks,
        stop: &StopHandle,
    ) -> Self {
        let (addresses, settings) = (ports.addresses(), shared.settings.clone());
        let Ports { receivers, api, listeners, pages } = ports;
        let pages = pages.merge(user_overrides::pages(user_overrides.as_ref(), &settings));
        let receivers = Task::spawn("receivers", |stopped| {
            stopping_if_it_fails(stop.clone(), async move { receivers.serve(stopped).await })
        });
        let refreshers = vec![
            storage.spawn_polling(),
            overrides::spawn(shared),
            rules_marker::spawn(shared, storage.store.clone()),
            access::spawn(shared).await,
            user_overrides::spawn(user_overrides),
            disks.spawn().await,
        ];
        let access = shared.access.clone();
        let api = Task::spawn("API", |stopped| {
            let serving = api.serve(listeners, addresses, settings, access, pages, stopped);
            stopping_if_it_fails(stop.clone(), serving)
        });
        Self { receivers, refreshers, api }
    }
}

/// Stops the process if `work` fails. A process that no longer serves must end, so that it is
/// started again.
pub async fn stopping_if_it_fails(
    stop: StopHandle,
    work: impl Future<Output = Result<()>>,
) -> Result<()> {
    let result = work.await;
    if result.is_err() {
        stop.stop();
    }
    result
}

/// A background task that can be stopped.
pub struct Task {
    name: &'static str,
    stop: watch::Sender<bool>,
    handle: JoinHandle<Result<()>>,
}

/// Resolves when a [`Task`] must stop.
pub async fn stopped(mut stop: watch::Receiver<bool>) {
    // An error means that the sender was dropped, which also means the end.
    drop(stop.wait_for(|stop| *stop).await);
}

impl Task {
    /// Starts a task on the current runtime. `work` gets a future that resolves when the task must
    /// stop.
    pub fn spawn<F>(
        name: &'static str,
        work: impl FnOnce(std::pin::Pin<Box<dyn Future<Output = ()> + Send>>) -> F,
    ) -> Self
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        Self::spawn_watching(name, &tokio::runtime::Handle::current(), |stop| {
            work(Box::pin(stopped(stop)))
        })
    }

    /// Starts a task on `runtime`. `work` gets a watch that becomes true when the task must stop.
    pub fn spawn_watching<F>(
        name: &'static str,
        runtime: &tokio::runtime::Handle,
        work: impl FnOnce(watch::Receiver<bool>) -> F,
    ) -> Self
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let (stop, watched) = watch::channel(false);
        let work = work(watched);
        let handle = runtime.spawn(async move {
            let result = work.await;
            if let Err(error) = &result {
                tracing::error!(%error, "{name} failed");
            }
            result
        });
        Self { name, stop, handle }
    }

    /// Stops the task and waits for its end. Errors: those of the task, and `Internal` if it
    /// panicked.
    pub async fn stop(self) -> Result<()> {
        self.stop.send_replace(true);
        self.handle.await.map_err(|error| {
            Error::internal(format!("{} stopped unexpectedly", self.name)).with_source(error)
        })?
    }
}

/// Stops tasks one after another, also if some of them fail. Errors: the first one.
pub async fn stop_all(tasks: Vec<Task>) -> Result<()> {
    let mut result = Ok(());
    for task in tasks {
        result = result.and(task.stop().await);
    }
    result
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn a_stopped_task_reports_its_result() {
        let quiet = Task::spawn("quiet", |stop| async move {
            stop.await;
            Ok(())
        });
        quiet.stop().await.unwrap();
        let failing = Task::spawn("failing", |_| async { Err(Error::unavailable("no")) });
        assert_eq!(failing.stop().await.unwrap_err().message(), "no");
        let panicking = Task::spawn("panicking", |_| async { panic!("on purpose") });
        assert!(panicking.stop().await.unwrap_err().message().contains("panicking"));
    }
}
