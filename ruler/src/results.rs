//! Runs the query of a rule, and makes results of its series or rows.

use arrow::{
    array::{Array, AsArray},
    compute::cast,
    datatypes::{DataType, Float64Type, Schema},
    record_batch::RecordBatch,
};
use futures::TryStreamExt;
use serde_json::json;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
    time::Window,
};
use skein_proto::otlp::common::v1::{AnyValue, KeyValue, any_value::Value};

use crate::{
    labels::{Labels, label_name, label_value},
    queries::{Queries, Rows, too_many},
    time,
};

/// The column with the value of a row.
const VALUE: &str = "value";

/// The search API returns the traces themselves, and only the first ones.
const COUNT_TRACES: &str =
    "SELECT count(DISTINCT trace_id) AS value FROM traceql($query, $start, $end)";

/// One result of an evaluation. It becomes an alert or a sample.
#[derive(Debug, Clone, Default)]
pub(crate) struct Found {
    pub(crate) labels: Labels,
    pub(crate) value: f64,
    /// The annotations that the alert has unless its rule replaces them.
    pub(crate) annotations: Labels,
    /// The labels of a series with their types, to search for an example.
    pub(crate) fields: Vec<KeyValue>,
    /// A trace that shows the result, if the query has named one.
    pub(crate) trace_id: Option<String>,
}

/// The queries of one tenant.
#[derive(Clone, Copy)]
pub(crate) struct Asker<'a> {
    pub(crate) queries: &'a dyn Queries,
    pub(crate) tenant: &'a TenantId,
}

impl Asker<'_> {
    /// Returns a result per series of a metrics query.
    pub(crate) async fn series(
        self,
        query: &str,
        window: Window,
        limit: usize,
    ) -> Result<Vec<Found>> {
        let mut results = Vec::new();
        for series in self.queries.series(self.tenant, query, window, limit).await? {
            // A query without `by` names its series after its function.
            let mut fields = series.labels;
            fields.retain(|label| label.key != "__name__");
            let mut labels = Labels::new();
            for field in &fields {
                add_label(&mut labels, &field.key, &field_text(field.value.as_ref()))?;
            }
            results.push(Found { labels, value: series.value, fields, ..Found::default() });
        }
        Ok(results)
    }

    /// Returns the number of traces that a search finds as one result, or no result if it is 0.
    pub(crate) async fn matches(self, query: &str, window: Window) -> Result<Vec<Found>> {
        let Window { start_seconds, end_seconds } = window;
        let parameters = json!({ "query": query, "start": start_seconds, "end": end_seconds });
        let rows = self.queries.rows(self.tenant, COUNT_TRACES, parameters).await?;
        let mut results = of_rows(rows, 1).await?;
        results.retain(|found| found.value > 0.0);
        Ok(results)
    }

    /// Returns a result per row of a statement.
    pub(crate) async fn rows(
        self,
        statement: &str,
        window: Window,
        limit: usize,
    ) -> Result<Vec<Found>> {
        let (start, end) = (time::text(window.start_seconds), time::text(window.end_seconds));
        let parameters = json!({ "start": start, "end": end });
        of_rows(self.queries.rows(self.tenant, statement, parameters).await?, limit).await
    }
}

/// Returns the value of a series' label as the API shows it.
fn field_text(value: Option<&AnyValue>) -> String {
    match value.and_then(|value| value.value.as_ref()) {
        Some(Value::StringValue(text)) => text.clone(),
        Some(Value::IntValue(value)) => value.to_string(),
        Some(Value::DoubleValue(value)) => value.to_string(),
        Some(Value::BoolValue(value)) => value.to_string(),
        Some(Value::ArrayValue(list)) => {
            let items: Vec<String> = list.values.iter().map(Some).map(field_text).collect();
            format!("[{}]", items.join(", "))
        }
        _ => String::new(),
    }
}

/// Adds a label unless its text is empty. Errors: `Invalid` if another key has the same label.
pub(crate) fn add_label(labels: &mut Labels, key: &str, text: &str) -> Result<()> {
    let name = label_name(key);
    if name == "__name__" {
        return Err(Error::invalid("the label __name__ is reserved: give the column another name"));
    }
    if !text.is_empty() && labels.insert(name.clone(), label_value(text)).is_some() {
        return Err(Error::invalid(format!(
            "{key} and another key both become the label {name}: leave out or rename one of them"
        )));
    }
    Ok(())
}

