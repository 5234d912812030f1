//! Decides which conditions tables can evaluate, and which dimensions these need.

use skein_base::error::Result;
use skein_catalog::{manifest::IndexSegment, ranges::Ranges};
use skein_spans::value::Value;
use skein_traceql::{AttributeScope, CompareOp, FieldExpr, FieldRef, Intrinsic, Static};

use super::{
    chunk::{StoredChunk, value_of},
    classes::{class_of, is_threshold, longest_of, shortest_of},
    directory::TableDirectory,
    key_span::{KeySpan, field_value, is_of_events, is_same_value, reads_events},
    layout::{
        COUNTS_TABLE, DURATION, DimensionSet, EVENT_KEYS, EVENT_NAME, INSTRUMENTATION,
        KEYS_SINCE_VERSION_4, KIND, NAME, PARENT, RESOURCE, ROOT_NAME, ROOT_SERVICE, ROOT_TABLE,
        SCOPE_NAME, SCOPE_VERSION, SERVICE, SPAN, STATUS, STATUS_MESSAGE, TABLES,
    },
    precision::Precision,
    rounded_out,
    unscoped::ResourceKeys,
};

pub(super) const DURATION_FIELD: FieldRef = FieldRef::Intrinsic(Intrinsic::Duration);
pub(super) const PARENT_FIELD: FieldRef = FieldRef::Intrinsic(Intrinsic::NestedSetParent);
pub(super) const EVENT_NAME_FIELD: FieldRef = FieldRef::Intrinsic(Intrinsic::EventName);

/// A value, or the reason why a query needs a scan.
pub type OrScan<T> = std::result::Result<T, String>;

/// Conditions that have the same result for all spans of a row.
#[derive(Debug, Clone)]
pub struct TableFilter {
    /// The conditions that do not test the duration class.
    by_key: Vec<FieldExpr>,
    by_duration: Vec<FieldExpr>,
    /// The fields that are read from keys.
    pub(super) fields: Vec<FieldRef>,
    /// How much is needed of each of `fields`.
    precisions: Vec<Precision>,
    resource_keys: ResourceKeys,
    /// The sets that have all of `fields`. Never empty.
    pub(super) sets: Vec<DimensionSet>,
    /// The reason why no fixed set has all of `fields`. Then `sets` has only the custom one, which may
    /// not [fit](Self::fits) either. The span table can have any fields.
    pub(super) needs_custom: Option<String>,
    /// True if the query needs no minimum, maximum or sum of durations.
    pub(super) only_counts: bool,
    /// True if the query needs the counted spreads of rows.
    pub(super) needs_spreads: bool,
}

impl TableFilter {
    fn without_conditions() -> Self {
        let (by_key, by_duration, fields) = Default::default();
        Self {
            by_key,
            by_duration,
            fields,
            precisions: Vec::new(),
            resource_keys: ResourceKeys::new(),
            sets: DimensionSet::FIXED.to_vec(),
            needs_custom: None,
            only_counts: false,
            needs_spreads: false,
        }
    }

    /// Returns the filter for spans that pass all `filters`, and whose fields `shown` are needed. It is
    /// valid only for segments in which no span has one of `resource_keys`.
    pub(super) fn exact(
        filters: &[&FieldExpr],
        shown: &[FieldRef],
        resource_keys: ResourceKeys,
    ) -> OrScan<Self> {
        let mut own = Self { resource_keys, ..Self::without_conditions() };
        for filter in filters {
            // One event must pass all conditions of a filter.
            let (on_events, others): (Vec<_>, Vec<_>) =
                conditions_of(filter).into_iter().partition(|it| reads_events(it));
            others.into_iter().try_for_each(|it| own.add_condition(it))?;
            if let Some(condition) = all_of(&on_events) {
                own.add_condition(&condition)?;
                // Only the names show the events that lack an attribute.
                if tests_absence(&condition) {
                    own.add_field(&EVENT_NAME_FIELD)?;
                }
            }
        }
        for field in shown {
            if is_rounded(field) {
                return Err(format!("{field} is not a rollup dimension"));
            }
            own.add_field(field)?;
        }
        Ok(own)
    }

