//! Decides the type of an attribute by its values in the statement's time range.
//!
//! The column has numbers or booleans if most values are of this type, and strings otherwise. Numbers
//! are doubles if one of them is. So the type does not depend on where the spans are stored.
//!
//! Schemas and index segments show that most attributes have one type only. The values of the others
//! are counted by a **probe**: a statement of its own over the same sources.

use std::{collections::HashMap, sync::Arc};

use arrow::{array::AsArray, datatypes::Int64Type, record_batch::RecordBatch};
use futures::future::{BoxFuture, try_join_all};
use skein_base::error::{Error, Result};
use skein_catalog::segment::ColumnScope;
use skein_eval::needs::FieldLevel;
use skein_source::{SourceRef, set::SourceSet};
use skein_spans::schema::RestScope;
use skein_summary::names::Types;
use skein_traceql::{AttributeScope, FieldRef};

use super::{
    SqlStatement,
    block_choice::{BlockNeed, Premises},
    columns::{Content, SqlColumn, SqlType},
    session::SessionParts,
    span_estimate::spans_in,
};

/// The most values that a probe counts.
const VALUES_MAX: i64 = 1_000_000;
/// If this many values are all strings, the probe ends. A column of strings loses no other value.
const FIRST_VALUES: i64 = 500;

/// An attribute, with all that is known about its types without reading spans.
#[derive(Debug, Clone)]
pub struct StoredAttribute {
    /// The column, with the type that the schemas give it, or `Unknown` if they lack it.
    pub column: SqlColumn,
    types: Types,
    /// The start of the oldest unindexed source that has the key without recording its type.
    untyped_since: Option<u64>,
    /// True if a source has both a column and other values for the key.
    has_strays: bool,
}

/// The decision for one attribute.
#[derive(Debug, Clone)]
pub struct TypedAttribute {
    /// The column.
    pub column: SqlColumn,
    /// Says how values of other types are treated, if there are any.
    pub warning: Option<String>,
    /// True if the column has numbers or booleans, but the sources have strings too.
    pub may_be_strings: bool,
}

impl TypedAttribute {
    /// Changes the decision, for a statement that treats the values as strings.
    pub fn use_strings(&mut self) {
        (self.column.kind, self.column.parses_strings) = (SqlType::Text, false);
        self.warning = Some(shown_as_strings(&self.column.name));
    }
}

fn shown_as_strings(name: &str) -> String {
    format!(
        "\"{name}\" has values of several types, which are all compared and ordered as strings: for \
         numbers, use TRY_CAST(\"{name}\" AS DOUBLE)"
    )
}

