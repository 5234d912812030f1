//! Encodes record batches as Flight messages.
//!
//! Dictionaries stay dictionaries. A dictionary is sent only if it differs from the one before, so
//! usually once for all batches of a row group, and it has each value once. String views are sent
//! as plain strings, also in lists, because every client can read them, and because a slice of
//! views would be sent with the text of all rows. Clients that cannot read dictionaries get
//! [`Columns::Plain`].

use std::sync::Arc;

use arrow_flight::{FlightData, SchemaAsIpc};
use bytes::Bytes;
use datafusion::arrow::{
    compute::cast,
    datatypes::{DataType, FieldRef, Schema, SchemaRef},
    error::ArrowError,
    ipc::{CompressionType, writer::IpcWriteOptions},
    record_batch::{RecordBatch, RecordBatchOptions},
};
use futures::{StreamExt, stream, stream::BoxStream};
use skein_base::error::{Error, Result};
use skein_engine::sql::{
    distinct::DistinctDictionaries,
    widths::{Repeats, in_pieces},
};
use skein_wire::status::client_status;
use tonic::metadata::MetadataMap;

use super::{
    Messages,
    columns::{self, Columns, SPELLED_OUT_BYTES},
    ipc,
};

/// The gRPC metadata key that requests compressed batches.
pub(crate) const COMPRESSION_KEY: &str = "x-skein-compression";

/// The form in which a client wants its batches.
#[derive(Debug, Clone, Default)]
pub(crate) struct Encoding {
    columns: Columns,
    options: IpcWriteOptions,
}

impl Encoding {
    /// Returns the encoding that the metadata of a call requests. Errors: `Invalid` for an unknown
    /// compression or an unknown kind of columns.
    pub(crate) fn of(metadata: &MetadataMap) -> Result<Self> {
        let compression = match metadata.get(COMPRESSION_KEY).map(|value| value.as_bytes()) {
            None | Some(b"" | b"none") => None,
            Some(b"lz4") => Some(CompressionType::LZ4_FRAME),
            Some(b"zstd") => Some(CompressionType::ZSTD),
            Some(_) => {
                return Err(Error::invalid(format!("{COMPRESSION_KEY} must be lz4, zstd or none")));
            }
        };
        Ok(Self {
            columns: Columns::of(metadata)?,
            options: IpcWriteOptions::default().try_with_compression(compression)?,
        })
    }

    /// Selects plain columns if `announced` is plain. `announced` is the kind of columns in the
    /// schema that the client received with its ticket. It is needed because some drivers send
    /// their headers only with that earlier call, and not when they fetch the rows.
    pub(crate) fn with_announced(self, announced: Columns) -> Self {
        match announced {
            Columns::Plain => Self { columns: announced, ..self },
            Columns::Arrow => self,
        }
    }

    /// Returns the messages for `batches`. The first one has the schema.
    pub(crate) fn messages(
        self,
        schema: &Schema,
        batches: BoxStream<'static, Result<RecordBatch>>,
    ) -> Messages<FlightData> {
        let schema = self.columns.schema(schema);
        let sent = schema.clone();
        let batches = match self.columns {
            Columns::Plain => columns::plain_batches(batches, sent),
            Columns::Arrow => {
                let mut dictionaries = DistinctDictionaries::default();
                in_pieces(batches, SPELLED_OUT_BYTES, converted_bytes)
                    .map(move |batch| Ok(dictionaries.of(as_sent(batch?, &sent)?)?))
                    .boxed()
            }
        };
        let messages = ipc::messages(&schema, batches, self.options);
        messages.map(|message| message.map_err(|error| client_status(&error))).boxed()
    }
}

/// Returns the field that clients receive for `field` if they can read every type.
pub(super) fn sent_field(field: &FieldRef) -> FieldRef {
    match sent_type(field.data_type()) {
        Some(kind) => Arc::new(field.as_ref().clone().with_data_type(kind)),
        None => field.clone(),
    }
}

