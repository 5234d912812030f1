//! Finds numbers without a unit where a duration is expected. They are valid and mean nanoseconds,
//! but few authors mean that.

use super::{
    ast::{FieldRef, Intrinsic, Static},
    lexer::{Token, TokenKind, lex},
    parser::compare_op,
};

/// A comparison with more nanoseconds than this is probably meant as it is written.
const NANOS_MAX: f64 = 1e6;

/// Returns the comparisons of a duration with a small number that has no unit, such as
/// `duration > 100`, as they are written in `query`.
pub fn durations_without_unit(query: &str) -> Vec<&str> {
    let tokens = lex(query);
    let is_meant = |tokens: &&[Token]| match tokens {
        [field, op, value] => is_duration(field) && is_comparison(op) && is_small_number(value),
        _ => false,
    };
    let of_spans = tokens.windows(3).filter(is_meant);
    // Also find `avg(duration) > 100`, but not `avg_over_time(duration) > 100`: metrics are in
    // seconds.
    let of_traces = tokens.windows(6).filter(|tokens| match tokens {
        [aggregate, _, field, closing, op, value] => {
            matches!(aggregate.kind, TokenKind::Keyword("avg" | "max" | "min" | "sum"))
                && is_duration(field)
                && closing.kind == TokenKind::Op(")")
                && is_comparison(op)
                && is_small_number(value)
        }
        _ => false,
    });
    let text = |tokens: &[Token]| Some(&query[tokens.first()?.start..tokens.last()?.end]);
    of_spans.chain(of_traces).filter_map(text).collect()
}

fn is_duration(token: &Token) -> bool {
    matches!(
        token.kind,
        TokenKind::Field(FieldRef::Intrinsic(
            Intrinsic::Duration | Intrinsic::TraceDuration | Intrinsic::EventTimeSinceStart
        ))
    )
}

fn is_comparison(token: &Token) -> bool {
    matches!(token.kind, TokenKind::Op(op) if compare_op(op).is_some())
}

fn is_small_number(token: &Token) -> bool {
    let number = match token.kind {
        TokenKind::Literal(Static::Int(number)) => number as f64,
        TokenKind::Literal(Static::Float(number)) => number,
        _ => return false,
    };
    number != 0.0 && number.abs() < NANOS_MAX
}

#[cfg(test)]
mod tests {
    use super::durations_without_unit as found;

    #[test]
    fn durations_without_a_unit_are_found() {
        assert_eq!(found("{ duration > 1000 }"), ["duration > 1000"]);
        assert_eq!(
            found("{ .a || traceDuration<=0.5 } | avg(duration) > 20 | rate()"),
            ["traceDuration<=0.5", "avg(duration) > 20"]
        );
        for meant in [
            "{ duration > 100ms }",
            "{ duration > 0 }",
            "{ duration > 2000000000 }",
            "{ span.duration > 100 }",
            "{ } | avg_over_time(duration) > 100",
            "{ } | count() > 3",
            "{ duration >",
        ] {
            assert!(found(meant).is_empty(), "{meant}");
        }
    }
}
