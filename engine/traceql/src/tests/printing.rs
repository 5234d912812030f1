//! Random syntax trees: a printed tree parses to the same tree.

use super::*;

fn any_name() -> impl Strategy<Value = String> {
    prop_oneof![
        "[a-z][a-z.]{0,6}".prop_map(String::from),
        "span\\.[a-z]{1,3}",
        "[0-9]{1,3}",
        proptest::collection::vec(any::<char>(), 0..6)
            .prop_map(|chars| chars.into_iter().collect::<String>()),
        proptest::collection::vec(
            proptest::sample::select(vec![
                '"', '\\', ' ', '{', '}', '=', '.', 'a', '/', '*', '-', '^', ',', '`'
            ]),
            0..6
        )
        .prop_map(|chars| chars.into_iter().collect::<String>()),
    ]
}

fn any_scope() -> impl Strategy<Value = AttributeScope> {
    use AttributeScope::*;
    proptest::sample::select(vec![
        Any,
        Span,
        Resource,
        Event,
        Link,
        Instrumentation,
        Parent,
        ParentSpan,
        ParentResource,
    ])
}

fn any_field() -> impl Strategy<Value = FieldRef> {
    prop_oneof![
        2 => (any_scope(), any_name()).prop_map(|(scope, name)| FieldRef::Attribute { scope, name }),
        1 => (0..INTRINSICS.len()).prop_map(|index| FieldRef::Intrinsic(INTRINSICS[index].0)),
    ]
}

fn any_number() -> impl Strategy<Value = Static> {
    prop_oneof![
        any::<i64>().prop_map(Static::Int),
        (-9_i64..9).prop_map(Static::Int),
        Just(Static::Int(i64::MIN)),
        any::<f64>()
            .prop_filter("a literal is finite", |value| value.is_finite())
            .prop_map(Static::Float),
        (-40_i32..40).prop_map(|value| Static::Float(f64::from(value) / 4.0)),
    ]
}

fn any_duration() -> impl Strategy<Value = Static> {
    prop_oneof![(-i64::MAX..=i64::MAX), (-5_000_000_i64..5_000_000)].prop_map(Static::Duration)
}

fn any_static() -> impl Strategy<Value = Static> {
    use super::ast::{Kind::*, Status::*};
    prop_oneof![
        any_number(),
        any_duration(),
        any::<String>().prop_map(|text| Static::String(text.into())),
        "[`\"a\\\\\r\n]{0,5}".prop_map(|text| Static::String(text.into())),
        any::<bool>().prop_map(Static::Bool),
        proptest::sample::select(vec![Error, Ok, Unset]).prop_map(Static::Status),
        proptest::sample::select(vec![Unspecified, Internal, Client, Server, Producer, Consumer])
            .prop_map(Static::Kind),
    ]
}

fn any_compare() -> impl Strategy<Value = CompareOp> {
    use CompareOp::*;
    proptest::sample::select(vec![Eq, Ne, Lt, Le, Gt, Ge])
}

fn any_arith() -> impl Strategy<Value = ArithOp> {
    use ArithOp::*;
    proptest::sample::select(vec![Add, Sub, Mul, Div, Mod, Pow])
}

/// Returns any expression of the grammar. Its types may be wrong.
fn any_expr() -> impl Strategy<Value = FieldExpr> {
    let leaf = prop_oneof![
        any_static().prop_map(FieldExpr::Literal),
        any_field().prop_map(FieldExpr::Field),
        any_field().prop_map(FieldExpr::Field)
    ];
    leaf.prop_recursive(5, 24, 2, |inner| {
        let one = inner.clone().prop_map(Box::new);
        let two = (inner.clone().prop_map(Box::new), inner.prop_map(Box::new));
        prop_oneof![
            one.clone().prop_map(FieldExpr::Not),
            one.clone().prop_map(FieldExpr::Negate),
            one.clone().prop_map(FieldExpr::Exists),
            one.clone().prop_map(FieldExpr::Missing),
            (any::<bool>(), one, any::<String>())
                .prop_map(|(negated, lhs, pattern)| FieldExpr::Match { negated, lhs, pattern }),
            (any_compare(), two.clone()).prop_map(|(op, (lhs, rhs))| FieldExpr::Compare {
                op,
                lhs,
                rhs
            }),
            (any_arith(), two.clone()).prop_map(|(op, (lhs, rhs))| FieldExpr::Arith {
                op,
                lhs,
                rhs
            }),
            two.clone().prop_map(|(lhs, rhs)| FieldExpr::And(lhs, rhs)),
            two.prop_map(|(lhs, rhs)| FieldExpr::Or(lhs, rhs)),
        ]
    })
}

