//! The time window of a request: parses times and chooses defaults. All endpoints read times in the
//! same forms. Their rules for missing bounds differ.

use std::time::Duration;

use skein_base::{
    clock::{format_duration, nanos, parse_duration, parse_rfc3339},
    error::{Error, Result},
    time::Window,
};

use crate::settings::FrontendSettings;

const NANOS_PER_SECOND: u64 = 1_000_000_000;
const NANOS_PER_DAY: u64 = 86_400 * NANOS_PER_SECOND;

/// How much longer than the limit a window without an end may be. Such a window ends when the
/// request arrives. The client has computed the start before that, with its own clock, so the
/// window may have become a little too long.
const SLACK: Duration = Duration::from_secs(60);

/// How errors name a tenant's own limit on the length of a search.
const OVERRIDE_KEY: &str = "read.max_search_duration in the overrides";

/// The length of the window for a metrics query without a start.
const METRICS_LENGTH: Duration = Duration::from_secs(3600);

/// The bounds of a window in Unix nanoseconds, as the request gives them. None if a bound is
/// missing.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Times {
    pub(crate) start: Option<u64>,
    pub(crate) end: Option<u64>,
    /// The length of a window that ends now.
    pub(crate) since: Option<Duration>,
}

impl Times {
    /// Converts bounds from Unix seconds. 0 means that a bound is missing.
    pub(crate) fn of_seconds(start: u32, end: u32) -> Self {
        Self::of_nanos(u64::from(start) * NANOS_PER_SECOND, u64::from(end) * NANOS_PER_SECOND)
    }

    /// Converts bounds from Unix nanoseconds. 0 means that a bound is missing.
    pub(crate) fn of_nanos(start: u64, end: u64) -> Self {
        let given = |time: u64| Some(time).filter(|&time| time > 0);
        Self { start: given(start), end: given(end), since: None }
    }

    /// Converts bounds in Unix time. The size of a number shows its unit, from seconds to
    /// nanoseconds, as in HTTP requests. 0 means that a bound is missing.
    pub(crate) fn of_any_unit(start: u64, end: u64) -> Self {
        let nanos = |time: u64| time.saturating_mul(unit_of(time));
        Self::of_nanos(nanos(start), nanos(end))
    }

    /// Returns true if the request has no times at all.
    pub(crate) fn are_missing(&self) -> bool {
        self.start.is_none() && self.end.is_none() && self.since.is_none()
    }
}

/// Returns the window of a search, or of a request for names and values. `since` has priority over
/// both bounds. Without an end, the window ends now. Without a start, it has the longest allowed
/// length, or no start if any length is allowed. Without both, it has the length in the settings.
/// Errors: `Invalid`, with the text of Tempo and the key of the limit.
pub(crate) fn search_window(
    times: Times,
    now_unix_nano: u64,
    settings: &FrontendSettings,
    length_max: Duration,
) -> Result<Window> {
    let newest = now_unix_nano.saturating_sub(nanos(settings.query_end_cutoff));
    let before = |end: u64, length: Duration| end.saturating_sub(nanos(length));
    let (start, end) = match times {
        Times { since: Some(length), .. } => (before(newest, length), newest),
        Times { start: None, end: None, .. } => {
            (before(newest, settings.search.query_backend_after), newest)
        }
        Times { start: None, end: Some(end), .. } if length_max.is_zero() => (0, end),
        Times { start, end, .. } => {
            let end = end.unwrap_or(newest);
            (start.unwrap_or_else(|| before(end, length_max)), end)
        }
    };
    // Include the current second. Otherwise spans that were just received would be missing.
    let window = Window {
        start_seconds: seconds(start),
        end_seconds: seconds(end.saturating_add(NANOS_PER_SECOND - 1)),
    };
    if start >= end && !times.are_missing() {
        return Err(Error::invalid(format!(
            "http parameter start must be before end. {}",
            received(window)
        )));
    }
    let allowed = if times.end.is_none() { length_max + SLACK } else { length_max };
    if !length_max.is_zero() && !times.are_missing() && end - start > nanos(allowed) {
        let key = if length_max == settings.search.max_duration {
            "query_frontend.search.max_duration"
        } else {
            OVERRIDE_KEY
        };
        return Err(too_long(window, length_max, key));
    }
    Ok(window)
}

