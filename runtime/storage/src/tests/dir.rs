//! The data directory: one process, one node, one format; and the self-check.

use super::*;
use crate::SelfCheck;
use wukong_api::founding::Standing;

fn open(path: &Path) -> Result<DataDir, OpenError> {
    DataDir::open(path, NODE, None)
}

fn refusal(path: &Path) -> String {
    open(path).expect_err("refused").to_string()
}

#[test]
fn it_keeps_its_identity_and_counts_its_openings() {
    let scratch = Scratch::new();
    let path = scratch.join("deep/data");
    let first = open(&path).unwrap();
    let identity = first.identity();
    assert_eq!((identity.node, first.incarnation().0), (NODE, 1));
    drop(first);
    for n in 2..5 {
        let again = open(&path).unwrap();
        assert_eq!((again.identity(), again.incarnation().0), (identity, n));
    }
    let other = open(&scratch.join("other")).unwrap().identity();
    assert!(other.store != identity.store && other.cluster != identity.cluster);
}

#[test]
fn it_belongs_to_one_process() {
    let scratch = Scratch::new();
    let held = open(&scratch).unwrap();
    let text = refusal(&scratch);
    assert!(text.contains(&format!("process {}", std::process::id())) && text.contains("Stop that process"), "{text}");
    drop(held);
    open(&scratch).unwrap();
}

#[test]
fn it_belongs_to_one_node() {
    let scratch = Scratch::new();
    drop(open(&scratch).unwrap());
    let text = DataDir::open(&scratch, NodeId(7), None).unwrap_err().to_string();
    assert!(text.contains("belongs to node 1") && text.contains("Set the node id to 1"), "{text}");
    // Refused, so not opened: the count did not move.
    assert_eq!(open(&scratch).unwrap().incarnation().0, 2);
}

#[test]
fn only_a_member_has_a_format_that_older_versions_refuse() {
    let scratch = Scratch::new();
    let says =
        |line| ["IDENTITY", "IDENTITY.copy"].map(|name| fs::read_to_string(scratch.join(name)).unwrap().contains(line));
    let mut dir = open(&scratch).unwrap();
    assert_eq!(says("\nformat 2\n"), [true; 2]);
    let pledged = Standing::Pledged(dir.identity().store);
    dir.set_standing(pledged.clone()).unwrap();
    drop(dir);
    assert_eq!(says("\nformat 3\n"), [true; 2]);
    assert_eq!(*open(&scratch).unwrap().standing(), pledged);
}

#[test]
fn a_later_format_is_named() {
    let scratch = Scratch::new();
    drop(open(&scratch).unwrap());
    let later = crate::file::seal("wukongim data directory\nformat 4\nsomething new\n");
    fs::write(scratch.join("IDENTITY"), later).unwrap();
    let text = refusal(&scratch);
    assert!(text.contains("format 4") && text.contains("later"), "{text}");
}

/// A file as damage leaves it: cut, not text, and with each of its bits flipped.
fn broken(good: &[u8]) -> Vec<Vec<u8>> {
    let mut broken = vec![Vec::new(), b"\xff\xfe".to_vec(), good[..good.len() - 1].to_vec(), b"crc ".to_vec()];
    for at in 0..good.len() {
        let mut bytes = good.to_vec();
        bytes[at] ^= 1;
        broken.push(bytes);
    }
    broken
}

#[test]
fn one_damaged_identity_is_made_good_by_the_other() {
    let scratch = Scratch::new();
    let identity = open(&scratch).unwrap().identity();
    fs::create_dir(scratch.join("db")).unwrap();
    let files = ["IDENTITY", "IDENTITY.copy"].map(|name| scratch.join(name));
    let good = fs::read(&files[0]).unwrap();
    for bytes in broken(&good) {
        for (one, other) in [(0, 1), (1, 0)] {
            fs::write(&files[one], &bytes).unwrap();
            assert_eq!(open(&scratch).unwrap().identity(), identity);
            assert!(fs::read(&files[one]).unwrap() == good, "written anew");
            assert!(fs::read(&files[other]).unwrap() == good);
        }
        files.iter().for_each(|file| fs::write(file, &bytes).unwrap());
        let text = refusal(&scratch);
        assert!(text.contains("IDENTITY") && text.contains("Restore"), "{text}");
        files.iter().for_each(|file| fs::write(file, &good).unwrap());
    }
    files.iter().for_each(|file| fs::remove_file(file).unwrap());
    let text = refusal(&scratch);
    assert!(text.contains("IDENTITY") && text.contains("missing"), "{text}");
}

