//! Record batches as compressed Arrow IPC streams.

use arrow::{
    array::{Array, ArrayData, DictionaryArray, Int32Array, StringArray, make_array},
    buffer::{BooleanBuffer, Buffer, NullBuffer},
    compute::take,
    datatypes::{DataType, Int32Type, Schema, SchemaRef},
    ipc::{
        CompressionType,
        reader::StreamReader,
        writer::{IpcWriteOptions, StreamWriter},
    },
    record_batch::{RecordBatch, RecordBatchOptions},
};
use skein_base::error::{Error, Result};

/// Returns true if a response about leased spans has its end-of-stream marker.
pub fn is_complete(bytes: &[u8]) -> bool {
    bytes.ends_with(&[0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0])
}

pub(super) fn encode(batch: &RecordBatch) -> Result<Vec<u8>> {
    let options = IpcWriteOptions::default()
        .try_with_compression(Some(CompressionType::ZSTD))?
        .try_with_compression_level(Some(1))?;
    let mut writer = StreamWriter::try_new_with_options(Vec::new(), batch.schema_ref(), options)?;
    writer.write(&map_columns(batch, with_used_texts)?)?;
    Ok(writer.into_inner()?)
}

pub(super) fn decode(bytes: &[u8]) -> Result<RecordBatch> {
    let batch = StreamReader::try_new(bytes, None)?.next().transpose()?;
    let batch = batch.ok_or_else(|| Error::data("a peer response has no record batch"))?;
    map_columns(&batch, with_own_buffers)
}

pub(super) fn encode_schema(schema: &Schema) -> Result<Vec<u8>> {
    Ok(StreamWriter::try_new(Vec::new(), schema)?.into_inner()?)
}

pub(super) fn decode_schema(bytes: &[u8]) -> Result<SchemaRef> {
    Ok(StreamReader::try_new(bytes, None)?.schema())
}

fn map_columns(
    batch: &RecordBatch,
    map: fn(ArrayData) -> Result<ArrayData>,
) -> Result<RecordBatch> {
    let columns = batch.columns().iter().map(|it| map(it.to_data()).map(make_array));
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    Ok(RecordBatch::try_new_with_options(
        batch.schema(),
        columns.collect::<Result<_>>()?,
        &options,
    )?)
}

/// Drops the texts of all other rows from dictionaries, which are those of the whole head block.
fn with_used_texts(data: ArrayData) -> Result<ArrayData> {
    if data.child_data().is_empty() {
        return Ok(data);
    }
    if !matches!(data.data_type(), DataType::Dictionary(..)) {
        let children =
            data.child_data().iter().cloned().map(with_used_texts).collect::<Result<_>>()?;
        return Ok(data.into_builder().child_data(children).build()?);
    }
    let all = DictionaryArray::<Int32Type>::from(data);
    let (mut codes, mut used) = (vec![None; all.values().len()], Vec::new());
    let mut keys = vec![0; all.len()];
    let recode = |row: usize| {
        let key = all.keys().value(row);
        keys[row] = *codes[key as usize].get_or_insert_with(|| {
            used.push(key);
            used.len() as i32 - 1
        });
    };
    match all.nulls() {
        Some(nulls) => nulls.valid_indices().for_each(recode),
        None => (0..all.len()).for_each(recode),
    }
    // The key of a null is 0, and stays within the dictionary.
    let texts = if used.is_empty() {
        make_array(StringArray::from(vec![""]).into_data())
    } else {
        take(all.values(), &Int32Array::from(used), None)?
    };
    let keys = Int32Array::new(keys.into(), all.nulls().cloned());
    Ok(DictionaryArray::try_new(keys, texts)?.into_data())
}

/// Copies the buffers that were sent uncompressed. They are slices of the message, and each would be
/// accounted with its whole size.
fn with_own_buffers(data: ArrayData) -> Result<ArrayData> {
    let own = |buffer: &Buffer| {
        if buffer.capacity() > buffer.len().next_multiple_of(64) {
            Buffer::from_slice_ref(buffer.as_slice())
        } else {
            buffer.clone()
        }
    };
    let buffers = data.buffers().iter().map(own).collect();
    let nulls = data
        .nulls()
        .map(|it| NullBuffer::new(BooleanBuffer::new(own(it.buffer()), it.offset(), it.len())));
    let children =
        data.child_data().iter().cloned().map(with_own_buffers).collect::<Result<_>>()?;
    Ok(data.into_builder().buffers(buffers).nulls(nulls).child_data(children).build()?)
}
