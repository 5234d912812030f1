//! Writes and reads the numbers and byte strings of which tables are made.

use skein_base::error::{Error, Result};
use skein_spans::otlp::wire::{self, read_varint};

/// Returns the error for bytes that are no rollup.
#[cold]
#[inline(never)]
pub(crate) fn corrupt() -> Error {
    Error::data("a rollup is corrupt")
}

/// Appends a number. Most take one byte, which is not worth a call.
#[inline]
pub(crate) fn write_varint(out: &mut Vec<u8>, number: u64) {
    if number < 0x80 { out.push(number as u8) } else { wire::write_varint(out, number) }
}

/// Appends a number so that small negative ones are short too.
#[inline]
pub(crate) fn write_signed(out: &mut Vec<u8>, number: i64) {
    write_varint(out, (number << 1 ^ number >> 63) as u64);
}

/// Returns the number for which [`write_signed`] has written `stored`.
#[inline]
pub(crate) fn signed_of(stored: u64) -> i64 {
    (stored >> 1) as i64 ^ -((stored & 1) as i64)
}

/// Appends the length of `bytes`, and then `bytes`.
pub(crate) fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    write_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// The bytes that are left to read. All errors are `Data`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    #[inline(always)]
    pub(crate) fn number<T: TryFrom<u64>>(&mut self) -> Result<T> {
        let (number, length) = read_varint(self.0).map_err(|_| corrupt())?;
        self.0 = &self.0[length..];
        T::try_from(number).map_err(|_| corrupt())
    }

    #[inline]
    pub(crate) fn signed(&mut self) -> Result<i64> {
        self.number().map(signed_of)
    }

    #[inline]
    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (array, rest) = self.0.split_first_chunk().ok_or_else(corrupt)?;
        self.0 = rest;
        Ok(*array)
    }

    /// Reads the output of [`write_bytes`].
    pub(crate) fn bytes(&mut self) -> Result<&'a [u8]> {
        let length = self.number()?;
        let (bytes, rest) = self.0.split_at_checked(length).ok_or_else(corrupt)?;
        self.0 = rest;
        Ok(bytes)
    }

    pub(crate) fn text(&mut self) -> Result<&'a str> {
        str::from_utf8(self.bytes()?).map_err(|_| corrupt())
    }
}
