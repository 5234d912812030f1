//! The answer to a metrics query, from the evaluator and from an engine, in one form that can be
//! compared and read.

use std::fmt;

use skein_base::error::{Error, ErrorKind};
use skein_proto::tempo::TimeSeries;
use skein_query::MetricsResult;
use skein_traceql::MetricsExpr;

use super::{
    Copies,
    functions::Choice,
    series::Series,
    stages::{Open, answer},
    times::Grid,
};
use crate::naive::{answer::of_key_value, structure::Trace};

/// The allowed relative difference between two engines if the specification does not define the
/// result.
const ENGINES_DIFFER: f64 = 1e-9;

/// A series as it is sent: labels sorted by name, samples with their times in milliseconds.
#[derive(Clone, Debug, PartialEq)]
pub struct Sent {
    pub labels: Vec<(String, String)>,
    pub samples: Vec<(i64, f64)>,
}

/// The result of asking an engine.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Series(Vec<Sent>),
    /// The engine has refused the query as invalid.
    Refused(String),
    /// Another error, or a panic.
    Broken(String),
}

/// The answer that the specification requires.
pub enum Expected {
    /// The query is not valid TraceQL.
    Refusal,
    Series {
        series: Vec<Series>,
        choices: Vec<Choice>,
        times: Vec<i64>,
    },
    /// The specification does not define the answer. All engines must give the same one.
    Open(&'static str),
}

impl Expected {
    pub fn new(query: &MetricsExpr, traces: &[Trace<'_>], copies: Copies, grid: &Grid) -> Self {
        match answer(query, traces, copies, grid) {
            Ok((series, choices)) => Self::Series {
                series,
                choices,
                times: (0..grid.count()).map(|at| grid.sample_ms(at)).collect(),
            },
            Err(Open(reason)) => Self::Open(reason),
        }
    }

    /// Returns true if `outcome` is right.
    pub fn allows(&self, outcome: &Outcome) -> bool {
        match (self, outcome) {
            (Self::Refusal, Outcome::Refused(_)) | (Self::Open(_), Outcome::Series(_)) => true,
            (Self::Series { series, choices, times }, Outcome::Series(sent)) => {
                is_answer(series, choices, times, sent)
            }
            _ => false,
        }
    }

    /// Returns true if some points are not zero.
    pub fn is_selective(&self) -> bool {
        match self {
            Self::Series { series, .. } => series
                .iter()
                .flat_map(|series| series.points.iter().flatten())
                .any(|point| point.value != 0.0),
            _ => false,
        }
    }
}

/// Returns true if `sent` consists of all `series` and, from each choice, the required number of
/// series.
fn is_answer(series: &[Series], choices: &[Choice], times: &[i64], sent: &[Sent]) -> bool {
    let mut left: Vec<&Sent> = sent.iter().collect();
    let mut take = |series: &Series| {
        let found = left.iter().position(|sent| agrees(series, times, sent));
        found.map(|at| left.swap_remove(at)).is_some()
    };
    let all = series.iter().all(&mut take);
    let chosen = choices
        .iter()
        .all(|choice| choice.among.iter().filter(|series| take(series)).count() == choice.count);
    all && chosen && left.is_empty()
}

fn agrees(series: &Series, times: &[i64], sent: &Sent) -> bool {
    let points: Vec<_> = series
        .points
        .iter()
        .zip(times)
        .filter_map(|(point, time)| Some((*time, (*point)?)))
        .collect();
    labels_of(series) == sent.labels
        && points.len() == sent.samples.len()
        && points
            .iter()
            .zip(&sent.samples)
            .all(|((time, point), (sent_time, value))| time == sent_time && point.is_about(*value))
}

fn labels_of(series: &Series) -> Vec<(String, String)> {
    series.labels.iter().map(|(name, value)| (name.clone(), value.shown())).collect()
}

impl Outcome {
    pub fn new(result: Result<MetricsResult, Error>) -> Self {
        match result {
            Ok(result) if result.truncated => Self::Broken("truncated, without a limit".to_owned()),
            Ok(result) => Self::Series(result.series.into_iter().map(of_series).collect()),
            Err(error) if error.kind() == ErrorKind::Invalid => Self::Refused(error.to_string()),
            Err(error) => Self::Broken(format!("{:?}: {error}", error.kind())),
        }
    }

    /// Returns true if two engines give the same series in the same order. The last digits of
    /// numbers may differ.
    pub fn is_like(&self, other: &Self) -> bool {
        let near =
            |a: f64, b: f64| a == b || (a - b).abs() <= ENGINES_DIFFER * a.abs().max(b.abs());
        let alike = |a: &Sent, b: &Sent| {
            a.labels == b.labels
                && a.samples.len() == b.samples.len()
                && a.samples.iter().zip(&b.samples).all(|(a, b)| a.0 == b.0 && near(a.1, b.1))
        };
        match (self, other) {
            (Self::Series(a), Self::Series(b)) => {
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| alike(a, b))
            }
            (Self::Refused(_), Self::Refused(_)) => true,
            _ => false,
        }
    }

    /// Returns true if series with fewer labels come before those with more.
    pub fn is_in_order(&self) -> bool {
        match self {
            Self::Series(series) => series.is_sorted_by_key(|sent| sent.labels.len()),
            _ => true,
        }
    }
}

fn of_series(series: TimeSeries) -> Sent {
    let mut labels: Vec<(String, String)> = series.labels.into_iter().map(of_key_value).collect();
    labels.sort_by(|(a, _), (b, _)| a.cmp(b));
    Sent {
        labels,
        samples: series
            .samples
            .into_iter()
            .map(|sample| (sample.timestamp_ms, sample.value))
            .collect(),
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Series(series) if series.is_empty() => writeln!(f, "    no series"),
            Self::Series(series) => series
                .iter()
                .try_for_each(|sent| writeln!(f, "    {} {:?}", short(&sent.labels), sent.samples)),
            Self::Refused(message) => writeln!(f, "    refused: {message}"),
            Self::Broken(message) => writeln!(f, "    broken: {message}"),
        }
    }
}

impl fmt::Display for Expected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refusal => writeln!(f, "    a refusal"),
            Self::Open(reason) => writeln!(f, "    all the same ({reason})"),
            Self::Series { series, choices, times } => {
                listed(f, series, times)?;
                choices.iter().try_for_each(|choice| {
                    writeln!(f, "    {} of these:", choice.count)?;
                    listed(f, &choice.among, times)
                })
            }
        }
    }
}

fn listed(f: &mut fmt::Formatter<'_>, series: &[Series], times: &[i64]) -> fmt::Result {
    if series.is_empty() {
        return writeln!(f, "    no series");
    }
    for series in series {
        let samples: Vec<(i64, f64)> = series
            .points
            .iter()
            .zip(times)
            .filter_map(|(point, time)| Some((*time, (*point)?.value)))
            .collect();
        writeln!(f, "    {} {samples:?}", short(&labels_of(series)))?;
    }
    Ok(())
}

fn short(labels: &[(String, String)]) -> String {
    format!("{labels:?}").replace(&"x".repeat(64 << 10), "[64 KiB]")
}
