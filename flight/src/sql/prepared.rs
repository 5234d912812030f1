//! Prepared statements: creates, binds, runs and closes them. Each run plans the text again, so it
//! reads the spans that exist at this moment.

use std::sync::{Mutex, PoisonError};

use arrow_flight::sql::{ActionCreatePreparedStatementResult, DoPutPreparedStatementResult};
use bytes::Bytes;
use datafusion::{
    arrow::{
        datatypes::{DataType, Field, Schema},
        record_batch::RecordBatch,
    },
    common::{ParamValues, ScalarValue},
};
use futures::{Stream, TryStreamExt};
use skein_base::error::{Error, Result};
use skein_engine::sql::placeholders;

use super::{
    columns::{Columns, plain_parameter},
    encode::schema_bytes,
    handles::Bounds,
    questions::Statement,
    service::{Caller, FlightSql},
};

/// The limits for prepared statements.
pub(crate) const PREPARED: Bounds =
    Bounds { what: "prepared statement", all: 4096, of_tenant: 512, seconds: 3600 };

/// A prepared statement.
#[derive(Debug)]
pub(crate) struct PreparedStatement {
    text: String,
    /// The names of its parameters in order, without `$`.
    parameters: Vec<String>,
    bound: Mutex<Option<ParamValues>>,
}

impl PreparedStatement {
    /// Returns the statement with the parameters that are bound to it.
    pub(crate) fn statement(&self) -> Statement {
        let parameters = self.bound.lock().unwrap_or_else(PoisonError::into_inner).clone();
        Statement { text: self.text.clone(), parameters }
    }

    /// Binds the values in the single row of `batch`: by position if the parameters are `$1, $2,
    /// …`, otherwise by name. Errors: `Invalid`.
    fn bind(&self, batch: &RecordBatch) -> Result<()> {
        if batch.num_rows() != 1 {
            return Err(Error::invalid(format!(
                "{} rows of parameters: bind one row for each execution",
                batch.num_rows()
            )));
        }
        if batch.num_columns() != self.parameters.len() {
            let (expected, given) = (self.parameters.len(), batch.num_columns());
            return Err(Error::invalid(format!(
                "the statement takes {expected} parameters, {given} were bound"
            )));
        }
        let values =
            batch.columns().iter().map(|column| Ok(ScalarValue::try_from_array(column, 0)?));
        let by_place =
            self.parameters.iter().enumerate().all(|(at, name)| name.parse() == Ok(at + 1));
        let values = if by_place {
            ParamValues::List(
                values
                    .map(|value: Result<ScalarValue>| Ok(value?.into()))
                    .collect::<Result<_>>()?,
            )
        } else {
            let schema = batch.schema();
            let names = schema
                .fields()
                .iter()
                .map(|field| field.name().trim_start_matches(['$', ':']).to_owned());
            ParamValues::Map(
                names
                    .zip(values)
                    .map(|(name, value)| Ok((name, value?.into())))
                    .collect::<Result<_>>()?,
            )
        };
        *self.bound.lock().unwrap_or_else(PoisonError::into_inner) = Some(values);
        Ok(())
    }
}

impl FlightSql {
    /// Plans `text` to check it, then stores it. Its parameters may be `$1`, `$name` or `?`.
    /// Errors: those of planning.
    pub(crate) async fn create_prepared(
        &self,
        caller: &Caller,
        text: String,
    ) -> Result<ActionCreatePreparedStatementResult> {
        let text = placeholders::numbered(&text)?.into_owned();
        let planned = self.backend.prepare(&caller.tenant, &text).await?;
        let mut parameters = planned.parameters()?;
        parameters.sort_by_key(|(name, _)| {
            (name.trim_start_matches('$').parse().unwrap_or(u64::MAX), name.clone())
        });
        let type_of = |kind: &Option<DataType>| match caller.columns {
            Columns::Plain => plain_parameter(kind.as_ref()),
            Columns::Arrow => kind.clone().unwrap_or(DataType::Null),
        };
        let field =
            |(name, kind): &(String, Option<DataType>)| Field::new(name, type_of(kind), true);
        let parameter_schema = Schema::new(parameters.iter().map(field).collect::<Vec<_>>());
        let names = parameters
            .into_iter()
            .map(|(name, _)| name.trim_start_matches('$').to_owned())
            .collect();
        let prepared = PreparedStatement { text, parameters: names, bound: Mutex::default() };
        let handle =
            self.state.prepared.keep(&caller.tenant, prepared, self.backend.now_unix_nano());
        Ok(ActionCreatePreparedStatementResult {
            prepared_statement_handle: handle.into(),
            dataset_schema: schema_bytes(&caller.columns.schema(&planned.schema()))?,
            parameter_schema: schema_bytes(&parameter_schema)?,
        })
    }

    /// Returns the statement of `handle` with its parameters. Errors: `NotFound`.
    pub(crate) fn prepared(&self, caller: &Caller, handle: &[u8]) -> Result<Statement> {
        Ok(self
            .state
            .prepared
            .get(&caller.tenant, handle, self.backend.now_unix_nano())?
            .statement())
    }

    /// Removes the statement of `handle`. Errors: `NotFound`.
    pub(crate) fn close_prepared(&self, caller: &Caller, handle: &[u8]) -> Result<()> {
        self.state.prepared.take(&caller.tenant, handle, self.backend.now_unix_nano()).map(drop)
    }

    /// Binds the parameters in `batches`, which must have exactly one row. Errors: `NotFound`;
    /// `Invalid` for another number of rows; those of `batches`.
    pub(crate) async fn bind_prepared(
        &self,
        caller: &Caller,
        handle: Bytes,
        batches: impl Stream<Item = Result<RecordBatch>> + Send + 'static,
    ) -> Result<DoPutPreparedStatementResult> {
        let prepared =
            self.state.prepared.get(&caller.tenant, &handle, self.backend.now_unix_nano())?;
        let (mut batches, mut bound) = (std::pin::pin!(batches), false);
        while let Some(batch) = batches.try_next().await? {
            if batch.num_rows() == 0 {
                continue;
            }
            if bound {
                return Err(Error::invalid(
                    "several batches of parameters: bind one row for each execution",
                ));
            }
            prepared.bind(&batch)?;
            bound = true;
        }
        Ok(DoPutPreparedStatementResult { prepared_statement_handle: Some(handle) })
    }
}
