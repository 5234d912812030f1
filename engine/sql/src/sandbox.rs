//! Makes the functions of a session harmless. Functions that reveal facts about the host are removed.
//! Functions that make large values from small ones are checked before each call.

use std::{
    hash::{Hash, Hasher},
    sync::{Arc, OnceLock},
};

use arrow::{
    array::{Array, ArrayRef, AsArray},
    compute::{cast, concat, max},
    datatypes::{DataType, Int64Type},
};
use datafusion::{
    common::{DFSchema, Result, ScalarValue, plan_err, resources_err},
    execution::{FunctionRegistry, SessionState, SessionStateBuilder},
    logical_expr::{
        ColumnarValue, Documentation, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
        ScalarUDFImpl, Signature, Volatility,
        expr::ScalarFunction,
        planner::{ExprPlanner, PlannerResult, RawBinaryExpr},
        simplify::{ExprSimplifyResult, SimplifyContext},
    },
    sql::sqlparser::ast::BinaryOperator,
};
use skein_base::memory::{Pool, Reservation, array_bytes};

use super::{dialect::series_bytes, sizes::check_type, widths::Repeats};

/// The longest value that a function may make of constants, in bytes. Such a value can become a part of the
/// plan, whose memory nobody reserves.
pub(super) const VALUE_BYTES_MAX: usize = 64 << 10;
/// Any other value may take the memory limit divided by this number. Most functions copy their arguments
/// without reserving memory.
const VALUE_PARTS: usize = 8;
/// The most bytes in the results of one call. Their offsets have 32 bits.
const CALL_BYTES_MAX: usize = i32::MAX as usize;
/// A function runs on slices of a batch if its results could take more than the memory limit divided
/// by this number.
const SLICE_PARTS: usize = 16;
/// The most steps of a function whose work is the product of its arguments' lengths.
const STEPS_MAX: usize = 1 << 20;
/// The most fields in one value. Without this limit a short statement could make huge values,
/// because each level of nesting can double the number of fields.
const FIELDS_MAX: usize = 1_000;

/// Functions that are removed, because they reveal facts about the host or have no limit of their
/// own.
const REMOVED_FUNCTIONS: [&str; 12] = [
    "version",
    "input_file_name",
    "file_row_index",
    "range",
    "array_repeat",
    "list_repeat",
    "array_resize",
    "list_resize",
    "with_metadata",
    "arrow_metadata",
    "arrow_field",
    "factorial",
];

/// How many bytes more a number can take as text than in memory, where it has 8 bytes.
const DIGITS_MORE: usize = 16;

/// How large the result of a function can be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Growth {
    /// The sum of all arguments.
    Sum,
    /// All arguments, with the first one between them.
    Joined,
    /// The texts of a list, joined by the second argument. The third argument replaces missing
    /// texts.
    JoinedList,
    /// The list in the first argument, with items replaced by the third argument.
    ReplacedItems,
    /// Twice the first argument.
    Double,
    /// The first argument, repeated as often as the second says.
    Repeated,
    /// As many characters as the second argument says.
    Padded,
    /// The first argument, with each occurrence of the second replaced by the third.
    Replaced,
    /// A small result, but the number of steps is the product of the lengths of the first two
    /// arguments.
    Steps,
    /// The format in the second argument, with the parts of a time in it.
    Formatted,
    /// The first argument, once for each group of the pattern in the second.
    Captured,
    /// The size of the type that the second argument names.
    Typed,
    /// The values from the first argument to the second.
    Series,
}

const GROWING: [(&str, Growth); 29] = [
    ("concat", Growth::Sum),
    ("concat_ws", Growth::Joined),
    ("overlay", Growth::Sum),
    ("array_concat", Growth::Sum),
    ("array_append", Growth::Sum),
    ("array_prepend", Growth::Sum),
    ("array_union", Growth::Sum),
    ("array_to_string", Growth::JoinedList),
    ("array_replace", Growth::Sum),
    ("array_replace_n", Growth::ReplacedItems),
    ("array_replace_all", Growth::ReplacedItems),
    ("arrays_zip", Growth::Sum),
    ("make_array", Growth::Sum),
    ("struct", Growth::Sum),
    ("named_struct", Growth::Sum),
    ("map", Growth::Sum),
    ("encode", Growth::Double),
    ("repeat", Growth::Repeated),
    ("lpad", Growth::Padded),
    ("rpad", Growth::Padded),
    ("replace", Growth::Replaced),
    ("regexp_replace", Growth::Replaced),
    ("translate", Growth::Double),
    ("levenshtein", Growth::Steps),
    ("to_char", Growth::Formatted),
    ("regexp_match", Growth::Captured),
    ("arrow_cast", Growth::Typed),
    ("arrow_try_cast", Growth::Typed),
    ("generate_series", Growth::Series),
];

