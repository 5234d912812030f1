//! The manual: its links, the paths that it names, its commands, its examples of configuration, and
//! its list of metrics.

mod reference;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::clients::cli::{stderr, stdout};
use crate::clients::terminal_demo::Demo;
use crate::operations::tls::Authority;
use crate::support::harness::{self, Findings, Server, Transport, nothing_is_cut, tests_dir, wait};
use crate::support::ports::free_port;
use crate::support::tools;

/// A Markdown file of the repository.
struct Page {
    /// The path below the root of the repository.
    path: PathBuf,
    /// The lines outside of code blocks.
    prose: Vec<String>,
    blocks: Vec<CodeBlock>,
}

/// A block of code between two fences.
struct CodeBlock {
    language: String,
    text: String,
}

impl Page {
    fn read(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        let text = fs::read_to_string(root().join(&path)).unwrap();
        let (mut prose, mut blocks) = (Vec::new(), Vec::new());
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            let Some(language) = line.trim_start().strip_prefix("```") else {
                prose.push(line.to_owned());
                continue;
            };
            let code: Vec<&str> = lines.by_ref().take_while(|line| line.trim() != "```").collect();
            blocks.push(CodeBlock { language: language.to_owned(), text: code.join("\n") });
        }
        Self { path, prose, blocks }
    }

    /// Returns the texts between backticks.
    fn inline_code(&self) -> impl Iterator<Item = &str> {
        self.prose.iter().flat_map(|line| line.split('`').skip(1).step_by(2))
    }

    /// Returns the targets of all links and pictures, in Markdown and in HTML.
    fn links(&self) -> Vec<String> {
        let mut links = Vec::new();
        for line in &self.prose {
            let without_code: String = line.split('`').step_by(2).collect();
            for (begin, end) in [("](", ')'), ("href=\"", '"'), ("src=\"", '"')] {
                let targets = without_code.split(begin).skip(1);
                links.extend(targets.map(|rest| rest.split(end).next().unwrap().to_owned()));
            }
        }
        links
    }

    /// Returns the anchors of the headings, as GitHub makes them.
    fn anchors(&self) -> BTreeSet<String> {
        let headings = self.prose.iter().filter(|line| line.starts_with('#'));
        let anchor = |heading: &String| {
            let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
            words.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
        };
        headings.map(anchor).collect()
    }

    /// The manual includes the specifications that lie beside their code.
    fn is_part_of_the_manual(&self) -> bool {
        let folders = ["docs", "bench", "cli", "engine", "flight", "frontend", "ingest", "ruler"];
        folders.iter().any(|folder| self.path.starts_with(folder))
            || self.path == Path::new("README.md")
    }
}

fn root() -> PathBuf {
    tests_dir().parent().unwrap().to_owned()
}

/// Returns the files of the repository whose names have this ending, except those of builds and of
/// installed packages.
fn files(ending: &str) -> Vec<PathBuf> {
    let (mut files, mut folders) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(root().join(&folder)).unwrap().map(Result::unwrap) {
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_foreign = name.starts_with('.')
                || ["target", "node_modules", "skein-data"].contains(&name.as_str())
                || entry.path().join("pyvenv.cfg").exists();
            if is_foreign {
                continue;
            }
            if entry.file_type().unwrap().is_dir() {
                folders.push(folder.join(name));
            } else if name.ends_with(ending) {
                files.push(folder.join(name));
            }
        }
    }
    files
}

fn pages() -> Vec<Page> {
    files(".md").into_iter().map(Page::read).collect()
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let mut findings = Findings::new();
    for page in pages() {
        findings.within(page.path.display().to_string());
        for link in page.links().iter().filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page.path.clone(),
                file => page.path.parent().unwrap().join(file),
            };
            let exists = root().join(&target).exists();
            findings.holds(link, exists, || "there is no such file".to_owned());
            if exists && !anchor.is_empty() {
                let anchors = Page::read(target).anchors();
                findings.holds(link, anchors.contains(anchor), || format!("it has {anchors:?}"));
            }
        }
    }
    findings.finish();
}

