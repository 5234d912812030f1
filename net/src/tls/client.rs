//! TLS towards other processes: whose certificates are trusted, and which one this process shows.

use std::{io, sync::Arc};

use axum::http::Uri;
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tower::Service;

use super::{
    files::{Pem, Reloaded, Stamps, TlsFiles, invalid},
    unverified::AnyServer,
};

/// How a process speaks TLS to others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientTlsSettings {
    /// The certificate that this process shows, and its key. None if it shows none.
    pub certificate: Option<(Pem, Pem)>,
    /// The authorities that sign the certificates of others. None means that every certificate is
    /// accepted.
    pub authorities: Option<Pem>,
    /// The name in the certificates of others. Empty means the host to which this process connects.
    pub server_name: String,
}

impl TlsFiles for ClientTlsSettings {
    type Config = ClientConfig;

    fn stamps(&self) -> Stamps {
        let (certificate, key) =
            self.certificate.as_ref().map(|(certificate, key)| (certificate, key)).unzip();
        [certificate, key, self.authorities.as_ref()].map(|pem| pem.and_then(Pem::stamp))
    }

    fn certificate(&self) -> Option<&Pem> {
        self.certificate.as_ref().map(|(certificate, _)| certificate)
    }

    fn load(&self) -> io::Result<Arc<ClientConfig>> {
        let provider = Arc::new(super::crypto_provider());
        let algorithms = provider.signature_verification_algorithms;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(invalid)?;
        let builder = match &self.authorities {
            Some(authorities) => builder.with_root_certificates(authorities.authorities()?),
            None => builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(AnyServer { algorithms })),
        };
        let mut config = match &self.certificate {
            Some((certificate, key)) => {
                builder.with_client_auth_cert(certificate.certificates()?, key.key()?).map_err(
                    |error| invalid(format!("{certificate:?} with the key {key:?}: {error}")),
                )?
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config))
    }
}

/// Opens connections with TLS. Files are read again when they have changed.
#[derive(Debug)]
pub struct ClientTls(Reloaded<ClientTlsSettings>);

impl ClientTls {
    /// Reads the certificates. This blocks. Errors: the message names the file and the reason.
    pub fn open(settings: ClientTlsSettings) -> io::Result<Arc<Self>> {
        Reloaded::open(settings).map(|files| Arc::new(Self(files)))
    }

    async fn connect(&self, uri: &Uri) -> io::Result<TokioIo<TlsStream<TcpStream>>> {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let stream = TcpStream::connect((host, uri.port_u16().unwrap_or(443))).await?;
        stream.set_nodelay(true)?;
        let name = match self.0.settings.server_name.as_str() {
            "" => host,
            name => name,
        };
        let name = ServerName::try_from(name.to_owned()).map_err(invalid)?;
        Ok(TokioIo::new(TlsConnector::from(self.0.config()).connect(name, stream).await?))
    }

    /// Returns the connector for a gRPC client. The client must use addresses that begin with
    /// `http://`, because the connector adds TLS, not the client.
    pub fn connector(
        self: &Arc<Self>,
    ) -> impl Service<
        Uri,
        Response = TokioIo<TlsStream<TcpStream>>,
        Error = io::Error,
        Future = impl Future<Output = io::Result<TokioIo<TlsStream<TcpStream>>>> + Send + use<>,
    > + Send
    + use<> {
        let this = self.clone();
        tower::service_fn(move |uri: Uri| {
            let this = this.clone();
            async move { this.connect(&uri).await }
        })
    }
}