#[test]
fn a_lost_count_of_starts_goes_on_above_all_earlier_ones() {
    let scratch = Scratch::new();
    let mut last = open(&scratch).unwrap().incarnation();
    let file = scratch.join("INCARNATION");
    for bytes in broken(&fs::read(&file).unwrap()) {
        fs::write(&file, bytes).unwrap();
        let next = open(&scratch).unwrap().incarnation();
        assert!(next > last, "{next} after {last}");
        last = next;
    }
    fs::remove_file(&file).unwrap();
    assert!(open(&scratch).unwrap().incarnation() > last);
}

#[test]
fn an_interrupted_first_start_is_finished() {
    let scratch = Scratch::new();
    drop(open(&scratch).unwrap());
    fs::remove_file(scratch.join("IDENTITY")).unwrap();
    fs::write(scratch.join("IDENTITY.tmp"), "half").unwrap();
    open(&scratch).unwrap();
}

#[test]
fn a_place_that_cannot_be_written_is_refused() {
    let scratch = Scratch::new();
    fs::write(scratch.join("file"), "").unwrap();
    for path in [scratch.join("file"), scratch.join("file/below"), PathBuf::from("/proc/no/such")] {
        let text = refusal(&path);
        assert!(text.contains(&path.display().to_string()) && text.contains("choose another"), "{text}");
    }
}

#[test]
fn the_self_check_measures() {
    let scratch = Scratch::new();
    let check = SelfCheck::run(&scratch).unwrap();
    assert!(check.space.total >= check.space.available && check.space.available > 0);
    assert!(check.sync.max >= check.sync.p50 && check.sync.p50 > Duration::ZERO);
    assert!(check.files.hard >= check.files.soft);
    assert_eq!(fs::read_dir(&*scratch).unwrap().count(), 0, "leaves nothing behind");
    let poor = SelfCheck {
        space: crate::FreeSpace { available: 1 << 20, total: 1 << 40 },
        sync: crate::SyncLatency { p50: Duration::from_millis(40), max: Duration::from_millis(90) },
        files: crate::FileLimit { soft: 1024, hard: 4096 },
    };
    let warnings: Vec<String> = poor.warnings(1 << 19).collect();
    assert_eq!(warnings.len(), 3, "{warnings:?}");
}

#[test]
fn a_small_disk_is_told_from_a_full_one() {
    let warning = |available: u64, total: u64| {
        crate::FreeSpace { available: available << 20, total: total << 20 }.warning(512 << 20)
    };
    for (available, total, words) in [
        (300, 400, ["400 MiB in all", "below the reserve of 512 MiB"]),
        (300, 100_000, ["300 MiB of 97.7 GiB are free", "below the reserve of 512 MiB"]),
        (600, 700, ["600 MiB of 700 MiB are free", "less than 512 MiB"]),
    ] {
        let told = warning(available, total).unwrap();
        assert!(words.iter().all(|word| told.contains(word)), "{told}");
    }
    assert_eq!(warning(50_000, 100_000), None);
}

#[test]
fn data_of_the_original_server_is_named_and_left_alone() {
    for database in ["db/wukongimdb/shard000", "cluster/logdb/shard000"] {
        let scratch = Scratch::new();
        fs::create_dir_all(scratch.join(database)).unwrap();
        let told = [refusal(&scratch), crate::dir::Held::take(&scratch).unwrap_err().to_string()];
        assert!(told.iter().all(|told| told.contains("WuKongIM v2") && !told.contains("lost")), "{told:?}");
        assert_eq!(fs::read_dir(&*scratch).unwrap().count(), 1, "nothing was written");
    }
}
