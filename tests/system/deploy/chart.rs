//! The Helm chart: for each values file in `examples/`, Kubernetes knows all fields, everything
//! that an object refers to exists, and Skein accepts the configuration.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::support::harness::{Findings, binary, tests_dir};
use crate::support::tools;

/// The versions of Kubernetes whose schemas must accept the objects: the oldest that has all of
/// them, and a new one.
const KUBERNETES: [&str; 2] = ["1.25", "1.37"];

/// Kinds that operators add to Kubernetes. Their schemas come with the operators.
pub const OF_OPERATORS: [&str; 2] = ["ServiceMonitor", "PrometheusRule"];

/// Secrets and similar objects that users must create themselves, as the values files say.
const OF_USERS: [&str; 7] = [
    "skein-azure",
    "skein-s3",
    "skein-tls",
    "skein-gateway-tls",
    "skein-keys",
    "tempo-s3",
    "rules-of-bank",
];

const VALIDATE: &str = r#"
import json, sys, kubernetes_validate
for line in sys.stdin:
    version, item = json.loads(line)
    try:
        kubernetes_validate.validate(item, version, strict=True)
    except kubernetes_validate.ValidationError as error:
        print(f"{version} {item['kind']} {item['metadata']['name']}: {'.'.join(map(str, error.path))}: {error.message[:300]}")
"#;

pub fn folder() -> PathBuf {
    tests_dir().with_file_name("deploy/helm/skein")
}

/// Returns all objects that the chart makes of a values file.
pub fn render(helm: &Path, values: &Path) -> Vec<Value> {
    let mut command = Command::new(helm);
    command.args(["template", "skein"]).arg(folder()).args(["--namespace", "traces", "--values"]);
    let output = command.arg(values).output().unwrap();
    let problem = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {problem}", values.display());
    objects(&String::from_utf8(output.stdout).unwrap())
}

/// Returns the objects of a manifest.
pub fn objects(manifest: &str) -> Vec<Value> {
    let documents = serde_yaml_ng::Deserializer::from_str(manifest);
    let read = |document| <Value as serde::Deserialize>::deserialize(document).unwrap();
    documents.map(read).filter(|object| !object.is_null()).collect()
}

/// Returns the name and the values file of each example.
pub fn examples() -> Vec<(String, PathBuf)> {
    let files = std::fs::read_dir(folder().join("examples")).unwrap();
    let mut found: Vec<_> = files
        .map(|file| file.unwrap().path())
        .map(|path| (path.file_stem().unwrap().to_str().unwrap().to_owned(), path))
        .filter(|(name, _)| name != "prometheus-adapter")
        .collect();
    found.sort();
    assert!(found.len() >= 5, "{found:?}");
    found
}

pub fn of_kind<'a>(objects: &'a [Value], kind: &str) -> impl Iterator<Item = &'a Value> {
    objects.iter().filter(move |object| object["kind"] == kind)
}

pub fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap()
}

pub fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Returns the Deployments and StatefulSets.
pub fn workloads(objects: &[Value]) -> Vec<&Value> {
    of_kind(objects, "Deployment").chain(of_kind(objects, "StatefulSet")).collect()
}

/// Returns the workloads whose pods have all labels of `selector`.
pub fn selected<'a>(workloads: &[&'a Value], selector: &Value) -> Vec<&'a Value> {
    let wanted = selector.as_object().unwrap();
    assert!(!wanted.is_empty());
    let has_all = |workload: &&&Value| {
        let labels = &workload["spec"]["template"]["metadata"]["labels"];
        wanted.iter().all(|(key, value)| labels[key] == *value)
    };
    workloads.iter().filter(has_all).copied().collect()
}

fn ports(workload: &Value) -> BTreeSet<&str> {
    let containers = list(&workload["spec"]["template"]["spec"]["containers"]);
    containers
        .flat_map(|it| list(&it["ports"]))
        .map(|port| port["name"].as_str().unwrap())
        .collect()
}

