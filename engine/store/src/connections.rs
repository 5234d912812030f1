//! A connection pool that is replaced when its connections have died silently.
//!
//! A NAT gateway or firewall can forget all open connections at once. Each of them would then hang one
//! request until its timeout, while a new connection would work.

use std::{pin::pin, sync::Arc, time::Duration};

use futures::future::select_ok;
use object_store::{
    ClientOptions,
    client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse},
};
use parking_lot::Mutex;

use crate::proxy::ProxyConnector;

#[derive(Debug)]
pub(super) struct Connections {
    pool: Mutex<Arc<HttpClient>>,
    /// The options of a new pool. None if the pool is never replaced.
    options: Option<ClientOptions>,
}

impl Connections {
    pub(super) fn open(options: &ClientOptions) -> object_store::Result<Self> {
        Ok(Self { options: Some(options.clone()), ..Self::fixed(ProxyConnector.connect(options)?) })
    }

    pub(super) fn fixed(pool: HttpClient) -> Self {
        Self { pool: Mutex::new(Arc::new(pool)), options: None }
    }

    pub(super) async fn execute(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let pool = self.pool.lock().clone();
        pool.execute(request).await
    }

    /// Sends a read. If no response begins within `stall`, replaces the pool and sends it there too.
    pub(super) async fn read(
        &self,
        request: HttpRequest,
        stall: Duration,
    ) -> Result<HttpResponse, HttpError> {
        let pool = self.pool.lock().clone();
        let send = |pool: Arc<HttpClient>, request| async move { pool.execute(request).await };
        let mut first = pin!(send(pool.clone(), request.clone()));
        if let Ok(response) = tokio::time::timeout(stall, &mut first).await {
            return response;
        }
        let Some(new) = self.successor_of(&pool) else { return first.await };
        let second = pin!(send(new, request));
        select_ok([first, second]).await.map(|(response, _)| response)
    }

    fn successor_of(&self, stalled: &Arc<HttpClient>) -> Option<Arc<HttpClient>> {
        let mut pool = self.pool.lock();
        if Arc::ptr_eq(&pool, stalled) {
            tracing::debug!("an object store request has stalled; opening new connections");
            *pool = Arc::new(ProxyConnector.connect(self.options.as_ref()?).ok()?);
        }
        Some(pool.clone())
    }
}