/// Looks up the attributes `columns`. Cost: one cached request per index segment, unless all belong to
/// resources or scopes. Errors: those of the sources.
pub fn stored_attributes(
    sources: &SourceSet,
    columns: Vec<SqlColumn>,
) -> BoxFuture<'_, Result<Vec<StoredAttribute>>> {
    use AttributeScope::{Event, Instrumentation, Link, Resource, Span};
    Box::pin(async move {
        let (known, indexed) = (sources.known_sources().await?, sources.indexed_columns().await?);
        let mut typed = HashMap::<(AttributeScope, &str), Types>::new();
        let mut note = |scope, key, types: Types| *typed.entry((scope, key)).or_default() |= types;
        for column in &indexed {
            let scope = match column.scope {
                ColumnScope::Span => Span,
                ColumnScope::Resource => Resource,
                ColumnScope::Instrumentation => Instrumentation,
                ColumnScope::Event => Event,
                ColumnScope::Link => Link,
            };
            note(scope, column.key.as_str(), column.kind.into());
        }
        for source in known {
            let schema = source.schema();
            for (scope, fields) in [(Span, &schema.attributes), (Event, &schema.event_attributes)] {
                fields.iter().for_each(|it| note(scope, &*it.column.key, it.column.kind.into()));
            }
            for (scope, table) in
                [(Resource, source.resources()), (Instrumentation, source.scopes())]
            {
                table
                    .examples()
                    .iter()
                    .for_each(|(key, it)| note(scope, &**key, it.single().into()));
            }
        }
        let (mut all, mut of_rows) = (Vec::new(), Vec::new());
        for column in columns {
            let Content::Field(field @ FieldRef::Attribute { scope, name }) = &column.content
            else {
                continue;
            };
            let is_untyped = |source: &&SourceRef| match scope {
                Span => source.rest_may_have(RestScope::Span, name),
                Event => source.rest_keys(RestScope::Event).contains(name.as_str()),
                _ => false,
            };
            let untyped: Vec<&SourceRef> = known.iter().filter(is_untyped).collect();
            let groups = untyped.iter().flat_map(|source| source.row_groups());
            if matches!(scope, Span | Event) {
                of_rows.push((all.len(), field.clone()));
            }
            all.push(StoredAttribute {
                types: typed.get(&(*scope, name.as_str())).copied().unwrap_or_default(),
                untyped_since: groups.map(|group| group.trace_start_min).min(),
                has_strays: untyped
                    .iter()
                    .any(|it| it.schema().attribute_columns(name).next().is_some()),
                column,
            });
        }
        let (positions, fields): (Vec<usize>, Vec<FieldRef>) = of_rows.into_iter().unzip();
        if let Some(part) = sources.indexed().filter(|_| !fields.is_empty()) {
            let (reader, tenant) = (sources.segments()?, sources.tenant());
            let reading: Vec<_> =
                part.segments.iter().map(|it| Types::read(reader, tenant, it, &fields)).collect();
            for of_segment in try_join_all(reading).await? {
                positions.iter().zip(of_segment).for_each(|(&at, types)| all[at].types |= types);
            }
        }
        Ok(all)
    })
}

impl StoredAttribute {
    /// Returns true if no source has the attribute.
    pub(super) fn is_absent(&self) -> bool {
        self.types == Types::default() && self.untyped_since.is_none()
    }

    /// Returns true if the sources are known to have several types.
    pub fn is_mixed(&self) -> bool {
        self.types.count() > 1 || self.has_strays
    }

    /// Returns true if the schemas of `sources` may not give the column the right type.
    pub fn is_in_doubt(&self, sources: &SourceSet) -> bool {
        if self.column.kind == SqlType::Unknown {
            // The outline of remote live spans has only the attributes with a column.
            return !self.is_absent() || sources.has_remote_spans();
        }
        // A long range of older segments is not worth a probe: a strict column guards it.
        let is_unrecorded =
            self.types.has(Types::UNKNOWN) && spans_in(sources, None) <= VALUES_MAX as u64;
        self.is_mixed() || self.untyped_since.is_some() || is_unrecorded
    }

