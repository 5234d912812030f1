//! The chart against a real API server of Kubernetes, which checks more than its schemas say. There
//! is no kubelet, so the pods run as processes of this machine.

use std::{
    net::TcpListener,
    path::{Path, PathBuf},
    process::Command,
};

use reqwest::Method;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    chart,
    pods::{Pods, Secrets},
    rewrite,
};
use crate::{
    operations::{access::clients, tls::Authority},
    support::{
        harness::{self, PATIENCE, TIMER_SPEEDUP, until, wait},
        ports::free_port,
        tools::{self, Helper},
    },
};

/// An API server with its database. Both use only the loopback address.
struct Kubernetes {
    server: Helper,
    _etcd: Helper,
    token: String,
    http: reqwest::Client,
    helm: PathBuf,
    dir: TempDir,
}

impl Kubernetes {
    fn start() -> Result<Self, String> {
        let helm = tools::program("helm");
        let etcd = Helper::start(|port, dir| {
            let clients = format!("http://127.0.0.1:{port}");
            let peers = format!("http://127.0.0.1:{}", free_port());
            let mut command = Command::new(tools::program("etcd"));
            command.env_clear().current_dir(dir).arg("--unsafe-no-fsync");
            command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
            command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
            command.arg(format!("--initial-cluster=default={peers}"));
            command
        })?;

        let (dir, authority) = (TempDir::new().unwrap(), Authority::new());
        let token = format!("{:x}", rand::random::<u128>());
        let write = |name: &str, text: String| std::fs::write(dir.path().join(name), text).unwrap();
        let (certificate, key) = authority.sign_for(&["127.0.0.1".to_owned()]);
        write("tls.crt", certificate);
        write("tls.key", key);
        write("ca.crt", authority.certificate());
        write("tokens.csv", format!("{token},admin,1,system:masters\n"));
        let server = Helper::start(|port, _| {
            let mut command = Command::new(tools::program("kube-apiserver"));
            command.env_clear().current_dir(dir.path());
            command.arg(format!("--secure-port={port}"));
            command.arg(format!("--etcd-servers=http://{}", etcd.address));
            command.args([
                "--bind-address=127.0.0.1",
                "--advertise-address=127.0.0.1",
                // A loopback address cannot be the endpoint of a service.
                "--endpoint-reconciler-type=none",
                "--tls-cert-file=tls.crt",
                "--tls-private-key-file=tls.key",
                "--token-auth-file=tokens.csv",
                "--service-account-issuer=https://127.0.0.1",
                "--service-account-key-file=tls.crt",
                "--service-account-signing-key-file=tls.key",
            ]);
            command
        })?;
        let url = format!("https://{}", server.address);
        let config = json!({
            "clusters": [{ "name": "test", "cluster": { "server": url, "certificate-authority": "ca.crt" } }],
            "users": [{ "name": "test", "user": { "token": token } }],
            "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "test" } }],
            "current-context": "test",
        });
        write("config", config.to_string());
        let http = clients(Some(&authority.certificate())).0;
        let kubernetes = Self { server, _etcd: etcd, token, http, helm, dir };
        until("the API server to be ready", PATIENCE, || kubernetes.get("/readyz").is_ok());
        Ok(kubernetes)
    }

    fn request(&self, method: Method, path: &str, body: String) -> Result<String, String> {
        let request = self.http.request(method, format!("https://{}{path}", self.server.address));
        let request = request.bearer_auth(&self.token).header("Content-Type", "application/json");
        wait(async {
            let answer = request.body(body).send().await.map_err(|error| error.to_string())?;
            let is_success = answer.status().is_success();
            let text = answer.text().await.map_err(|error| error.to_string())?;
            if is_success { Ok(text) } else { Err(text) }
        })
    }

    fn get(&self, path: &str) -> Result<String, String> {
        self.request(Method::GET, path, String::new())
    }

    fn object(&self, path: &str) -> Value {
        serde_json::from_str(&self.get(path).unwrap()).unwrap()
    }

