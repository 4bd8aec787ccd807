//! Tests encrypted backups (docs/operations/backup.md). `backup` defines the terms, and `external/age` checks the
//! format with another implementation.

use std::fs;
use std::path::PathBuf;
use wukong_tests::support::backup::{Repository, assert_contains, backup_command, files, flip_bit, run, setup};
use wukong_tests::support::relay::find;

/// A marker to search for in backup files. It has no repeated characters, so compression leaves it unchanged.
const MARKER: &str = "QzXjVkWpYgHbMuLd";
/// Two key pairs that exist only for these tests: the public key and the secret key.
const KEYS: [(&str, &str); 2] = [
    (
        "age1tkpkt3axh3p7zpu45u6xun5l7dskt82hvgx05w0l9cvm83nvn9jscn0qh7",
        "AGE-SECRET-KEY-1PXNZTVYCXU97ZTWLZY3JAP3DFAYLRYFH05K8E542VN95WHQEX8NSJ04AJX",
    ),
    (
        "age14upcr82xwsk20p3qel5jmu5v30l6mzuy78flex66yr26uma99djspt3gxd",
        "AGE-SECRET-KEY-1SLHQ7ES8RAN92MKWRS2R5VJQC4PZ9NF46VYQVSXHUF5RX27QR5VSP6M0DD",
    ),
];

/// Writes the identity file of `KEYS[key]`, and returns its path.
fn identity(repository: &Repository, key: usize) -> String {
    let file = repository.dir.path().join(format!("key{key}.txt"));
    fs::write(&file, format!("# a comment\n{}\n", KEYS[key].1)).unwrap();
    file.display().to_string()
}

/// Returns the files with messages, which are the encrypted objects that have no copy.
fn packs(repository: &Repository) -> Vec<PathBuf> {
    let object_name = |file: &PathBuf| file.file_stem().unwrap().to_owned();
    let copies = Vec::from_iter(files(&repository.path("copies")).iter().map(object_name));
    files(&repository.path("objects")).into_iter().filter(|file| !copies.contains(&object_name(file))).collect()
}

#[test]
fn encrypted_backups_are_incremental_and_pruned_without_secret_key() {
    let (mut repository, mut expected, server) = setup();
    expected.send(&server.api(), 0, MARKER.as_bytes());
    server.api().set_token(MARKER, MARKER, 0);
    repository.env.push(("WK_BACKUP_RECIPIENTS", format!("{},{}", KEYS[0].0, KEYS[1].0)));
    assert_contains(&repository.back_up(&server), "encrypted) created");
    let first_packs = packs(&repository);
    expected.write_round(&server.api());
    assert_contains(&repository.run_ok(&(backup_command(&server) + " --keep 1"), None), "Pruned 1 backup(s)");
    assert!(!first_packs.is_empty() && first_packs.iter().all(|pack| pack.exists()), "the packs must be reused");

    // The names of unencrypted packs are hashes of their content, and the cluster id is part of the hash key.
    let plain = Repository::local();
    plain.back_up(&server);
    let cluster_id = plain.manifest().1["cluster"].as_str().unwrap().to_owned();
    for file in ["backups", "copies", "objects", "state"].iter().flat_map(|dir| files(&repository.path(dir))) {
        let content = fs::read(&file).unwrap();
        assert!([MARKER, &cluster_id, KEYS[0].0].iter().all(|text| find(&content, text).is_none()), "{file:?}");
        let is_encrypted = content.starts_with(b"age-encryption.org/v1\n");
        assert!(!is_encrypted || !plain.path("objects").join(file.file_stem().unwrap()).exists(), "{file:?}");
    }

    // Corruption is detected and repaired without a secret key.
    repository.back_up(&server);
    flip_bit(&first_packs[0]);
    repository.assert_fails("backup prune --keep 1", None, "the newest backup failed verification");
    assert_contains(&repository.back_up(&server), "is corrupt; writing it again");
    repository.run_ok(&format!("verify --backup 2 --identity {}", identity(&repository, 1)), None);
    let identity = identity(&repository, 0);
    repository.env.push(("WK_BACKUP_IDENTITY", identity));
    expected.check(&repository.restore());

    fs::remove_file(&first_packs[1]).unwrap();
    let dir = repository.dir.path().join("salvaged");
    assert_contains(&run(&mut repository.command("restore --salvage", Some(&dir)), 3), "(type 2): lost seqs 1-");
}

#[test]
fn backup_for_new_recipient_reuses_nothing_that_old_one_can_read() {
    let (repository, _, server) = setup();
    let back_up = |key: usize| format!("{} --keep 1 --recipient {}", backup_command(&server), KEYS[key].0);
    repository.run_ok(&back_up(0), None);
    let old_packs = packs(&repository);
    repository.run_ok(&back_up(1), None);
    assert!(!old_packs.iter().any(|pack| pack.exists()));
    repository.run_ok(&format!("verify --identity {}", identity(&repository, 1)), None);
}

#[test]
fn wrong_keys_and_mixed_repositories_are_rejected() {
    let ((encrypted, _, server), plain) = (setup(), Repository::local());
    let with_recipient = |key: &str| format!("{} --recipient {key}", backup_command(&server));
    encrypted.assert_fails(&with_recipient("age1typo"), None, "but is `age1typo`");
    encrypted.assert_fails(&with_recipient(KEYS[0].1), None, "but is a secret key");
    encrypted.run_ok(&with_recipient(KEYS[0].0), None);
    plain.back_up(&server);
    encrypted.assert_fails(&backup_command(&server), None, "holds encrypted backups. Pass --recipient");
    plain.assert_fails(&with_recipient(KEYS[0].0), None, "holds unencrypted backups");

    let (wrong_key, dir) = (identity(&encrypted, 1), encrypted.dir.path().join("data"));
    for command in ["verify", "restore", "restore --salvage"] {
        encrypted.assert_fails(command, Some(&dir), "is encrypted. Pass the file");
        encrypted.assert_fails(&format!("{command} --identity {wrong_key}"), Some(&dir), "no key in");
    }
    assert!(!dir.exists());
    encrypted.assert_fails("verify --identity /dev/null", None, "it contains no key");
    plain.assert_fails(&format!("verify --identity {wrong_key}"), None, "is not encrypted");
}