    /// Returns a filter that at least the spans pass which pass `filter`. Returns None if it would
    /// have no condition on a field. It uses only the fixed dimensions.
    pub fn superset_of(filter: &FieldExpr) -> Option<Self> {
        const CONDITIONS_MAX: usize = 16;
        let mut own = Self::without_conditions();
        for condition in conditions_of(filter).into_iter().take(CONDITIONS_MAX).filter_map(relaxed)
        {
            let mut stricter = own.clone();
            if stricter.add_condition(&condition).is_ok() && stricter.needs_custom.is_none() {
                own = stricter;
            }
        }
        (!own.fields.is_empty() || own.tests_duration()).then_some(own)
    }

    /// Works like [`superset_of`](Self::superset_of) for the own conditions.
    pub(super) fn superset(&self) -> Option<Self> {
        Self::superset_of(&all_of(&Vec::from_iter(self.by_duration.iter().chain(&self.by_key)))?)
    }

    /// Returns true if a condition on duration classes fails for the shortest spans.
    pub(super) fn has_minimum_duration(&self) -> bool {
        let (fields, columns) = ([DURATION_FIELD], [vec![Value::Duration(1)]]);
        let shortest = KeySpan::new(&fields, &columns, 0);
        self.by_duration.iter().any(|it| matches!(shortest.may_pass(it, &|_| true), Ok(false)))
    }

    /// Returns true if a condition reads the duration.
    pub fn tests_duration(&self) -> bool {
        !self.by_duration.is_empty()
    }

    pub(super) fn add_condition(&mut self, condition: &FieldExpr) -> OrScan<()> {
        let fits_classes = is_exact(condition);
        if !fits_classes {
            let reason = format!("{condition} is not a rollup threshold");
            if fields_of(condition).contains(&&PARENT_FIELD) {
                return Err(reason);
            }
            self.needs_custom.get_or_insert(reason);
        }
        let mut has_duration = false;
        for field in fields_of(condition) {
            if *field == DURATION_FIELD && fits_classes {
                has_duration = true;
            } else {
                self.add_field_with(field, Precision::of(condition, field))?;
            }
        }
        let list = if has_duration { &mut self.by_duration } else { &mut self.by_key };
        list.push(condition.clone());
        Ok(())
    }

    pub(super) fn add_field(&mut self, field: &FieldRef) -> OrScan<()> {
        self.add_field_with(field, Precision::Values)
    }

    fn add_field_with(&mut self, field: &FieldRef, precision: Precision) -> OrScan<()> {
        let dimensions = dimensions_of(field, &self.resource_keys);
        let unknown = || format!("{field} is not a rollup dimension");
        if dimensions.is_empty() {
            return Err(unknown());
        }
        if let Some(at) = self.fields.iter().position(|it| it == field) {
            self.precisions[at] = precision.with(&self.precisions[at]);
        } else {
            self.precisions.push(precision);
            self.fields.push(field.clone());
        }
        let has_field = |set: &DimensionSet| dimensions.iter().all(|it| set.has(it, &[]));
        self.sets.retain(has_field);
        if !self.sets.is_empty() {
            return Ok(());
        }
        let apart = format!("no rollup table has {field} together with the other fields");

        self.sets.push(DimensionSet::Custom);
        let is_known = DimensionSet::FIXED.iter().any(has_field);
        self.needs_custom.get_or_insert(if is_known { apart } else { unknown() });
        Ok(())
    }

    /// Returns the tables that can evaluate the filter, in the order of preference.
    pub(super) fn tables(&self) -> Vec<usize> {
        let mut tables: Vec<usize> = self.sets.iter().flat_map(|set| set.tables()).collect();
        if self.sets[0] == DimensionSet::Service {
            tables.extend(self.matches_only_roots().then_some(ROOT_TABLE));
            tables.extend(self.only_counts.then_some(COUNTS_TABLE));
        }
        tables
    }

    /// Returns a field of events or of the trace's root, if the filter has one. Tables have these only in
    /// the form in which metrics queries see them.
    pub(super) fn event_or_root_field(&self) -> Option<&FieldRef> {
        self.fields.iter().find(|it| is_of_events(it) || is_of_root(it))
    }

    /// Checks that fields of the trace's root are read only from root spans.
    pub(super) fn check_root_fields(&self) -> OrScan<()> {
        match self.fields.iter().find(|it| is_of_root(it)) {
            Some(field) if !self.matches_only_roots() => {
                Err(format!("{field} is a rollup dimension only with nestedSetParent < 0"))
            }
            _ => Ok(()),
        }
    }

