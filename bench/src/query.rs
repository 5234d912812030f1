//! `skein bench query`: what each query of a list costs, here and at another server.

use std::{fs, path::PathBuf, process::ExitCode, time::Duration};

use clap::Args;
use serde_json::{Value, json};
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
};
use skein_cli::{
    access::AccessArguments, child, child::Server, http::Api, server, table, table::Align,
};

use super::{NO_COMPACTION, blocks::seconds_of_blocks, latency, parse_latency};

/// The built-in list of queries.
pub(super) const QUERIES: &str = include_str!("../../docs/bench-queries.txt");

#[derive(Args)]
pub(super) struct Arguments {
    /// URL of the server to query.
    #[arg(long, conflicts_with = "data")]
    url: Option<String>,
    /// Start a server on this directory and query it. It must contain `blocks` and `wal`, as
    /// written by `bench ingest --dir`.
    #[arg(long)]
    data: Option<PathBuf>,
    /// With --url: the server's process id, to measure its CPU.
    #[arg(long, requires = "url")]
    pid: Option<u32>,
    /// Also query this server, such as Tempo with the same spans, and compare the results.
    #[arg(long)]
    against: Option<String>,
    /// With --against: that server's process id, to measure its CPU.
    #[arg(long, requires = "against")]
    against_pid: Option<u32>,
    /// Sent as X-Scope-OrgID. Default: SKEIN_TENANT.
    #[arg(long)]
    tenant: Option<String>,
    #[command(flatten)]
    access: AccessArguments,
    /// A file with queries, instead of the built-in list.
    #[arg(long)]
    queries: Option<PathBuf>,
    /// Run only queries that contain this string.
    #[arg(long)]
    only: Option<String>,
    /// With --data: disable the partial series cache, so that every metrics query reads its blocks.
    #[arg(long, requires = "data")]
    cold: bool,
    /// With --data: serve the blocks from a simulated bucket with about this latency, such as 50ms,
    /// and report each query's requests. The directory is not modified.
    #[arg(long, requires = "data", conflicts_with_all = ["against", "cold"], value_parser = parse_latency)]
    store_latency: Option<Duration>,
    /// With --store-latency: reject 5 % of requests, and delay 1 % by five seconds.
    #[arg(long, requires = "store_latency")]
    store_faults: bool,
    /// Number of measured runs per query, after one warm-up run.
    #[arg(long, default_value_t = 10)]
    runs: usize,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// A question of `docs/bench-queries.txt`. Its line has the form `search START END LIMIT QUERY`,
/// `metrics START END STEP QUERY`, `values START END ATTRIBUTE`, `tags START END [QUERY]` or
/// `trace ID`. A time can also be `now`, or `0` for none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Question {
    pub(super) path: String,
    pub(super) parameters: Vec<(&'static str, String)>,
    pub(super) text: String,
}

pub(super) fn parse_questions(list: &str) -> Result<Vec<Question>> {
    let lines = list
        .lines()
        .enumerate()
        .filter(|(_, line)| !line.trim().is_empty() && !line.starts_with('#'));
    lines
        .map(|(index, line)| {
            parse_question(line).ok_or_else(|| {
                Error::invalid(format!("line {}: '{line}' is not a valid query", index + 1))
            })
        })
        .collect()
}

fn parse_question(line: &str) -> Option<Question> {
    let (kind, rest) = line.trim().split_once(' ')?;
    if kind == "trace" {
        let path = format!("/api/v2/traces/{rest}");
        return Some(Question { path, parameters: Vec::new(), text: line.to_owned() });
    }
    if kind == "tags" {
        let mut parts = rest.splitn(3, ' ');
        let mut parameters =
            vec![("start", parts.next()?.to_owned()), ("end", parts.next()?.to_owned())];
        let mut text = "names of attributes".to_owned();
        if let Some(query) = parts.next() {
            parameters.push(("q", query.to_owned()));
            text = format!("{text} in {query}");
        }
        return Some(Question { path: "/api/v2/search/tags".to_owned(), parameters, text });
    }
    if kind == "values" {
        let (start, rest) = rest.split_once(' ')?;
        let (end, name) = rest.split_once(' ')?;
        let parameters = vec![("start", start.to_owned()), ("end", end.to_owned())];
        let path = format!("/api/v2/search/tag/{name}/values");
        return Some(Question { path, parameters, text: format!("values of {name}") });
    }
    let mut parts = rest.splitn(4, ' ');
    let (start, end, third, query) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
    let window = [("q", query.to_owned()), ("start", start.to_owned()), ("end", end.to_owned())];
    let (path, extra) = match kind {
        "search" => ("/api/search", vec![("limit", third.to_owned())]),
        "metrics" => {
            let step = (third != "auto").then(|| ("step", third.to_owned()));
            let parameters = step.into_iter().chain([("exemplars", "0".to_owned())]).collect();
            ("/api/metrics/query_range", parameters)
        }
        _ => return None,
    };
    let parameters = window.into_iter().chain(extra).collect();
    Some(Question { path: path.to_owned(), parameters, text: query.to_owned() })
}

/// Asks the questions and prints their costs.
pub(super) async fn run(arguments: Arguments) -> Result<ExitCode> {
    let list = match &arguments.queries {
        Some(path) => fs::read_to_string(path).map_err(|error| {
            Error::invalid(format!("failed to read {}", path.display())).with_source(error)
        })?,
        None => QUERIES.to_owned(),
    };
    // Questions with the times `first last` are about the whole time range of the blocks. If this
    // range is unknown, leave them out.
    const OF_BLOCKS: &str = " first last ";
    let times = match &arguments.data {
        Some(data) => seconds_of_blocks(&data.join("blocks"))?,
        None => None,
    };
    let list = match times {
        Some((first, last)) => list.replace(OF_BLOCKS, &format!(" {first} {last} ")),
        None => {
            list.lines().filter(|line| !line.contains(OF_BLOCKS)).collect::<Vec<_>>().join("\n")
        }
    };
    let questions: Vec<Question> = parse_questions(&list)?
        .into_iter()
        .filter(|question| {
            arguments.only.as_deref().is_none_or(|only| question.text.contains(only))
        })
        .collect();
    if let (Some(data), Some(latency)) = (&arguments.data, arguments.store_latency) {
        let conditions = latency::Conditions { latency, faults: arguments.store_faults };
        let answers =
            latency::measure(data, &conditions, &questions, arguments.runs.max(1)).await?;
        if arguments.json {
            println!("{}", Value::from(answers))
        } else {
            print!("{}", latency::render(&answers))
        }
        return Ok(ExitCode::SUCCESS);
    }
    let cold = if arguments.cold { ", partial_cache_bytes: 0" } else { "" };
    let server = match &arguments.data {
        Some(dir) => Some(Server::start(
            dir,
            &format!("query_frontend: {{metrics: {{max_duration: 0s{cold}}}}}\n{NO_COMPACTION}"),
        )?),
        None => None,
    };
    let url = server.as_ref().map(|server| server.http.clone()).or(arguments.url);
    let access = arguments.access.access(server::tenant(arguments.tenant))?;
    let asked = Asked {
        api: Api::new(url.as_deref().unwrap_or("http://127.0.0.1:3200"), access.clone())?,
        pid: server.as_ref().map(Server::pid).or(arguments.pid),
    };
    let against = match &arguments.against {
        Some(url) => Some(Asked { api: Api::new(url, access)?, pid: arguments.against_pid }),
        None => None,
    };
    let mut answers = Vec::new();
    for question in questions {
        let mut answer = asked.measure(&question, arguments.runs.max(1)).await?;
        if let Some(against) = &against {
            answer["against"] = against.measure(&question, arguments.runs.max(1)).await?;
        }
        answers.push(answer);
    }
    if let Some(server) = server {
        asked.api.get("/shutdown", &[], "*/*").await?;
        server.wait()?;
    }
    if arguments.json {
        println!("{}", Value::from(answers))
    } else {
        print!("{}", render_answers(&answers, against.is_some()))
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns a table with the figures of each question. If another server was measured too, each row
/// also has the figures of that server, and its CPU time as a multiple of ours.
fn render_answers(answers: &[Value], compared: bool) -> String {
    let number =
        |value: &Value| value.as_f64().map_or("-".to_owned(), |number| format!("{number:.1}"));
    let figures = |answer: &Value| {
        let result = answer["error"]
            .as_str()
            .map_or_else(|| format!("{} B", answer["bytes"]), |error| table::shortened(error, 40));
        vec![number(&answer["wall_ms_median"]), number(&answer["cpu_ms_mean"]), result]
    };
    let mut heading =
        vec![("wall ms", Align::Right), ("CPU ms", Align::Right), ("result", Align::Right)];
    if compared {
        heading.extend([
            ("its wall ms", Align::Right),
            ("its CPU ms", Align::Right),
            ("its result", Align::Right),
            ("times", Align::Right),
        ]);
    }
    heading.push(("query", Align::Left));
    let row = |answer: &Value| {
        let mut row = figures(answer);
        if compared {
            row.extend(figures(&answer["against"]));
            let times = answer["against"]["cpu_ms_mean"]
                .as_f64()
                .zip(answer["cpu_ms_mean"].as_f64())
                .map(|(its, ours)| its / ours.max(0.1));
            row.push(times.map_or("-".to_owned(), |times| format!("{times:.1}")));
        }
        row.push(answer["query"].as_str().unwrap_or("").to_owned());
        row
    };
    table::render(&heading, &answers.iter().map(row).collect::<Vec<_>>(), table::width())
}

/// A server that is measured. If its process is known, its CPU time is measured too.
pub(super) struct Asked {
    pub(super) api: Api,
    pub(super) pid: Option<u32>,
}

impl Asked {
    /// Asks once to warm up and `runs` times for the figures. If the server refuses the question,
    /// the result has the error instead of figures.
    pub(super) async fn measure(&self, question: &Question, runs: usize) -> Result<Value> {
        let parameters: Vec<(&str, String)> =
            question.parameters.iter().map(|(name, value)| (*name, value.clone())).collect();
        let first = match self.api.get(&question.path, &parameters, "application/json").await {
            Ok(body) => body,
            Err(error) => return Ok(json!({ "query": question.text, "error": error.message() })),
        };
        let cpu = || self.pid.map(child::cpu_micros).transpose();
        let before = cpu()?;
        let mut walls = Vec::with_capacity(runs);
        for _ in 0..runs {
            let watch = Stopwatch::start();
            self.api.get(&question.path, &parameters, "application/json").await?;
            walls.push(watch.seconds() * 1e3);
        }
        let used =
            cpu()?.zip(before).map(|(after, before)| (after - before) as f64 / 1e3 / runs as f64);
        walls.sort_by(f64::total_cmp);
        Ok(
            json!({ "query": question.text, "wall_ms_median": walls[runs / 2], "cpu_ms_mean": used, "bytes": first.len() }),
        )
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_built_in_list_is_well_formed() {
        let questions = parse_questions(QUERIES).unwrap();
        assert!(questions.len() > 20);
        let search = parse_question("search 1 2 20 { name = \"a b\" } | count() > 1").unwrap();
        assert_eq!(search.text, "{ name = \"a b\" } | count() > 1");
        assert_eq!(search.parameters.last().unwrap(), &("limit", "20".to_owned()));
        assert!(parse_questions("serach 1 2 3 { }").is_err());
        assert!(parse_questions("search 1 2").is_err());
        let values = parse_question("values 1 2 resource.service.name").unwrap();
        assert_eq!(values.path, "/api/v2/search/tag/resource.service.name/values");
    }
}
