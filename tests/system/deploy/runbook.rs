//! The commands of the runbooks and of the guides for operators, typed as they stand there.

use std::{path::Path, process::Command, sync::Arc};

use serde_json::json;

use crate::{
    clients::cli,
    operations::tls::Authority,
    storage::formats,
    support::{
        harness::{
            PATIENCE, Server, Transport, binary, merge, nothing_is_cut, tests_dir, until, wait,
        },
        tools,
    },
};

/// Returns the blocks of commands in a section of a page in `docs`.
pub fn commands_of<const N: usize>(page: &str, section: &str) -> [String; N] {
    let text = std::fs::read_to_string(tests_dir().with_file_name("docs").join(page)).unwrap();
    let (_, text) = text.split_once(&format!("\n## {section}\n")).unwrap();
    let text = text.split("\n## ").next().unwrap();
    let blocks = text.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    blocks.map(str::to_owned).collect::<Vec<_>>().try_into().unwrap()
}

/// Runs commands in `folder`, and returns what they print. `places` has pairs of an address or path
/// in the commands and its replacement in this test. `systemctl` does nothing, because the test
/// starts and stops the server itself.
pub fn type_in(folder: &Path, commands: &str, places: &[(&str, &str)]) -> String {
    let adapted = places.iter().fold(commands.to_owned(), |text, (from, to)| {
        assert!(text.contains(from), "{from} is not in {commands}");
        text.replace(from, to)
    });
    let begin = format!(
        "set -e\nsystemctl() {{ :; }}\nsudo() {{ [ \"$1\" != -u ] || shift 2; \"$@\"; }}\nskein() {{ '{}' \"$@\"; }}\n",
        binary().display()
    );
    let mut command = Command::new("bash");
    tools::run_with_input(command.current_dir(folder).args(["-c", &(begin + &adapted)]), b"")
}

/// Returns how many spans of a dataset a search finds.
fn count(server: &Server, dataset: &str) -> u64 {
    let found = wait(server.client().search(dataset, "{ }", (1, 4_000_000_000), 1)).json();
    let traces = found["traces"].as_array().into_iter().flatten();
    traces.map(|trace| trace["spanSets"][0]["matched"].as_u64().unwrap()).sum()
}

/// The configuration file in the commands of `docs/guides/backup.md`.
const CONFIG: &str = "/etc/skein/skein.yaml";

/// Writes a configuration file with this `storage.trace` into `folder`, and returns its path.
fn write_config(folder: &Path, trace: serde_json::Value) -> String {
    let path = folder.join("restore.yaml");
    let settings = json!({ "multitenancy_enabled": true, "storage": { "trace": trace } });
    std::fs::write(&path, settings.to_string()).unwrap();
    path.to_str().unwrap().to_owned()
}

#[test]
fn a_backup_brings_back_the_spans_of_a_lost_disk() {
    tools::require(&["curl", "rsync"]);
    let mut server = Server::start(nothing_is_cut());
    let (folder, backup) =
        (server.blocks().parent().unwrap().to_owned(), tempfile::tempdir().unwrap());
    let config = write_config(&folder, json!({ "local": { "path": server.blocks() } }));
    let [flush, copy, _] = commands_of("guides/backup.md", "Take a backup");
    let [restore, _, _] = commands_of("guides/backup.md", "Restore a backup");
    let [one_block] = commands_of("runbooks/corruption.md", "Repair corrupt data");
    let [data, backup] = [folder.as_path(), backup.path()].map(|folder| folder.to_str().unwrap());
    // In the second round, the backup exists already, and the command only brings it up to date.
    for dataset in ["genai", "nodedb"] {
        server.client().load(Transport::HttpProtobuf, dataset);
        let url = format!("http://{}", server.client().addresses.http);
        type_in(&folder, &flush, &[("http://localhost:3200", &url)]);
        type_in(&folder, &copy, &[("/var/lib/skein", data), ("/backup", backup)]);
    }
    let counts = |server: &Server| ["genai", "nodedb"].map(|dataset| count(server, dataset));
    let before = counts(&server);
    assert!(before.iter().all(|spans| *spans > 0), "{before:?}");

    server.stop();
    std::fs::remove_dir_all(server.blocks()).unwrap();
    std::fs::remove_dir_all(server.wal()).unwrap();
    // A service manager may start the server on the empty disk before the backup is restored.
    server.restart();
    let places = [("/backup", backup), (CONFIG, config.as_str())];
    type_in(&folder, &restore, &places);
    server.client().run_indexing();
    assert_eq!(counts(&server), before);

    // One block is corrupt. The file keeps its size and time, as on a bad disk.
    server.stop();
    let file = formats::block_files(&server.blocks().join("genai"), "data.parquet").remove(0);
    let modified = file.metadata().unwrap().modified().unwrap();
    std::fs::write(&file, vec![0; file.metadata().unwrap().len() as usize]).unwrap();
    std::fs::File::options().write(true).open(&file).unwrap().set_modified(modified).unwrap();
    server.restart();
    assert_eq!(wait(server.client().search("genai", "{ }", (1, 4_000_000_000), 1)).status, 500);
    let block = file.parent().unwrap().file_name().unwrap().to_str().unwrap();
    let places = [&places[..], &[("TENANT", "genai"), ("BLOCK", block)]].concat();
    assert!(type_in(&folder, &one_block, &places).contains("repaired"));
    server.client().run_indexing();
    assert_eq!(counts(&server), before);
}