    /// Decides the type for a statement with `needs`. Returns None if no source has a value. Errors:
    /// those of the sources, `Exhausted`.
    pub fn decide<'a>(
        &'a self,
        parts: &'a SessionParts,
        needs: &'a [BlockNeed],
    ) -> BoxFuture<'a, Result<Option<TypedAttribute>>> {
        Box::pin(async move {
            let mut types = self.types;
            if !self.is_mixed() {
                types |= self.unrecorded_types(parts).await?;
                if types.count() <= 1 {
                    let is_strict = !types.has(Types::STRING);
                    let column = SqlColumn { is_strict, ..self.with_type(widest(types)) };
                    let typed = TypedAttribute { column, warning: None, may_be_strings: false };
                    return Ok((types.count() == 1).then_some(typed));
                }
            }
            let mut counts = self.probe(parts, &self.range_of(needs), VALUES_MAX).await?;
            counts.uncounted = if counts.all == VALUES_MAX { types } else { Types::default() };
            let (column, warning) = match counts.all {
                0 => (self.with_type(widest(types)), None),
                _ => self.by_majority(&counts),
            };
            let may_be_strings = !matches!(column.kind, SqlType::Text | SqlType::Dictionary)
                && (warning.is_some() || types.has(Types::STRING) || self.has_strays);
            Ok(Some(TypedAttribute { column, warning, may_be_strings }))
        })
    }

    /// Returns the types of the values that no schema or index segment describes.
    async fn unrecorded_types(&self, parts: &SessionParts) -> Result<Types> {
        // Older index segments list an array of numbers as numbers, and arrays have no column.
        let may_be_array = self.column.kind == SqlType::Unknown && !self.types.has(Types::STRING);
        let condition = match self.untyped_since {
            _ if may_be_array || self.types.has(Types::UNKNOWN) => "true".to_owned(),
            Some(since) => format!("start_time >= to_timestamp_nanos({})", since as i64),
            None => return Ok(Types::default()),
        };
        let first = self.probe(parts, &condition, FIRST_VALUES).await?;
        if first.all < FIRST_VALUES || first.types().has(Types::STRING) {
            return Ok(first.types());
        }
        Ok(self.probe(parts, &condition, VALUES_MAX).await?.types())
    }

    fn with_type(&self, kind: SqlType) -> SqlColumn {
        let keeps_form = kind == SqlType::Text && self.column.kind == SqlType::Dictionary;
        SqlColumn {
            kind: if keeps_form { SqlType::Dictionary } else { kind },
            ..self.column.clone()
        }
    }

    /// Returns the column and its warning.
    fn by_majority(&self, counts: &Counts) -> (SqlColumn, Option<String>) {
        let (name, types) = (&self.column.name, counts.types());
        let (kind, own, fitting) = if 2 * counts.numbers > counts.all {
            let is_whole = counts.read_as_int == counts.read_as_number && !types.has(Types::FLOAT);
            (
                if is_whole { SqlType::Int } else { SqlType::Float },
                counts.numbers,
                counts.read_as_number,
            )
        } else if 2 * counts.booleans > counts.all {
            (SqlType::Bool, counts.booleans, counts.read_as_bool)
        } else {
            let warning = (types.count() > 1).then(|| shown_as_strings(name));
            return (self.with_type(SqlType::Text), warning);
        };
        let has_others = types.has(Types::STRING) || types.has(Types::BOOL) && types.count() > 1;
        let warning = has_others.then(|| {
            let (converted, skipped) = match counts.all {
                VALUES_MAX => ("some may be".to_owned(), "some may be".to_owned()),
                all => (format!("{} were", fitting - own), format!("{} were", all - fitting)),
            };
            format!(
                "\"{name}\" is a column of {}, but has values of another type: {converted} converted \
                 from strings and {skipped} skipped as null: attr('{name}') shows all as strings",
                if kind == SqlType::Bool { "booleans" } else { "numbers" },
            )
        });
        let (parses_strings, is_strict) = (has_others, !has_others && counts.all == VALUES_MAX);
        (SqlColumn { parses_strings, is_strict, ..self.with_type(kind) }, warning)
    }

    fn is_of_events(&self) -> bool {
        self.column.attribute_level() == Some(FieldLevel::Event)
    }

    /// Returns the SQL condition for the rows that a statement with `needs` can read.
    fn range_of(&self, needs: &[BlockNeed]) -> String {
        let condition = |need: &BlockNeed| {
            let bounds = [(">=", need.span_starts.0), ("<=", need.span_starts.1)].into_iter();
            let bound = |(op, nanos): (&str, Option<i64>)| {
                Some(format!("start_time {op} to_timestamp_nanos({})", nanos?))
            };
            let mut terms: Vec<String> = bounds.filter_map(bound).collect();
            if let Some(window) = need.window.filter(|_| terms.is_empty() && !self.is_of_events()) {
                terms.push(format!(
                    "to_unixtime(trace_start_time) <= {} AND \
                     to_unixtime(trace_start_time) + trace_duration_nanos / 1e9 + 1 >= {}",
                    window.end_seconds, window.start_seconds
                ));
            }
            if let Some(ids) = need.traces.as_ref().filter(|ids| (1..=32).contains(&ids.len())) {
                let ids: Vec<String> = ids.iter().map(|id| format!("'{id}'")).collect();
                terms.push(format!("trace_id IN ({})", ids.join(", ")));
            }
            (!terms.is_empty()).then(|| terms.join(" AND "))
        };
        let all: Option<Vec<String>> = needs.iter().map(condition).collect();
        all.filter(|all| (1..=16).contains(&all.len()))
            .map_or("true".into(), |all| all.join(" OR "))
    }

    async fn probe(&self, parts: &SessionParts, condition: &str, limit: i64) -> Result<Counts> {
        use SqlType::{Bool, Float, Int, Text};
        let view = |at: usize, kind| {
            let (name, parses_strings) = (format!("v{at}"), at > 3);
            SqlColumn { name, kind, parses_strings, ..self.column.clone() }
        };
        let views = [Text, Int, Float, Bool, Int, Float, Bool].into_iter().enumerate();
        let attributes = views.map(|(at, kind)| view(at, kind)).collect();
        let table = if self.is_of_events() { "events" } else { "spans" };
        let text = format!(
            "SELECT count(*), count(v1), count(v2), count(v3), count(v4), count(v5), count(v6) FROM \
             (SELECT v1, v2, v3, v4, v5, v6 FROM {table} WHERE v0 IS NOT NULL AND ({condition}) \
             LIMIT {limit})"
        );
        let counts = run_probe(parts, attributes, &text).await?;
        let [all, ints, numbers, booleans, read_as_int, read_as_number, read_as_bool] = counts[..]
        else {
            return Err(Error::internal("counting the types of an attribute returned no row"));
        };
        let uncounted = Types::default();
        Ok(Counts {
            all,
            ints,
            numbers,
            booleans,
            read_as_int,
            read_as_number,
            read_as_bool,
            uncounted,
        })
    }
}

