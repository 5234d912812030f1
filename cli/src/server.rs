//! Which server a command asks, and about which time. All commands that ask share these arguments.

use std::env;

use clap::Args;
use skein_base::{
    clock::{Clock, SystemClock},
    error::{Error, Result},
    secret_url::without_credentials,
};

use super::{
    access::AccessArguments,
    http::{Api, with_scheme},
    shell,
};

const URL_DEFAULT: &str = "http://127.0.0.1:3200";
/// Names the server if no argument does. The Python package reads the same variables.
pub const URL_VARIABLE: &str = "SKEIN_URL";
/// Names the tenant if no argument does.
const TENANT_VARIABLE: &str = "SKEIN_TENANT";

/// The server that is asked.
#[derive(Args, Clone, Default)]
pub struct ServerArguments {
    /// URL of the server's query API. Default: SKEIN_URL, otherwise http://127.0.0.1:3200.
    #[arg(long)]
    url: Option<String>,
    /// The tenant, sent as X-Scope-OrgID. Default: SKEIN_TENANT.
    #[arg(long)]
    tenant: Option<String>,
    #[command(flatten)]
    access: AccessArguments,
}

impl ServerArguments {
    /// Takes the values of a command that declares these arguments itself.
    pub fn new(url: Option<String>, tenant: Option<String>, access: AccessArguments) -> Self {
        Self { url, tenant, access }
    }

    /// Returns the options by which a further command asks the same server, each after a blank.
    /// They are printed, so credentials are not among them.
    pub fn for_shell(&self) -> String {
        let url = self.url.as_deref().map(|url| without_credentials(&with_scheme(url)));
        let options = [("url", url), ("tenant", self.tenant.clone())].into_iter();
        let given = options.filter_map(|(name, value)| Some((name, value?)));
        given.map(|(name, value)| format!(" --{name} {}", shell::word(&value))).collect()
    }

    /// Returns the tenant that is asked, if one is named.
    pub fn tenant(&self) -> Option<String> {
        tenant(self.tenant.clone())
    }

    /// Returns the query API. Errors: `Invalid` for what is no address, and for credentials and
    /// certificates that cannot be used.
    pub fn api(self) -> Result<Api> {
        let url = self.url.or_else(|| variable(URL_VARIABLE));
        let access = self.access.access(tenant(self.tenant))?;
        Api::new(url.as_deref().unwrap_or(URL_DEFAULT), access)
    }
}

/// Returns the tenant of an argument, else that of the environment.
pub fn tenant(argument: Option<String>) -> Option<String> {
    argument.or_else(|| variable(TENANT_VARIABLE))
}

/// Returns a variable of the environment that is set and not empty.
pub fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// The time that is asked about.
#[derive(Args, Clone, Default)]
pub struct WindowArguments {
    /// Start of the time range: 1h (an hour ago), 16:00 or '2026-12-18 16:00' (UTC), RFC 3339, or
    /// Unix seconds or milliseconds.
    #[arg(long, aliases = ["since", "last", "from"], allow_hyphen_values = true)]
    start: Option<String>,
    /// End of the time range, in the same formats. Default: now.
    #[arg(long, aliases = ["until", "to"], allow_hyphen_values = true)]
    end: Option<String>,
}

/// Times in the years 1970 to 1973, Unix nanoseconds. If somebody writes such a small number of
/// seconds, they mean an age. 0 and 1 stand for the beginning of time.
const LONG_AGO: std::ops::Range<u64> = 2_000_000_000..100_000_000_000_000_000;

impl WindowArguments {
    /// Takes the texts of a command that declares `--start` and `--end` itself.
    pub fn new(start: Option<String>, end: Option<String>) -> Self {
        Self { start, end }
    }

    /// Both times in Unix nanoseconds, as far as they were given. Errors: `Invalid` for what is no
    /// time, and for an end before the start.
    pub fn times(&self) -> Result<(Option<u64>, Option<u64>)> {
        self.times_at(SystemClock.now_unix_nano())
    }

    /// Works like [`times`](Self::times), with `now_unix_nano` as the present.
    pub fn times_at(&self, now_unix_nano: u64) -> Result<(Option<u64>, Option<u64>)> {
        // The server's own function, so that a time means the same here and in a request.
        let read = |name: &str, text: &Option<String>| {
            let Some(text) = text else { return Ok(None) };
            let time = skein_frontend::read_time(name, text, now_unix_nano)?;
            if LONG_AGO.contains(&time) && text.trim().parse::<f64>().is_ok() {
                return Err(Error::invalid(format!(
                    "invalid {name}: {text:?} is not a valid time: too small for a Unix timestamp. For a relative time, write {text}s, {text}m or {text}h"
                )));
            }
            Ok(Some(time))
        };
        let (start, end) = (read("--start", &self.start)?, read("--end", &self.end)?);
        if let (Some(from), Some(to)) = (start, end.or(Some(now_unix_nano)))
            && from >= to
        {
            let text = |time: &Option<String>| time.clone().unwrap_or_else(|| "now".to_owned());
            return Err(Error::invalid(format!(
                "--start {} is not before --end {}",
                text(&self.start),
                text(&self.end)
            )));
        }
        Ok((start, end))
    }
}