/// Checks the window of a tail's lookback against the tenant's `max_search_duration`. 0 means no
/// limit. Errors: `Invalid`, as for a search.
pub(crate) fn check_lookback(window: Window, length_max: Duration) -> Result<()> {
    // The window also includes the current second.
    let lookback = window.end_seconds.saturating_sub(window.start_seconds).saturating_sub(1);
    if !length_max.is_zero() && Duration::from_secs(lookback.into()) > length_max {
        return Err(too_long(window, length_max, OVERRIDE_KEY));
    }
    Ok(())
}

fn too_long(window: Window, length_max: Duration, key: &str) -> Error {
    Error::invalid(format!(
        "range specified by start and end exceeds {}. {} ({key})",
        format_duration(length_max),
        received(window)
    ))
}

fn received(window: Window) -> String {
    format!("received start={} end={}", window.start_seconds, window.end_seconds)
}

/// Returns the window of a metrics query in Unix nanoseconds. Without an end, the window ends now.
/// Without a start, its length is `since`, or an hour if this is missing too.
pub(crate) fn metrics_window(times: Times, now_unix_nano: u64) -> (u64, u64) {
    let end = times.end.unwrap_or(now_unix_nano);
    let length = nanos(times.since.unwrap_or(METRICS_LENGTH));
    (times.start.unwrap_or_else(|| end.min(now_unix_nano).saturating_sub(length)), end)
}

/// Returns the window in which a trace is searched. It only selects blocks, so a missing bound
/// means no limit. Errors: `reversed`, which receives both bounds in seconds, if the end is not
/// after the start.
pub(crate) fn trace_window(
    times: Times,
    reversed: impl FnOnce(u32, u32) -> Error,
) -> Result<Option<Window>> {
    if times.start.is_none() && times.end.is_none() {
        return Ok(None);
    }
    let (start, end) = (times.start.unwrap_or(0), times.end.unwrap_or(u64::MAX));
    if end <= start {
        return Err(reversed(seconds(start), seconds(end)));
    }
    Ok(Some(Window {
        start_seconds: seconds(start),
        end_seconds: seconds(end.saturating_add(NANOS_PER_SECOND - 1)),
    }))
}

/// Returns whole seconds. The largest value is reserved for windows without an end.
fn seconds(unix_nano: u64) -> u32 {
    u32::try_from(unix_nano / NANOS_PER_SECOND).unwrap_or(u32::MAX - 1)
}

/// Parses the parameter `name` with [`parse_time`]. Errors: `Invalid`, with a list of the valid
/// forms.
pub fn read_time(name: &str, text: &str, now_unix_nano: u64) -> Result<u64> {
    parse_time(text, now_unix_nano).ok_or_else(|| {
        Error::invalid(format!(
            "invalid {name}: {text:?} is not a valid time. Use a relative time such as 1h, \
             '2026-01-31 12:00' or 12:00 (UTC), RFC 3339 such as 2026-01-31T12:00:00Z, or a \
             number of seconds, milliseconds, microseconds or nanoseconds since 1970"
        ))
    })
}

/// Parses a time as clients write it and returns Unix nanoseconds:
/// - a number, perhaps with a fraction. Its size tells whether it counts seconds, milliseconds,
///   microseconds or nanoseconds.
/// - RFC 3339. The seconds, the time of day and the zone may be missing; then the zone is UTC.
/// - `now`, or an age: `1h`, `-1h`, `now-1h`.
/// - a time of day such as `16:00`, in UTC: its latest occurrence.
fn parse_time(text: &str, now_unix_nano: u64) -> Option<u64> {
    let text = text.trim();
    if text == "now" {
        return Some(now_unix_nano);
    }
    let age = match text.strip_prefix("now") {
        Some(rest) => rest.strip_prefix('-')?,
        None => text.strip_prefix('-').unwrap_or(text),
    };
    parse_number(text)
        .or_else(|| parse_duration(age).map(|age| now_unix_nano.saturating_sub(nanos(age))))
        .or_else(|| parse_date(text))
        .or_else(|| parse_time_of_day(text, now_unix_nano))
}

fn parse_time_of_day(text: &str, now_unix_nano: u64) -> Option<u64> {
    let seconds = if text.len() == 5 { ":00" } else { "" };
    let since_midnight = parse_rfc3339(&format!("1970-01-01T{text}{seconds}Z"))?;
    let today = now_unix_nano - now_unix_nano % NANOS_PER_DAY + since_midnight;
    if today <= now_unix_nano { Some(today) } else { today.checked_sub(NANOS_PER_DAY) }
}

