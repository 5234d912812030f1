//! Translates `SHOW FUNCTIONS` to a query.
//!
//! DataFusion's own query omits each function that has no fixed argument types, such as `count()`.
//! It also reads a quote in the pattern of `LIKE` as the end of the pattern.

use datafusion::{
    common::{Result, plan_err},
    sql::sqlparser::{
        ast::{ShowStatementFilter, Statement},
        dialect::GenericDialect,
        parser::Parser,
    },
};

/// One row for each signature, or for a function without one. `rid` numbers the signatures.
const FUNCTIONS: &str = "
    SELECT DISTINCT
        r.routine_name AS function_name,
        CASE WHEN r.function_type = 'TABLE' THEN r.data_type ELSE s.return_type END AS return_type,
        s.parameters, s.parameter_types, r.function_type, r.description, r.syntax_example
    FROM information_schema.routines r
    LEFT JOIN (
        SELECT
            specific_name,
            max(data_type) FILTER (WHERE parameter_mode = 'OUT') AS return_type,
            array_agg(parameter_name ORDER BY ordinal_position)
                FILTER (WHERE parameter_mode = 'IN') AS parameters,
            array_agg(data_type ORDER BY ordinal_position)
                FILTER (WHERE parameter_mode = 'IN') AS parameter_types
        FROM information_schema.parameters
        GROUP BY specific_name, rid
    ) s ON s.specific_name = r.routine_name AND r.function_type <> 'TABLE'";

/// Replaces `statement` if it is `SHOW FUNCTIONS`. Errors: `Plan` for an unsupported filter.
pub(super) fn translate(statement: &mut Statement) -> Result<()> {
    let Statement::ShowFunctions { filter } = statement else { return Ok(()) };
    let matching = |operator: &str, pattern: &str| {
        format!("WHERE r.routine_name {operator} '{}'", pattern.replace('\'', "''"))
    };
    let filter = match filter {
        None => String::new(),
        Some(ShowStatementFilter::Like(pattern)) => matching("LIKE", pattern),
        Some(ShowStatementFilter::ILike(pattern)) => matching("ILIKE", pattern),
        Some(_) => return plan_err!("SHOW FUNCTIONS takes only a pattern, such as LIKE 'array%'"),
    };
    let text = format!("{FUNCTIONS} {filter} ORDER BY function_name, function_type, return_type");
    *statement = Parser::new(&GenericDialect {}).try_with_sql(&text)?.parse_statement()?;
    Ok(())
}