/// The memory pool for the functions of a statement. Empty until the statement runs.
pub(super) type FunctionMemory = Arc<OnceLock<Pool>>;

/// Adds the checks to the functions of a session that has its default features. `memory` reserves
/// the memory of their results.
pub(super) fn sandbox_functions(
    mut builder: SessionStateBuilder,
    memory: &FunctionMemory,
) -> SessionStateBuilder {
    if let Some(functions) = builder.scalar_functions() {
        functions.retain(|function| !REMOVED_FUNCTIONS.contains(&function.name()));
        for function in functions.iter_mut() {
            if let Some((_, growth)) = GROWING.iter().find(|(name, _)| *name == function.name()) {
                *function = Arc::new(ScalarUDF::new_from_impl(Bounded {
                    inner: function.clone(),
                    growth: *growth,
                    memory: memory.clone(),
                }));
            }
        }
    }
    builder
}

/// Lets `memory` reserve the results of the functions in `state`, a clone of a harmless session.
/// Errors: those of DataFusion.
pub(super) fn reserve_in(state: &mut SessionState, memory: &FunctionMemory) -> Result<()> {
    for (name, _) in GROWING {
        let function = state.scalar_functions().get(name);
        let known = function.and_then(|function| function.inner().downcast_ref::<Bounded>());
        let Some(Bounded { inner, growth, .. }) = known else { continue };
        let own = Bounded { inner: inner.clone(), growth: *growth, memory: memory.clone() };
        state.register_udf(Arc::new(ScalarUDF::new_from_impl(own)))?;
    }
    state.register_expr_planner(Arc::new(CheckedOperands(checked_operand(memory))))
}

/// Checks that a value of `bytes`, which `what` names, leaves enough of `pool` for the rest of the statement.
/// Errors: `ResourcesExhausted`.
fn check_value(what: &str, bytes: usize, pool: &Pool) -> Result<()> {
    let bytes_max = VALUE_BYTES_MAX.max(pool.limit().unwrap_or(CALL_BYTES_MAX) / VALUE_PARTS);
    if bytes > bytes_max {
        return resources_err!(
            "{what} has {bytes} bytes, but the statement's memory allows at most {bytes_max} per value: \
             shorten it, for instance with left(), or raise query_frontend.max_memory_bytes"
        );
    }
    Ok(())
}

/// Reserves `bytes` more for the results of one call. Errors: `ResourcesExhausted`.
fn reserve_results(memory: &Reservation, bytes: usize) -> Result<()> {
    if bytes > CALL_BYTES_MAX {
        return resources_err!(
            "the results of a function could take {bytes} bytes, which is too much whatever \
             query_frontend.max_memory_bytes is: shorten its arguments, for instance with left()"
        );
    }
    Ok(memory.grow(bytes)?)
}

/// Returns true if the function `name` can make large values of small ones.
pub(super) fn may_grow(name: &str) -> bool {
    GROWING.iter().any(|(growing, _)| *growing == name)
}

/// A function that reserves the memory of its results, and refuses those that would be too large.
#[derive(Debug)]
struct Bounded {
    inner: Arc<ScalarUDF>,
    growth: Growth,
    memory: FunctionMemory,
}

impl PartialEq for Bounded {
    fn eq(&self, other: &Self) -> bool {
        self.inner == other.inner
    }
}

impl Eq for Bounded {}

impl Hash for Bounded {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.inner.hash(state);
    }
}

