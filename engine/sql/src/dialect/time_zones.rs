//! `timezone(zone, time)`, to which `time AT TIME ZONE zone` is translated.
//!
//! As in PostgreSQL, it converts an instant to a local time without a zone, and a local time to an
//! instant. No other function then needs to know about zones. DataFusion only relabels the instant.
//!
//! The rules come from the database that `jiff` bundles. Arrow's is updated less often.

use std::sync::Arc;

use arrow::{
    array::{AsArray, TimestampNanosecondArray},
    datatypes::{DataType, Field, FieldRef, TimeUnit, TimestampNanosecondType},
};
use datafusion::{
    common::{Result, plan_datafusion_err, plan_err},
    logical_expr::{
        ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
        cast,
        planner::TypePlanner,
        simplify::{ExprSimplifyResult, SimplifyContext},
    },
    sql::sqlparser::ast::{self, TimezoneInfo},
};
use jiff::{
    Timestamp,
    fmt::temporal::DateTimeParser,
    tz::{AmbiguousOffset, Offset, TimeZone},
};

use crate::columns::UTC;

/// The name of the function.
pub(crate) const TIMEZONE: &str = "timezone";

/// Returns the function.
pub(super) fn function() -> ScalarUDF {
    ScalarUDF::new_from_impl(Conversion(Signature::user_defined(Volatility::Immutable)))
}

/// Plans `TIMESTAMPTZ` as an instant. DataFusion's setting for this would also change the types of
/// functions, on which the versions in a cluster must agree.
#[derive(Debug)]
pub(super) struct Instants;

impl TypePlanner for Instants {
    fn plan_type_field(&self, kind: &ast::DataType) -> Result<Option<FieldRef>> {
        let ast::DataType::Timestamp(digits, TimezoneInfo::Tz | TimezoneInfo::WithTimeZone) = kind
        else {
            return Ok(None);
        };
        let unit = match digits {
            Some(0) => TimeUnit::Second,
            Some(3) => TimeUnit::Millisecond,
            Some(6) => TimeUnit::Microsecond,
            Some(9) | None => TimeUnit::Nanosecond,
            Some(_) => return Ok(None),
        };
        Ok(Some(Arc::new(Field::new("", DataType::Timestamp(unit, Some(UTC.into())), true))))
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Conversion(Signature);

fn is_local(kind: &DataType) -> bool {
    matches!(kind, DataType::Timestamp(_, None) | DataType::Date32)
}

fn timestamp(is_local: bool) -> DataType {
    DataType::Timestamp(TimeUnit::Nanosecond, (!is_local).then(|| UTC.into()))
}

impl ScalarUDFImpl for Conversion {
    fn name(&self) -> &str {
        TIMEZONE
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        match arguments {
            [_, time] if !time.is_numeric() => Ok(vec![DataType::Utf8, timestamp(is_local(time))]),
            _ => plan_err!(
                "timezone() takes a zone and a timestamp: write start_time AT TIME ZONE 'Asia/Tokyo'"
            ),
        }
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(timestamp(!arguments.last().is_some_and(is_local)))
    }

    /// In UTC the conversion is a cast, which pruning and rollup tables understand.
    fn simplify(&self, args: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
        if let [Expr::Literal(zone, _), time] = &args[..]
            && zone.try_as_str().flatten().is_some_and(|zone| zone.eq_ignore_ascii_case(UTC))
        {
            let kind = self.return_type(&[context.get_data_type(time)?])?;
            return Ok(ExprSimplifyResult::Simplified(cast(time.clone(), kind)));
        }
        Ok(ExprSimplifyResult::Original(args))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [zones, times] = &args.args[..] else { return plan_err!("timezone() lacks a time") };
        let from_local = is_local(&times.data_type());
        let zones = zones.cast_to(&DataType::Utf8, None)?.to_array(1)?;
        let zones = zones.as_string::<i32>().iter().map(|name| name.map(zone_named).transpose());
        let zones: Vec<Option<TimeZone>> = zones.collect::<Result<_>>()?;
        let times = times.cast_to(&timestamp(from_local), None)?.to_array(args.number_rows)?;
        let pairs =
            times.as_primitive::<TimestampNanosecondType>().iter().zip(zones.iter().cycle());
        let converted: TimestampNanosecondArray =
            pairs.map(|(nanos, zone)| convert(nanos?, zone.as_ref()?, from_local)).collect();
        Ok(ColumnarValue::Array(Arc::new(converted.with_data_type(timestamp(!from_local)))))
    }
}

fn zone_named(name: &str) -> Result<TimeZone> {
    DateTimeParser::new().parse_time_zone(name).map_err(|_| {
        plan_datafusion_err!("unknown time zone '{name:.60}': write 'Europe/Berlin' or '+01:00'")
    })
}

/// A local time that occurs twice is the later instant. One that the clocks skip has the offset from
/// before the change. Both rules are those of PostgreSQL.
fn convert(nanos: i64, zone: &TimeZone, from_local: bool) -> Option<i64> {
    let time = Timestamp::from_nanosecond(nanos.into()).ok()?;
    let seconds = if from_local {
        let offset = match zone.to_ambiguous_timestamp(Offset::UTC.to_datetime(time)).offset() {
            AmbiguousOffset::Unambiguous { offset } => offset,
            AmbiguousOffset::Gap { before, .. } => before,
            AmbiguousOffset::Fold { after, .. } => after,
        };
        -offset.seconds()
    } else {
        zone.to_offset(time).seconds()
    };
    nanos.checked_add(i64::from(seconds) * 1_000_000_000)
}
