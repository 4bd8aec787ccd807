//! Sets the CPU priority of RocksDB's flush and compaction threads.
//!
//! At normal priority they would delay messages. RocksDB itself can only set the lowest priority, at which a compaction
//! makes almost no progress on a saturated host. Level 0 then grows, and every read becomes more expensive.

use rustix::process::{Pid, setpriority_process};
use std::fs;

/// A thread with this nice value gets a quarter of a CPU that it shares with a busy shard thread.
const NICE: i32 = 5;
/// The thread names of the flush pool and the compaction pool.
const POOLS: [&str; 2] = ["rocksdb:high", "rocksdb:low"];

/// Lowers the priority of the threads, which exist once a database is open.
pub fn lower_background_threads() {
    for thread in POOLS.into_iter().flat_map(threads_named) {
        // The priority only affects performance, so a failure is ignored.
        let _ = setpriority_process(Some(thread), NICE);
    }
}

fn threads_named(name: &str) -> Vec<Pid> {
    let tasks = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    tasks
        .filter(|task| fs::read_to_string(task.path().join("comm")).is_ok_and(|comm| comm.trim() == name))
        .filter_map(|task| Pid::from_raw(task.file_name().to_str()?.parse().ok()?))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::StorageOptions;
    use crate::rocks::Rocks;
    use crate::tests::ScratchDir;
    use rustix::process::getpriority_process;
    use wukong_api::store::Family;

    #[test]
    fn compactions_get_a_share_of_a_busy_cpu() {
        let dir = ScratchDir::new();
        let rocks = Rocks::open(&dir, &StorageOptions::default(), Box::new(|_| false)).unwrap();
        let (db, family) = (rocks.db(), rocks.cf_handle(Family::Index));
        db.put_cf(family, b"a key", b"a value").unwrap();
        db.flush_cf(family).unwrap();
        assert_eq!(rocks.gauges().level0_files, 1);
        // RocksDB would apply its own priority with the first job.
        db.compact_range_cf(family, None::<&[u8]>, None::<&[u8]>);
        assert_eq!(rocks.gauges().level0_files, 0);
        // Without privileges, a process cannot raise the priority that it has inherited.
        let expected = NICE..=getpriority_process(None).unwrap().max(NICE);
        for pool in POOLS {
            let nice = getpriority_process(Some(threads_named(pool)[0])).unwrap();
            assert!(expected.contains(&nice), "{pool} has nice value {nice}");
        }
    }
}
