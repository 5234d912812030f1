//! Numbers the services of a frame.

use arrow::{
    array::{Array, AsArray, Int32Array},
    buffer::BooleanBuffer,
    datatypes::Int32Type,
};
use skein_base::error::{Error, Result};
use skein_eval::Frame;
use skein_spans::{read::Texts, schema::Column};

/// The number for spans without a service.
const NO_SERVICE: u32 = u32::MAX;

/// The services of a frame's spans as numbers, in the order of their names. Equal names have the
/// same number, even if the dictionary has them twice.
#[derive(Debug)]
pub struct ServiceCodes {
    keys: Int32Array,
    of_key: Vec<u32>,
    /// The names by number.
    pub names: Vec<String>,
}

impl ServiceCodes {
    /// Reads the services of `frame`, which must have loaded [`Column::Service`]. Errors:
    /// `Internal`, `Data`.
    pub fn of(frame: &Frame) -> Result<Self> {
        let Texts::Dictionary(_, values) = frame.texts(Column::Service)? else {
            return Err(Error::data("the service column is not dictionary-encoded"));
        };
        let keys = frame.column(Column::Service)?.as_dictionary::<Int32Type>().keys().clone();
        let mut names: Vec<String> = values.iter().flatten().map(str::to_owned).collect();
        names.sort_unstable();
        names.dedup();
        let number =
            |name: Option<&str>| names.partition_point(|known| Some(known.as_str()) < name) as u32;
        Ok(Self { keys, of_key: values.iter().map(number).collect(), names })
    }

    /// Returns the number of the service of each row, or `missing` if it has no service.
    pub fn codes(&self, missing: u32) -> Vec<u32> {
        // The key of a null may be any number.
        let code = |&key: &i32| self.of_key.get(key as usize).copied().unwrap_or(missing);
        let mut codes: Vec<u32> = self.keys.values().iter().map(code).collect();
        if let Some(nulls) = self.keys.nulls() {
            (!nulls.inner()).set_indices().for_each(|row| codes[row] = missing);
        }
        codes
    }

    /// Returns the number of the service of `row`.
    #[inline]
    pub fn code(&self, row: usize) -> Option<u32> {
        self.keys.is_valid(row).then(|| self.of_key[self.keys.value(row) as usize])
    }

    /// Returns the row of the parent if both spans have a service, and not the same one. `distances`
    /// is the column `ParentDistance`.
    #[inline]
    pub fn caller(&self, distances: &[i32], row: usize) -> Option<usize> {
        let parent = row.checked_sub(distances[row].max(0) as usize)?;
        (self.code(parent)? != self.code(row)?).then_some(parent)
    }

    /// Returns for each row whether it has a [caller](Self::caller). Takes 4 bytes per row meanwhile.
    pub fn called(&self, distances: &[i32]) -> BooleanBuffer {
        // The service of a span is needed for the span itself and for each of its children. So look
        // it up only once.
        let services = self.codes(NO_SERVICE);
        // Without branches, because the processor cannot predict which spans are called.
        BooleanBuffer::collect_bool(services.len(), |row| {
            let parent = row.checked_sub(distances[row].max(0) as usize).unwrap_or(row);
            let own = services[row];
            let caller = services[parent];
            (own != caller) & (own != NO_SERVICE) & (caller != NO_SERVICE)
        })
    }
}
