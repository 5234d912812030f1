//! Finds out which blocks a statement needs, before any is opened.
//!
//! The columns of a table come from its blocks, and the blocks come from the filters of the plan. A
//! **draft** breaks this circle. It is a plan over no sources, in which each attribute that the text
//! names is a column of unknown type. DataFusion moves the filters of the draft into its scans, and
//! the bounds of these scans choose the blocks.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
};

use datafusion::{
    catalog::information_schema::INFORMATION_SCHEMA,
    common::tree_node::{TreeNode, TreeNodeRecursion},
    datasource::source_as_provider,
    execution::SessionState,
    logical_expr::{
        Expr, LogicalPlan, TableScan, simplify::SimplifyContext, utils::split_conjunction,
    },
    optimizer::simplify_expressions::ExprSimplifier,
    sql::sqlparser::tokenizer::Token,
};
use skein_base::{error::Result, time::Window};
use skein_catalog::segment::IndexedColumn;
use skein_eval::needs::FieldLevel;
use skein_source::SourceRef;
use skein_spans::TraceId;

use super::{
    analysis_scan::AnalysisTable,
    attribute_types::TypedAttribute,
    columns::{SqlColumn, SqlType, event_columns, link_columns, span_columns_with},
    dialect::corrected,
    error::sql_error,
    linked_calls::reach_of,
    llm_messages::MessageTable,
    llm_prices::Price,
    metrics_scan::SqlMetrics,
    placeholders::tokens,
    spelling::spell_constants,
    system::SystemTable,
    table::SqlTable,
};

/// The blocks that one scan needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockNeed {
    /// The time of the wanted spans. None means all times.
    pub window: Option<Window>,
    /// The only traces that are wanted.
    pub traces: Option<Vec<TraceId>>,
    /// True if the answer also depends on the other spans of the same traces.
    pub whole_traces: bool,
    /// True if links are followed to traces before `window`.
    pub follows_links: bool,
    /// The earliest and the latest start of the spans that are rows, in Unix nanoseconds.
    pub span_starts: (Option<i64>, Option<i64>),
}

impl BlockNeed {
    /// Returns the need for the whole traces of `window`, or for all blocks if it is None.
    pub fn around(window: Option<Window>) -> Self {
        Self {
            window,
            traces: None,
            whole_traces: true,
            follows_links: false,
            span_starts: (None, None),
        }
    }

    /// Returns the window in which linked traces are looked up, if links are followed.
    pub fn linked_window(&self) -> Option<Window> {
        self.window.filter(|_| self.follows_links).map(reach_of)
    }
}

/// The facts that a plan takes from elsewhere than its sources.
#[derive(Debug, Clone, Default)]
pub struct Premises {
    /// Attributes that are columns even if the sources lack them.
    pub attributes: Vec<SqlColumn>,
    /// Attributes whose types were decided by their values. They replace the columns of the sources.
    pub typed: Vec<TypedAttribute>,
    /// The value of `now()`, so that a statement runs with the bounds that chose its blocks. None
    /// takes the time at which it is planned.
    pub now_unix_nano: Option<u64>,
    /// The prices of language models.
    pub prices: Arc<[Price]>,
}

impl Premises {
    /// Returns `columns` of the table at `level`, followed by the attributes that they lack.
    pub(super) fn completed(
        &self,
        level: FieldLevel,
        mut columns: Vec<SqlColumn>,
    ) -> Vec<SqlColumn> {
        let typed = self.typed.iter().map(|it| &it.column);
        for typed in typed.filter(|it| it.attribute_level() == Some(level)) {
            match columns.iter_mut().find(|column| column.name == typed.name) {
                Some(column) => column.clone_from(typed),
                None => columns.push(typed.clone()),
            }
        }
        if !self.attributes.is_empty() {
            let own = self.attributes.iter().filter(|it| it.attribute_level() == Some(level));
            columns.extend(lacking(own, &columns));
        }
        columns
    }
}

/// Returns those of `wanted` whose names are not among `known`.
pub fn lacking<'a>(
    wanted: impl IntoIterator<Item = &'a SqlColumn>,
    known: &[SqlColumn],
) -> Vec<SqlColumn> {
    let names: HashSet<&String> = known.iter().map(|column| &column.name).collect();
    wanted.into_iter().filter(|column| !names.contains(&column.name)).cloned().collect()
}

/// Returns the attribute columns of all tables over `sources`.
pub fn attributes_of(sources: &[SourceRef]) -> Vec<SqlColumn> {
    attributes_with(sources, &[])
}