    fn matches_only_roots(&self) -> bool {
        let (fields, columns) = ([PARENT_FIELD], [vec![Value::Int(0)]]);
        let child = KeySpan::new(&fields, &columns, 0);
        let on_parent = self.by_key.iter().filter(|it| fields_of(it) == [&fields[0]]);
        child.passes(on_parent).is_ok_and(|passes| !passes)
    }

    /// Returns true if `segment` has aggregated tables with all fields of the filter. The filter must not
    /// be used with those of other segments.
    pub fn fits(&self, segment: &IndexSegment) -> bool {
        let (Some(tables), Some(_)) = (&segment.tables, segment.table_directory()) else {
            return false;
        };
        self.dimensions().iter().all(|it| self.sets[0].has(it, &tables.attributes))
    }

    pub(super) fn dimensions(&self) -> Vec<String> {
        self.fields.iter().flat_map(|it| dimensions_of(it, &self.resource_keys)).collect()
    }

    /// For each of the [`dimensions`](Self::dimensions), returns the position of its field, and the
    /// conditions on keys that need it but no later one.
    pub(super) fn conditions_by_dimension(&self) -> Vec<(usize, Vec<&FieldExpr>)> {
        let mut all: Vec<(usize, Vec<&FieldExpr>)> = Vec::new();
        for (at, field) in self.fields.iter().enumerate() {
            all.extend(dimensions_of(field, &self.resource_keys).iter().map(|_| (at, Vec::new())));
        }
        for condition in &self.by_key {
            let (own, on_events) = (fields_of(condition), reads_events(condition));
            let needs = |it: &FieldRef| own.contains(&it) || on_events && *it == EVENT_NAME_FIELD;
            if let Some(last) = all.iter_mut().rfind(|it| needs(&self.fields[it.0])) {
                last.1.push(condition);
            }
        }
        all
    }

    /// Returns how much all fields together need of one of their dimensions.
    pub(super) fn precision_of(&self, dimension: &str) -> Precision {
        let fields = self.fields.iter().zip(&self.precisions);
        fields
            .filter(|it| dimensions_of(it.0, &self.resource_keys).iter().any(|it| it == dimension))
            .fold(Precision::Presence, |all, it| all.with(it.1))
    }

    /// Returns the slots in which a table cannot evaluate the filter: it lacks rows, or a service that
    /// may match has lost a dimension that is needed. Errors: `Data`.
    pub(super) fn gaps_in(&self, directory: &TableDirectory, table: usize) -> Result<Ranges> {
        let needed = self.dimensions();
        let mut gaps = directory.missing[table].clone();
        let mut keys = needed.iter().filter_map(|dimension| Some(dimension.split_once('.')?.1));
        let needs_newer_key = TABLES[table].set == DimensionSet::Operation
            && keys.any(|key| KEYS_SINCE_VERSION_4.contains(&key));
        if self.needs_spreads || needs_newer_key {
            gaps = gaps.with(&directory.legacy);
        }
        for ((own, service, dimension), seconds) in &directory.dropped {
            if *own == table
                && needed.iter().any(|it| it.as_str() == &**dimension)
                && self.may_match_service(service)?
            {
                gaps = gaps.with(seconds);
            }
        }
        Ok(rounded_out(&gaps, TABLES[table].slot_seconds))
    }

    /// Returns true if a condition reads the name of the service.
    pub(super) fn tests_service(&self) -> bool {
        let fields = self.by_key.iter().flat_map(fields_of);
        fields.flat_map(|it| dimensions_of(it, &self.resource_keys)).any(|it| it == SERVICE)
    }

    /// Returns the text in a condition `resource.service.name = "text"`.
    pub(super) fn required_service(&self) -> Option<Value> {
        self.by_key.iter().find_map(|condition| {
            let FieldExpr::Compare { op: CompareOp::Eq, lhs, rhs } = condition else { return None };
            match (&**lhs, &**rhs) {
                (FieldExpr::Field(field), FieldExpr::Literal(name @ Static::String(_))) => {
                    (dimensions_of(field, &self.resource_keys) == [SERVICE])
                        .then(|| Value::from(name))
                }
                _ => None,
            }
        })
    }

