//! How the command line and the Python package reach servers that ask for certificates and
//! credentials.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use serde_json::json;

use crate::clients::cli::{stderr, stdout};
use crate::operations::tls::Authority;
use crate::support::harness::{self, PATIENCE, Server, nothing_is_cut, tests_dir, until};
use crate::support::tools;

/// Writes a certificate that signs itself and is marked as that of an authority, as
/// `openssl req -x509` makes them.
fn write_self_signed(folder: &Path) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    std::fs::write(folder.join("own.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(folder.join("own.key"), key.serialize_pem()).unwrap();
}

fn run(arguments: &[&str], variables: &[(&str, &Path)]) -> Output {
    let mut command = Command::new(harness::binary());
    command.args(arguments).envs(variables.iter().copied()).stdin(Stdio::null());
    for name in ["SKEIN_URL", "SKEIN_CA", "SKEIN_CERT", "SKEIN_CERT_KEY"] {
        if variables.iter().all(|(variable, _)| *variable != name) {
            command.env_remove(name);
        }
    }
    command.output().unwrap()
}

#[track_caller]
fn succeed(arguments: &[&str], variables: &[(&str, &Path)]) -> String {
    let output = run(arguments, variables);
    assert!(output.status.success(), "{arguments:?}: {}", stderr(&output));
    stdout(&output)
}

#[track_caller]
fn fail(arguments: &[&str], variables: &[(&str, &Path)], part: &str) {
    let output = run(arguments, variables);
    assert!(!output.status.success(), "{arguments:?}: {}", stdout(&output));
    assert!(stderr(&output).contains(part), "{part}: {}", stderr(&output));
}

/// Starts a server that answers one request with `status`. Returns its address, and the request as
/// soon as it arrives.
fn one_answer(status: &'static str) -> (String, std::thread::JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let answering = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut asked = Vec::new();
        while !asked.windows(4).any(|bytes| bytes == b"\r\n\r\n") {
            let mut bytes = [0; 4096];
            let read = stream.read(&mut bytes).unwrap();
            asked.extend(&bytes[..read]);
        }
        write!(stream, "HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
            .unwrap();
        String::from_utf8_lossy(&asked).to_lowercase()
    });
    (url, answering)
}