/// Returns the attribute columns of all tables over `sources` and over indexed blocks.
pub fn attributes_with(sources: &[SourceRef], indexed: &[IndexedColumn]) -> Vec<SqlColumn> {
    let nested = event_columns(sources, indexed).into_iter().chain(link_columns(sources, indexed));
    let is_own = |column: &SqlColumn| {
        column.attribute_level().is_some_and(|level| level != FieldLevel::Span)
    };
    let own = span_columns_with(sources, indexed).into_iter();
    own.filter(|column| column.attribute_level().is_some()).chain(nested.filter(is_own)).collect()
}

/// Returns a column of unknown type for each name in `text` that may be an attribute.
pub fn attributes_named_in(text: &str) -> Vec<SqlColumn> {
    let (mut names, mut goes_on) = (Vec::<Vec<String>>::new(), false);
    for token in tokens(text).into_iter().map(|token| token.token) {
        let is_dot = token == Token::Period;
        match (token, names.last_mut()) {
            (Token::Whitespace(_), _) => continue,
            (Token::Word(word), Some(parts)) if goes_on => parts.push(word.value),
            (Token::Word(word), _) => names.push(vec![word.value]),
            _ => {}
        }
        goes_on = is_dot;
    }
    // The name of a table, with its schema and catalog, may stand before that of the column.
    let column_in = |parts: &Vec<String>| {
        let mut endings = (0..parts.len().min(4)).map(|from| parts[from..].join("."));
        let is_attribute = |name: &String| SqlColumn::of_name(name, SqlType::Unknown).is_some();
        parts.last().cloned().filter(is_attribute).or_else(|| endings.find(is_attribute))
    };
    let names: BTreeSet<String> = names.iter().filter_map(column_in).collect();
    names.iter().filter_map(|name| SqlColumn::of_name(name, SqlType::Unknown)).collect()
}

/// Returns the needs of a statement, whose `plan` was made in `state`. Errors: `Invalid`.
pub(super) fn needs_of(plan: &LogicalPlan, state: &SessionState) -> Result<Vec<BlockNeed>> {
    if is_bounded_by_arguments(plan) {
        return needs_of_scans(plan);
    }
    let spelled = spell_constants(plan.clone()).map_err(sql_error)?;
    if let Some(need) = need_of_one_table(&spelled, state) {
        return Ok(vec![need]);
    }
    let needs = needs_of_scans(&state.optimize(&spelled).map_err(sql_error)?)?;
    // Tools ask for the columns of a table with `LIMIT 0` or `WHERE 1 = 0`, which leave no scan.
    if needs.is_empty() { needs_of_scans(plan) } else { Ok(needs) }
}

/// Returns true if `plan` has scans, and all are those of service graphs or of `traceql_metrics()`.
/// Their arguments alone choose their blocks, so their plans need no optimiser.
fn is_bounded_by_arguments(plan: &LogicalPlan) -> bool {
    let mut are_bounded: Vec<bool> = Vec::new();
    let visited = plan.apply_with_subqueries(|node| {
        if let LogicalPlan::TableScan(scan) = node {
            let provider = source_as_provider(&scan.source)?;
            let is_graph = provider.downcast_ref::<SqlTable>().is_some_and(SqlTable::has_calls);
            are_bounded.push(is_graph || provider.downcast_ref::<SqlMetrics>().is_some());
        }
        Ok(TreeNodeRecursion::Continue)
    });
    visited.is_ok() && !are_bounded.is_empty() && !are_bounded.contains(&false)
}