    fn may_match_service(&self, stored_name: &[u8]) -> Result<bool> {
        let Some(name) = value_of(stored_name)? else { return Ok(true) };
        self.may_pass(&|dimension| (dimension == SERVICE).then(|| name.clone()), &|_| true)
    }

    /// Returns false if no span of some set passes. `known` returns the value of a dimension if all these
    /// spans have the same. `may_hold` decides about the terms with other dimensions. Errors: `Invalid`.
    pub(super) fn may_pass(
        &self,
        known: &dyn Fn(&str) -> Option<Value>,
        may_hold: &dyn Fn(&FieldExpr) -> bool,
    ) -> Result<bool> {
        let (mut fields, mut columns) = (Vec::new(), Vec::new());
        for field in &self.fields {
            if is_of_events(field) && known(EVENT_NAME).is_none() {
                continue;
            }
            let dimensions = dimensions_of(field, &self.resource_keys);
            let first = dimensions.iter().map(|it| known(it)).find(|it| *it != Some(Value::Nil));
            if let Some(value) = first.unwrap_or(Some(Value::Nil)) {
                fields.push(field.clone());
                columns.push(vec![value]);
            }
        }
        let span = KeySpan::new(&fields, &columns, 0);
        self.by_key
            .iter()
            .chain(&self.by_duration)
            .try_fold(true, |all, it| Ok(all && span.may_pass(it, may_hold)?))
    }

    /// Evaluates the filter for the keys of a chunk. The result holds outside of
    /// [gaps](Self::gaps_in). Errors: `Data`.
    pub(super) fn matches_in(&self, chunk: &StoredChunk) -> Result<Matches<'_>> {
        let columns = self
            .fields
            .iter()
            .map(|it| column_of(chunk, it, &self.resource_keys))
            .collect::<Result<Vec<_>>>()?;
        let mut matches = Matches { filter: self, columns, keys: Vec::new() };
        let tested = self.tested_fields();
        for key in 0..chunk.key_count() {
            // Keys are sorted, so neighbours mostly differ only in fields that no condition reads.
            let is_unchanged = |&field: &usize| {
                let column = &matches.columns[field];
                is_same_value(&column[key - 1], &column[key])
            };
            let passes = match matches.keys.last() {
                Some(&previous) if tested.iter().all(is_unchanged) => previous,
                _ => matches.span(key as u32, None).passes(self.by_key.iter())?,
            };
            matches.keys.push(passes);
        }
        Ok(matches)
    }

    /// Returns the positions of the fields on which the conditions on keys depend. Any field of events
    /// can tell how many events there are.
    fn tested_fields(&self) -> Vec<usize> {
        let named: Vec<&FieldRef> = self.by_key.iter().flat_map(fields_of).collect();
        let is_tested = |field: &FieldRef| named.contains(&field) || is_of_events(field);
        (0..self.fields.len()).filter(|&at| is_tested(&self.fields[at])).collect()
    }
}

/// The keys of a chunk that pass a filter.
pub(super) struct Matches<'a> {
    filter: &'a TableFilter,
    /// By field of the filter, then by key.
    columns: Vec<Vec<Value>>,
    /// Whether each key passes the conditions other than those on duration classes.
    pub(super) keys: Vec<bool>,
}

impl Matches<'_> {
    /// Returns true if the spans with this key and class pass.
    #[inline]
    pub(super) fn has(&self, key: u32, class: u8) -> Result<bool> {
        let passes = self.keys[key as usize];
        if !passes || self.filter.by_duration.is_empty() {
            return Ok(passes);
        }
        self.span(key, longest_of(class)).passes(self.filter.by_duration.iter())
    }

    pub(super) fn span(&self, key: u32, duration_nanos: Option<i64>) -> KeySpan<'_> {
        KeySpan::new(&self.filter.fields, &self.columns, key as usize).with_duration(duration_nanos)
    }
}

