//! Tests the decoder of Arrow messages, also with corrupt ones.

#![allow(clippy::unwrap_used)]

use arrow::{
    array::{ListArray, StringArray, StructArray},
    buffer::OffsetBuffer,
    ipc::writer::{
        DictionaryHandling, DictionaryTracker, IpcDataGenerator, IpcWriteContext, IpcWriteOptions,
    },
};
use arrow_flight::{decode::FlightRecordBatchStream, error::FlightError};
use futures::{FutureExt, TryStreamExt};
use skein_base::error::ErrorKind;
use skein_testkit::{
    effort::sample_or_all,
    random::{Random, fuzz_rounds, seed},
};

use super::*;

/// Returns the messages for a table with one column: the schema, then a dictionary and a batch of
/// keys for each item of `columns`. If a dictionary has grown since the last batch, only its new
/// values are sent.
fn messages(columns: &[ArrayRef]) -> Vec<FlightData> {
    let batches: Vec<RecordBatch> = columns
        .iter()
        .map(|column| RecordBatch::try_from_iter([("column", column.clone())]).unwrap())
        .collect();
    encoded(&batches, DictionaryHandling::Delta)
}

fn encoded(batches: &[RecordBatch], handling: DictionaryHandling) -> Vec<FlightData> {
    encoded_with(batches, IpcWriteOptions::default().with_dictionary_handling(handling))
}

fn encoded_with(batches: &[RecordBatch], options: IpcWriteOptions) -> Vec<FlightData> {
    let (generator, mut tracker) = (IpcDataGenerator::default(), DictionaryTracker::new(false));
    let schema = generator.schema_to_bytes_with_dictionary_tracker(
        batches[0].schema_ref(),
        &mut tracker,
        &options,
    );
    let mut messages = vec![FlightData::from(schema)];
    for batch in batches {
        let (dictionaries, batch) = generator
            .encode(batch, &mut tracker, &options, &mut IpcWriteContext::default())
            .unwrap();
        messages.extend(dictionaries.into_iter().chain([batch]).map(FlightData::from));
    }
    messages
}

fn column<K: ArrowDictionaryKeyType>(keys: PrimitiveArray<K>, values: &[&str]) -> ArrayRef {
    Arc::new(DictionaryArray::try_new(keys, Arc::new(StringArray::from(values.to_vec()))).unwrap())
}

/// Decodes `messages` and returns the result of the last one. The others must not have a batch.
fn read(messages: &[FlightData]) -> Result<Option<RecordBatch>> {
    let (mut incoming, (last, before)) = (Incoming::default(), messages.split_last().unwrap());
    before
        .iter()
        .for_each(|message| assert_eq!(incoming.decode(message.clone(), None).unwrap(), None));
    incoming.decode(last.clone(), None)
}

fn check<K: ArrowDictionaryKeyType>(key: impl Fn(u8) -> K::Native) {
    let keys = || [0, 1, 2, 1].map(&key).to_vec();
    let all = column::<K>(PrimitiveArray::new(keys().into(), None), &["a", "b", "c"]);
    // The key beneath the null has no value.
    let some = column::<K>(
        PrimitiveArray::new(keys().into(), Some(vec![true, true, false, true].into())),
        &["a", "b"],
    );
    for column in [all.clone(), some, all.slice(1, 2), all.slice(0, 0)] {
        let batch = read(&messages(std::slice::from_ref(&column))).unwrap().unwrap();
        assert_eq!(batch.column(0), &column);
    }
    let (few, mut many) = (
        messages(&[column::<K>(PrimitiveArray::new(vec![key(0)].into(), None), &["a"])]),
        messages(&[all]),
    );
    many[1] = few[1].clone();
    let told = read(&many).unwrap_err().to_string();
    assert!(
        told.contains(
            "column \"column\" has keys that are out of range for its dictionary, which has 1 values"
        ),
        "{told}"
    );
}