/// Runs the statement `text`, which returns one row of counts and may name the columns `attributes`.
pub(super) async fn run_probe(
    parts: &SessionParts,
    attributes: Vec<SqlColumn>,
    text: &str,
) -> Result<Vec<i64>> {
    let premises = Arc::new(Premises { attributes, ..Premises::default() });
    let own = SessionParts { premises, ..parts.clone() };
    let statement = SqlStatement::prepare(parts.sources.tenant(), own, text).await?;
    Ok(counts_in(&statement.probe().await?))
}

/// Returns the values of a row of counts.
pub(super) fn counts_in(batches: &[RecordBatch]) -> Vec<i64> {
    let columns = batches.iter().flat_map(|batch| batch.columns());
    columns.flat_map(|it| it.as_primitive::<Int64Type>().values().to_vec()).collect()
}

/// Returns the type for values of `types`. Numbers come first, since fewer statements refuse them.
fn widest(types: Types) -> SqlType {
    let all =
        [(Types::FLOAT, SqlType::Float), (Types::INT, SqlType::Int), (Types::BOOL, SqlType::Bool)];
    all.into_iter().find(|(own, _)| types.has(*own)).map_or(SqlType::Text, |(_, kind)| kind)
}

/// The numbers of values by type. Those that are "read as" a type include strings such as `"600"`.
struct Counts {
    all: i64,
    ints: i64,
    numbers: i64,
    booleans: i64,
    read_as_int: i64,
    read_as_number: i64,
    read_as_bool: i64,
    /// The types that the values beyond [`VALUES_MAX`] may have.
    uncounted: Types,
}

impl Counts {
    fn types(&self) -> Types {
        let mut types = self.uncounted;
        for (own, count) in [
            (Types::INT, self.ints),
            (Types::FLOAT, self.numbers - self.ints),
            (Types::BOOL, self.booleans),
            (Types::STRING, self.all - self.numbers - self.booleans),
        ] {
            if count > 0 {
                types |= own;
            }
        }
        types
    }
}