    /// Defines a kind of the Prometheus Operator, with any fields.
    fn define(&self, kind: &str) {
        let (group, plural) = ("monitoring.coreos.com", format!("{}s", kind.to_lowercase()));
        let schema = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
        let definition = json!({
            "metadata": { "name": format!("{plural}.{group}") },
            "spec": {
                "group": group,
                "scope": "Namespaced",
                "names": { "kind": kind, "plural": plural },
                "versions": [{ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": schema } }],
            },
        });
        let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
        self.request(Method::POST, path, definition.to_string()).unwrap();
        until(&format!("the kind {kind}"), PATIENCE, || {
            self.get(&format!("/apis/{group}/v1")).is_ok_and(|kinds| kinds.contains(kind))
        });
    }

    /// Installs or upgrades a release, in a namespace of the same name.
    fn install(&self, release: &str, chart: &Path, values: &Path) -> Result<(), String> {
        let mut command = Command::new(&self.helm);
        // Variables of the user could lead Helm to another cluster.
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("HOME", self.dir.path()).env("KUBECONFIG", self.dir.path().join("config"));
        command.args([
            "upgrade",
            "--install",
            "--create-namespace",
            "--namespace",
            release,
            release,
        ]);
        let output = command.arg(chart).arg("--values").arg(values).output().unwrap();
        let problem = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.success() { Ok(()) } else { Err(problem) }
    }
}

/// Objects with the names and selectors that a release `tempo` of the chart `tempo` has.
const OF_TEMPO: &str = "
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: tempo }
spec:
  selector: { matchLabels: { app.kubernetes.io/name: tempo } }
  template:
    metadata: { labels: { app.kubernetes.io/name: tempo } }
    spec: { containers: [{ name: tempo, image: tempo }] }
---
apiVersion: v1
kind: Service
metadata: { name: tempo }
spec:
  selector: { app.kubernetes.io/name: tempo }
  ports: [{ name: queries, port: 3200 }, { name: packets, port: 6831, protocol: UDP }]
";

/// Follows the steps of `docs/guides/migrate-kubernetes.md`.
fn replace_tempo(kubernetes: &Kubernetes, values: &Path) {
    let old = kubernetes.dir.path().join("tempo");
    std::fs::create_dir_all(old.join("templates")).unwrap();
    std::fs::write(old.join("Chart.yaml"), "{apiVersion: v2, name: tempo, version: 1.0.0}")
        .unwrap();
    std::fs::write(old.join("templates/all.yaml"), OF_TEMPO).unwrap();
    kubernetes.install("tempo", &old, values).unwrap();
    let service = || kubernetes.object("/api/v1/namespaces/tempo/services/tempo")["spec"].take();
    let before = service();

    let refusal = kubernetes.install("tempo", &chart::folder(), values).unwrap_err();
    assert!(refusal.contains("delete the old workloads first"), "{refusal}");
    assert_eq!(service(), before);

    let workload = "/apis/apps/v1/namespaces/tempo/statefulsets/tempo";
    kubernetes.request(Method::DELETE, workload, String::new()).unwrap();
    kubernetes.install("tempo", &chart::folder(), values).unwrap();
    assert_eq!(service()["clusterIP"], before["clusterIP"]);
    assert_eq!(service()["selector"]["app.kubernetes.io/name"], "skein");
    let workload = kubernetes.object(workload);
    assert_eq!(workload["spec"]["volumeClaimTemplates"][0]["metadata"]["name"], "storage");
}

/// Follows the steps of `docs/guides/tls.md` in the release of an example, and tries to skip them.
fn change_tls(kubernetes: &Kubernetes) {
    let release = "simple-scalable";
    let example = std::fs::read(chart::folder().join("examples/simple-scalable.yaml")).unwrap();
    let upgrade = |tls: Value| {
        let mut values: Value = serde_yaml_ng::from_slice(&example).unwrap();
        values["tls"] = tls;
        let file = kubernetes.dir.path().join("values.yaml");
        std::fs::write(&file, values.to_string()).unwrap();
        kubernetes.install(release, &chart::folder(), &file)
    };
    let to = |secret: &str, mode: &str| upgrade(json!({ "existingSecret": secret, "mode": mode }));
    let refused = |upgraded: Result<(), String>, expected: &str| {
        let refusal = upgraded.unwrap_err();
        assert!(refusal.contains(expected), "{refusal}");
    };
    for (name, authorities, certificate) in
        [("old", "a", "a"), ("both", "a b", "a"), ("new", "a b", "b")]
    {
        let files = json!({ "ca.crt": authorities, "tls.crt": certificate });
        let secret = json!({ "metadata": { "name": name }, "stringData": files }).to_string();
        let path = format!("/api/v1/namespaces/{release}/secrets");
        kubernetes.request(Method::POST, &path, secret).unwrap();
    }
    let config = || {
        let path = format!("/api/v1/namespaces/{release}/configmaps/{release}-skein-config");
        let text = kubernetes.object(&path)["data"]["tempo.yaml"].as_str().unwrap().to_owned();
        ["tls_allow_plaintext: true", "tls_enabled: true"].map(|key| text.contains(key))
    };
    refused(to("old", "require"), "tls.mode=allow, then tls.mode=prefer, then tls.mode=require");
    for (mode, expected) in
        [("allow", [true, false]), ("prefer", [true, true]), ("require", [false, true])]
    {
        to("old", mode).unwrap();
        assert_eq!(config(), expected, "{mode}");
    }
    refused(to("", "require"), "tls.mode=prefer, then tls.mode=allow, then no tls.existingSecret");
    refused(to("new", "require"), "both CAs in ca.crt");
    to("both", "require").unwrap();
    to("new", "require").unwrap();

    let path = format!("/apis/apps/v1/namespaces/{release}/deployments/{release}-skein-write");
    let mut workload = kubernetes.object(&path);
    workload["status"] = json!({ "replicas": 3, "updatedReplicas": 1 });
    kubernetes.request(Method::PUT, &format!("{path}/status"), workload.to_string()).unwrap();
    refused(to("new", "prefer"), "Wait for its rollout");
    upgrade(json!({ "skipUpgradeCheck": true })).unwrap();
}

#[test]
fn kubernetes_installs_every_example() {
    let kubernetes = tools::required(Kubernetes::start());
    for kind in chart::OF_OPERATORS {
        kubernetes.define(kind);
    }
    for (example, values) in chart::examples() {
        if example == "tempo" {
            replace_tempo(&kubernetes, &values);
        } else {
            assert_eq!(
                kubernetes.install(&example, &chart::folder(), &values),
                Ok(()),
                "{example}"
            );
        }
    }

    change_tls(&kubernetes);

    // An installed Skein keeps its pod and its volume if it gets values of the other chart.
    let upgrade = |release: &str, text: &str| {
        let values = kubernetes.dir.path().join("values.yaml");
        std::fs::write(&values, text).unwrap();
        kubernetes.install(release, &chart::folder(), &values)
    };
    upgrade("single", "{persistence: {size: 20Gi}, global: {storageClass: fast}}").unwrap();
    let workload = "/apis/apps/v1/namespaces/single/statefulsets/single-skein-single-binary";
    kubernetes.get(workload).unwrap();
    upgrade("tempo", "singleBinary: {persistence: {enabled: true, size: 30Gi}}").unwrap();
    kubernetes.get("/apis/apps/v1/namespaces/tempo/statefulsets/tempo").unwrap();

    // An upgrade that Kubernetes would refuse changes nothing.
    let config = || kubernetes.object("/api/v1/namespaces/single/configmaps/single-skein-config");
    let before = config();
    let refusal = upgrade("single", "{persistence: {size: 1Gi}, multitenancyEnabled: true}");
    assert!(refusal.unwrap_err().contains(r#"Set persistence to {"enabled":true,"size":"20Gi"}"#));
    assert_eq!(config(), before);
}

#[test]
fn the_pods_of_every_example_become_ready() {
    let (helm, nginx) = (tools::program("helm"), tools::required(rewrite::nginx_version()));
    let (dir, http) = (TempDir::new().unwrap(), clients(None).0);
    let prometheus = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut started = Vec::new();
    // The test of the gateway starts `secured`, with its certificates and keys.
    for (example, file) in chart::examples().into_iter().filter(|(name, _)| name != "secured") {
        let address = prometheus.local_addr().unwrap().to_string();
        let text = std::fs::read_to_string(file).unwrap();
        let text = text.replace("prometheus.monitoring:9090", &address);
        let mut values: Value = serde_yaml_ng::from_str(&text).unwrap();
        // All addresses are numeric here, so the name server is never asked.
        harness::merge(
            &mut values,
            json!({ "gateway": { "nginxConfig": { "resolver": "127.0.0.1" } } }),
        );
        let file = dir.path().join("values.yaml");
        std::fs::write(&file, values.to_string()).unwrap();
        let objects = chart::render(&helm, &file);
        let folder = dir.path().join(&example);
        let settings = json!({
            "storage": { "trace": { "backend": "local", "s3": null, "azure": null, "local": { "path": folder } } },
            "cluster": { "timer_speedup": TIMER_SPEEDUP },
        });
        let pods = Pods::start(&objects, &rewrite::network(), &Secrets::new(), &settings, nginx);
        started.push((example, objects, pods));
    }
    for (example, objects, mut pods) in started {
        for workload in chart::workloads(&objects) {
            let container = &workload["spec"]["template"]["spec"]["containers"][0];
            let probe = &container["readinessProbe"]["httpGet"];
            let port = chart::list(&container["ports"]).find(|it| it["name"] == probe["port"]);
            let (port, path) = (&port.unwrap()["containerPort"], probe["path"].as_str().unwrap());
            let url = format!("http://{}:{port}{path}", pods.addresses[chart::name(workload)]);
            until(&format!("{} of {example} to be ready", chart::name(workload)), PATIENCE, || {
                pods.check();
                wait(async { http.get(&url).send().await }).is_ok_and(|it| it.status() == 200)
            });
        }
    }
}