/// Returns the need of a plan that reads one table, and has its only filter right above it. Most
/// statements are like this. They need no optimiser, which takes longer than reading a row group.
///
/// Subqueries in `FROM` and window functions must lie above an aggregate. Otherwise only the optimiser
/// knows which columns they use.
fn need_of_one_table(plan: &LogicalPlan, state: &SessionState) -> Option<BlockNeed> {
    use LogicalPlan::{Aggregate, Limit, Projection, Sort, SubqueryAlias};
    let mut node = plan;
    let mut named = HashSet::<String>::new();
    let mut takes_all = true;
    let mut may_drop_columns = false;
    let filter = loop {
        let mut has_subquery = false;
        let found = node.apply_subqueries(|_| {
            has_subquery = true;
            Ok(TreeNodeRecursion::Stop)
        });
        found.ok().filter(|_| !has_subquery)?;
        if matches!(node, Aggregate(_)) {
            // The nodes above it see only its results.
            named.clear();
            may_drop_columns = false;
        }
        let noted = node.apply_expressions(|expr| {
            named.extend(expr.column_refs().into_iter().map(|column| column.name.clone()));
            Ok(TreeNodeRecursion::Continue)
        });
        noted.ok()?;
        match node {
            LogicalPlan::Filter(filter) if !may_drop_columns => break filter,
            Projection(_) | Aggregate(_) => takes_all = false,
            SubqueryAlias(_) | LogicalPlan::Window(_) => may_drop_columns = true,
            Sort(_) | Limit(_) => {}
            _ => return None,
        }
        node = node.inputs().first().copied()?;
    };
    let scan = match &*filter.input {
        SubqueryAlias(alias) => &*alias.input,
        input => input,
    };
    let LogicalPlan::TableScan(scan) = scan else { return None };
    let provider = source_as_provider(&scan.source).ok()?;
    let table = provider.downcast_ref::<SqlTable>()?;
    let schema = filter.input.schema();
    let context = SimplifyContext::builder()
        .with_schema(schema.clone())
        .with_config_options(state.config_options().clone())
        .with_query_execution_start_time(state.execution_props().query_execution_start_time);
    let simplifier = ExprSimplifier::new(context.build());
    let is_bounding = |part: &Expr| {
        let names = ["start_time", "trace_start_time", "trace_id"];
        Ok(part.try_as_col().is_some_and(|column| names.contains(&column.name.as_str())))
    };
    let terms = split_conjunction(&filter.predicate).into_iter();
    let terms = terms.filter(|term| term.exists(is_bounding).unwrap_or(true));
    let simplified = |term: &Expr| {
        simplifier.simplify(corrected(simplifier.coerce(term.clone(), schema)?, schema)?.data)
    };
    let bounds: Vec<Expr> = terms.map(|term| simplified(term).ok()).collect::<Option<_>>()?;
    let fields = schema.fields().iter().enumerate();
    let read: Vec<usize> =
        fields.filter(|(_, it)| named.contains(it.name())).map(|(at, _)| at).collect();
    Some(table.block_need((!takes_all).then_some(&read[..]), &bounds))
}

pub(super) fn needs_of_scans(plan: &LogicalPlan) -> Result<Vec<BlockNeed>> {
    let mut needs = Vec::new();
    plan.apply_with_subqueries(|node| {
        let need = match node {
            LogicalPlan::TableScan(scan) => need_of(scan),
            LogicalPlan::DescribeTable(_) => Some(BlockNeed::around(None)),
            _ => None,
        };
        needs.extend(need.filter(|need| !needs.contains(need)));
        for window in analysed_times(node).unwrap_or_default() {
            let need = BlockNeed::around(Some(window));
            if !needs.contains(&need) {
                needs.push(need);
            }
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(needs)
}

/// Returns the times that `node` reads if it is a scan of `changes()` or `differences()`.
fn analysed_times(node: &LogicalPlan) -> Option<Vec<Window>> {
    let LogicalPlan::TableScan(scan) = node else { return None };
    let provider = source_as_provider(&scan.source).ok()?;
    provider.downcast_ref::<AnalysisTable>().map(AnalysisTable::times)
}

/// Returns None for an analysis, and for a scan that reads no blocks, like that of `range()`.
fn need_of(scan: &TableScan) -> Option<BlockNeed> {
    let provider = source_as_provider(&scan.source).ok()?;
    if let Some(table) = provider.downcast_ref::<SqlTable>() {
        return Some(table.block_need(scan.projection.as_deref(), &scan.filters));
    }
    if let Some(messages) = provider.downcast_ref::<MessageTable>() {
        return Some(messages.block_need(&scan.filters));
    }
    if let Some(metrics) = provider.downcast_ref::<SqlMetrics>() {
        // Without times, the function takes those of all spans. In a draft they begin at zero.
        let window = Some(metrics.request.intervals.window());
        return Some(BlockNeed::around(window.filter(|window| window.start_seconds > 0)));
    }
    let name = &scan.table_name;
    let needs_all = provider.downcast_ref::<SystemTable>().is_some_and(SystemTable::reads_sources)
        || provider.get_logical_plan().is_some()
        || name.schema() == Some(INFORMATION_SCHEMA)
            && name.table().eq_ignore_ascii_case("columns");
    needs_all.then(|| BlockNeed::around(None))
}
