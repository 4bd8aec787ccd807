//! Merges of tables that are under way, and what they will still take from the disk: RocksDB writes tables anew before it deletes what it
//! merged, and tells nobody how far it is.

use crate::queue::lock;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Mutex;

/// By RocksDB's number of the job: bytes of the tables that it reads. It writes as many at most.
#[derive(Default)]
pub struct Merges(Mutex<BTreeMap<i32, u64>>);

impl Merges {
    pub fn began(&self, job: i32, bytes: u64) {
        lock(&self.0).insert(job, bytes);
    }

    pub fn ended(&self, job: i32) {
        lock(&self.0).remove(&job);
    }

    /// Bytes that all of them write at most, from their beginning to their end.
    pub fn bytes(&self) -> u64 {
        lock(&self.0).values().sum()
    }

    /// Bytes that they have yet to write. `folder`: of the database; `live`: bytes of the tables that it uses, which those that are being
    /// written are not among.
    pub fn ahead(&self, folder: &Path, live: u64) -> u64 {
        self.bytes().saturating_sub(table_bytes(folder).saturating_sub(live))
    }
}

/// Of all tables in the folder. One that is deleted meanwhile is none.
fn table_bytes(folder: &Path) -> u64 {
    let Ok(files) = fs::read_dir(folder) else { return 0 };
    let tables = files.flatten().filter(|file| file.path().extension().is_some_and(|kind| kind == "sst"));
    tables.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Scratch;

    #[test]
    fn what_a_merge_has_written_is_not_ahead_of_it() {
        let folder = Scratch::new();
        let merges = Merges::default();
        fs::write(folder.join("000001.sst"), [0; 100]).unwrap();
        fs::write(folder.join("000002.log"), [0; 1000]).unwrap();
        merges.began(7, 100);
        assert_eq!((merges.bytes(), merges.ahead(&folder, 100)), (100, 100));
        fs::write(folder.join("000003.sst"), [0; 30]).unwrap();
        merges.began(8, 5);
        assert_eq!((merges.bytes(), merges.ahead(&folder, 100)), (105, 75));
        merges.ended(7);
        assert_eq!((merges.bytes(), merges.ahead(&folder, 100)), (5, 0));
    }
}