/// Runs a stopped server with a retention that is too short, until it has no spans of `genai`.
fn expire_by_mistake(server: &mut Server) {
    let kept = |time: &str| json!({ "compactor": { "compaction": { "block_retention": time } } });
    server.configure(kept("1ms"));
    server.restart();
    until("the blocks to expire", PATIENCE, || count(server, "genai") == 0);
    assert!(server.log().contains("skein restore can recover them"));
    server.stop();
    server.configure(kept("336h"));
}

#[test]
fn expired_blocks_are_brought_back() {
    let mut settings = nothing_is_cut();
    merge(&mut settings, json!({ "compactor": { "compaction": { "compaction_cycle": "50ms" } } }));
    let mut server = Server::start(settings);
    // The inputs of a merge are marked too. They must not count again.
    for _ in 0..2 {
        server.client().load(Transport::HttpProtobuf, "genai");
        server.client().flush();
    }
    let blocks = server.blocks();
    let metas = || {
        ["meta.json", "meta.compacted.json"].map(|name| formats::block_files(&blocks, name).len())
    };
    until("a merge", PATIENCE, || metas() == [1, 2]);
    let before = count(&server, "genai");
    server.stop();
    expire_by_mistake(&mut server);

    let [restore, confirm] = commands_of("runbooks/undo.md", "Undo a change of the retention");
    let folder = blocks.parent().unwrap();
    let config = write_config(folder, json!({ "local": { "path": blocks } }));
    type_in(folder, &restore, &[(CONFIG, &config)]);
    server.restart();
    assert!(before > 0 && count(&server, "genai") == before);
    // The scheduler logs the end before it stores it.
    until("the grace period to end", PATIENCE, || {
        server.log().contains("the earlier settings are back")
            && server.stored_grace_period("genai").is_null()
    });
    assert!(
        type_in(folder, &confirm, &[(CONFIG, &config)]).contains("No tenant has a grace period")
    );
}

#[test]
fn a_backup_brings_back_a_bucket() {
    tools::require(&["curl"]);
    let (store, aws) =
        (tools::required(tools::start_s3("traces")), tools::python_with("deploy.pip"));
    let s3 = json!({
        "bucket": "traces", "endpoint": store.address, "access_key": "a", "secret_key": "b",
        "region": "us-east-1", "insecure": true, "forcepathstyle": true,
    });
    let bucket = json!({ "storage": { "trace": { "backend": "s3", "s3": s3, "local": null } } });
    let mut settings = nothing_is_cut();
    merge(&mut settings, bucket);
    let mut server = Server::start(settings);
    let folder = tempfile::tempdir().unwrap();
    let config = write_config(folder.path(), json!({ "backend": "s3", "s3": s3 }));
    let [flush, _, copy] = commands_of("guides/backup.md", "Take a backup");
    let [_, restore, _] = commands_of("guides/backup.md", "Restore a backup");
    let run = |commands: &str, places: &[(&str, &str)]| {
        let environment = format!(
            "export AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b AWS_DEFAULT_REGION=us-east-1 AWS_ENDPOINT_URL=http://{}\naws() {{ '{}' -m awscli \"$@\"; }}\n",
            store.address,
            aws.display()
        );
        type_in(folder.path(), &(environment + commands), places)
    };
    run("aws s3 mb s3://traces-backup", &[]);
    let load = |server: &Server, dataset: &str| {
        server.client().load(Transport::HttpProtobuf, dataset);
        let url = format!("http://{}", server.client().addresses.http);
        run(&flush, &[("http://localhost:3200", &url)]);
    };
    load(&server, "genai");
    run(&copy, &[]);
    let before = count(&server, "genai");
    assert!(before > 0);

    // One block is corrupt, and another one was written after the backup. Restoring the corrupt one
    // must keep the newer one.
    load(&server, "nodedb");
    server.stop();
    let listed = run("aws s3 ls --recursive s3://traces/genai/", &[]);
    let meta = listed.split_whitespace().find(|word| word.ends_with("/meta.json")).unwrap();
    run(&format!("head -c 9 /dev/zero | aws s3 cp - s3://traces/{meta}"), &[]);
    let places = [(CONFIG, config.as_str())];
    assert!(run(&restore, &places).contains("repaired"));
    server.restart();
    assert_eq!((count(&server, "genai"), count(&server, "nodedb") > 0), (before, true));

    // The bucket loses everything.
    server.stop();
    run("aws s3 rm --recursive s3://traces", &[]);
    run(&restore, &places);
    server.restart();
    assert_eq!((count(&server, "genai"), count(&server, "nodedb")), (before, 0));

    // Blocks that have just expired come back without the backup.
    server.stop();
    expire_by_mistake(&mut server);
    let [expired, _] = commands_of("runbooks/undo.md", "Undo a change of the retention");
    run(&expired, &places);
    server.restart();
    assert_eq!(count(&server, "genai"), before);
}