fn parse_number(text: &str) -> Option<u64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let are_digits = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_digit());
    if whole.is_empty() || !are_digits(whole) || !are_digits(fraction) {
        return None;
    }
    let number: u64 = whole.parse().ok()?;
    let unit = unit_of(number);
    let parts = fraction
        .bytes()
        .take(9)
        .fold((0, unit), |(sum, unit), digit| {
            (sum + u64::from(digit - b'0') * (unit / 10), unit / 10)
        })
        .0;
    Some(number.saturating_mul(unit).saturating_add(parts))
}

/// Returns the unit of a Unix time, in nanoseconds: the one in which `number` is a likely time.
fn unit_of(number: u64) -> u64 {
    // Each limit means the year 5138 in one unit and 1973 in the next.
    match number {
        0..100_000_000_000 => NANOS_PER_SECOND,
        100_000_000_000..100_000_000_000_000 => 1_000_000,
        100_000_000_000_000..100_000_000_000_000_000 => 1_000,
        _ => 1,
    }
}

fn parse_date(text: &str) -> Option<u64> {
    // The `+` of a time zone becomes a blank if it is not escaped in a URL.
    let text = if text.contains('T') { text.replace(' ', "+") } else { text.to_owned() };
    ["", "Z", ":00Z", "T00:00:00Z"].iter().find_map(|rest| parse_rfc3339(&format!("{text}{rest}")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const NOW: u64 = 1_700_000_000_500_000_000;
    const WEEK: Duration = Duration::from_secs(168 * 3600);

    fn window(start: u32, end: u32, since: Option<u64>) -> Result<(u32, u32)> {
        let times =
            Times { since: since.map(Duration::from_secs), ..Times::of_seconds(start, end) };
        let window = search_window(times, NOW, &FrontendSettings::default(), WEEK)?;
        Ok((window.start_seconds, window.end_seconds))
    }

    #[test]
    fn the_unit_of_a_time_is_found_by_its_size() {
        let expected = Times::of_seconds(1_700_000_000, 1_700_000_060);
        for unit in [1, 1_000, 1_000_000, 1_000_000_000] {
            let times = Times::of_any_unit(1_700_000_000 * unit, 1_700_000_060 * unit);
            assert_eq!((times.start, times.end), (expected.start, expected.end), "{unit}");
        }
        assert!(Times::of_any_unit(0, 0).are_missing());
    }

    #[test]
    fn windows_follow_the_rules() {
        assert_eq!(window(0, 0, None).unwrap(), (1_700_000_000 - 900, 1_700_000_001));
        assert_eq!(window(10, 20, None).unwrap(), (10, 20));
        assert_eq!(
            window(1, 2_000_000_000, Some(3600)).unwrap(),
            (1_700_000_000 - 3600, 1_700_000_001)
        );
        assert_eq!(window(0, 0, Some(7 * 86_400)).unwrap().0, 1_700_000_000 - 7 * 86_400);
        assert_eq!(window(1000, 1000 + 168 * 3600, None).unwrap().0, 1000);
        assert!(
            search_window(
                Times::of_seconds(1, u32::MAX),
                NOW,
                &FrontendSettings::default(),
                Duration::ZERO
            )
            .is_ok()
        );
    }

    #[test]
    fn a_missing_bound_is_now_or_as_early_as_is_allowed() {
        assert_eq!(window(1_699_999_000, 0, None).unwrap(), (1_699_999_000, 1_700_000_001));
        assert_eq!(window(1_700_000_000 - 168 * 3600, 0, None).unwrap().1, 1_700_000_001);
        assert_eq!(
            window(0, 1_690_000_000, None).unwrap(),
            (1_690_000_000 - 168 * 3600, 1_690_000_000)
        );
        assert_eq!(window(0, 1000, None).unwrap(), (0, 1000));
        let endless = search_window(
            Times::of_seconds(0, 1_690_000_000),
            NOW,
            &FrontendSettings::default(),
            Duration::ZERO,
        )
        .unwrap();
        assert_eq!((endless.start_seconds, endless.end_seconds), (0, 1_690_000_000));
        assert_eq!(
            metrics_window(Times::of_seconds(0, 1_690_000_000), NOW),
            (1_689_996_400 * NANOS_PER_SECOND, 1_690_000_000 * NANOS_PER_SECOND)
        );
        assert_eq!(
            metrics_window(Times::of_seconds(1_690_000_000, 0), NOW),
            (1_690_000_000 * NANOS_PER_SECOND, NOW)
        );
    }

    #[test]
    fn an_explicit_window_is_not_cut_and_a_default_one_can_be() {
        let settings =
            FrontendSettings { query_end_cutoff: Duration::from_secs(30), ..Default::default() };
        let explicit =
            search_window(Times::of_seconds(1_699_999_000, 1_700_009_999), NOW, &settings, WEEK)
                .unwrap();
        assert_eq!(explicit.end_seconds, 1_700_009_999);
        let default = search_window(Times::default(), NOW, &settings, WEEK).unwrap();
        assert_eq!(default.end_seconds, 1_699_999_971);
    }

    #[test]
    fn wrong_windows_are_named() {
        let check = |start, end, expected: &str| {
            assert_eq!(window(start, end, None).unwrap_err().message(), expected)
        };
        check(20, 10, "http parameter start must be before end. received start=20 end=10");
        check(20, 20, "http parameter start must be before end. received start=20 end=20");
        check(
            1_800_000_000,
            0,
            "http parameter start must be before end. received start=1800000000 end=1700000001",
        );
        check(
            20,
            0,
            "range specified by start and end exceeds 168h0m0s. received start=20 end=1700000001 (query_frontend.search.max_duration)",
        );
        check(
            1000,
            1001 + 168 * 3600,
            "range specified by start and end exceeds 168h0m0s. received start=1000 end=605801 (query_frontend.search.max_duration)",
        );
    }

    #[test]
    fn the_window_of_a_trace_is_open_where_nothing_is_given() {
        let of = |start, end| {
            trace_window(Times::of_seconds(start, end), |start, end| {
                Error::invalid(format!("{start} {end}"))
            })
        };
        let bounds = |window: Option<Window>| {
            window.map(|window| (window.start_seconds, window.end_seconds))
        };
        assert_eq!(bounds(of(0, 0).unwrap()), None);
        assert_eq!(bounds(of(10, 20).unwrap()), Some((10, 20)));
        assert_eq!(bounds(of(10, 0).unwrap()), Some((10, u32::MAX - 1)));
        assert_eq!(bounds(of(0, 20).unwrap()), Some((0, 20)));
        assert_eq!(of(20, 10).unwrap_err().message(), "20 10");
    }

    #[test]
    fn times_are_read_in_every_form() {
        let check = |text: &str, expected: Option<u64>| {
            assert_eq!(parse_time(text, NOW), expected, "{text}")
        };
        const THEN: u64 = 1_700_000_000_000_000_000;
        for same in [
            "1700000000",
            "1700000000000",
            "1700000000000000",
            "1700000000000000000",
            "1700000000.0",
            "1700000000000.0",
        ] {
            check(same, Some(THEN));
        }
        for same in [
            "2023-11-14T22:13:20Z",
            "2023-11-14T22:13:20",
            "2023-11-14 22:13:20",
            "2023-11-14T23:13:20+01:00",
            "2023-11-14T23:13:20 01:00",
        ] {
            check(same, Some(THEN));
        }
        check("1700000000123456789", Some(THEN + 123_456_789));
        check("1700000000123456", Some(THEN + 123_456_000));
        check("1700000000123.5", Some(THEN + 123_500_000));
        check("1700000000.1234", Some(THEN + 123_400_000));
        check("1000", Some(1000 * NANOS_PER_SECOND));
        check("2023-11-14T22:13:20.5Z", Some(NOW));
        check("2023-11-14 22:13", Some(THEN - 20 * NANOS_PER_SECOND));
        check("2023-11-14", Some(1_699_920_000 * NANOS_PER_SECOND));
        check("now", Some(NOW));
        for same in ["1h", "-1h", "now-1h", "60m"] {
            check(same, Some(NOW - 3600 * NANOS_PER_SECOND));
        }
        for bad in [
            "",
            "yesterday",
            "-5",
            "1e9",
            "-1.5",
            "1.2.3",
            "now+1h",
            "now1h",
            "2023-13-01",
            "99999999999999999999999",
        ] {
            check(bad, None);
        }
        let error = read_time("start", "yesterday", NOW).unwrap_err();
        assert!(
            error.message().starts_with(
                "invalid start: \"yesterday\" is not a valid time. Use a relative time such as 1h"
            ),
            "{error}"
        );
    }
}