async fn of_rows(mut rows: Rows, limit: usize) -> Result<Vec<Found>> {
    let value = value_column(&rows.schema)?;
    let mut results = Vec::new();
    while let Some(batch) = rows.batches.try_next().await? {
        add_rows(&batch, value, limit, &mut results)?;
    }
    Ok(results)
}

fn value_column(schema: &Schema) -> Result<usize> {
    let is_number = |kind: &DataType| kind.is_numeric() || kind.is_null();
    match schema.column_with_name(VALUE) {
        Some((at, field)) if is_number(field.data_type()) => Ok(at),
        Some((_, field)) => Err(Error::invalid(format!(
            "the column value is {}: make it a number, for example with CAST(… AS DOUBLE)",
            field.data_type()
        ))),
        None => Err(Error::invalid("the statement has no column value: add AS value to a number")),
    }
}

fn is_text(kind: &DataType) -> bool {
    match kind {
        DataType::Dictionary(_, values) => is_text(values),
        _ => matches!(kind, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View),
    }
}

fn add_rows(
    batch: &RecordBatch,
    value: usize,
    limit: usize,
    results: &mut Vec<Found>,
) -> Result<()> {
    let values = cast(batch.column(value), &DataType::Float64)?;
    let values = values.as_primitive::<Float64Type>();
    if results.len() + values.len() - values.null_count() > limit {
        return Err(too_many(limit));
    }
    let mut texts = Vec::new();
    for (field, column) in batch.schema_ref().fields().iter().zip(batch.columns()) {
        if is_text(field.data_type()) {
            texts.push((field.name(), cast(column, &DataType::Utf8View)?));
        }
    }
    for (row, value) in values.iter().enumerate() {
        let Some(value) = value else { continue };
        let mut labels = Labels::new();
        for (name, column) in texts.iter().filter(|(_, column)| column.is_valid(row)) {
            add_label(&mut labels, name, column.as_string_view().value(row))?;
        }
        results.push(Found { labels, value, ..Found::default() });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use arrow::{
        array::{ArrayRef, DictionaryArray, Int64Array, StringArray},
        datatypes::Int32Type,
    };
    use futures::{StreamExt, stream};

    use super::*;
    use crate::labels::labels_text;

    async fn results(columns: Vec<(&str, ArrayRef)>, limit: usize) -> Result<Vec<String>> {
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        let rows = Rows { schema: batch.schema(), batches: stream::iter([Ok(batch)]).boxed() };
        let show = |found: Found| format!("{} {}", labels_text(&found.labels), found.value);
        Ok(of_rows(rows, limit).await?.into_iter().map(show).collect())
    }

    #[tokio::test]
    async fn text_columns_are_labels_and_null_drops_the_row() {
        let names: DictionaryArray<Int32Type> = [Some("a"), Some("b"), None].into_iter().collect();
        let numbers: ArrayRef = Arc::new(Int64Array::from(vec![Some(1), None, Some(3)]));
        let columns: Vec<(&str, ArrayRef)> = vec![
            ("span.name", Arc::new(names)),
            ("zone", Arc::new(StringArray::from(vec!["x", "y", ""]))),
            ("other", numbers.clone()),
            ("value", numbers),
        ];
        let found = results(columns.clone(), 2).await.unwrap();
        assert_eq!(found, [r#"{span_name="a", zone="x"} 1"#, "{} 3"]);
        let error = results(columns, 1).await.unwrap_err();
        assert!(error.message().contains("more than 1 results"), "{error}");
    }

    #[tokio::test]
    async fn wrong_columns_are_errors_even_without_rows() {
        let no_texts: ArrayRef = Arc::new(StringArray::from(Vec::<&str>::new()));
        for (name, advice) in [("n", "add AS value"), ("value", "make it a number")] {
            let error = results(vec![(name, no_texts.clone())], 10).await.unwrap_err();
            assert!(error.message().contains(advice), "{error}");
        }
        let text: ArrayRef = Arc::new(StringArray::from(vec!["x"]));
        let one: ArrayRef = Arc::new(Int64Array::from(vec![1]));
        let columns = vec![("a.b", text.clone()), ("a_b", text), ("value", one)];
        assert!(results(columns, 10).await.unwrap_err().message().contains("the label a_b"));
    }
}
