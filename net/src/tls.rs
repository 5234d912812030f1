//! TLS on the ports of [`serve`](crate::serve): their certificates, and which certificates clients
//! must show.
//!
//! Files are read again when they have changed, so that a new certificate needs no restart. This is
//! checked for every connection. If the new files cannot be used, the certificates that were read
//! before stay in use.

pub mod client;
mod files;
mod unverified;

use std::{io, sync::Arc};

use rustls::{
    DEFAULT_VERSIONS, ServerConfig,
    crypto::{CryptoProvider, ring},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
    version::TLS13,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

pub use self::files::Pem;
use self::files::{Reloaded, Stamps, TlsFiles, invalid};
pub(crate) use self::files::{Stamp, stamp};

/// The first byte that a TLS client sends.
const HANDSHAKE: u8 = 22;

/// The answer to a client that speaks HTTP without TLS.
const PLAIN_ANSWER: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\nthis port requires TLS; use https://\n";

/// The most bytes that are read from a client after it has received [`PLAIN_ANSWER`].
const PLAIN_BYTES_MAX: u64 = 1 << 20;

/// Returns the cryptography of all TLS connections. It has no post-quantum key exchange.
#[expect(
    deprecated,
    reason = "object_store uses ring, and a second library would add to each build"
)]
pub fn crypto_provider() -> CryptoProvider {
    ring::default_provider()
}

/// Which certificates clients must show, by the names in Go's `crypto/tls`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ClientAuth {
    /// `NoClientCert`: clients are not asked for one.
    #[default]
    None,
    /// `RequestClientCert`: clients are asked, and any certificate or none is accepted.
    Request,
    /// `RequireAnyClientCert`: clients must show a certificate, whoever signed it.
    RequireAny,
    /// `VerifyClientCertIfGiven`: a certificate must be signed by a trusted authority, but clients
    /// need not show any.
    VerifyIfGiven,
    /// `RequireAndVerifyClientCert`: clients must show a certificate of a trusted authority.
    RequireAndVerify,
}

/// The TLS settings of a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsSettings {
    /// The certificate of the server, followed by those of intermediate authorities.
    pub certificate: Pem,
    /// The key of the certificate.
    pub key: Pem,
    /// Which certificates clients must show.
    pub client_auth: ClientAuth,
    /// The authorities that sign the certificates of clients.
    pub client_authorities: Option<Pem>,
    /// Whether clients with TLS 1.2 are refused.
    pub is_tls13_required: bool,
    /// The names of the cipher suites for TLS 1.2. Empty means all that are secure.
    pub cipher_suites: Vec<String>,
}

impl TlsSettings {
    /// Returns settings that do not ask clients for a certificate.
    pub fn new(certificate: Pem, key: Pem) -> Self {
        Self {
            certificate,
            key,
            client_auth: ClientAuth::None,
            client_authorities: None,
            is_tls13_required: false,
            cipher_suites: Vec::new(),
        }
    }

    fn client_verifier(
        &self,
        provider: &Arc<CryptoProvider>,
    ) -> io::Result<Option<Arc<dyn ClientCertVerifier>>> {
        let is_required = match self.client_auth {
            ClientAuth::None => return Ok(None),
            ClientAuth::Request | ClientAuth::RequireAny => {
                return Ok(Some(Arc::new(unverified::AnyCertificate {
                    is_required: self.client_auth == ClientAuth::RequireAny,
                    algorithms: provider.signature_verification_algorithms,
                })));
            }
            ClientAuth::VerifyIfGiven => false,
            ClientAuth::RequireAndVerify => true,
        };
        let authorities = self
            .client_authorities
            .as_ref()
            .ok_or_else(|| invalid("client certificates cannot be verified without a CA"))?;
        let roots = Arc::new(authorities.authorities()?);
        let builder = WebPkiClientVerifier::builder_with_provider(roots, provider.clone());
        let builder = if is_required { builder } else { builder.allow_unauthenticated() };
        builder.build().map(Some).map_err(invalid)
    }
}

impl TlsFiles for TlsSettings {
    type Config = ServerConfig;

    fn stamps(&self) -> Stamps {
        [
            self.certificate.stamp(),
            self.key.stamp(),
            self.client_authorities.as_ref().and_then(Pem::stamp),
        ]
    }

    fn certificate(&self) -> Option<&Pem> {
        Some(&self.certificate)
    }

    fn load(&self) -> io::Result<Arc<ServerConfig>> {
        let mut provider = crypto_provider();
        if !self.cipher_suites.is_empty() {
            provider.cipher_suites.retain(|suite| {
                let name = suite.suite().as_str().unwrap_or_default();
                suite.tls13().is_some() || self.cipher_suites.iter().any(|wanted| wanted == name)
            });
        }
        let provider = Arc::new(provider);
        let versions = if self.is_tls13_required { &[&TLS13] } else { DEFAULT_VERSIONS };
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(versions)
            .map_err(invalid)?;
        let builder = match self.client_verifier(&provider)? {
            Some(verifier) => builder.with_client_cert_verifier(verifier),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder
            .with_single_cert(self.certificate.certificates()?, self.key.key()?)
            .map_err(|error| {
                invalid(format!("{:?} with the key {:?}: {error}", self.certificate, self.key))
            })?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Arc::new(config))
    }
}

/// The certificates of a port.
#[derive(Debug)]
pub struct Tls(Reloaded<TlsSettings>);

impl Tls {
    /// Reads the certificates. This blocks. Errors: the message names the file and the reason.
    pub fn open(settings: TlsSettings) -> io::Result<Arc<Self>> {
        Reloaded::open(settings).map(|files| Arc::new(Self(files)))
    }

    /// Returns true if the client's first byte begins no TLS handshake.
    pub(crate) async fn is_plaintext(stream: &TcpStream) -> io::Result<bool> {
        let mut first = [0];
        Ok(stream.peek(&mut first).await? == 1 && first != [HANDSHAKE])
    }

    /// Agrees on TLS with a new client. A client that speaks HTTP without TLS is told so.
    pub(crate) async fn accept(&self, mut stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        if Self::is_plaintext(&stream).await? {
            stream.write_all(PLAIN_ANSWER).await?;
            stream.shutdown().await?;
            // If bytes were left unread, the system would reset the connection, and the client
            // might not see the answer.
            tokio::io::copy(&mut stream.take(PLAIN_BYTES_MAX), &mut tokio::io::sink()).await?;
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the client is not using TLS"));
        }
        TlsAcceptor::from(self.0.config()).accept(stream).await
    }
}

#[cfg(test)]
mod tests;
