//! Writes record batches as the Arrow IPC messages of a Flight stream.
//!
//! This replaces `FlightDataEncoder`. That counts dictionaries and the whole buffers of slices, and
//! so cuts wide rows into many small messages. It also begins each message with an empty buffer,
//! and copies the values again whenever the buffer grows.
//!
//! Slicing and encoding a dictionary column takes many allocations, and `SELECT *` has hundreds of
//! such columns. But the message with the rows has only their keys. So only the first piece of a
//! batch has the dictionaries, and the others have plain integers, which are encoded alike.

use std::sync::Arc;

use arrow_flight::FlightData;
use datafusion::arrow::{
    array::{ArrayRef, AsArray},
    datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef},
    error::ArrowError,
    ipc::writer::{DictionaryTracker, IpcDataGenerator, IpcWriteContext, IpcWriteOptions},
    record_batch::{RecordBatch, RecordBatchOptions},
};
use futures::{StreamExt, TryStreamExt, stream, stream::BoxStream};
use skein_base::error::{Error, Result};
use skein_engine::sql::widths::{Repeats, bounded_slices};

/// The most bytes of values in a message. Many clients refuse messages of more than 4 MiB.
const MESSAGE_BYTES: usize = 3 << 20;

/// After a message with fewer bytes, no buffer is kept for the next one. A tail may be idle for long.
const LARGE_MESSAGE_BYTES: usize = MESSAGE_BYTES / 16;

/// Returns the message of `schema`, and then those of `batches`. Empty batches have none. An error
/// ends the stream. Errors: those of `batches`, `Internal`.
pub(super) fn messages(
    schema: &Schema,
    batches: BoxStream<'static, Result<RecordBatch>>,
    options: IpcWriteOptions,
) -> BoxStream<'static, Result<FlightData>> {
    let (encoder, first) = Encoder::new(schema, options);
    let key_schema = key_schema(schema);
    let cut = move |batch: Result<RecordBatch>| {
        let batch = batch?;
        let keys = match &key_schema {
            Some(schema) => keys_of(&batch, schema).map_err(failure)?,
            None => batch.clone(),
        };
        Ok::<_, Error>(stream::iter(pieces(batch, keys).map(Ok::<_, Error>)))
    };
    let pieces = batches.map(cut).try_flatten().boxed();
    let encoded = stream::try_unfold((pieces, encoder), |(mut pieces, mut encoder)| async move {
        let Some((piece, bytes)) = pieces.try_next().await? else { return Ok(None) };
        let messages = encoder.encode(&piece, bytes).map_err(failure)?;
        let messages = stream::iter(messages.into_iter().map(Ok::<_, Error>));
        Ok::<_, Error>(Some((messages, (pieces, encoder))))
    });
    stream::iter([Ok(first)]).chain(encoded.try_flatten()).boxed()
}

fn failure(error: ArrowError) -> Error {
    Error::internal("encoding a batch").with_source(error)
}

/// Returns `schema` with the type of the keys in place of each dictionary. Returns None if it has no
/// dictionary, or one inside another type: the encoder would then take that for the first one.
fn key_schema(schema: &Schema) -> Option<SchemaRef> {
    let is_dictionary = |field: &Field| matches!(field.data_type(), DataType::Dictionary(..));
    let outer = schema.fields().iter().filter(|field| is_dictionary(field)).count();
    let all = schema.flattened_fields().into_iter().filter(|field| is_dictionary(field)).count();
    let of_keys = |field: &FieldRef| match field.data_type() {
        DataType::Dictionary(keys, _) => Arc::new(Field::new(field.name(), (**keys).clone(), true)),
        _ => field.clone(),
    };
    let fields: Fields = schema.fields().iter().map(of_keys).collect();
    (outer > 0 && outer == all).then(|| Arc::new(Schema::new(fields)))
}

