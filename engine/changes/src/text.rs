//! Figures and TraceQL as text.

pub(crate) use skein_traceql::{escaped, quoted};

use crate::names;

/// Writes a duration with two or three digits.
pub(crate) fn duration(seconds: f64) -> String {
    match seconds {
        ..0.9995 => format!("{} ms", number(seconds * 1e3)),
        ..120.0 => format!("{} s", number(seconds)),
        ..7200.0 => format!("{} min", number(seconds / 60.0)),
        _ => format!("{} h", number(seconds / 3600.0)),
    }
}

pub(crate) fn percent(share: f64) -> String {
    format!("{} %", number(share * 100.0))
}

/// Writes a number with at least two significant digits, and no zeros at the end of its fraction.
pub(crate) fn number(value: f64) -> String {
    if value >= 10.0 || value <= 0.0 {
        return format!("{:.0}", value.abs());
    }
    let decimals = (1.0 - value.log10().floor()).min(6.0) as usize;
    format!("{value:.decimals$}").trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Writes the condition for the spans of an operation. An empty name stands for all of the service.
pub fn operation_condition(service: &str, name: &str) -> String {
    let service = format!("resource.service.name = {}", quoted(service));
    if name.is_empty() { service } else { format!("{service} && name {}", names::comparison(name)) }
}

/// Writes the condition for spans that take at least this long, rounded down to two digits.
pub(crate) fn duration_condition(seconds: f64) -> String {
    let micros = (seconds * 1e6) as u64;
    let unit = 10_u64.pow(micros.max(10).ilog10() - 1);
    match micros / unit * unit {
        micros if micros % 1000 == 0 => format!("duration >= {}ms", micros / 1000),
        micros => format!("duration >= {micros}us"),
    }
}