/// A window in Unix seconds that is an hour long unless it is given a start.
#[derive(Debug, Clone, Copy)]
pub struct Hour {
    start: u64,
    end: u64,
}

impl Hour {
    /// Completes the result of [`WindowArguments::times`].
    pub fn of((start, end): (Option<u64>, Option<u64>)) -> Self {
        const SECOND_NANOS: u64 = 1_000_000_000;
        // Round both up, so that `--start 1d` is not longer than a limit of a day.
        let end = end.unwrap_or_else(|| SystemClock.now_unix_nano()).div_ceil(SECOND_NANOS);
        let start = start.map_or(end.saturating_sub(3600), |start| start.div_ceil(SECOND_NANOS));
        // The API takes 0 for a missing time.
        Self { start: start.min(end.saturating_sub(1)).max(1), end }
    }

    /// Returns the parameters of a request.
    pub fn parameters(self) -> Vec<(&'static str, String)> {
        vec![("start", self.start.to_string()), ("end", self.end.to_string())]
    }

    /// Returns the two arguments of a table function.
    pub fn for_sql(self) -> String {
        format!("{}, {}", self.start, self.end)
    }
}

/// A window in Unix seconds whose ends may be open. Its end is not included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seconds {
    start: Option<u64>,
    end: Option<u64>,
}

impl Seconds {
    /// Rounds the result of [`WindowArguments::times`] outwards.
    pub fn of((start, end): (Option<u64>, Option<u64>)) -> Self {
        const SECOND_NANOS: u64 = 1_000_000_000;
        Self {
            start: start.map(|it| it / SECOND_NANOS),
            end: end.map(|it| it.div_ceil(SECOND_NANOS)),
        }
    }

    /// Divides the window into at most `count` parts, at even distances between the seconds `first` and `last`.
    pub fn cut(self, first: u64, last: u64, count: u64) -> Vec<Self> {
        let length = last.saturating_sub(first);
        let mut parts = Vec::new();
        let mut start = self.start;
        for cut in (1..count).map(|at| first + (length * at).div_ceil(count)) {
            if cut > first && Some(cut) > start && self.end.is_none_or(|end| cut < end) {
                parts.push(Self { start, end: Some(cut) });
                start = Some(cut);
            }
        }
        parts.push(Self { start, end: self.end });
        parts
    }

    /// Returns the two arguments of a table function.
    pub fn for_sql(self) -> String {
        let time =
            |second: Option<u64>| second.map_or_else(|| "NULL".to_owned(), |it| it.to_string());
        format!("{}, {}", time(self.start), time(self.end))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::Value;

    use super::*;

    /// The Python package is tested with the same file.
    const FORMS: &str = include_str!("../../tests/golden/terminal/times.json");

    fn window(start: &str, end: Option<&str>, now: u64) -> Result<(Option<u64>, Option<u64>)> {
        let arguments =
            WindowArguments { start: Some(start.to_owned()), end: end.map(str::to_owned) };
        arguments.times_at(now)
    }

    #[test]
    fn times_have_the_forms_that_python_takes() {
        let forms: Value = serde_json::from_str(FORMS).unwrap();
        let now = forms["now_unix_nano"].as_u64().unwrap();
        for (text, expected) in forms["times"].as_object().unwrap() {
            let found = window(text, Some("2100-01-01"), now)
                .unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(found.0, expected.as_u64(), "{text}");
        }
        for text in forms["refused"].as_array().unwrap() {
            let error = window(text.as_str().unwrap(), None, now).unwrap_err();
            assert!(error.message().contains("is not a valid time"), "{text}: {error}");
        }
    }

    #[test]
    fn parts_cover_their_window_and_a_single_second_is_not_cut() {
        let cut = |window: Seconds, first, last| -> Vec<String> {
            window.cut(first, last, 3).into_iter().map(Seconds::for_sql).collect()
        };
        let open = Seconds::of((None, None));
        assert_eq!(cut(open, 100, 130), ["NULL, 110", "110, 120", "120, NULL"]);
        assert_eq!(cut(open, 100, 101), ["NULL, 101", "101, NULL"]);
        assert_eq!(cut(Seconds { start: None, end: Some(101) }, 100, 101), ["NULL, 101"]);
        assert_eq!(cut(open, 100, 100), ["NULL, NULL"]);
    }

    #[test]
    fn a_window_ends_after_it_begins() {
        let now = 1_700_000_000_000_000_000;
        assert_eq!(
            window("now", None, now).unwrap_err().message(),
            "--start now is not before --end now"
        );
        assert_eq!(
            window("1h", Some("2h"), now).unwrap_err().message(),
            "--start 1h is not before --end 2h"
        );
        assert!(window("2h", Some("1h"), now).is_ok());
    }
}