/// Returns the dimensions of a field. The first one that a key has is its value.
fn dimensions_of(field: &FieldRef, resource_keys: &ResourceKeys) -> Vec<String> {
    let (prefixes, name): (Vec<&str>, &str) = match field {
        FieldRef::Attribute { scope: AttributeScope::Span, name } => (vec![SPAN], name.as_str()),
        FieldRef::Attribute { scope: AttributeScope::Resource, name } => {
            (vec![RESOURCE], name.as_str())
        }
        FieldRef::Attribute { scope: AttributeScope::Any, name }
            if resource_keys.contains(name) =>
        {
            (vec![RESOURCE], name.as_str())
        }
        FieldRef::Attribute { scope: AttributeScope::Any, name } => {
            (vec![SPAN, RESOURCE], name.as_str())
        }
        FieldRef::Intrinsic(Intrinsic::Name) => return vec![NAME.to_owned()],
        FieldRef::Intrinsic(Intrinsic::Kind) => return vec![KIND.to_owned()],
        FieldRef::Intrinsic(Intrinsic::Status) => return vec![STATUS.to_owned()],
        FieldRef::Intrinsic(Intrinsic::NestedSetParent) => return vec![PARENT.to_owned()],
        FieldRef::Intrinsic(Intrinsic::Duration) => return vec![DURATION.to_owned()],
        FieldRef::Intrinsic(Intrinsic::StatusMessage) => return vec![STATUS_MESSAGE.to_owned()],
        FieldRef::Intrinsic(Intrinsic::InstrumentationName) => return vec![SCOPE_NAME.to_owned()],
        FieldRef::Intrinsic(Intrinsic::InstrumentationVersion) => {
            return vec![SCOPE_VERSION.to_owned()];
        }
        FieldRef::Attribute { scope: AttributeScope::Instrumentation, name } => {
            return vec![format!("{INSTRUMENTATION}.{name}")];
        }
        FieldRef::Intrinsic(Intrinsic::RootName) => return vec![ROOT_NAME.into(), NAME.into()],
        FieldRef::Intrinsic(Intrinsic::RootService) => {
            return vec![ROOT_SERVICE.into(), SERVICE.into()];
        }
        FieldRef::Intrinsic(Intrinsic::EventName) => return vec![EVENT_NAME.to_owned()],
        FieldRef::Attribute { scope: AttributeScope::Event, name } => {
            let stored = EVENT_KEYS.iter().filter(|it| it.0 == name.as_str());
            return stored.map(|it| it.1.to_owned()).collect();
        }
        _ => return Vec::new(),
    };
    prefixes.iter().map(|prefix| format!("{prefix}{name}")).collect()
}

/// Returns the value of a field in each key.
fn column_of(
    chunk: &StoredChunk,
    field: &FieldRef,
    resource_keys: &ResourceKeys,
) -> Result<Vec<Value>> {
    let mut column = vec![Value::Nil; chunk.key_count()];
    for dimension in dimensions_of(field, resource_keys) {
        for (known, value) in column.iter_mut().zip(chunk.column(&dimension)?) {
            if matches!(known, Value::Nil) {
                *known = field_value(field, value);
            }
        }
    }
    Ok(column)
}

fn conditions_of(filter: &FieldExpr) -> Vec<&FieldExpr> {
    match filter {
        FieldExpr::And(lhs, rhs) => [conditions_of(lhs), conditions_of(rhs)].concat(),
        other => vec![other],
    }
}

/// Combines `conditions` with `&&`, in a balanced tree.
fn all_of(conditions: &[&FieldExpr]) -> Option<FieldExpr> {
    if conditions.len() < 2 {
        return conditions.first().copied().cloned();
    }
    let (lhs, rhs) = conditions.split_at(conditions.len() / 2);
    Some(FieldExpr::And(Box::new(all_of(lhs)?), Box::new(all_of(rhs)?)))
}

fn tests_absence(expr: &FieldExpr) -> bool {
    match expr {
        FieldExpr::Missing(_) => true,
        FieldExpr::Literal(_) | FieldExpr::Field(_) => false,
        FieldExpr::Exists(inner)
        | FieldExpr::Not(inner)
        | FieldExpr::Negate(inner)
        | FieldExpr::Match { lhs: inner, .. } => tests_absence(inner),
        FieldExpr::Compare { lhs, rhs, .. }
        | FieldExpr::Arith { lhs, rhs, .. }
        | FieldExpr::And(lhs, rhs)
        | FieldExpr::Or(lhs, rhs) => tests_absence(lhs) || tests_absence(rhs),
    }
}