/// Returns the type that replaces `kind` on the wire, also inside lists and structs. None if it
/// does not change.
fn sent_type(kind: &DataType) -> Option<DataType> {
    let changed = |kind: DataType, fields: &[&FieldRef]| {
        fields.iter().any(|field| sent_type(field.data_type()).is_some()).then_some(kind)
    };
    match kind {
        DataType::Utf8View => Some(DataType::Utf8),
        DataType::BinaryView => Some(DataType::Binary),
        DataType::List(item) => changed(DataType::List(sent_field(item)), &[item]),
        DataType::LargeList(item) => changed(DataType::LargeList(sent_field(item)), &[item]),
        DataType::FixedSizeList(item, length) => {
            changed(DataType::FixedSizeList(sent_field(item), *length), &[item])
        }
        DataType::Struct(fields) => changed(
            DataType::Struct(fields.iter().map(sent_field).collect()),
            &fields.iter().collect::<Vec<_>>(),
        ),
        _ => None,
    }
}

/// Returns the bytes that [`as_sent`] writes for `batch`.
fn converted_bytes(batch: &RecordBatch) -> usize {
    let converted = batch.columns().iter().filter(|column| sent_type(column.data_type()).is_some());
    converted.map(|column| Repeats::Views.column_bytes(column)).sum()
}

/// Converts `batch` to the columns of `schema`.
fn as_sent(batch: RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
    let columns = batch.columns().iter().zip(schema.fields()).map(|(column, field)| {
        if column.data_type() == field.data_type() {
            Ok(column.clone())
        } else {
            cast(column, field.data_type())
        }
    });
    let columns = columns.collect::<std::result::Result<Vec<_>, ArrowError>>()?;
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    Ok(RecordBatch::try_new_with_options(schema.clone(), columns, &options)?)
}

/// Returns the messages for a single batch with the answer to a metadata command. The protocol
/// defines its columns, so all clients get the same types.
pub(crate) fn one(encoding: Encoding, batch: RecordBatch) -> Messages<FlightData> {
    let encoding = Encoding { columns: Columns::Arrow, ..encoding };
    encoding.messages(&batch.schema(), stream::iter([Ok(batch)]).boxed())
}

/// Encodes `schema` as the message of an IPC stream. Errors: `Internal`.
pub(crate) fn schema_bytes(schema: &Schema) -> Result<Bytes> {
    let message: arrow_flight::IpcMessage = SchemaAsIpc::new(schema, &IpcWriteOptions::default())
        .try_into()
        .map_err(|error: ArrowError| Error::internal("encoding a schema").with_source(error))?;
    Ok(message.0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use arrow_flight::decode::FlightRecordBatchStream;
    use datafusion::arrow::{
        array::{Array, ArrayRef, ListArray, StringArray, StringViewArray, StructArray},
        buffer::OffsetBuffer,
        datatypes::Field,
    };
    use futures::TryStreamExt;

    use super::*;

    /// Returns lists with one struct per row, which has a text.
    fn lists(texts: ArrayRef) -> ArrayRef {
        let part = Arc::new(Field::new("message", texts.data_type().clone(), true));
        let offsets = OffsetBuffer::from_lengths(std::iter::repeat_n(1, texts.len()));
        let structures = StructArray::new(vec![part].into(), vec![texts], None);
        let item = Arc::new(Field::new_list_field(structures.data_type().clone(), true));
        Arc::new(ListArray::new(item, offsets, Arc::new(structures), None))
    }

    #[tokio::test]
    async fn a_few_of_many_texts_go_alone_in_lists_too() {
        let texts: Vec<String> = (0..20_000)
            .map(|number| format!("{number} is the number of a text that is long"))
            .collect();
        let views: ArrayRef =
            Arc::new(texts.iter().map(|text| Some(text.as_str())).collect::<StringViewArray>());
        let batch = RecordBatch::try_from_iter_with_nullable([
            ("text", views.clone(), true),
            ("events", lists(views), true),
        ])
        .unwrap();
        let few = batch.slice(5_000, 3);
        let messages: Vec<FlightData> = one(Encoding::default(), few).try_collect().await.unwrap();
        let bytes: usize = messages.iter().map(|message| message.data_body.len()).sum();
        assert!(bytes < 2_000, "{bytes} bytes for six texts");
        let received = FlightRecordBatchStream::new_from_flight_data(stream::iter(
            messages.into_iter().map(Ok),
        ));
        let received: Vec<RecordBatch> = received.try_collect().await.unwrap();
        let expected: ArrayRef = Arc::new(
            texts[5_000..5_003].iter().map(|text| Some(text.as_str())).collect::<StringArray>(),
        );
        assert_eq!(received.len(), 1);
        assert_eq!(received[0].column(0), &expected);
        assert_eq!(received[0].column(1), &lists(expected));
    }
}