#[test]
fn certificates_and_keys_are_replaced_without_a_restart() {
    tools::require(&["curl", "openssl"]);
    let folder = tempfile::tempdir().unwrap();
    let (old, new) = (Authority::new(), Authority::new());
    old.write(folder.path());
    let file = |name: &str| folder.path().join(name);
    let keys = file("keys.yaml").to_str().unwrap().to_owned();
    let make = |name: &str, tenant: &str| {
        let new = ["key", "new", name, "--tenant", tenant, "--right", "read", "--file", &keys];
        cli::stdout(&cli::run(&new)).trim().to_owned()
    };
    // The tenant of the second key is called like the first key. They must not be confused.
    let (first, other, all) = (make("grafana", "shop"), make("other", "grafana"), make("sre", "*"));
    let tls = json!({ "cert_file": file("server.crt"), "key_file": file("server.key") });
    let server = Server::start(
        json!({ "server": { "http_tls_config": tls }, "access": { "key_file": keys } }),
    );
    let address = server.client().addresses.http.to_string();
    let status = |authority: &Authority, key: &str| {
        let request = authority.client(false).get(format!("https://{address}/api/search"));
        wait(async { Some(request.bearer_auth(key).send().await.ok()?.status().as_u16()) })
    };
    assert_eq!((status(&old, &first), status(&new, &first)), (Some(200), None));

    let (certificate, key) = new.sign();
    std::fs::write(file("new.crt"), certificate).unwrap();
    std::fs::write(file("new.key"), key).unwrap();
    let [replace] = commands_of("guides/tls.md", "Rotate certificates");
    let path = folder.path().to_str().unwrap();
    let places = [
        ("/etc/skein", path),
        ("localhost:3200", address.as_str()),
        ("chgrp skein", "chgrp $(id -g)"),
    ];
    let shown = type_in(folder.path(), &replace, &places);
    assert!(shown.contains("notAfter="), "{shown}");
    assert_eq!((status(&old, &first), status(&new, &first)), (None, Some(200)));

    let [add, look, remove, _] = commands_of("guides/authentication.md", "Rotate a key");
    let key_file = ("/etc/skein/keys.yaml", keys.as_str());
    let second = type_in(folder.path(), &add, &[key_file]);
    let second = second.trim();
    assert_eq!((status(&new, &first), status(&new, second)), (Some(200), Some(200)));
    std::fs::write(file("ca.crt"), new.certificate()).unwrap();
    let url = format!("--cacert ca.crt https://{address}");
    let places = [("http://localhost:3200", url.as_str()), ("$SKEIN_KEY", all.as_str())];
    let used = type_in(folder.path(), &look, &places);
    // Three requests of this test were admitted with the first key.
    assert_eq!(used.trim(), "skein_requests_admitted_total{key=\"grafana\"} 3");
    type_in(folder.path(), &remove, &[key_file]);
    let statuses = [&first, second, &other].map(|key| status(&new, key));
    assert_eq!(statuses, [Some(401), Some(200), Some(200)]);
}

#[test]
fn an_upgrade_keeps_the_spans_of_a_released_version() {
    let folder = Arc::new(tempfile::tempdir().unwrap());
    let release = tests_dir().join("formats/1fcccf2");
    formats::unpack(&release.join("data.tar.zst"), folder.path());
    let path = folder.path().to_str().unwrap();
    // The settings of the Debian package.
    let settings = tests_dir().with_file_name("deploy/packages/skein.yaml");
    std::fs::copy(settings, folder.path().join("skein.yaml")).unwrap();
    std::fs::write(folder.path().join("environment"), "A=b\n").unwrap();
    let [check, replace, ready] = commands_of("guides/upgrade.md", "Upgrade");
    let new = binary().to_str().unwrap();
    let told =
        type_in(folder.path(), &check, &[("/etc/skein", path), ("./skein ", &format!("{new} "))]);
    assert!(told.contains("the settings are valid"), "{told}");
    let installed = folder.path().join("installed");
    let places =
        [("cp skein ", format!("cp {new} ")), ("/usr/bin/skein", format!("{path}/installed"))];
    let places = places.each_ref().map(|(from, to)| (*from, to.as_str()));
    type_in(folder.path(), &replace, &places);
    assert_eq!(std::fs::metadata(&installed).unwrap().len(), binary().metadata().unwrap().len());
    std::fs::remove_file(installed).unwrap();

    let server = Server::start_in(folder.clone(), formats::settings_of(&release));
    let url = format!("skein -health -health.url http://{}/ready", server.client().addresses.http);
    let told = type_in(folder.path(), &ready, &[("skein -health", &url)]);
    assert!(told.contains("skein is ready"), "{told}");
    let answers = std::fs::read(release.join("answers.json")).unwrap();
    let answers: Vec<(String, String, usize, u64)> = serde_json::from_slice(&answers).unwrap();
    for (tenant, query, _, spans) in answers.iter().filter(|(_, query, ..)| query == "{ }") {
        assert_eq!(count(&server, tenant), *spans, "{tenant} {query}");
    }
}