#[test]
fn dictionary_keys_without_a_value_are_refused() {
    check::<Int8Type>(|key| key as i8);
    check::<Int16Type>(i16::from);
    check::<Int32Type>(i32::from);
    check::<Int64Type>(i64::from);
    check::<UInt8Type>(|key| key);
    check::<UInt16Type>(u16::from);
    check::<UInt32Type>(u32::from);
    check::<UInt64Type>(u64::from);

    let names: Vec<String> = (0..200).map(|name| name.to_string()).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let mut sent = messages(&[column::<Int8Type>(
        PrimitiveArray::new(vec![0, 127, 1, 0, 0, 0, 0, 0].into(), None),
        &names,
    )]);
    assert!(read(&sent).unwrap().is_some(), "more values than keys");
    sent[2].data_body = vec![0xff; sent[2].data_body.len()].into();
    assert!(read(&sent).is_err(), "keys below zero");
}

#[test]
fn a_dictionary_that_is_needed_must_be_sent() {
    let keys = |valid: bool| {
        column::<Int16Type>(
            PrimitiveArray::new(vec![0; 2].into(), Some(vec![valid, false].into())),
            &["a"],
        )
    };
    for (valid, expected) in
        [(false, None), (true, Some("dictionary of column \"column\" was not sent"))]
    {
        let mut sent = messages(&[keys(valid)]);
        sent.remove(1);
        let told = read(&sent)
            .map(|batch| assert_eq!(batch.unwrap().num_rows(), 2))
            .map_err(|error| error.to_string());
        match expected {
            None => told.unwrap(),
            Some(expected) => {
                assert!(told.as_ref().is_err_and(|told| told.contains(expected)), "{told:?}")
            }
        }
    }
}

#[test]
fn messages_come_in_order() {
    let sent = messages(&[column::<Int8Type>(PrimitiveArray::new(vec![0].into(), None), &["a"])]);
    let refused = |messages: &[usize], expected: &str| {
        let messages: Vec<FlightData> = messages.iter().map(|&at| sent[at].clone()).collect();
        let told = read(&messages).unwrap_err().to_string();
        assert!(told.contains(expected), "{told} lacks {expected}");
    };
    refused(&[1], "a dictionary before the schema");
    refused(&[2], "a batch before the schema");
    refused(&[0, 0], "a second schema");
    let told = read(&[FlightData::new().with_data_header(vec![1, 2, 3])]).unwrap_err().to_string();
    assert!(told.contains("invalid Arrow IPC message"), "{told}");
}

#[test]
fn dictionaries_are_counted_as_long_as_they_are_held() {
    let growing = [&["a"][..], &["a", "b"]]
        .map(|values| column::<Int32Type>(PrimitiveArray::new(vec![0].into(), None), values));
    let sent = messages(&growing);
    let mut bounds = Bounds::default();
    let mut add = |message: &FlightData| {
        let header = ipc::root_as_message(&message.data_header).unwrap();
        bounds.add_dictionary(&header.header_as_dictionary_batch().unwrap(), 30 << 20)
    };
    for _ in 0..5 {
        add(&sent[1]).unwrap();
    }
    add(&sent[3]).unwrap();
    let refused = add(&sent[3]).unwrap_err().to_string();
    assert!(refused.contains("more than 64 MiB"), "{refused}");
}

#[test]
fn a_body_has_its_buffers_and_is_plain() {
    let column: ArrayRef = Arc::new(StringArray::from(vec!["abc"; 100]));
    let mut sent = messages(&[column]);
    sent[1].data_body = sent[1].data_body.slice(..16);
    assert!(read(&sent).unwrap_err().to_string().contains("out of bounds for its message"));
    let compressed = IpcWriteOptions::default()
        .try_with_compression(Some(ipc::CompressionType::LZ4_FRAME))
        .unwrap();
    let sent = encoded_with(&many(700), compressed);
    assert!(ours(&sent).unwrap_err().to_string().contains("uncompressed"));
}