/// Checks that what the objects refer to exists.
pub fn check_references(objects: &[Value], findings: &mut Findings) {
    let workloads = workloads(objects);
    for service in of_kind(objects, "Service") {
        let found = selected(&workloads, &service["spec"]["selector"]);
        findings
            .holds(&format!("service {}", name(service)), !found.is_empty(), || "no pods".into());
        for port in list(&service["spec"]["ports"]) {
            let target = port["targetPort"].as_str().unwrap();
            // The service for Prometheus selects all pods, also those of the gateway, which lack
            // this port.
            let has_port = found.iter().any(|workload| ports(workload).contains(target));
            findings.holds(&format!("port {target} of {}", name(service)), has_port, String::new);
        }
    }
    for budget in of_kind(objects, "PodDisruptionBudget") {
        let found = selected(&workloads, &budget["spec"]["selector"]["matchLabels"]);
        findings.equal(&format!("workloads of budget {}", name(budget)), 1, found.len());
    }
    for scaler in of_kind(objects, "HorizontalPodAutoscaler") {
        let target = &scaler["spec"]["scaleTargetRef"];
        let found = workloads
            .iter()
            .find(|it| it["kind"] == target["kind"] && it["metadata"]["name"] == target["name"]);
        findings.holds(&format!("target of scaler {}", name(scaler)), found.is_some(), || {
            target.to_string()
        });
        // The autoscaler decides the number of pods. A number in the workload would work against
        // it.
        let replicas = found.map_or(&Value::Null, |it| &it["spec"]["replicas"]);
        findings.equal(&format!("replicas of {}", name(scaler)), &Value::Null, replicas);
        // Utilization is a share of the request. A limit alone serves as the request.
        let resources =
            found.map_or(
                &Value::Null,
                |it| &it["spec"]["template"]["spec"]["containers"][0]["resources"],
            );
        let metrics = list(&scaler["spec"]["metrics"]);
        for resource in metrics.filter_map(|metric| metric["resource"]["name"].as_str()) {
            let is_set = ["requests", "limits"].iter().any(|it| !resources[it][resource].is_null());
            findings.holds(&format!("request of {}", name(scaler)), is_set, || resource.into());
        }
    }
    for policy in of_kind(objects, "NetworkPolicy") {
        let found = selected(&workloads, &policy["spec"]["podSelector"]["matchLabels"]);
        let open = list(&policy["spec"]["ingress"]).flat_map(|rule| list(&rule["ports"]));
        for port in open.map(|port| port["port"].as_str().unwrap()) {
            let has_port = found.iter().any(|workload| ports(workload).contains(port));
            findings.holds(&format!("port {port} of {}", name(policy)), has_port, String::new);
        }
    }
    let rules = || of_kind(objects, "NetworkPolicy").flat_map(|it| list(&it["spec"]["ingress"]));
    for service in of_kind(objects, "Service").filter(|it| it["spec"]["type"] == "LoadBalancer") {
        for port in list(&service["spec"]["ports"]) {
            let opens = |rule: &Value| {
                let mut ports = list(&rule["ports"]);
                rule["from"].is_null() && ports.any(|it| it["port"] == port["targetPort"])
            };
            let what = format!("port {} of {} from outside", port["name"], name(service));
            findings.holds(&what, rules().any(opens), || "closed".into());
        }
    }
    let have = |kind: &str, wanted: &Value| {
        let made = |object: &Value| object["kind"] == kind && object["metadata"]["name"] == *wanted;
        objects.iter().any(made) || OF_USERS.iter().any(|name| wanted == name)
    };
    for workload in &workloads {
        let spec = &workload["spec"]["template"]["spec"];
        findings.holds(name(workload), have("ServiceAccount", &spec["serviceAccountName"]), || {
            "no account".into()
        });
        let claims =
            list(&workload["spec"]["volumeClaimTemplates"]).map(|claim| &claim["metadata"]["name"]);
        let volumes: Vec<&Value> =
            list(&spec["volumes"]).map(|volume| &volume["name"]).chain(claims).collect();
        for volume in list(&spec["volumes"]) {
            let (config, secret) = (&volume["configMap"]["name"], &volume["secret"]["secretName"]);
            let exists = (config.is_null() || have("ConfigMap", config))
                && (volume["secret"].is_null() || have("Secret", secret));
            findings.holds(&format!("volume of {}", name(workload)), exists, || volume.to_string());
        }
        for container in list(&spec["containers"]) {
            let what = |what: &str| format!("{what} of {}", name(workload));
            for mount in list(&container["volumeMounts"]) {
                findings
                    .holds(&what("mount"), volumes.contains(&&mount["name"]), || mount.to_string());
            }
            let requests =
                ["startupProbe", "readinessProbe", "livenessProbe"].map(|probe| &container[probe]);
            for request in requests.into_iter().chain([&container["lifecycle"]["preStop"]]) {
                let Some(port) = request["httpGet"]["port"].as_str() else { continue };
                findings.holds(&what("probe"), ports(workload).contains(port), || port.to_owned());
            }
            let security = &container["securityContext"];
            findings.equal(
                &what("read-only root"),
                &Value::Bool(true),
                &security["readOnlyRootFilesystem"],
            );
            findings.equal(
                &what("privileges"),
                &Value::Bool(false),
                &security["allowPrivilegeEscalation"],
            );
            findings.equal(
                &what("non-root"),
                &Value::Bool(true),
                &spec["securityContext"]["runAsNonRoot"],
            );
            findings.equal(
                &what("capabilities"),
                "[\"ALL\"]".into(),
                security["capabilities"]["drop"].to_string(),
            );
        }
    }
}

