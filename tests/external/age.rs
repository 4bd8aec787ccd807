//! Tests encrypted backups against `age` and `age-keygen`, the reference implementation of the format
//! (docs/operations/backup.md).

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use wukong_tests::support::backup::{backup_command, files, run, setup};
use wukong_tests::support::relay::find;

/// Writes a new identity file into `dir`. Returns its path and its public key.
pub fn generate_key(dir: &Path) -> (PathBuf, String) {
    let identity = dir.join("key.txt");
    run(Command::new("age-keygen").arg("-o").arg(&identity), 0);
    let recipient = run(Command::new("age-keygen").arg("-y").arg(&identity), 0);
    (identity, recipient.trim().to_owned())
}

#[test]
#[ignore = "needs age"]
fn age_program_decrypts_every_encrypted_object() {
    const MARKER: &str = "QzXjVkWpYgHbMuLd";
    let (repository, mut expected, server) = setup();
    expected.send(&server.api(), 0, MARKER.as_bytes());
    let (identity, recipient) = generate_key(repository.dir.path());
    repository.run_ok(&format!("{} --recipient {recipient}", backup_command(&server)), None);
    let (plain, mut with_marker) = (repository.dir.path().join("plain"), 0);
    for file in files(&repository.path("objects")).iter().filter(|file| file.to_string_lossy().contains(".age-")) {
        run(Command::new("age").arg("--decrypt").arg("-i").arg(&identity).arg("-o").arg(&plain).arg(file), 0);
        with_marker += usize::from(find(&fs::read(&plain).unwrap(), MARKER).is_some());
    }
    assert_eq!(with_marker, 1);
}
