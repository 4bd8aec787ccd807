//! Merges of tables that are under way, and what they will still take from the disk: RocksDB writes tables anew before it deletes what it
//! merged, and tells nobody how far it is.

use crate::queue::lock;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Mutex;

/// By RocksDB's number of the job: bytes of the tables that it reads. It writes as many at most.
#[derive(Default)]
pub struct RunningCompactions(Mutex<BTreeMap<i32, u64>>);

impl RunningCompactions {
    pub fn on_begin(&self, job_id: i32, bytes: u64) {
        lock(&self.0).insert(job_id, bytes);
    }

    pub fn on_completed(&self, job_id: i32) {
        lock(&self.0).remove(&job_id);
    }

    /// Bytes that all of them write at most, from their beginning to their end.
    pub fn input_bytes(&self) -> u64 {
        lock(&self.0).values().sum()
    }

    /// Bytes that they have yet to write. `folder`: of the database; `live`: bytes of the tables that it uses, which those that are being
    /// written are not among.
    pub fn remaining_bytes(&self, dir: &Path, live_sst_bytes: u64) -> u64 {
        self.input_bytes().saturating_sub(total_sst_bytes(dir).saturating_sub(live_sst_bytes))
    }
}

/// Of all tables in the folder. One that is deleted meanwhile is none.
fn total_sst_bytes(dir: &Path) -> u64 {
    let Ok(files) = fs::read_dir(dir) else { return 0 };
    let sst_files = files.flatten().filter(|file| file.path().extension().is_some_and(|extension| extension == "sst"));
    sst_files.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::ScratchDir;

    #[test]
    fn remaining_bytes_exclude_written_output() {
        let dir = ScratchDir::new();
        let compactions = RunningCompactions::default();
        fs::write(dir.join("000001.sst"), [0; 100]).unwrap();
        fs::write(dir.join("000002.log"), [0; 1000]).unwrap();
        compactions.on_begin(7, 100);
        assert_eq!((compactions.input_bytes(), compactions.remaining_bytes(&dir, 100)), (100, 100));
        fs::write(dir.join("000003.sst"), [0; 30]).unwrap();
        compactions.on_begin(8, 5);
        assert_eq!((compactions.input_bytes(), compactions.remaining_bytes(&dir, 100)), (105, 75));
        compactions.on_completed(7);
        assert_eq!((compactions.input_bytes(), compactions.remaining_bytes(&dir, 100)), (5, 0));
    }
}
