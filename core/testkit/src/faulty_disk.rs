//! Injects read faults into an in-memory store.

use bytes::Bytes;
use wukong_core::error::StoreFault;
use wukong_core::store::{Family, MemoryStore, Snapshot};

/// A view of the disk on which some reads fail. The fields of `Node` with the same names describe the faults.
pub struct FaultyDiskView<'a> {
    pub disk: &'a MemoryStore,
    pub unreadable_prefix: Option<&'a (Family, Vec<u8>)>,
    pub failing_scans: Option<&'a (Family, Vec<u8>)>,
    pub corrupt_rows: &'a [(Family, Vec<u8>)],
    pub corrupt_block: Option<&'a [Vec<u8>; 2]>,
}

impl FaultyDiskView<'_> {
    fn is_corrupt(&self, family: Family, key: &[u8]) -> bool {
        self.corrupt_rows.iter().any(|row| row.0 == family && row.1 == key)
    }
}

impl Snapshot for FaultyDiskView<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreFault> {
        match self.unreadable_prefix {
            Some((f, prefix)) if *f == family && key.starts_with(prefix) => Err(StoreFault::Corrupt),
            _ if self.is_corrupt(family, key) => Err(StoreFault::Corrupt),
            _ => self.disk.get(family, key),
        }
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreFault> {
        let mut failing = self.unreadable_prefix.into_iter().chain(self.failing_scans);
        if failing.any(|(f, prefix)| *f == family && from.starts_with(prefix)) {
            return Err(StoreFault::Io);
        }
        if family == Family::Log && self.corrupt_block.is_some_and(|[first, last]| from <= &last[..] && &first[..] < to)
        {
            return Err(StoreFault::Corrupt);
        }
        let mut is_corrupt = false;
        self.disk.scan(family, from, to, reverse, &mut |key, row| {
            is_corrupt = self.is_corrupt(family, key);
            !is_corrupt && visit(key, row)
        })?;
        if is_corrupt { Err(StoreFault::Corrupt) } else { Ok(()) }
    }
}