impl Bounded {
    /// Returns the most bytes that one value of the result can have. Errors: `Plan` if that is more
    /// than [`VALUE_BYTES_MAX`] and not [left to the memory pool](Self::is_bounded_by_memory), or if the
    /// function would need more than [`STEPS_MAX`] steps.
    fn check(&self, args: &ScalarFunctionArgs) -> Result<usize> {
        let longest = |at: usize| args.args.get(at).map_or(Ok(0), longest_value);
        let number = |at: usize| args.args.get(at).map_or(Ok(0), largest_number);
        let items = |at: usize| args.args.get(at).map_or(Ok(0), most_items);
        let bytes = match self.growth {
            Growth::Sum => args.args.iter().map(longest_value).sum::<Result<usize>>()?,
            Growth::Joined => {
                let all = args.args.iter().map(longest_value).sum::<Result<usize>>()?;
                all.saturating_add(longest(0)?.saturating_mul(args.args.len()))
            }
            Growth::JoinedList => {
                let between = longest(1)?.saturating_add(longest(2)?) + DIGITS_MORE;
                longest(0)?.saturating_add(items(0)?.saturating_mul(between))
            }
            Growth::ReplacedItems => {
                longest(0)?.saturating_add(items(0)?.saturating_mul(longest(2)?))
            }
            Growth::Double => longest(0)?.saturating_mul(2),
            Growth::Repeated => longest(0)?.saturating_mul(number(1)?),
            Growth::Padded => {
                let is_ascii = args.args.get(2).is_none_or(|fill| match fill {
                    ColumnarValue::Scalar(fill) => {
                        fill.try_as_str().flatten().is_some_and(str::is_ascii)
                    }
                    ColumnarValue::Array(_) => false,
                });
                let any = number(1)?.saturating_mul(4);
                if is_ascii { any.min(longest(0)?.saturating_add(number(1)?)) } else { any }
            }
            Growth::Replaced => (longest(0)? + 1).saturating_mul(longest(2)?.max(1)),
            // `%+` becomes 35 bytes.
            Growth::Formatted => longest(1)?.saturating_mul(18),
            // Parts of a long stored text may be long too, so they only need their memory.
            Growth::Captured => return captured_bytes(&args.args),
            Growth::Typed => 0,
            Growth::Series => series_bytes(&args.args)?,
            Growth::Steps => {
                let steps = longest(0)?.saturating_mul(longest(1)?);
                return if steps > STEPS_MAX {
                    plan_err!(
                        "the arguments of {}() are too long: the product of their lengths is {}, \
                         more than {STEPS_MAX}: shorten them with left()",
                        self.inner.name(),
                        steps
                    )
                } else {
                    Ok(8)
                };
            }
        };
        if bytes > VALUE_BYTES_MAX && !self.is_bounded_by_memory(args)? {
            plan_err!(
                "{}() could return a value of {bytes} bytes, but at most {VALUE_BYTES_MAX} are allowed: shorten the arguments, for instance with left()",
                self.inner.name()
            )
        } else {
            Ok(bytes)
        }
    }