#[test]
fn the_index_lists_every_page() {
    let listed = Page::read("docs/README.md").links();
    let traceql = Page::read("docs/reference/traceql/README.md").links();
    let mut findings = Findings::new();
    for page in pages() {
        let Ok(name) = page.path.strip_prefix("docs") else { continue };
        let name = name.to_str().unwrap();
        let is_listed = name == "README.md"
            || listed.iter().any(|link| link == name)
            || traceql
                .iter()
                .any(|link| name.strip_prefix("reference/traceql/") == Some(link.as_str()));
        findings.holds(name, is_listed, || "docs/README.md does not lead to it".to_owned());
    }
    findings.finish();
}

#[test]
fn every_path_of_the_repository_that_the_manual_names_exists() {
    let mut findings = Findings::new();
    for page in pages().into_iter().filter(Page::is_part_of_the_manual) {
        findings.within(page.path.display().to_string());
        for code in page.inline_code().filter(|code| !code.contains([' ', '…', '*'])) {
            let Some((folder, _)) = code.split_once('/') else { continue };
            let is_made_later = ["", ".", "target", "skein-data"].contains(&folder);
            if !is_made_later && root().join(folder).is_dir() {
                findings.holds(code, root().join(code).exists(), || "it has moved".to_owned());
            }
        }
    }
    findings.finish();
}

/// The first line of an example says which file it is, unless it is Skein's configuration.
#[test]
fn every_example_of_configuration_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
    let authority = Authority::new();
    authority.write(dir.path());
    let (certificate, key) = authority.sign();
    write("node.crt", &certificate);
    write("node.key", &key);
    write("overrides.yaml", "overrides: {}");
    let hash = "0".repeat(64);
    write(
        "keys.yaml",
        &format!("- {{ name: a, sha256: '{hash}', tenants: ['*'], rights: [read] }}"),
    );

    let mut findings = Findings::new();
    for page in pages() {
        if !page.is_part_of_the_manual() {
            continue;
        }
        findings.within(page.path.display().to_string());
        for block in page.blocks.iter().filter(|block| block.language == "yaml") {
            let text = block.text.as_str();
            let configuration = match text.lines().next().unwrap() {
                "# collector.yaml" | "# datasources.yaml" => {
                    let read = serde_yaml_ng::from_str::<Value>(text);
                    findings.holds(text, read.is_ok(), || format!("{read:?}"));
                    continue;
                }
                first if first.starts_with("# rules/") => {
                    write("example.yaml", text);
                    let file = dir.path().join("example.yaml");
                    let output =
                        crate::clients::cli::run(&["rules", "check", file.to_str().unwrap()]);
                    findings.holds(text, output.status.success(), || stderr(&output));
                    continue;
                }
                "# overrides.yaml" | "# new-overrides.yaml" => {
                    write("example.yaml", text);
                    "overrides: { per_tenant_override_config: example.yaml }".to_owned()
                }
                "# keys.yaml" => {
                    // The example shows only the first 8 of the 64 digits of a hash.
                    write("example.yaml", &text.replace('…', &"0".repeat(56)));
                    "{ multitenancy_enabled: true, access: { key_file: example.yaml } }".to_owned()
                }
                _ => text.replace("/etc/skein/", ""),
            };
            write("skein.yaml", &configuration);
            let output = Command::new(harness::binary())
                .args(["-config.file=skein.yaml", "-config.expand-env", "-config.verify"])
                .env("OIDC_SECRET", "secret")
                .env("HASH_KEY", "0123456789abcdef")
                .current_dir(dir.path())
                .output()
                .unwrap();
            findings.holds(text, output.status.success(), || stdout(&output) + &stderr(&output));
        }
    }
    findings.finish();
}

