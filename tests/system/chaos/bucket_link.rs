//! The link from one process to the bucket, with faults that only this process sees.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
};

use crate::support::harness::{spawn, wait};

const SLOW_RESPONSE: Duration = Duration::from_millis(1300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketLink {
    Whole,
    /// No request is answered.
    Silent,
    /// Connections are closed at once.
    Reset,
    /// Each request gets 403.
    Denied,
    Slow,
    /// The open connections fall silent, and new ones work.
    Forgotten,
}

/// Listens on `host`, and relays to `bucket`.
pub fn start(host: Ipv4Addr, bucket: String) -> (SocketAddr, watch::Sender<BucketLink>) {
    let (listener, (sender, link)) =
        (wait(TcpListener::bind((host, 0))).unwrap(), watch::channel(BucketLink::Whole));
    let address = listener.local_addr().unwrap();
    spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, bucket.clone(), link.clone()));
        }
    });
    (address, sender)
}

async fn relay(
    mut client: TcpStream,
    bucket: String,
    mut link: watch::Receiver<BucketLink>,
) -> io::Result<()> {
    let mut server = TcpStream::connect(bucket).await?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    link.mark_unchanged();
    let (mut request, mut response, mut is_asked) = (vec![0; 1 << 16], vec![0; 1 << 16], false);
    loop {
        let (read, is_request) = tokio::select! {
            read = client.read(&mut request) => (read?, true),
            read = server.read(&mut response) => (read?, false),
        };
        let state = match *link.borrow() {
            BucketLink::Forgotten if link.has_changed().unwrap_or(true) => BucketLink::Silent,
            state => state,
        };
        match state {
            _ if read == 0 => return Ok(()),
            BucketLink::Reset => return Ok(()),
            BucketLink::Silent => {
                return link
                    .wait_for(|it| *it == BucketLink::Whole)
                    .await
                    .map(drop)
                    .map_err(io::Error::other);
            }
            BucketLink::Denied if is_request => {
                return client
                    .write_all(
                        b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\nconnection: close\r\n\r\n",
                    )
                    .await;
            }
            BucketLink::Slow if is_asked && !is_request => tokio::time::sleep(SLOW_RESPONSE).await,
            _ => {}
        }
        is_asked = is_request;
        if is_request {
            server.write_all(&request[..read]).await?
        } else {
            client.write_all(&response[..read]).await?
        }
    }
}
