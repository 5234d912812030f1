//! Tests with a server on a free port and certificates that are made for the test.

#![allow(clippy::unwrap_used)]

use std::{fs, net::SocketAddr};

use axum::{Router, routing::get};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::{
    ClientConfig, RootCertStore, SupportedProtocolVersion,
    pki_types::ServerName,
    version::{TLS12, TLS13},
};
use tokio::net::TcpListener;
use tokio_rustls::TlsConnector;

use super::*;
use crate::{ServeOptions, serve};

/// An authority that signs certificates.
struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::new([]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    fn certificate(&self) -> Pem {
        Pem::Text(self.0.pem())
    }

    /// Returns a new certificate for `localhost` and its key.
    fn sign(&self) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        (params.signed_by(&key, &self.0).unwrap().pem(), key.serialize_pem())
    }

    fn settings(&self) -> TlsSettings {
        let (certificate, key) = self.sign();
        TlsSettings::new(Pem::Text(certificate), Pem::Text(key))
    }

    /// Returns a client that trusts this authority and shows `certificate`.
    fn client(
        &self,
        version: &'static SupportedProtocolVersion,
        certificate: Option<(String, String)>,
    ) -> ClientConfig {
        let mut roots = RootCertStore::empty();
        roots.add(self.0.der().clone()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots);
        match certificate {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => builder
                .with_client_auth_cert(
                    Pem::Text(certificate).certificates().unwrap(),
                    Pem::Text(key).key().unwrap(),
                )
                .unwrap(),
        }
    }
}

/// Starts a server that runs as long as the test.
async fn start(settings: TlsSettings) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let router = Router::new().route("/", get(async || "hello"));
    let options =
        ServeOptions { tls: Some(Tls::open(settings).unwrap()), ..ServeOptions::default() };
    tokio::spawn(serve(listener, router, None, options, std::future::pending()));
    address
}

/// Returns the answer to an HTTP/1 request.
async fn ask(address: SocketAddr, client: ClientConfig) -> io::Result<String> {
    let stream = TcpStream::connect(address).await?;
    let name = ServerName::try_from("localhost").unwrap();
    let mut stream = TlsConnector::from(Arc::new(client)).connect(name, stream).await?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.ends_with("hello"), "{answer}");
    Ok(answer)
}

#[tokio::test]
async fn clients_are_accepted_by_their_certificate() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    for (client_auth, without, of_stranger, of_authority) in [
        (ClientAuth::None, true, true, true),
        (ClientAuth::Request, true, true, true),
        (ClientAuth::RequireAny, false, true, true),
        (ClientAuth::VerifyIfGiven, true, false, true),
        (ClientAuth::RequireAndVerify, false, false, true),
    ] {
        let client_authorities = Some(authority.certificate());
        let address =
            start(TlsSettings { client_auth, client_authorities, ..authority.settings() }).await;
        for version in [&TLS12, &TLS13] {
            let asked = async |certificate| {
                ask(address, authority.client(version, certificate)).await.is_ok()
            };
            let found = (
                asked(None).await,
                asked(Some(stranger.sign())).await,
                asked(Some(authority.sign())).await,
            );
            assert_eq!(found, (without, of_stranger, of_authority), "{client_auth:?} {version:?}");
        }
    }
}

#[tokio::test]
async fn changed_files_are_read_and_broken_ones_are_not_used() {
    let folder = tempfile::tempdir().unwrap();
    let files = ["server.crt", "server.key"].map(|name| folder.path().join(name));
    let write = |(certificate, key): (String, String)| {
        fs::write(&files[0], certificate).unwrap();
        fs::write(&files[1], key).unwrap();
    };
    let (old, new) = (Authority::new(), Authority::new());
    write(old.sign());
    let [certificate, key] = files.clone().map(Pem::File);
    let address = start(TlsSettings::new(certificate, key)).await;
    let is_trusted =
        async |authority: &Authority| ask(address, authority.client(&TLS13, None)).await.is_ok();
    assert_eq!((is_trusted(&old).await, is_trusted(&new).await), (true, false));
    // The certificate is there, but its key is not yet.
    let (certificate, key) = new.sign();
    fs::write(&files[0], certificate).unwrap();
    assert_eq!((is_trusted(&old).await, is_trusted(&new).await), (true, false));
    fs::write(&files[1], key).unwrap();
    assert_eq!((is_trusted(&old).await, is_trusted(&new).await), (false, true));
    fs::remove_file(&files[1]).unwrap();
    assert_eq!((is_trusted(&old).await, is_trusted(&new).await), (false, true));
}