fn is_of_root(field: &FieldRef) -> bool {
    matches!(field, FieldRef::Intrinsic(Intrinsic::RootName | Intrinsic::RootService))
}

pub(super) fn fields_of(expr: &FieldExpr) -> Vec<&FieldRef> {
    let mut fields = Vec::new();
    expr.visit_fields(&mut |field| fields.push(field));
    fields
}

/// Returns true if the spans of a row differ in this field.
fn is_rounded(field: &FieldRef) -> bool {
    *field == DURATION_FIELD || *field == PARENT_FIELD
}

/// Returns true if the rounding of fields cannot change the value of `expr`.
fn is_exact(expr: &FieldExpr) -> bool {
    match expr {
        FieldExpr::Literal(_) => true,
        FieldExpr::Field(field) => !is_rounded(field),
        FieldExpr::Exists(inner) | FieldExpr::Missing(inner) => {
            matches!(**inner, FieldExpr::Field(_)) || is_exact(inner)
        }
        FieldExpr::Not(inner) | FieldExpr::Negate(inner) | FieldExpr::Match { lhs: inner, .. } => {
            is_exact(inner)
        }
        FieldExpr::Compare { op, lhs, rhs } => {
            is_at_boundary(lhs, *op, rhs)
                || is_at_boundary(rhs, op.mirrored(), lhs)
                || is_exact(lhs) && is_exact(rhs)
        }
        FieldExpr::Arith { lhs, rhs, .. } | FieldExpr::And(lhs, rhs) | FieldExpr::Or(lhs, rhs) => {
            is_exact(lhs) && is_exact(rhs)
        }
    }
}

/// Returns true if a rounded field is compared with a value at which rows are split.
fn is_at_boundary(lhs: &FieldExpr, op: CompareOp, rhs: &FieldExpr) -> bool {
    match (lhs, rhs) {
        (FieldExpr::Field(field), _) if *field == PARENT_FIELD => asks_for_sign(op, rhs),
        (FieldExpr::Field(field), FieldExpr::Literal(Static::Duration(it) | Static::Int(it))) => {
            *field == DURATION_FIELD && is_threshold(op, *it)
        }
        _ => false,
    }
}

/// Returns true if `n op other` has the same result for all `n` from 0 on.
fn asks_for_sign(op: CompareOp, other: &FieldExpr) -> bool {
    match other {
        FieldExpr::Literal(Static::Int(0)) => matches!(op, CompareOp::Lt | CompareOp::Ge),
        FieldExpr::Literal(Static::Int(number)) => *number < 0,
        _ => false,
    }
}

/// Returns a condition that holds wherever `condition` does, and whose terms each fit a fixed table.
fn relaxed(condition: &FieldExpr) -> Option<FieldExpr> {
    match condition {
        FieldExpr::And(lhs, rhs) => match (relaxed(lhs), relaxed(rhs)) {
            (Some(lhs), Some(rhs)) => Some(FieldExpr::And(Box::new(lhs), Box::new(rhs))),
            (lhs, rhs) => lhs.or(rhs),
        },
        FieldExpr::Or(lhs, rhs) => {
            Some(FieldExpr::Or(Box::new(relaxed(lhs)?), Box::new(relaxed(rhs)?)))
        }
        term => {
            let (term, mut alone) = (with_round_threshold(term), TableFilter::without_conditions());
            (alone.add_condition(&term).is_ok() && alone.needs_custom.is_none()).then_some(term)
        }
    }
}

/// Lowers the threshold of `duration > x` or `duration >= x` to the start of its class.
fn with_round_threshold(condition: &FieldExpr) -> FieldExpr {
    if let FieldExpr::Compare { op: CompareOp::Gt | CompareOp::Ge, lhs, rhs } = condition
        && let (FieldExpr::Field(field), FieldExpr::Literal(Static::Duration(nanos))) =
            (&**lhs, &**rhs)
        && *field == DURATION_FIELD
        && !is_exact(condition)
    {
        let rhs = FieldExpr::Literal(Static::Duration(shortest_of(class_of(*nanos))));
        return FieldExpr::Compare { op: CompareOp::Ge, lhs: lhs.clone(), rhs: rhs.into() };
    }
    condition.clone()
}