fn any_spanset_op() -> impl Strategy<Value = SpansetOp> {
    use Form::*;
    use Relation::*;
    let structural = (
        proptest::sample::select(vec![Descendant, Child, Ancestor, Parent, Sibling]),
        proptest::sample::select(vec![Plain, Negated, Union]),
    );
    prop_oneof![
        Just(SpansetOp::And),
        Just(SpansetOp::Or),
        structural.prop_map(|(relation, form)| SpansetOp::Structural { relation, form }),
    ]
}

fn any_spansets(
    leaf: impl Strategy<Value = SpansetExpr> + 'static,
) -> impl Strategy<Value = SpansetExpr> {
    leaf.prop_recursive(3, 8, 2, |inner| {
        (any_spanset_op(), inner.clone(), inner).prop_map(|(op, lhs, rhs)| SpansetExpr::Binary {
            op,
            lhs: Box::new(lhs),
            rhs: Box::new(rhs),
        })
    })
}

fn any_aggregate_filter() -> impl Strategy<Value = Stage> {
    let aggregate = prop_oneof![
        Just(Aggregate::Count),
        any_expr().prop_map(Aggregate::Min),
        any_expr().prop_map(Aggregate::Max),
        any_expr().prop_map(Aggregate::Avg),
        any_expr().prop_map(Aggregate::Sum),
    ];
    (aggregate, any_compare(), prop_oneof![any_number(), any_duration()]).prop_map(
        |(aggregate, op, value)| Stage::Aggregate(AggregateFilter { aggregate, op, value }),
    )
}

fn any_pipeline() -> impl Strategy<Value = Pipeline> {
    let first = prop_oneof![
        3 => any_spansets(any_expr().prop_map(SpansetExpr::Filter)).prop_map(Stage::Spansets),
        1 => any_expr().prop_map(Stage::By),
        1 => proptest::collection::vec(any_field(), 1..3).prop_map(Stage::Select),
        1 => any_aggregate_filter(),
    ]
    .boxed();
    let stage = prop_oneof![4 => first.clone(), 1 => Just(Stage::Coalesce)];
    (first, proptest::collection::vec(stage, 0..3))
        .prop_map(|(first, rest)| Pipeline { stages: std::iter::once(first).chain(rest).collect() })
}

/// Returns a pipeline that, in parentheses, is not parsed as plain spansets.
fn any_operand_pipeline() -> impl Strategy<Value = SpansetExpr> {
    any_pipeline().prop_map(|mut pipeline| {
        if matches!(pipeline.stages[..], [Stage::Spansets(_)]) {
            pipeline.stages.push(Stage::Coalesce);
        }
        SpansetExpr::Pipeline(Box::new(pipeline))
    })
}

fn any_function() -> impl Strategy<Value = MetricsFunction> {
    use OverTime::*;
    let by = || proptest::collection::vec(any_field(), 0..3);
    prop_oneof![
        by().prop_map(|by| MetricsFunction::Rate { by }),
        by().prop_map(|by| MetricsFunction::CountOverTime { by }),
        (proptest::sample::select(vec![Min, Max, Sum, Avg, Histogram]), any_field(), by())
            .prop_map(|(function, field, by)| MetricsFunction::OverTime { function, field, by }),
        (any_field(), proptest::collection::vec(0.0..=1.0, 1..3), by()).prop_map(
            |(field, quantiles, by)| MetricsFunction::QuantileOverTime { field, quantiles, by }
        ),
        (any_expr(), 1_i64..1000, proptest::option::of((1_i64..9, 10_i64..20))).prop_map(
            |(selection, top_n, window)| MetricsFunction::Compare { selection, top_n, window }
        ),
    ]
}