/// Checks that Skein accepts the configuration, without a warning of something that it does not do.
pub fn check_configuration(objects: &[Value], findings: &mut Findings) {
    let folder = tempfile::tempdir().unwrap();
    let file = |object: &str, key: &str| {
        let found =
            objects.iter().find(|it| name(it).ends_with(object) && !it[key].is_null()).unwrap();
        found[key].as_object().unwrap().values().next().unwrap().as_str().unwrap().to_owned()
    };
    let runtime = folder.path().join("overrides.yaml");
    std::fs::write(&runtime, file("-runtime", "data")).unwrap();
    let is_secret = of_kind(objects, "Secret").any(|secret| name(secret).ends_with("-config"));
    let config = file("-config", if is_secret { "stringData" } else { "data" });
    let config = config.replace("/runtime-config/overrides.yaml", runtime.to_str().unwrap());
    // The certificates in the configuration need not exist: `-config.verify` does not read them.
    let path = folder.path().join("tempo.yaml");
    std::fs::write(&path, config).unwrap();
    // Each pod with its own arguments.
    for workload in workloads(objects) {
        let container = &workload["spec"]["template"]["spec"]["containers"][0];
        let Some(arguments) = container["args"].as_array() else { continue };
        let arguments = arguments.iter().map(|argument| {
            let argument = argument.as_str().unwrap().replace("$(POD_IP)", "10.0.0.1");
            argument.replace("/conf/tempo.yaml", path.to_str().unwrap())
        });
        let mut command = Command::new(binary());
        command.args(arguments).arg("-config.verify");
        command.env("S3_ACCESS_KEY", "key").env("S3_SECRET_KEY", "secret");
        let output = command.output().unwrap();
        let what = format!("configuration of {}", name(workload));
        findings.holds(&what, output.status.success(), || format!("{output:?}"));
    }
}

#[test]
fn the_chart_is_valid_for_every_example() {
    let helm = tools::program("helm");
    let python = tools::python_with("deploy.pip");
    let mut findings = Findings::new();
    let mut lines = String::new();
    for (example, values) in examples() {
        findings.within(example);
        let objects = render(&helm, &values);
        check_references(&objects, &mut findings);
        check_configuration(&objects, &mut findings);
        let known =
            objects.iter().filter(|it| !OF_OPERATORS.iter().any(|kind| it["kind"] == *kind));
        for object in known {
            for version in KUBERNETES {
                lines += &format!("{}\n", serde_json::json!([version, object]));
            }
        }
    }
    findings.within("schemas of Kubernetes");
    let told = tools::run_with_input(Command::new(python).args(["-c", VALIDATE]), lines.as_bytes());
    findings.equal("objects that are not valid", "", told.trim());
    findings.finish();
}

#[test]
fn a_pod_without_a_volume_flushes_on_sigterm_whatever_its_lifecycle() {
    let values = tempfile::NamedTempFile::new().unwrap();
    let text = "deploymentMode: SingleBinary
storage: {trace: {backend: s3, s3: {bucket: traces}}}
singleBinary: {persistence: {enabled: false}, lifecycle: {preStop: {sleep: {seconds: 5}}}}";
    std::fs::write(&values, text).unwrap();
    let objects = render(&tools::program("helm"), values.path());
    let container = &workloads(&objects)[0]["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(container["lifecycle"]["preStop"]["sleep"]["seconds"], 5);
    assert!(list(&container["args"]).any(|it| it == "-ingester.flush_all_on_shutdown=true"));
    let mut findings = Findings::new();
    check_configuration(&objects, &mut findings);
    findings.finish();
}

#[test]
fn the_migration_guide_verifies_the_values_of_both_tempo_charts() {
    let guide = tests_dir().with_file_name("docs/guides/migrate-kubernetes.md");
    let (guide, helm) = (std::fs::read_to_string(guide).unwrap(), tools::program("helm"));
    let mut blocks = guide.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    let commands = blocks.find(|block| block.contains("-config.verify")).unwrap();
    let template = format!("{} template tempo {}", helm.display(), folder().display());
    for chart in ["tempo", "tempo-distributed"] {
        let dir = tempfile::tempdir().unwrap();
        let bucket = "storage: {trace: {backend: s3, s3: {bucket: traces}}}";
        let values = if chart == "tempo" { format!("tempo: {{{bucket}}}") } else { bucket.into() };
        std::fs::write(dir.path().join("tempo-values.yaml"), values).unwrap();
        std::fs::write(dir.path().join("skein-values.yaml"), format!("valuesOf: {chart}")).unwrap();
        let places = [("helm template tempo deploy/helm/skein", template.as_str())];
        let printed = super::runbook::type_in(dir.path(), commands, &places);
        assert!(printed.contains("the settings are valid"), "{chart}: {printed}");
    }
}

#[test]
fn the_migration_guide_names_the_container_that_replaces_tempo() {
    let guide = tests_dir().with_file_name("docs/guides/migrate-kubernetes.md");
    let guide = std::fs::read_to_string(guide).unwrap();
    let objects = render(&tools::program("helm"), &folder().join("examples/tempo.yaml"));
    let container = &workloads(&objects)[0]["spec"]["template"]["spec"]["containers"][0];
    let name = container["name"].as_str().unwrap();
    let advice = format!(r#"change `container="tempo"` to `container="{name}"`"#);
    assert!(guide.contains(&advice), "{advice}");
}
