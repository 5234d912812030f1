//! Measures the rows of a row group in the columns that have large values.

use arrow::array::{Array, AsArray};
use skein_base::{error::Result, memory::Reservation, stop};
use skein_spans::schema::{Column, EventColumn};

use super::{SourceRef, read::read_reserved, stats::ScanMetrics};

/// Returns the uncompressed bytes of each row of `group` in the columns that have large values. Cost: reads these
/// columns one at a time, and nothing if there are none. Errors: those of the source, `Exhausted`.
pub async fn large_column_bytes(
    memory: &Reservation,
    source: &SourceRef,
    group: usize,
    metrics: &ScanMetrics,
) -> Result<Vec<f64>> {
    let mut sizes = vec![0.0; source.row_groups()[group].rows as usize];
    let event_columns = source.schema().event_columns();
    let all_columns = source.schema().columns();
    for column in all_columns {
        let columns = [column];
        let events: &[EventColumn] = if column == Column::Events { &event_columns } else { &[] };
        if !source.has_references(group, &columns, events) {
            continue;
        }
        stop::check()?;
        let scratch = memory.another();
        let batch = read_reserved(&scratch, source, group, &columns, events, None, metrics).await?;
        batch.columns().iter().for_each(|array| add_bytes(array.as_ref(), &mut sizes));
    }
    Ok(sizes)
}

/// Adds the bytes of the texts in each row of `array` to `sizes`. Rows with one entry of a dictionary share it.
fn add_bytes(array: &dyn Array, sizes: &mut [f64]) {
    if let Some(dictionary) = array.as_any_dictionary_opt() {
        let entries = bytes_of(dictionary.values().as_ref());
        if entries.is_empty() {
            return;
        }
        let keys = dictionary.normalized_keys();
        let rows = || keys.iter().copied().enumerate().filter(|(row, _)| array.is_valid(*row));
        let mut uses = vec![0.0_f64; entries.len()];
        rows().for_each(|(_, key)| uses[key] += 1.0);
        rows().for_each(|(row, key)| sizes[row] += entries[key] / uses[key]);
    } else if let Some(list) = array.as_list_opt::<i32>() {
        let items = bytes_of(list.values().as_ref());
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

fn bytes_of(array: &dyn Array) -> Vec<f64> {
    let mut sizes = vec![0.0; array.len()];
    add_bytes(array, &mut sizes);
    sizes
}

fn add_lengths(lengths: impl Iterator<Item = usize>, sizes: &mut [f64]) {
    sizes.iter_mut().zip(lengths).for_each(|(size, length)| *size += length as f64);
}