#[test]
fn compressed_messages_are_read_where_there_is_room() {
    let sent = many(700);
    let compressed = |codec| {
        let options = IpcWriteOptions::default().try_with_compression(Some(codec)).unwrap();
        encoded_with(&sent, options.with_dictionary_handling(DictionaryHandling::Delta))
    };
    let read = |messages: Vec<FlightData>, room: usize| {
        let (mut incoming, mut left, mut batches) = (Incoming::default(), room, Vec::new());
        for FlightData { data_header, data_body, .. } in messages {
            batches.extend(incoming.read(data_header, data_body, &mut left)?);
        }
        Ok::<_, Error>((batches, room - left))
    };
    let (batches, taken) = read(compressed(CompressionType::ZSTD), 1 << 20).unwrap();
    // Compare only the columns. The schemas differ, because the decoder allows nulls in all columns
    // if messages may be compressed.
    let columns = |batches: &[RecordBatch]| -> Vec<_> {
        batches.iter().map(|batch| batch.columns().to_vec()).collect()
    };
    assert_eq!(columns(&batches), columns(&sent));
    assert!(read(compressed(CompressionType::ZSTD), taken).is_ok());
    let refused = read(compressed(CompressionType::ZSTD), taken - 1).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Exhausted);
    let refused = read(compressed(CompressionType::LZ4_FRAME), 1 << 20).unwrap_err();
    assert!(refused.to_string().contains("LZ4 compression is not supported"), "{refused}");
}

