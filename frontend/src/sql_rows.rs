//! Reads the rows of the frontend's own SQL statements into structs.

use futures::TryStreamExt;
use serde::de::DeserializeOwned;
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
    tenant::TenantId,
};
use skein_engine::sql::write::{RowFormat, RowWriter};

use crate::Frontend;

/// A decoded row takes about this many times the memory of its JSON.
const ROW_MEMORY_FACTOR: usize = 2;

impl Frontend {
    /// Shows each row of `statement` to `visit`, and returns the statement's warning. `memory` grows
    /// with the rows. Errors: those of SQL, `Exhausted`.
    pub(crate) async fn visit_rows<T: DeserializeOwned>(
        &self,
        tenant: &TenantId,
        statement: &str,
        memory: &Reservation,
        mut visit: impl FnMut(T) + Send,
    ) -> Result<Option<String>> {
        let statement = self.sql.prepare(tenant, statement).await?;
        let warning = statement.warning();
        let rows = statement.run(None).await?;
        let mut writer = RowWriter::new(RowFormat::JsonLines, &rows.schema)?;
        let mut batches = RowFormat::JsonLines.in_pieces(rows.batches);
        while let Some(batch) = batches.try_next().await? {
            let lines = writer.write(&batch)?;
            memory.grow(ROW_MEMORY_FACTOR * lines.len())?;
            for row in serde_json::Deserializer::from_slice(&lines).into_iter::<T>() {
                visit(row.map_err(|e| Error::internal("reading a row of SQL").with_source(e))?);
            }
        }
        Ok(warning)
    }
}