fn any_second_stages() -> impl Strategy<Value = Vec<SecondStage>> {
    let stage = prop_oneof![
        (1_i64..9).prop_map(SecondStage::TopK),
        (1_i64..9).prop_map(SecondStage::BottomK),
        (any_compare(), prop_oneof![any_number(), any_duration()])
            .prop_map(|(op, value)| SecondStage::Filter { op, value }),
    ];
    proptest::collection::vec(stage, 1..4)
}

fn any_metrics() -> impl Strategy<Value = MetricsExpr> {
    let bare = (any_pipeline(), any_function())
        .prop_map(|(pipeline, function)| MetricsExpr::Pipeline { pipeline, function });
    let leaf =
        (bare, proptest::option::of(any_second_stages())).prop_map(
            |(input, stages)| match stages {
                Some(stages) => MetricsExpr::SecondStages { input: Box::new(input), stages },
                None => input,
            },
        );
    let arith =
        || proptest::sample::select(vec![ArithOp::Add, ArithOp::Sub, ArithOp::Mul, ArithOp::Div]);
    let binary = leaf.prop_recursive(3, 6, 2, move |inner| {
        let scalar = any_number().prop_map(MetricsExpr::Scalar).boxed();
        prop_oneof![
            (arith(), inner.clone(), inner.clone()).prop_map(|(op, lhs, rhs)| {
                MetricsExpr::Binary { op, lhs: Box::new(lhs), rhs: Box::new(rhs) }
            }),
            (arith(), inner.clone(), scalar.clone()).prop_map(|(op, lhs, rhs)| {
                MetricsExpr::Binary { op, lhs: Box::new(lhs), rhs: Box::new(rhs) }
            }),
            (arith(), scalar, inner).prop_map(|(op, lhs, rhs)| MetricsExpr::Binary {
                op,
                lhs: Box::new(lhs),
                rhs: Box::new(rhs)
            }),
        ]
    });
    (binary, proptest::option::of(any_second_stages())).prop_map(|(input, stages)| {
        match (input, stages) {
            (binary @ MetricsExpr::Binary { .. }, Some(stages)) => {
                MetricsExpr::SecondStages { input: Box::new(binary), stages }
            }
            (other, _) => other,
        }
    })
}

fn any_query() -> impl Strategy<Value = Query> {
    let operand = prop_oneof![any_expr().prop_map(SpansetExpr::Filter), any_operand_pipeline()];
    let body = prop_oneof![
        2 => any_pipeline().prop_map(QueryBody::Search),
        1 => any_spansets(operand).prop_map(|spansets| QueryBody::Search(Pipeline { stages: vec![Stage::Spansets(spansets)] })),
        1 => any_metrics().prop_map(QueryBody::Metrics),
    ];
    let hint_value = any_static()
        .prop_filter("no minus sign in hints", |value| !value.to_string().starts_with('-'));
    let hints = proptest::collection::vec(
        ("h_[a-z]{1,4}", hint_value).prop_map(|(name, value)| Hint { name, value }),
        0..3,
    );
    (body, hints).prop_map(|(body, hints)| fold_query(Query { body, hints }))
}

/// Compares two queries. NaN equals NaN here.
fn same(a: &Query, b: &Query) -> bool {
    format!("{a:?}") == format!("{b:?}")
}

proptest! {
    #![proptest_config(skein_testkit::effort::proptest_cases(500))]

    #[test]
    fn a_printed_tree_parses_to_itself(query in any_query()) {
        let printed = query.to_string();
        let parsed = parser::parse_query(&printed).map_err(|error| TestCaseError::fail(format!("{printed}\n{error}")))?;
        let parsed = fold_query(parsed);
        prop_assert!(same(&parsed, &query), "{printed}\n{parsed:?}\n{query:?}");
    }
}