/// Returns two batches with dictionaries in columns, in lists and in structs. The dictionaries
/// of the second batch begin like those of the first.
fn many(rows: i32) -> [RecordBatch; 2] {
    let numbers =
        |most: i32| (0..rows).map(move |row| if row % 5 == 0 { None } else { Some(row % most) });
    let batch = |values: i32| {
        let names: Vec<String> = (0..values).map(|name| format!("name-{name}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let keys: ArrayRef = column::<Int32Type>(numbers(values).collect(), &names);
        let entries = StructArray::try_from(vec![
            ("name", keys.clone()),
            ("number", Arc::new(numbers(3).collect::<PrimitiveArray<Int32Type>>())),
        ]);
        let entries = entries.unwrap();
        let item = Arc::new(Field::new_list_field(entries.data_type().clone(), true));
        let lists = ListArray::new(
            item,
            OffsetBuffer::from_lengths(vec![1; rows as usize]),
            Arc::new(entries.clone()),
            None,
        );
        RecordBatch::try_from_iter([
            (
                "int8",
                column::<Int8Type>(
                    numbers(values).map(|key| key.map(|key| key as i8)).collect(),
                    &names,
                ),
            ),
            ("int32", keys),
            (
                "plain",
                Arc::new(StringArray::from_iter(
                    numbers(values).map(|key| key.map(|key| names[key as usize])),
                )) as ArrayRef,
            ),
            ("lists", Arc::new(lists)),
            ("structs", Arc::new(entries)),
        ])
        .unwrap()
    };
    [batch(9), batch(18)]
}

fn is_delta(message: &FlightData) -> bool {
    let header = ipc::root_as_message(&message.data_header).unwrap();
    header.header_as_dictionary_batch().is_some_and(|dictionary| dictionary.isDelta())
}

fn ours(messages: &[FlightData]) -> Result<Vec<RecordBatch>> {
    let messages: Vec<_> = messages.iter().cloned().map(Ok).collect();
    batches(stream::iter(messages)).try_collect().now_or_never().unwrap()
}

/// Returns the batches as Arrow's reader returns them. None if it panics.
fn theirs(messages: &[FlightData]) -> Option<std::result::Result<Vec<RecordBatch>, FlightError>> {
    let messages: Vec<_> = messages.iter().cloned().map(Ok).collect();
    let read = || {
        FlightRecordBatchStream::new_from_flight_data(stream::iter(messages))
            .try_collect()
            .now_or_never()
            .unwrap()
    };
    catch_unwind(AssertUnwindSafe(read)).ok()
}

/// Returns the same messages with bodies that begin `from` bytes after the start of their
/// allocation, as in gRPC.
fn displaced(messages: &[FlightData], from: usize) -> Vec<FlightData> {
    let place = |body: &Bytes| Bytes::from([&vec![0; from][..], body].concat()).slice(from..);
    messages
        .iter()
        .map(|message| FlightData { data_body: place(&message.data_body), ..message.clone() })
        .collect()
}

#[test]
fn sent_batches_are_decoded() {
    for rows in [0, 1, 700, 40_000] {
        let sent = many(rows);
        for (handling, deltas) in [(DictionaryHandling::Resend, 0), (DictionaryHandling::Delta, 4)]
        {
            let messages = encoded(&sent, handling);
            assert_eq!(messages.iter().filter(|message| is_delta(message)).count(), deltas);
            for from in [0, 1, 2, 4, 7] {
                assert_eq!(
                    ours(&displaced(&messages, from)).unwrap(),
                    sent,
                    "{rows} rows, {from} bytes from where they were"
                );
            }
        }
    }
    let nothing = RecordBatchOptions::new().with_row_count(Some(3));
    let nothing =
        RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &nothing).unwrap();
    assert_eq!(
        ours(&encoded(std::slice::from_ref(&nothing), DictionaryHandling::Resend)).unwrap(),
        [nothing]
    );
}

/// Corrupt messages must be refused, or decoded to the same batches as by Arrow with all its
/// checks.
#[test]
fn fuzz_corrupt_messages_are_read_as_arrow_does_or_refused() {
    let mut random = Random::new(seed("fuzz_damaged_messages"));
    let mut below = |bound| random.index(bound);
    let whole = encoded(&many(20), DictionaryHandling::Delta);
    let (mut refused, mut read, mut more) = (0, 0, 0);
    let mut rounds = fuzz_rounds(sample_or_all(2_000, 7_500)).fuse();
    for round in 0.. {
        // The share of `more` may be too high by chance in a short run. A longer run then decides.
        let is_decided = refused > 500 && read > 500 && more < read / 50;
        if rounds.next().is_none() && (is_decided || round >= 200_000) {
            break;
        }
        let mut corrupt = whole.clone();
        for _ in 0..1 + below(3) {
            let at = below(corrupt.len());
            let message = &mut corrupt[at];
            let part =
                if below(2) == 0 { &mut message.data_header } else { &mut message.data_body };
            let mut bytes = part.to_vec();
            if !bytes.is_empty() {
                let at = below(bytes.len());
                bytes[at] = [0, 0xff, 0x7f, below(256) as u8][below(4)];
            }
            *part = bytes.into();
        }
        match ours(&corrupt) {
            Ok(batches) => {
                read += 1;
                batches
                    .iter()
                    .flat_map(RecordBatch::columns)
                    .for_each(|column| column.to_data().validate_full().unwrap());
                // Arrow's reader returns an error or panics for some keys that are harmless to our
                // decoder. Such messages cannot be compared, so only count them.
                match theirs(&corrupt) {
                    Some(Ok(theirs)) => {
                        assert!(theirs == batches, "round {round}: {batches:?}")
                    }
                    _ => more += 1,
                }
            }
            Err(error) => {
                refused += 1;
                assert_eq!(error.kind(), ErrorKind::Invalid, "round {round}: {error}");
                let told = error.to_string();
                let only_here = ["out of bounds for its message", "uncompressed", "without values"]
                    .iter()
                    .any(|only| told.contains(only));
                assert!(
                    only_here || !matches!(theirs(&corrupt), Some(Ok(_))),
                    "round {round}: {told}"
                );
            }
        }
    }
    assert!(
        refused > 500 && read > 500 && more < read / 50,
        "{refused} refused, {read} read, {more} of them only here"
    );
}