/// Returns `batch` with the keys of each dictionary column. `schema` is the [`key_schema`].
fn keys_of(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch, ArrowError> {
    let rows = batch.num_rows();
    let keys = |column: &ArrayRef| match column.as_any_dictionary_opt() {
        Some(dictionary) => dictionary.keys().slice(0, rows),
        None => column.clone(),
    };
    let columns = batch.columns().iter().map(keys).collect();
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(schema.clone(), columns, &options)
}

/// Returns the rows of each message, with their bytes. The first piece is of `batch`, and the others
/// are of `keys`, which has the same rows.
fn pieces(batch: RecordBatch, keys: RecordBatch) -> impl Iterator<Item = (RecordBatch, usize)> {
    let mut whole = Some(batch);
    let slices = bounded_slices(keys, MESSAGE_BYTES, message_bytes);
    slices.filter(|(slice, _)| slice.num_rows() > 0).map(move |(slice, bytes)| match whole.take() {
        Some(batch) if batch.num_rows() == slice.num_rows() => (batch, bytes),
        Some(batch) => (batch.slice(0, slice.num_rows()), bytes),
        None => (slice, bytes),
    })
}

fn message_bytes(batch: &RecordBatch) -> usize {
    Repeats::Views.batch_bytes(batch)
}

/// The state that the messages of a stream share.
struct Encoder {
    options: IpcWriteOptions,
    dictionaries: DictionaryTracker,
    context: IpcWriteContext,
}

impl Encoder {
    /// Also returns the message of `schema`.
    fn new(schema: &Schema, options: IpcWriteOptions) -> (Self, FlightData) {
        let mut dictionaries = DictionaryTracker::new(false);
        let message = IpcDataGenerator::default().schema_to_bytes_with_dictionary_tracker(
            schema,
            &mut dictionaries,
            &options,
        );
        (Self { options, dictionaries, context: IpcWriteContext::default() }, message.into())
    }

    /// Returns the messages of the dictionaries that have changed, and then that of the rows.
    fn encode(&mut self, piece: &RecordBatch, bytes: usize) -> Result<Vec<FlightData>, ArrowError> {
        // The next buffer gets the capacity of this one, which a single huge row must not set.
        self.context.set_reserve_scratch((LARGE_MESSAGE_BYTES..=MESSAGE_BYTES).contains(&bytes));
        let (dictionaries, rows) = IpcDataGenerator::default().encode(
            piece,
            &mut self.dictionaries,
            &self.options,
            &mut self.context,
        )?;
        Ok(dictionaries.into_iter().chain([rows]).map(FlightData::from).collect())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use arrow_flight::decode::FlightRecordBatchStream;
    use datafusion::arrow::{
        array::{DictionaryArray, ListArray, StringArray},
        buffer::OffsetBuffer,
        datatypes::Int32Type,
    };

    use super::*;

    /// Returns 8 MB of rows, each with a text, a name from `names` and, with `has_lists`, a list of it.
    fn batch(names: [&str; 2], has_lists: bool) -> RecordBatch {
        const ROWS: usize = 8_001;
        let name_of = |row: usize| names.get(row % 3).copied();
        let column: DictionaryArray<Int32Type> = (0..ROWS).map(name_of).collect();
        let column: ArrayRef = Arc::new(column);
        let texts = StringArray::from_iter_values((0..ROWS).map(|row| format!("{row:01000}")));
        let texts: ArrayRef = Arc::new(texts);
        let mut columns = vec![("name", column.clone(), true), ("text", texts, true)];
        if has_lists {
            let item = Arc::new(Field::new_list_field(column.data_type().clone(), true));
            let offsets = OffsetBuffer::from_repeated_length(1, ROWS);
            let lists: ArrayRef = Arc::new(ListArray::new(item, offsets, column, None));
            columns.push(("names", lists, true));
        }
        RecordBatch::try_from_iter_with_nullable(columns).unwrap()
    }

    #[tokio::test]
    async fn large_batches_arrive_in_bounded_messages_with_their_own_dictionaries() {
        for has_lists in [false, true] {
            let first = batch(["a", "b"], has_lists);
            let second = batch(["c", "a"], has_lists);
            let sent = [first.slice(0, 0), first.clone(), second.clone(), second.clone()];
            let sent = stream::iter(sent).map(Ok).boxed();
            let encoded = messages(&first.schema(), sent, IpcWriteOptions::default());
            let encoded: Vec<FlightData> = encoded.try_collect().await.unwrap();
            assert!(encoded.iter().all(|message| message.data_body.len() < 4 << 20));
            // The schema, two versions of each dictionary, and four quarters of three batches.
            assert_eq!(encoded.len(), 1 + 2 * (1 + usize::from(has_lists)) + 12);

            let received =
                FlightRecordBatchStream::new_from_flight_data(stream::iter(encoded).map(Ok));
            let received: Vec<RecordBatch> = received.try_collect().await.unwrap();
            for (pieces, expected) in received.chunks(4).zip([&first, &second, &second]) {
                let mut row = 0;
                for piece in pieces {
                    assert_eq!(piece.columns(), expected.slice(row, piece.num_rows()).columns());
                    row += piece.num_rows();
                }
                assert_eq!(row, expected.num_rows());
            }
        }
    }

    #[tokio::test]
    async fn an_error_ends_the_messages() {
        let rows = batch(["a", "b"], false);
        let sent = stream::iter([Err(Error::invalid("a test")), Ok(rows.clone())]).boxed();
        let encoded = messages(&rows.schema(), sent, IpcWriteOptions::default());
        let are_ok: Vec<bool> = encoded.map(|message| message.is_ok()).collect().await;
        assert_eq!(are_ok, [true, false]);
    }
}
