//! The kinds of fields that only the rows of old backups have.

use super::RowResult;
use bytes::Bytes;
use wukong_api::store::rows::{CorruptRow, RowReader};

pub trait OldFields {
    /// Reads `u32 length | bytes`.
    fn bytes32(&mut self) -> RowResult<Bytes>;

    /// Reads a byte in which only the `allowed` bits may be set.
    fn bits(&mut self, allowed: u8) -> RowResult<u8>;

    fn flag(&mut self) -> RowResult<bool> {
        Ok(self.bits(1)? != 0)
    }

    /// Reads a field at the end of a row, which omits it if it has the default value.
    fn optional<T: Default + PartialEq>(&mut self, read: fn(&mut Self) -> RowResult<T>) -> RowResult<T>;
}

impl OldFields for RowReader {
    fn bytes32(&mut self) -> RowResult<Bytes> {
        let len = self.u32()? as usize;
        self.take(len).map(Bytes::copy_from_slice)
    }

    fn bits(&mut self, allowed: u8) -> RowResult<u8> {
        let bits = self.u8()?;
        if bits & !allowed == 0 { Ok(bits) } else { Err(CorruptRow) }
    }

    fn optional<T: Default + PartialEq>(&mut self, read: fn(&mut Self) -> RowResult<T>) -> RowResult<T> {
        if self.clone().finish().is_ok() {
            return Ok(T::default());
        }
        Some(read(self)?).filter(|part| *part != T::default()).ok_or(CorruptRow)
    }
}
