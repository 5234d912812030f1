//! Writes record batches as the Arrow IPC messages of a Flight stream.
//!
//! This replaces `FlightDataEncoder`. That counts dictionaries and the whole buffers of slices, and
//! so cuts wide rows into many small messages. It also begins each message with an empty buffer,
//! and copies the values again whenever the buffer grows.

use arrow_flight::FlightData;
use datafusion::arrow::{
    datatypes::Schema,
    error::ArrowError,
    ipc::writer::{DictionaryTracker, IpcDataGenerator, IpcWriteContext, IpcWriteOptions},
    record_batch::RecordBatch,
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
    let pieces = batches.map_ok(|batch| stream::iter(pieces(batch).map(Ok::<_, Error>)));
    let pieces = pieces.try_flatten().boxed();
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

/// Cuts `batch` into the rows of one message each. Returns them with their bytes.
fn pieces(batch: RecordBatch) -> impl Iterator<Item = (RecordBatch, usize)> {
    bounded_slices(batch, MESSAGE_BYTES, message_bytes).filter(|(piece, _)| piece.num_rows() > 0)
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

    use std::sync::Arc;

    use arrow_flight::decode::FlightRecordBatchStream;
    use datafusion::arrow::{
        array::{Array, ArrayRef, DictionaryArray, ListArray, StringArray},
        buffer::OffsetBuffer,
        datatypes::{Field, Int32Type},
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