/// Types the commands of a page into a shell, while the demo runs at `url`. Returns each command
/// with its output, and with the block of text that follows it on the page.
fn type_commands(page: &Page, url: &str) -> Vec<(String, String, Option<String>)> {
    let define = format!("skein() {{ '{}' \"$@\"; }}", harness::binary().display());
    let mut typed = Vec::new();
    for (at, block) in page.blocks.iter().enumerate().filter(|(_, block)| block.language == "sh") {
        let shown = page.blocks.get(at + 1).filter(|next| next.language == "text");
        // A line that is indented goes on with the quoted text of the line before.
        let text = block.text.replace("target/debug/skein", "skein").replace("\n  ", " ");
        // The test has started the demo itself, on free ports.
        let asks = |line: &&str| {
            (line.starts_with("skein ") || line.starts_with("curl ")) && *line != "skein demo"
        };
        for command in text.lines().filter(asks) {
            let script = format!("{define}; {}", command.replace("http://localhost:3200", url));
            let mut shell = Command::new("sh");
            shell.args(["-c", &script]).env("SKEIN_URL", url).env("NO_COLOR", "1");
            let output = shell.env_remove("COLUMNS").stdin(Stdio::null()).output().unwrap();
            assert!(output.status.success(), "{command}: {}", stderr(&output));
            typed.push((command.to_owned(), stdout(&output), shown.map(|next| next.text.clone())));
        }
    }
    typed
}

/// Returns whether `output` has all lines of `excerpt`, in their order. `…` stands for any text, and
/// the widths of columns do not matter.
pub fn has_excerpt(output: &str, excerpt: &str) -> bool {
    let squeezed = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut lines = output.lines().map(squeezed);
    let has_parts = |line: &str, wanted: &str| {
        let mut parts = wanted.split('…').map(squeezed);
        parts.try_fold(line, |rest, part| Some(rest.split_once(part.as_str())?.1)).is_some()
    };
    let mut wanted = excerpt.lines().filter(|line| !["", "…"].contains(&line.trim()));
    wanted.all(|wanted| lines.any(|line| has_parts(&line, wanted)))
}

#[test]
fn an_excerpt_must_have_the_words_and_the_order_of_the_output() {
    let output = "name   spans\npay       12\nship       3\n";
    assert!(has_excerpt(output, "name spans\n…\nship 3"));
    assert!(has_excerpt(output, "p… 12"));
    assert!(!has_excerpt(output, "pay 13"));
    assert!(!has_excerpt(output, "pay … 3"));
    assert!(!has_excerpt(output, "ship 3\npay 12"));
}

/// The type of a metric, and the names of its labels.
type Shape = (String, BTreeSet<String>);

/// Beginnings of names of metrics. The sources may have only the rest of such a name.
const PREFIXES: [&str; 4] = [
    "prometheus_remote_storage_",
    "tempo_backend_scheduler_",
    "tempo_backend_worker_",
    "tempo_metrics_generator_",
];

fn documented_metrics() -> BTreeMap<String, Shape> {
    let page = Page::read("docs/reference/metrics.md");
    let rows = page.prose.iter().filter(|line| line.starts_with("| `")).map(|row| {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let labels = cells[3].split('`').skip(1).step_by(2).map(str::to_owned).collect();
        (cells[1].trim_matches('`').to_owned(), (cells[2].to_owned(), labels))
    });
    rows.collect()
}

