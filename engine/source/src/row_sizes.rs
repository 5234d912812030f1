//! Measures the large values of each row of a row group.

use arrow::{
    array::{Array, AsArray},
    datatypes::DataType,
};
use skein_base::{error::Result, memory::Reservation, stop};
use skein_blocks::open_block::OpenBlock;
use skein_spans::schema::{Column, EventColumn, LARGE_VALUE_BYTES};

use super::{SourceRef, read::read_reserved, stats::ScanMetrics};

/// In a block without a heap, a column is measured if it has one part in this many of its row group's bytes.
const MEASURED_ONE_IN: u64 = 128;

/// Returns the uncompressed bytes of the large values in each row of `group`. Finds none in a Tempo block. Cost:
/// reads the columns that may have such values, one at a time. Errors: those of the source, `Exhausted`.
pub async fn large_value_bytes(
    memory: &Reservation,
    source: &SourceRef,
    group: usize,
    metrics: &ScanMetrics,
) -> Result<Vec<f64>> {
    let mut sizes = vec![0.0; source.row_groups()[group].rows as usize];
    let event_columns = source.schema().event_columns();
    let all_columns = source.schema().columns();
    for column in all_columns {
        let events: &[EventColumn] = if column == Column::Events { &event_columns } else { &[] };
        if !is_measured(source, group, column, events) {
            continue;
        }
        stop::check()?;
        let columns = [column];
        let scratch = memory.another();
        let batch = read_reserved(&scratch, source, group, &columns, events, None, metrics).await?;
        batch.columns().iter().for_each(|array| add_bytes(array.as_ref(), &mut sizes));
    }
    Ok(sizes)
}

/// A source with a heap knows which columns have large values. In a block without one, any column of texts may
/// have them, but they matter only if the column is a noticeable part of the row group.
fn is_measured(source: &SourceRef, group: usize, column: Column, events: &[EventColumn]) -> bool {
    let block = match source.block() {
        Some(OpenBlock::Native(block)) if block.index().heap.is_empty() => block,
        _ => return source.has_references(group, &[column], events),
    };
    let field = source.schema().field(column, events);
    if field.data_type().is_primitive() || *field.data_type() == DataType::Boolean {
        return false;
    }
    // A read takes an offset or a dictionary key for each row, even for one without a text.
    let offset_bytes = source.row_groups()[group].rows as usize * size_of::<i32>();
    let text_bytes = source.read_bytes(group, &[column], events, None).saturating_sub(offset_bytes);
    text_bytes as u64 * MEASURED_ONE_IN >= block.group_bytes(group)
}

/// Adds the bytes of the large values in each row of `array` to `sizes`. Rows with one entry of a dictionary
/// share it.
fn add_bytes(array: &dyn Array, sizes: &mut [f64]) {
    if let Some(dictionary) = array.as_any_dictionary_opt() {
        let Some(entries) = bytes_of(dictionary.values().as_ref()) else { return };
        let keys = dictionary.normalized_keys();
        let rows: Vec<usize> = match array.nulls() {
            Some(nulls) => nulls.valid_indices().collect(),
            None => (0..array.len()).collect(),
        };
        let mut uses = vec![0.0_f64; entries.len()];
        rows.iter().for_each(|&row| uses[keys[row]] += 1.0);
        rows.iter().for_each(|&row| sizes[row] += entries[keys[row]] / uses[keys[row]]);
    } else if let Some(list) = array.as_list_opt::<i32>() {
        let Some(items) = bytes_of(list.values().as_ref()) else { return };
        let offsets = list.value_offsets();
        for (row, size) in sizes.iter_mut().enumerate().take(list.len()) {
            *size += items[offsets[row] as usize..offsets[row + 1] as usize].iter().sum::<f64>();
        }
    } else if let Some(fields) = array.as_struct_opt() {
        fields.columns().iter().for_each(|field| add_bytes(field.as_ref(), sizes));
    } else if let Some(texts) = array.as_string_opt::<i32>() {
        add_lengths(texts.iter().map(|text| text.map_or(0, str::len)), sizes);
    } else if let Some(texts) = array.as_string_view_opt() {
        add_lengths(texts.iter().map(|text| text.map_or(0, str::len)), sizes);
    } else if let Some(values) = array.as_binary_opt::<i32>() {
        add_lengths(values.iter().map(|value| value.map_or(0, <[u8]>::len)), sizes);
    }
}

/// Returns None if `array` has no large value.
fn bytes_of(array: &dyn Array) -> Option<Vec<f64>> {
    let mut sizes = vec![0.0_f64; array.len()];
    add_bytes(array, &mut sizes);
    sizes.iter().any(|&size| size > 0.0).then_some(sizes)
}

fn add_lengths(lengths: impl Iterator<Item = usize>, sizes: &mut [f64]) {
    let large = sizes.iter_mut().zip(lengths).filter(|(_, length)| *length >= LARGE_VALUE_BYTES);
    large.for_each(|(size, length)| *size += length as f64);
}