#[test]
fn credentials_are_sent_and_their_absence_is_explained() {
    let check =
        |arguments: &[&str], variables: &[(&str, &Path)], header: Option<&str>, hint: bool| {
            let (url, answering) = one_answer("401 Unauthorized");
            let output = run(&[&["query", "{ }", "--url", &url], arguments].concat(), variables);
            let asked = answering.join().unwrap();
            match header {
                Some(header) => assert!(asked.contains(&header.to_lowercase()), "{asked}"),
                None => assert!(!asked.contains("authorization"), "{asked}"),
            }
            assert_eq!(
                stderr(&output).contains("set SKEIN_KEY to your API key"),
                hint,
                "{}",
                stderr(&output)
            );
        };
    check(&[], &[], None, true);
    check(&["--token", "abc"], &[], Some("authorization: Bearer abc"), false);
    check(&[], &[("SKEIN_KEY", Path::new("abc"))], Some("authorization: Bearer abc"), false);
    // The example of RFC 7617. The command line takes precedence over the environment.
    let basic = Some("authorization: Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==");
    check(&["--user", "Aladdin:open sesame"], &[("SKEIN_TOKEN", Path::new("abc"))], basic, false);
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn clients_speak_tls() {
        let (authority, folder) = (Authority::new(), tempfile::tempdir().unwrap());
        authority.write(folder.path());
        write_self_signed(folder.path());
        let file = |name: &str| -> PathBuf { folder.path().join(name) };
        let (certificate, key) = authority.sign();
        std::fs::write(file("me.pem"), certificate + &key).unwrap();
        let tls = json!({ "cert_file": file("server.crt"), "key_file": file("server.key") });
        let mut settings = nothing_is_cut();
        harness::merge(
            &mut settings,
            json!({
                "multitenancy_enabled": false,
                "server": {
                    "http_tls_config": { "cert_file": file("own.crt"), "key_file": file("own.key") },
                    "grpc_tls_config": {
                        "cert_file": file("server.crt"), "key_file": file("server.key"),
                        "client_ca_file": file("ca.crt"), "client_auth_type": "RequireAndVerifyClientCert",
                    },
                },
                "distributor": { "receivers": { "otlp": { "protocols": { "grpc": { "tls": tls } } } } },
            }),
        );
        let server = Server::start(settings);
        let addresses = server.client().addresses;
        let (own, ca, me) = (file("own.crt"), file("ca.crt"), file("me.pem"));
        let [own_text, ca_text] = [&own, &ca].map(|path| path.to_str().unwrap());

        // Spans over gRPC.
        let genai = tests_dir().join("data/genai.otlp.zst");
        let genai = genai.to_str().unwrap();
        let otlp = format!("grpcs://{}", addresses.otlp_grpc);
        fail(
            &["load", genai, "--url", &otlp],
            &[],
            "signed the server certificate with --ca FILE or SKEIN_CA",
        );
        assert!(
            succeed(&["load", genai, "--url", &otlp, "--ca", ca_text], &[]).contains("47 spans")
        );

        // Queries. If a certificate has signed itself, `--ca` can name the certificate itself.
        let url = format!("https://{}", addresses.http);
        let count = ["sql", "SELECT count(*) AS n FROM spans", "--format", "csv", "--url"];
        let ask = |url: &str| [count.as_slice(), &[url]].concat().join("\n");
        let (secure, plain, other) = (
            ask(&url),
            ask(&format!("http://{}", addresses.http)),
            ask(&format!("https://{}", addresses.otlp_http)),
        );
        let [secure, plain, other] =
            [&secure, &plain, &other].map(|words| words.lines().collect::<Vec<_>>());
        fail(&secure, &[], "certificate, specify it with --ca FILE or SKEIN_CA");
        fail(&secure, &[], "it is self-signed");
        fail(&secure, &[("SSL_CERT_FILE", &ca)], "it is self-signed");
        fail(&plain, &[], "this port requires TLS; use https://");
        fail(&other, &[], "does not appear to use TLS");
        // If a client speaks TLS to a port without TLS, most clients only report an unreadable answer.
        // So the server logs the reason.
        until("the reason in the log", PATIENCE, || {
            server.log().contains("its URL must begin with http://, not https://")
        });
        assert_eq!(succeed(&[secure.as_slice(), &["--ca", own_text]].concat(), &[]), "n\n47\n");
        assert_eq!(succeed(&secure, &[("SKEIN_CA", &own)]), "n\n47\n");
        assert_eq!(succeed(&secure, &[("SSL_CERT_FILE", &own)]), "n\n47\n");
        let health = format!("-health.url={url}/ready");
        assert!(succeed(&["-health", &health], &[("SKEIN_CA", &own)]).contains("is ready"));

        // If `-health` gets the settings of the server, it trusts the certificate in them.
        let settings = format!(
            "server:\n  http_listen_port: {}\n  http_tls_config: {{ cert_file: {own_text}, key_file: {} }}\n",
            addresses.http.port(),
            file("own.key").display()
        );
        std::fs::write(file("skein.yaml"), settings).unwrap();
        let of_file = format!("-config.file={}", file("skein.yaml").display());
        assert!(succeed(&["-health", &of_file], &[]).contains("is ready"));

        // The port of gRPC answers HTTP too, and asks for a certificate.
        let known = ask(&format!("https://{}", addresses.grpc));
        let known: Vec<&str> = known.lines().collect();
        fail(&known, &[("SKEIN_CA", &ca)], "specify one with --cert");
        assert_eq!(succeed(&known, &[("SKEIN_CA", &ca), ("SKEIN_CERT", &me)]), "n\n47\n");

        // Python.
        let python = tools::python();
        let program = "
import sys, skein
url, flight, own, ca, me = sys.argv[1:]
count = 'SELECT count(*) AS n FROM spans'
assert skein.connect(url, ca=own).sql(count)['n'].to_pylist() == [47]
assert skein.connect(flight, ca=ca, cert=me).sql(count)['n'].to_pylist() == [47]
for server in url, flight:
    try:
        skein.connect(server).sql(count)
    except skein.Unavailable as problem:
        assert 'SKEIN_CA specifies the CA' in str(problem), problem
    else:
        sys.exit('an unknown authority was trusted')
";
        let output = Command::new(python)
            .args(["-c", program, &url, &format!("grpcs://{}", addresses.grpc)])
            .args([&own, &ca, &me])
            .env("PYTHONPATH", tests_dir().with_file_name("notebooks"))
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", stderr(&output));
    }
}