fn served_metrics(server: &Server) -> BTreeMap<String, Shape> {
    let client = server.client();
    let text = wait(client.get("", "/metrics", &[])).text();
    let families = text.split("# TYPE ").skip(1).map(|family| {
        let mut lines = family.lines();
        let (name, kind) = lines.next().unwrap().split_once(' ').unwrap();
        let sample = lines.next().unwrap();
        let pairs = sample.split_once('{').map(|(_, pairs)| pairs.split("\","));
        let labels = pairs.into_iter().flatten().map(|pair| pair.split('=').next().unwrap());
        let labels = labels.filter(|label| *label != "le").map(str::to_owned).collect();
        (name.to_owned(), (kind.to_owned(), labels))
    });
    families.collect()
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn the_commands_of_the_readme_and_the_tutorial_show_what_they_say() {
        tools::require(&["curl"]);
        let dir = tempfile::tempdir().unwrap();
        let mut demo = Demo::start(dir.path());
        let url = demo.url();

        let readme = Page::read("README.md");
        let first: Vec<&str> = readme.blocks[0]
            .text
            .lines()
            .map(|line| line.split('#').next().unwrap().trim())
            .collect();
        assert_eq!(first, ["cargo run -- demo", "cargo test", "cargo install --locked --path ."]);
        let typed = type_commands(&readme, &url);
        assert!(typed.len() >= 4, "{typed:?}");
        for (command, output, _) in typed {
            // The names of the shop's services begin with "ts-".
            assert!(output.contains("ts-"), "{command} finds nothing:\n{output}");
        }

        let typed = type_commands(&Page::read("docs/start/tutorial.md"), &url);
        assert!(typed.len() >= 5, "{typed:?}");
        for (command, output, shown) in typed {
            let shown =
                shown.unwrap_or_else(|| panic!("the tutorial shows no output of {command}"));
            assert!(has_excerpt(&output, &shown), "{command}\nshows:\n{output}\nand not:\n{shown}");
        }
        demo.stop();
    }

    #[test]
    fn the_examples_of_the_guides_run() {
        tools::require(&["curl", "ip", "openssl", "pgrep", "unshare"]);
        let files = files(".md");
        let pages = files.iter().filter_map(|path| path.strip_prefix("docs").ok());
        let pages: Vec<&Path> =
            pages.filter(|page| page.starts_with("start") || page.starts_with("guides")).collect();
        assert!(pages.len() > 20, "{pages:?}");
        let mut command = Command::new(tools::python());
        command.arg(tests_dir().join("operations/manual/examples.py")).arg(harness::binary());
        tools::run_with_input(command.args(pages), b"");
    }

    #[test]
    fn the_list_of_metrics_is_that_of_the_process() {
        let mut single = nothing_is_cut();
        let processors = json!({ "processors": ["span-metrics", "service-graphs"] });
        harness::merge(
            &mut single,
            json!({ "overrides": { "defaults": { "metrics_generator": processors } } }),
        );
        let gossip = free_port();
        let cluster = json!({
            "target": "scalable-single-binary",
            "memberlist": {
                "bind_addr": ["127.0.0.1"], "bind_port": gossip, "advertise_addr": "127.0.0.1",
                "join_members": [format!("127.0.0.1:{gossip}")],
            },
            "cluster": { "listen_address": "127.0.0.1", "listen_port": 0, "timer_speedup": harness::TIMER_SPEEDUP },
        });
        let single = Server::start(single);
        let client = single.client();
        client.load(Transport::Grpc, "nodedb");
        client.flush();
        let query = [("q", "{ } | rate()"), ("start", "1718156000"), ("end", "1718158000")];
        let reply = wait(client.get("nodedb", "/api/metrics/query_range", &query));
        assert_eq!(reply.status, 200, "{}", reply.text());
        let mut served = served_metrics(&single);
        served.extend(served_metrics(&Server::start(cluster)));

        let documented = documented_metrics();
        let mut findings = Findings::new();
        findings.within("docs/reference/metrics.md");
        for (name, shape) in &served {
            findings.equal(name, Some(shape), documented.get(name));
        }
        // Some metrics have no series before an error, a merge or a request with a key.
        let product =
            files(".rs").into_iter().filter(|path| !path.to_string_lossy().contains("tests"));
        let sources: String =
            product.map(|path| fs::read_to_string(root().join(path)).unwrap()).collect();
        for name in documented.keys().filter(|name| !served.contains_key(*name)) {
            let rest = PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name);
            let exists = sources.contains(&format!("{rest}\""));
            findings.holds(name, exists, || "no process has it".to_owned());
        }
        findings.finish();
    }
}
