//! Reads how many spans a span stands for: from its sample rate after downsampling, and from the tracestate or
//! an attribute that a sampler has left.

use arrow::array::Array;
use skein_base::error::Result;
use skein_eval::{ColumnNeeds, Frame};
use skein_source::SourceRef;
use skein_spans::{
    sample_rate::SampleRate,
    schema::{Column, RareField},
    value::Value,
};

use super::{detail::Extrapolation, estimate::Weight};

/// The number of hex digits of a rejection threshold ([`of_tracestate`] explains it). Trailing
/// zeros may be left out.
const THRESHOLD_DIGITS: usize = 14;

const SAMPLE_RATE: Column = Column::Rare(RareField::SampleRate);

/// Adds the columns that [`weights_of`] reads.
pub fn add_needs(
    needs: &mut ColumnNeeds,
    extrapolation: Option<&Extrapolation>,
    source: &SourceRef,
) {
    if source.schema().has(SAMPLE_RATE) {
        needs.add(SAMPLE_RATE);
    }
    if let Some(extrapolation) = extrapolation {
        needs.add(Column::TraceState);
        extrapolation.field().iter().for_each(|field| needs.add_field(field, source));
    }
}

/// Returns the weights of `rows`: one over their sample rate, times the weight of the sampler if there is
/// an `extrapolation`. Returns None without an extrapolation if no row was left to chance. Errors:
/// `Data`, and `Internal` for columns that are not loaded.
pub fn weights_of(
    frame: &Frame,
    rows: &[u32],
    extrapolation: Option<&Extrapolation>,
) -> Result<Option<Vec<Weight>>> {
    let sampled = extrapolation.map(|it| weights_of_sampler(frame, rows, it)).transpose()?;
    if !frame.source().schema().has(SAMPLE_RATE) {
        return Ok(sampled);
    }
    let sample_rates = frame.ints(SAMPLE_RATE)?;
    let sample_rate = |&row: &u32| {
        let row = row as usize;
        if sample_rates.is_valid(row) {
            SampleRate::of_stored(sample_rates.value(row))
        } else {
            SampleRate::ALL
        }
    };
    if rows.iter().all(|row| sample_rate(row) == SampleRate::ALL) {
        return Ok(sampled);
    }
    let mut weights = sampled.unwrap_or_else(|| vec![Weight::ONE; rows.len()]);
    let mut last = ((Weight::ONE, SampleRate::ALL), Weight::ONE);
    for (weight, sample_rate) in weights.iter_mut().zip(rows.iter().map(sample_rate)) {
        // The spans of a trace mostly have the same weight, and dividing 128 bits is slow.
        if (*weight, sample_rate) != last.0 {
            last = ((*weight, sample_rate), weight.downsampled_to(sample_rate));
        }
        *weight = last.1;
    }
    Ok(Some(weights))
}

/// The weight of a span comes from the `ot=th` of its tracestate. If there is none, it comes from
/// the attribute that `extrapolation` names. If this is missing too, the weight is 1.
fn weights_of_sampler(
    frame: &Frame,
    rows: &[u32],
    extrapolation: &Extrapolation,
) -> Result<Vec<Weight>> {
    let mut weights = vec![None; rows.len()];
    if frame.source().schema().has(Column::TraceState) {
        let states = frame.texts(Column::TraceState)?;
        let mut last = ("", None);
        for (weight, &row) in weights.iter_mut().zip(rows) {
            let state = states.get(row as usize).unwrap_or_default();
            // The spans of a trace mostly share their tracestate, so parse it only when it changes.
            if state != last.0 {
                last = (state, of_tracestate(state));
            }
            *weight = last.1;
        }
    }
    if let Some(field) = extrapolation.field().filter(|_| weights.iter().any(Option::is_none)) {
        let values = frame.vector_of_spans(&field)?;
        for (weight, &row) in weights.iter_mut().zip(rows).filter(|(weight, _)| weight.is_none()) {
            *weight = of_attribute(&values.single(row as usize));
        }
    }
    Ok(weights.into_iter().map(|weight| weight.unwrap_or(Weight::ONE)).collect())
}

/// Returns the weight in OpenTelemetry's member of a W3C tracestate, such as
/// `ot=th:c;rv:12345678901234,other=1`. `th` is the threshold below which random values are
/// rejected, in up to 14 hex digits without trailing zeros. Returns None if there is no threshold
/// or if it is malformed. Source: OpenTelemetry specification, "TraceState: Probability Sampling".
pub fn of_tracestate(state: &str) -> Option<Weight> {
    let own = state.split(',').find_map(|member| member.trim().strip_prefix("ot="))?;
    // The span was kept outside the sample, so its threshold does not apply.
    if own.split(';').any(|pair| pair == "zc:1") {
        return Some(Weight::ONE);
    }
    let digits = own.split(';').find_map(|pair| pair.strip_prefix("th:"))?;
    if digits.is_empty()
        || digits.len() > THRESHOLD_DIGITS
        || !digits.bytes().all(|digit| digit.is_ascii_hexdigit())
    {
        return None;
    }
    let leading = u64::from_str_radix(digits, 16).ok()?;
    Some(Weight::of_threshold(leading << (4 * (THRESHOLD_DIGITS - digits.len()))))
}

/// Converts the value of an attribute. A number up to 1 is a probability, and one above 1 a weight.
/// A text that contains a number counts as that number.
fn of_attribute(value: &Value) -> Option<Weight> {
    match value {
        Value::Int(number) => Weight::of_number(*number as f64),
        Value::Float(number) => Weight::of_number(*number),
        Value::String(text) => Weight::of_number(text.trim().parse().ok()?),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_are_read_from_any_tracestate() {
        let weight = |state| of_tracestate(state).map(Weight::as_f64);
        for (state, expected) in [
            ("ot=th:0", 1.0),
            ("ot=th:8", 2.0),
            ("ot=th:80000000000000", 2.0),
            ("ot=th:c", 4.0),
            ("ot=rv:ce929d0e0e4736;th:c", 4.0),
            ("vendor=a:b;c, ot=th:c;x:1 ,rojo=00f0", 4.0),
            ("ot=th:F", 16.0),
            ("ot=th:fd70a3d70a3d71", 100.0),
        ] {
            assert!(
                (weight(state).unwrap_or_default() - expected).abs() < 1e-9 * expected,
                "{state}: {:?}",
                weight(state)
            );
        }
        for state in [
            "",
            "ot=",
            "ot=th:",
            "ot=th:g",
            "ot=th:+8",
            "ot=th:800000000000000",
            "ot=p:3;r:4",
            "th:8",
            "other=th:8",
            "xot=th:8",
            "ot=xth:8",
        ] {
            assert_eq!(weight(state), None, "{state}");
        }
    }

    #[test]
    fn attributes_are_probabilities_or_weights() {
        let weight = |value| of_attribute(&value).map(Weight::as_f64);
        let all = [
            Value::Float(0.25),
            Value::Int(20),
            Value::from("0.5"),
            Value::from(" 8 "),
            Value::Int(1),
        ];
        assert_eq!(all.map(weight), [4.0, 20.0, 2.0, 8.0, 1.0].map(Some));
        assert_eq!(
            [
                Value::Int(0),
                Value::Float(-1.0),
                Value::from("often"),
                Value::Bool(true),
                Value::Nil
            ]
            .map(weight),
            [None; 5]
        );
    }
}