    /// Returns true if the statement runs, and the result follows from its data. A single value that is longer
    /// than any computed constant comes from a subquery.
    fn is_bounded_by_memory(&self, args: &ScalarFunctionArgs) -> Result<bool> {
        if self.memory.get().is_none() || self.growth == Growth::Series {
            return Ok(false);
        }
        for argument in &args.args {
            if matches!(argument, ColumnarValue::Array(_))
                || longest_value(argument)? > VALUE_BYTES_MAX
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Computes the results, each of at most `row_bytes`, in memory of `pool`.
    fn invoke_reserved(
        &self,
        args: ScalarFunctionArgs,
        row_bytes: usize,
        pool: &Pool,
    ) -> Result<ColumnarValue> {
        let memory = Reservation::new("function results", pool);
        let rows = (pool.limit().unwrap_or(usize::MAX) / SLICE_PARTS / row_bytes.max(1)).max(1);
        if rows < args.number_rows
            && args.args.iter().any(|it| matches!(it, ColumnarValue::Array(_)))
            && let Some(array) = self.by_slices(&args, rows, row_bytes, &memory)?
        {
            return Ok(ColumnarValue::Array(memory.attach_to_array(array)?));
        }
        memory.settle(0)?;
        reserve_results(&memory, row_bytes.saturating_mul(args.number_rows))?;
        Ok(match self.inner.invoke_with_args(args)? {
            ColumnarValue::Array(array) => ColumnarValue::Array(memory.attach_to_array(array)?),
            scalar => scalar,
        })
    }

    /// Computes the results for `rows` rows at a time, so that only these reserve the `row_bytes` that
    /// a value can have. Returns None if the values are about that large. Then slices save nothing.
    fn by_slices(
        &self,
        all: &ScalarFunctionArgs,
        rows: usize,
        row_bytes: usize,
        memory: &Reservation,
    ) -> Result<Option<ArrayRef>> {
        let mut parts: Vec<ArrayRef> = Vec::new();
        for start in (0..all.number_rows).step_by(rows) {
            let number_rows = rows.min(all.number_rows - start);
            let slice = |value: &ColumnarValue| match value {
                ColumnarValue::Array(array) => array.slice(start, number_rows).into(),
                ColumnarValue::Scalar(_) => value.clone(),
            };
            let args = all.args.iter().map(slice).collect();
            let (held, most) = (memory.bytes(), row_bytes.saturating_mul(number_rows));
            reserve_results(memory, most)?;
            let part = ScalarFunctionArgs { args, number_rows, ..all.clone() };
            let part = self.inner.invoke_with_args(part)?.into_array(number_rows)?;
            let bytes = array_bytes(&part).min(most);
            // With long values, a slice has too few rows to tell anything about the others.
            if start == 0 && row_bytes <= VALUE_BYTES_MAX && bytes > most / 2 {
                return Ok(None);
            }
            memory.settle(held + bytes)?;
            parts.push(part);
        }
        memory.grow(memory.bytes())?;
        Ok(Some(concat(&parts.iter().map(AsRef::as_ref).collect::<Vec<&dyn Array>>())?))
    }
}

impl ScalarUDFImpl for Bounded {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn aliases(&self) -> &[String] {
        self.inner.aliases()
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        self.inner.schema_name(args)
    }

    fn signature(&self) -> &Signature {
        self.inner.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.inner.return_type(arguments)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<arrow::datatypes::FieldRef> {
        let field = self.inner.return_field_from_args(args)?;
        if self.growth == Growth::Typed {
            check_type(field.data_type())?;
        }
        if fields_of(field.data_type()) > FIELDS_MAX {
            plan_err!("{}() would return values with more than {FIELDS_MAX} fields", self.name())
        } else {
            Ok(field)
        }
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let bytes = self.check(&args)?;
        let Some(pool) = self.memory.get() else { return self.inner.invoke_with_args(args) };
        // A number in the statement must not take memory and time for a result that will be refused.
        if matches!(self.growth, Growth::Repeated | Growth::Padded) {
            check_value(&format!("a result of {}()", self.name()), bytes, pool)?;
        }
        let result = self.invoke_reserved(args, bytes, pool)?;
        // Other estimates are often far too high, as if every character were replaced.
        if bytes > VALUE_BYTES_MAX && self.growth != Growth::Captured {
            check_value(&format!("a result of {}()", self.name()), longest_value(&result)?, pool)?;
        }
        Ok(result)
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        self.inner.coerce_types(arguments)
    }

    fn simplify(&self, args: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
        // The arguments of a table function are computed before their types are known.
        if self.growth == Growth::Typed
            && let Some(name) = args.get(1).and_then(|name| name.as_literal()?.try_as_str()?)
            && let Ok(kind) = name.parse::<DataType>()
        {
            check_type(&kind)?;
        }
        Ok(match self.inner.simplify(args, context)? {
            // Some functions simplify themselves to a call with fewer arguments. Keep the check
            // around the new call.
            ExprSimplifyResult::Simplified(Expr::ScalarFunction(call))
                if call.func.name() == self.name() =>
            {
                let func = Arc::new(ScalarUDF::new_from_impl(Self {
                    inner: self.inner.clone(),
                    growth: self.growth,
                    memory: self.memory.clone(),
                }));
                ExprSimplifyResult::Simplified(Expr::ScalarFunction(ScalarFunction {
                    func,
                    args: call.args,
                }))
            }
            other => other,
        })
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.inner.documentation()
    }
}

/// Returns the most bytes that `regexp_match()` makes of a text of average length.
fn captured_bytes(arguments: &[ColumnarValue]) -> Result<usize> {
    let [texts, patterns, ..] = arguments else { return Ok(0) };
    let (texts, patterns) =
        (texts.to_array(1)?, cast(&patterns.to_array(1)?, &DataType::Utf8View)?);
    let patterns = patterns.as_string_view().iter().flatten();
    let groups = patterns.map(|pattern| pattern.matches('(').count()).max().unwrap_or(0);
    Ok(groups.max(1) * Repeats::All.column_bytes(&texts) / texts.len().max(1))
}

/// Counts the fields that have no fields of their own. Stops counting after the limit.
fn fields_of(kind: &DataType) -> usize {
    match kind {
        DataType::Struct(fields) => fields.iter().try_fold(0, |sum, field| {
            let sum = sum + fields_of(field.data_type());
            if sum > FIELDS_MAX { Err(sum) } else { Ok(sum) }
        }),
        DataType::List(field)
        | DataType::LargeList(field)
        | DataType::FixedSizeList(field, _)
        | DataType::Map(field, _) => Ok(fields_of(field.data_type())),
        _ => Ok(1),
    }
    .unwrap_or_else(|too_many| too_many)
}

/// Returns the length of the longest value in bytes.
fn longest_value(value: &ColumnarValue) -> Result<usize> {
    match value {
        ColumnarValue::Scalar(
            ScalarValue::Utf8(text) | ScalarValue::LargeUtf8(text) | ScalarValue::Utf8View(text),
        ) => Ok(text.as_ref().map_or(0, String::len)),
        ColumnarValue::Scalar(value) => longest_in(&value.to_array()?),
        ColumnarValue::Array(array) => longest_in(array),
    }
}

fn longest_in(array: &dyn Array) -> Result<usize> {
    let in_lists = |lengths: &mut dyn Iterator<Item = usize>, values: &dyn Array| {
        Ok::<_, datafusion::common::DataFusionError>(
            lengths.max().unwrap_or(0).saturating_mul(longest_in(values)?),
        )
    };
    Ok(match array.data_type() {
        DataType::Utf8 => array.as_string::<i32>().offsets().lengths().max().unwrap_or(0),
        DataType::LargeUtf8 => array.as_string::<i64>().offsets().lengths().max().unwrap_or(0),
        DataType::Binary => array.as_binary::<i32>().offsets().lengths().max().unwrap_or(0),
        DataType::LargeBinary => array.as_binary::<i64>().offsets().lengths().max().unwrap_or(0),
        DataType::Utf8View => array.as_string_view().lengths().max().unwrap_or(0) as usize,
        DataType::BinaryView => array.as_binary_view().lengths().max().unwrap_or(0) as usize,
        DataType::Dictionary(..) => longest_in(array.as_any_dictionary().values())?,
        DataType::List(_) => in_lists(
            &mut array.as_list::<i32>().offsets().lengths(),
            array.as_list::<i32>().values(),
        )?,
        DataType::LargeList(_) => in_lists(
            &mut array.as_list::<i64>().offsets().lengths(),
            array.as_list::<i64>().values(),
        )?,
        DataType::Map(..) => {
            in_lists(&mut array.as_map().offsets().lengths(), array.as_map().entries())?
        }
        DataType::Struct(_) => array
            .as_struct()
            .columns()
            .iter()
            .map(|column| longest_in(column))
            .sum::<Result<usize>>()?,
        DataType::FixedSizeList(_, length) => {
            (*length as usize).saturating_mul(longest_in(array.as_fixed_size_list().values())?)
        }
        DataType::FixedSizeBinary(width) => *width as usize,
        other => other.primitive_width().unwrap_or(16),
    })
}

/// Returns the number of items in the longest list, or 0 for values that are not lists. Items of
/// lists in lists count one by one.
pub(super) fn most_items(value: &ColumnarValue) -> Result<usize> {
    fn of(array: &dyn Array) -> usize {
        let (longest, values) = match array.data_type() {
            DataType::List(_) => {
                let list = array.as_list::<i32>();
                (list.offsets().lengths().max().unwrap_or(0), list.values())
            }
            DataType::LargeList(_) => {
                let list = array.as_list::<i64>();
                (list.offsets().lengths().max().unwrap_or(0), list.values())
            }
            DataType::FixedSizeList(_, length) => {
                (usize::try_from(*length).unwrap_or(0), array.as_fixed_size_list().values())
            }
            _ => return 0,
        };
        longest.saturating_mul(of(values).max(1))
    }
    Ok(of(&value.to_array(1)?))
}

/// Returns the largest number, or 0 if there is none. Arguments that are not numbers are left to
/// the function's own checks.
fn largest_number(value: &ColumnarValue) -> Result<usize> {
    let array = value.to_array(1)?;
    let largest = cast(&array, &DataType::Int64)
        .ok()
        .and_then(|numbers| max(numbers.as_primitive::<Int64Type>()));
    Ok(largest.map_or(0, |number| usize::try_from(number).unwrap_or(0)))
}

/// Passes the operands of `||` through a [check](checked_operand).
#[derive(Debug)]
struct CheckedOperands(ScalarUDF);

impl ExprPlanner for CheckedOperands {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        use datafusion::logical_expr::ExprSchemable;
        if expr.op != BinaryOperator::StringConcat {
            return Ok(PlannerResult::Original(expr));
        }
        let flat_type = |side: &Expr| side.get_type(schema).ok().filter(|kind| !kind.is_nested());
        let (Some(left), Some(right)) = (flat_type(&expr.left), flat_type(&expr.right)) else {
            return Ok(PlannerResult::Original(expr));
        };
        let short = |side: Expr, kind: DataType| {
            let side = match side {
                // Constants are at most as long as the statement.
                Expr::Literal(..) => side,
                side => self.0.call(vec![side]),
            };
            // DataFusion does not convert these if the other operand is a dictionary.
            if kind.is_primitive() || kind == DataType::Boolean {
                datafusion::logical_expr::cast(side, DataType::Utf8)
            } else {
                side
            }
        };
        Ok(PlannerResult::Original(RawBinaryExpr {
            op: expr.op,
            left: short(expr.left, left),
            right: short(expr.right, right),
        }))
    }
}

/// Returns the function that checks an operand of `||` against `memory`. Plans call it for each operand that is
/// not constant.
pub(super) fn checked_operand(memory: &FunctionMemory) -> ScalarUDF {
    let signature = Signature::any(1, Volatility::Immutable);
    ScalarUDF::new_from_impl(Short { signature, memory: memory.clone() })
}

/// A function that returns its argument, or fails if there is no memory to copy it.
#[derive(Debug)]
struct Short {
    signature: Signature,
    memory: FunctionMemory,
}

impl PartialEq for Short {
    fn eq(&self, other: &Self) -> bool {
        self.signature == other.signature
    }
}

impl Eq for Short {}

impl Hash for Short {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.signature.hash(state);
    }
}

impl ScalarUDFImpl for Short {
    fn name(&self) -> &str {
        "short"
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        Ok(args.first().map(|side| side.schema_name().to_string()).unwrap_or_default())
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(arguments.first().cloned().unwrap_or(DataType::Null))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let Some(value) = args.args.into_iter().next() else {
            return plan_err!("|| has no operand");
        };
        let longest = longest_value(&value)?;
        if longest <= VALUE_BYTES_MAX / 2 {
            return Ok(value);
        }
        // The optimiser leaves an expression that fails to the running statement.
        let Some(pool) = self.memory.get() else {
            return plan_err!(
                "an operand of || has {longest} bytes, but at most {} are allowed: shorten it, for \
                 instance with left()",
                VALUE_BYTES_MAX / 2
            );
        };
        check_value("an operand of ||", longest, pool)?;
        let bytes = match &value {
            ColumnarValue::Array(array) => Repeats::All.column_bytes(array),
            ColumnarValue::Scalar(_) => longest.saturating_mul(args.number_rows),
        };
        // The operator cannot hold a reservation. This one shows that there is room for both its operands.
        reserve_results(&Reservation::new("function results", pool), bytes.saturating_mul(2))?;
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_longest_list_is_found_at_any_depth() {
        use arrow::{
            array::{ArrayRef, Int64Array, ListArray},
            buffer::OffsetBuffer,
            datatypes::Field,
        };
        let numbers = |count| Some(vec![Some(1); count]);
        let lists =
            ListArray::from_iter_primitive::<Int64Type, _, _>([numbers(2), None, numbers(3)]);
        let count = |array: ArrayRef| most_items(&ColumnarValue::Array(array)).unwrap();
        assert_eq!(count(Arc::new(lists.clone())), 3);
        let field = Arc::new(Field::new_list_field(lists.data_type().clone(), true));
        let nested =
            ListArray::new(field, OffsetBuffer::from_lengths([1, 2]), Arc::new(lists), None);
        assert_eq!(count(Arc::new(nested)), 6);
        assert_eq!(count(Arc::new(Int64Array::from(vec![7]))), 0);
    }

    #[test]
    fn the_longest_value_is_found_in_any_form() {
        use arrow::{
            array::{
                ArrayRef, DictionaryArray, Int64Array, ListArray, StringArray, StringViewArray,
            },
            datatypes::Int32Type,
        };
        let check = |array: ArrayRef, expected: usize| {
            assert_eq!(longest_in(&array).unwrap(), expected, "{}", array.data_type())
        };
        check(Arc::new(StringArray::from(vec![Some("abc"), None, Some("abcde")])), 5);
        check(Arc::new(StringViewArray::from(vec!["abc", "a text of more than twelve bytes"])), 32);
        check(Arc::new(["abc", "de"].into_iter().collect::<DictionaryArray<Int32Type>>()), 3);
        check(Arc::new(Int64Array::from(vec![1])), 8);
        check(
            Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>([
                Some(vec![Some(1), Some(2)]),
                None,
            ])),
            16,
        );
        check(Arc::new(StringArray::from(Vec::<&str>::new())), 0);
    }
}
