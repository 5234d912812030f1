//! Writes rows as JSON, lines of JSON, CSV, an Arrow IPC stream or Parquet.

use std::{
    collections::HashSet,
    io::{self, Write},
    mem::take,
    sync::Arc,
};

use arrow::{
    array::{Array, ArrayRef, StringArray},
    csv,
    datatypes::{DataType, Field, Schema, SchemaRef},
    error::ArrowError,
    ipc::writer::StreamWriter,
    json::{
        self,
        writer::{EncoderOptions, JsonArray, LineDelimited, WriterBuilder, make_encoder},
    },
    record_batch::RecordBatch,
};
use bytes::Bytes;
use futures::{StreamExt, stream::BoxStream};
use parking_lot::Mutex;
use parquet::{
    arrow::ArrowWriter,
    basic::{Compression, ZstdLevel},
    file::properties::WriterProperties,
};
use skein_base::error::{Error, Result};

use super::{
    distinct::DistinctDictionaries,
    widths::{Repeats, in_pieces},
};

/// The approximate size of the rows that are written at a time.
const PIECE_BYTES: usize = 2 << 20;

/// The most rows in a Parquet row group. A row group is held in memory until it is complete.
const PARQUET_GROUP_ROWS: usize = 65_536;
/// The most bytes in a Parquet row group.
const PARQUET_GROUP_BYTES: usize = 32 << 20;

/// The format of rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowFormat {
    /// One array with an object per row. Missing values are null. 64-bit numbers are written as
    /// numbers, times as RFC 3339 with nanoseconds, and bytes as hexadecimal text.
    Json,
    /// The same objects, one per line.
    JsonLines,
    /// CSV by RFC 4180 with a header line. Missing values are empty, and lists are JSON. Cells with a
    /// semicolon or a tab are quoted too, because spreadsheets also split at these.
    Csv,
    /// An Arrow IPC stream. Dictionaries stay dictionaries, without repeated values.
    Arrow,
    /// A Parquet file, compressed with zstd.
    Parquet,
}

impl RowFormat {
    /// Cuts `batches` so that each is small when it is written in this format.
    pub fn in_pieces(
        self,
        batches: BoxStream<'static, Result<RecordBatch>>,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        let weigh = move |batch: &RecordBatch| match self {
            // A batch is written as it lies in memory, and each piece would have all texts of views.
            Self::Arrow => 0,
            Self::Csv | Self::Parquet => Repeats::All.batch_bytes(batch),
            Self::Json | Self::JsonLines => {
                let fields = batch.schema_ref().fields().iter();
                let names: usize = fields.map(|field| field.name().len()).sum();
                Repeats::All.batch_bytes(batch) + names * batch.num_rows()
            }
        };
        in_pieces(batches, PIECE_BYTES, weigh).boxed()
    }
}

/// Writes rows piece by piece. The answer is only complete with the bytes of
/// [`finish`](Self::finish). Without them, readers of JSON, Arrow and Parquet notice that something
/// is missing.
pub struct RowWriter {
    form: Form,
    written: Written,
}

enum Form {
    Json(json::Writer<Written, JsonArray>),
    JsonLines(json::Writer<Written, LineDelimited>),
    Csv { heading: bool, schema: SchemaRef },
    Arrow(Box<(StreamWriter<Written>, DistinctDictionaries)>),
    Parquet(Box<ArrowWriter<Written>>),
}

impl RowWriter {
    /// Creates a writer for rows of `schema`. Errors: `Invalid` for columns that the format cannot
    /// express, with advice.
    pub fn new(format: RowFormat, schema: &SchemaRef) -> Result<Self> {
        let written = Written::default();
        let objects = || WriterBuilder::new().with_explicit_nulls(true);
        let form = match format {
            RowFormat::Json => {
                check_names(schema)?;
                Form::Json(objects().build(written.clone()))
            }
            RowFormat::JsonLines => {
                check_names(schema)?;
                Form::JsonLines(objects().build(written.clone()))
            }
            RowFormat::Csv => Form::Csv { heading: true, schema: schema.clone() },
            RowFormat::Arrow => Form::Arrow(Box::new((
                StreamWriter::try_new(written.clone(), schema)?,
                DistinctDictionaries::default(),
            ))),
            RowFormat::Parquet => {
                check_names(schema)?;
                let properties = WriterProperties::builder()
                    .set_compression(Compression::ZSTD(ZstdLevel::default()))
                    .set_max_row_group_row_count(Some(PARQUET_GROUP_ROWS))
                    .set_max_row_group_bytes(Some(PARQUET_GROUP_BYTES))
                    .build();
                let writer =
                    ArrowWriter::try_new(written.clone(), schema.clone(), Some(properties));
                Form::Parquet(Box::new(writer.map_err(|error| unwritable(error.into()))?))
            }
        };
        Ok(Self { form, written })
    }