#[tokio::test]
async fn a_new_certificate_leaves_open_connections_alone() {
    let folder = tempfile::tempdir().unwrap();
    let files = ["server.crt", "server.key"].map(|name| folder.path().join(name));
    let write = |authority: &Authority| {
        let (certificate, key) = authority.sign();
        fs::write(&files[0], certificate).unwrap();
        fs::write(&files[1], key).unwrap();
    };
    let (old, new) = (Authority::new(), Authority::new());
    write(&old);
    let [certificate, key] = files.clone().map(Pem::File);
    let address = start(TlsSettings::new(certificate, key)).await;
    let connector = TlsConnector::from(Arc::new(old.client(&TLS13, None)));
    let name = ServerName::try_from("localhost").unwrap();
    let stream = TcpStream::connect(address).await.unwrap();
    let mut stream = connector.connect(name, stream).await.unwrap();
    let mut ask_again = async || {
        stream.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(b"hello") {
            assert_ne!(stream.read_buf(&mut answer).await.unwrap(), 0, "the connection has ended");
        }
    };
    ask_again().await;
    write(&new);
    assert!(ask(address, new.client(&TLS13, None)).await.is_ok());
    ask_again().await;
}

#[tokio::test]
async fn versions_and_cipher_suites_can_be_restricted() {
    let authority = Authority::new();
    let check = async |settings: TlsSettings, with_12: bool| {
        let address = start(settings).await;
        let asked = async |version| ask(address, authority.client(version, None)).await.is_ok();
        assert_eq!((asked(&TLS12).await, asked(&TLS13).await), (with_12, true));
    };
    let suites = |name: &str| vec![name.to_owned()];
    check(TlsSettings { is_tls13_required: true, ..authority.settings() }, false).await;
    // The certificates of this test have ECDSA keys, which the second suite cannot use.
    let ecdsa = suites("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256");
    check(TlsSettings { cipher_suites: ecdsa, ..authority.settings() }, true).await;
    let rsa = suites("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256");
    check(TlsSettings { cipher_suites: rsa, ..authority.settings() }, false).await;
}

#[tokio::test]
async fn a_client_without_tls_gets_an_http_error() {
    let address = start(Authority::new().settings()).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 400 ") && answer.contains("https://"), "{answer}");
}

#[test]
fn errors_name_the_file_and_the_reason() {
    let authority = Authority::new();
    let (certificate, key) = authority.sign();
    let text = |text: &str| Pem::Text(text.to_owned());
    let check = |settings: TlsSettings, expected: &str| {
        let error = Tls::open(settings).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    };
    let absent = Pem::File("/absent/server.crt".into());
    check(TlsSettings::new(absent, text(&key)), "/absent/server.crt: No such file");
    check(TlsSettings::new(text(&key), text(&key)), "has no certificate in PEM format");
    check(TlsSettings::new(text(&certificate), text("")), "has no unencrypted private key");
    let other_key = authority.sign().1;
    let error = Tls::open(TlsSettings::new(text(&certificate), text(&other_key))).unwrap_err();
    assert!(!error.to_string().contains("BEGIN"), "keys are not shown: {error}");
    let client_auth = ClientAuth::RequireAndVerify;
    check(TlsSettings { client_auth, ..authority.settings() }, "without a CA");
}