    /// Returns the bytes of further rows. They may be empty while a row group is collected. Errors:
    /// `Invalid` for values that the format cannot express.
    pub fn write(&mut self, batch: &RecordBatch) -> Result<Bytes> {
        match &mut self.form {
            Form::Json(writer) => writer.write(batch),
            Form::JsonLines(writer) => writer.write(batch),
            Form::Csv { heading, .. } => write_csv(batch, take(heading), &self.written),
            Form::Arrow(writing) => {
                writing.1.of(batch.clone()).and_then(|batch| writing.0.write(&batch))
            }
            Form::Parquet(writer) => writer.write(batch).map_err(ArrowError::from),
        }
        .map_err(unwritable)?;
        Ok(self.written.take())
    }

    /// Returns the last bytes. Errors: those of [`write`](Self::write).
    pub fn finish(self) -> Result<Bytes> {
        match self.form {
            Form::Json(mut writer) => writer.finish(),
            Form::JsonLines(mut writer) => writer.finish(),
            // Without any rows the header line was not written yet.
            Form::Csv { heading: true, schema } => {
                write_csv(&RecordBatch::new_empty(schema), true, &self.written)
            }
            Form::Csv { .. } => Ok(()),
            Form::Arrow(mut writing) => writing.0.finish(),
            Form::Parquet(writer) => writer.close().map(drop).map_err(ArrowError::from),
        }
        .map_err(unwritable)?;
        Ok(self.written.take())
    }
}

fn write_csv(
    batch: &RecordBatch,
    has_header: bool,
    out: &Written,
) -> std::result::Result<(), ArrowError> {
    let mut lines: Vec<u8> = Vec::new();
    let batch = with_lists_as_text(batch)?;
    csv::WriterBuilder::new().with_header(has_header).build(&mut lines).write(&batch)?;
    let mut out = out.0.lock();
    let mut is_quoted = false;
    let mut start = 0;
    let nulls: Vec<_> = batch.columns().iter().map(|column| column.logical_nulls()).collect();
    let heading_cells = if has_header { nulls.len() } else { 0 };
    let is_null = |cell_number: usize| {
        let Some(value) = cell_number.checked_sub(heading_cells) else { return false };
        nulls[value % nulls.len()].as_ref().is_some_and(|it| it.is_null(value / nulls.len()))
    };
    let mut cell_number = 0;
    for (at, &byte) in lines.iter().enumerate() {
        is_quoted ^= byte == b'"';
        if is_quoted || !matches!(byte, b',' | b'\n') {
            continue;
        }
        // Arrow's writer has quoted every cell that has a quote.
        let cell = &lines[start..at];
        let needs_quotes = match cell {
            // As in PostgreSQL, quotes tell an empty string from null.
            [] => !is_null(cell_number),
            [b'"', ..] => false,
            _ => cell.iter().any(|&it| matches!(it, b';' | b'\t')),
        };
        let quote = needs_quotes.then_some(b'"');
        out.extend(quote);
        out.extend_from_slice(cell);
        out.extend(quote);
        out.push(byte);
        start = at + 1;
        cell_number += 1;
    }
    Ok(())
}

fn unwritable(error: ArrowError) -> Error {
    match error {
        ArrowError::ExternalError(source) => Error::internal("writing rows").with_source(source),
        error => Error::invalid(format!(
            "a column cannot be written in this format; cast it to a string or request another \
             format: {error}"
        )),
    }
}

/// Refuses two columns with the same name, because readers would use the last one for both. Errors:
/// `Invalid`.
fn check_names(schema: &Schema) -> Result<()> {
    let mut seen = HashSet::new();
    match schema.fields().iter().find(|field| !seen.insert(field.name())) {
        Some(field) => Err(Error::invalid(format!(
            "two columns are named {}: rename one of them with AS",
            field.name()
        ))),
        None => Ok(()),
    }
}

/// Replaces columns of lists and structures by their JSON, because CSV has only text. Errors: those
/// of Arrow.
fn with_lists_as_text(batch: &RecordBatch) -> std::result::Result<RecordBatch, ArrowError> {
    let is_nested = |kind: &DataType| match kind {
        DataType::Dictionary(_, values) => values.is_nested(),
        kind => kind.is_nested(),
    };
    let schema = batch.schema();
    if !schema.fields().iter().any(|field| is_nested(field.data_type())) {
        return Ok(batch.clone());
    }
    let options = EncoderOptions::default();
    let columns = schema.fields().iter().zip(batch.columns()).map(|(field, column)| {
        if !is_nested(field.data_type()) {
            return Ok((field.name(), column.clone()));
        }
        let mut encoder = make_encoder(field, column, &options)?;
        let text = (0..column.len()).map(|row| {
            let mut json = Vec::new();
            if encoder.is_null(row) {
                return None;
            }
            encoder.encode(row, &mut json);
            Some(String::from_utf8_lossy(&json).into_owned())
        });
        Ok((field.name(), Arc::new(text.collect::<StringArray>()) as ArrayRef))
    });
    let columns = columns.collect::<std::result::Result<Vec<_>, ArrowError>>()?;
    let fields = columns
        .iter()
        .map(|(name, column)| Field::new(name.as_str(), column.data_type().clone(), true));
    let schema = Schema::new(fields.collect::<Vec<_>>());
    RecordBatch::try_new(Arc::new(schema), columns.into_iter().map(|(_, column)| column).collect())
}

/// The bytes that a writer has written and that were not taken yet.
#[derive(Debug, Clone, Default)]
struct Written(Arc<Mutex<Vec<u8>>>);

impl Written {
    fn take(&self) -> Bytes {
        take(&mut *self.0.lock()).into()
    }
}

impl Write for Written {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use arrow::{
        array::{
            AsArray, DictionaryArray, Float64Array, Int64Array, ListArray, TimestampNanosecondArray,
        },
        datatypes::{Int32Type, Int64Type},
        ipc::reader::StreamReader,
    };
    use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;

    use super::*;

    fn batch() -> RecordBatch {
        let names: DictionaryArray<Int32Type> = [Some("a \"b\", c"), None].into_iter().collect();
        let columns: [(&str, ArrayRef); 4] = [
            ("name", Arc::new(names)),
            ("n", Arc::new(Int64Array::from(vec![i64::MAX, -1]))),
            (
                "at",
                Arc::new(
                    TimestampNanosecondArray::from(vec![1_500_000_000_000_000_001, 0])
                        .with_timezone("UTC"),
                ),
            ),
            ("ratio", Arc::new(Float64Array::from(vec![Some(0.5), None]))),
        ];
        RecordBatch::try_from_iter_with_nullable(columns.map(|(name, column)| (name, column, true)))
            .unwrap()
    }

    fn written(format: RowFormat, batches: &[RecordBatch]) -> Vec<u8> {
        let mut writer = RowWriter::new(format, &batch().schema()).unwrap();
        let mut bytes = Vec::new();
        batches.iter().for_each(|batch| bytes.extend(writer.write(batch).unwrap()));
        bytes.extend(writer.finish().unwrap());
        bytes
    }

    fn check_text(format: RowFormat, batches: &[RecordBatch], expected: &str) {
        assert_eq!(String::from_utf8(written(format, batches)).unwrap(), expected);
    }

    #[test]
    fn text_has_exact_numbers_and_times() {
        let first = r#"{"name":"a \"b\", c","n":9223372036854775807,"at":"2017-07-14T02:40:00.000000001Z","ratio":0.5}"#;
        let second = r#"{"name":null,"n":-1,"at":"1970-01-01T00:00:00Z","ratio":null}"#;
        let twice = [batch().slice(0, 1), batch().slice(1, 1)];
        check_text(RowFormat::Json, &twice, &format!("[{first},{second}]"));
        check_text(RowFormat::JsonLines, &twice, &format!("{first}\n{second}\n"));
        let csv = "name,n,at,ratio\n\"a \"\"b\"\", c\",9223372036854775807,2017-07-14T02:40:00.000000001Z,0.5\n,-1,1970-01-01T00:00:00Z,\n";
        check_text(RowFormat::Csv, &twice, csv);
    }

    #[test]
    fn no_rows_are_an_answer_too() {
        check_text(RowFormat::Json, &[], "[]");
        check_text(RowFormat::JsonLines, &[], "");
        check_text(RowFormat::Csv, &[], "name,n,at,ratio\n");
    }

    #[test]
    fn arrow_and_parquet_keep_rows_and_types() {
        let batches = [batch(), batch().slice(1, 1)];
        let stream = written(RowFormat::Arrow, &batches);
        let read: Vec<RecordBatch> =
            StreamReader::try_new(&stream[..], None).unwrap().map(|batch| batch.unwrap()).collect();
        assert_eq!(read, batches);
        let file = written(RowFormat::Parquet, &batches);
        let read: Vec<RecordBatch> = ParquetRecordBatchReaderBuilder::try_new(Bytes::from(file))
            .unwrap()
            .build()
            .unwrap()
            .map(|batch| batch.unwrap())
            .collect();
        let rows: usize = read.iter().map(RecordBatch::num_rows).sum();
        assert_eq!((rows, read[0].schema()), (3, batch().schema()));
    }

    #[test]
    fn dictionaries_leave_without_repeated_values() {
        let values = Arc::new(StringArray::from(vec!["a", "b", "a"]));
        let names = DictionaryArray::<Int32Type>::try_new(vec![2, 1, 0].into(), values).unwrap();
        let batch = RecordBatch::try_from_iter([("name", Arc::new(names) as ArrayRef)]).unwrap();
        let mut writer = RowWriter::new(RowFormat::Arrow, &batch.schema()).unwrap();
        let stream = [writer.write(&batch).unwrap(), writer.finish().unwrap()].concat();
        let read = StreamReader::try_new(&stream[..], None).unwrap().next().unwrap().unwrap();
        assert_eq!(
            read.column(0).as_dictionary::<Int32Type>().values().as_string::<i32>(),
            &StringArray::from(vec!["a", "b"])
        );
        assert_eq!(read, batch, "the rows are the same");
    }

    #[test]
    fn columns_that_a_format_cannot_write_are_refused_with_advice() {
        let check = |format, fields: Vec<Field>, expected: &str| {
            let error = RowWriter::new(format, &Arc::new(Schema::new(fields))).err().unwrap();
            assert!(error.message().contains(expected), "{error}");
        };
        let twice =
            || vec![Field::new("a", DataType::Int64, true), Field::new("a", DataType::Utf8, true)];
        check(RowFormat::Json, twice(), "two columns are named a: rename one of them with AS");
        check(RowFormat::Parquet, twice(), "two columns are named a");
    }

    #[test]
    fn csv_tells_an_empty_string_from_null() {
        let names: DictionaryArray<Int32Type> = [Some(""), None].into_iter().collect();
        let notes = StringArray::from(vec![None, Some("")]);
        let columns: [(&str, ArrayRef); 2] = [("name", Arc::new(names)), ("note", Arc::new(notes))];
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        let mut writer = RowWriter::new(RowFormat::Csv, &batch.schema()).unwrap();
        let csv = [writer.write(&batch).unwrap(), writer.write(&batch.slice(1, 1)).unwrap()];
        assert_eq!(String::from_utf8(csv.concat()).unwrap(), "name,note\n\"\",\n,\"\"\n,\"\"\n");
    }

    #[test]
    fn lists_are_json_in_csv() {
        let lists =
            ListArray::from_iter_primitive::<Int64Type, _, _>([Some(vec![Some(1), None]), None]);
        let columns: [(&str, ArrayRef); 2] =
            [("l", Arc::new(lists)), ("n", Arc::new(Int64Array::from(vec![5, 6])))];
        let batch = RecordBatch::try_from_iter_with_nullable(
            columns.map(|(name, column)| (name, column, true)),
        )
        .unwrap();
        let text = |batches: &[RecordBatch]| {
            let mut writer = RowWriter::new(RowFormat::Csv, &batch.schema()).unwrap();
            let mut bytes = Vec::new();
            batches.iter().for_each(|batch| bytes.extend(writer.write(batch).unwrap()));
            bytes.extend(writer.finish().unwrap());
            String::from_utf8(bytes).unwrap()
        };
        assert_eq!(text(std::slice::from_ref(&batch)), "l,n\n\"[1,null]\",5\n,6\n");
        assert_eq!(text(&[]), "l,n\n");
    }
}
