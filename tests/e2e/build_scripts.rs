//! Tests the scripts behind `make run`, `make test` and `.ci/run`. None of the tests compiles RocksDB or the server.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use wukong_tests::support::process::{combined_output, run_ok, write_script};
use wukong_tests::support::{TempDir, wait_until};
use wukong_tests::workspace_root;

/// Returns a command that runs `script` in `dir`, with the path of `scripts/` in `$scripts`.
fn shell(dir: &Path, script: &str) -> Command {
    let mut command = Command::new("bash");
    // The build settings of this test run must not apply, and neither must the repository of a git hook.
    let inherited = std::env::vars_os().filter(|(name, _)| {
        ["PATH", "HOME", "CARGO_HOME", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"].iter().any(|kept| name == kept)
    });
    command.env_clear().envs(inherited).env("GIT_CONFIG_GLOBAL", "/dev/null").env("CARGO_TARGET_DIR", "target");
    command.env("scripts", workspace_root().join("scripts")).args(["-euc", script]).current_dir(dir);
    command
}

/// Creates a git repository with a program that prints `word`. Its files are older than any artifact.
fn create_project(parent: &Path, word: &str) -> PathBuf {
    let script = format!(
        r#"cp "$scripts/../rust-toolchain.toml" .
        cargo new --quiet --vcs git --name example {word} && cd {word} && cargo generate-lockfile --offline
        echo 'fn main() {{ print!("{word}") }}' >src/main.rs && touch -t 200001010000 src/main.rs
        git add . && git -c user.name=Test -c user.email=test@example.org commit --message {word}"#
    );
    run_ok(&mut shell(parent, &script));
    parent.join(word)
}

#[test]
fn ci_never_runs_a_stale_binary() {
    let dir = TempDir::new();
    let [one, two] = ["one", "two"].map(|word| create_project(dir.path(), word));
    // Returns the word of the program, and whether cargo compiled it.
    let run = |clone: &Path, change: &str| {
        run_ok(&mut shell(clone, &format!("{change}\n\"$scripts/copy-sources.sh\" ../copy")));
        let output = run_ok(&mut shell(&dir.path().join("copy"), "cargo run --offline"));
        (output[..3].to_owned(), output.contains("Compiling"))
    };
    assert_eq!(run(&one, ""), ("one".into(), true));
    assert_eq!(run(&one, "touch src/main.rs"), ("one".into(), false));
    assert_eq!(run(&two, ""), ("two".into(), true));
    assert_eq!(run(&two, "sed -i s/two/six/ src/main.rs && touch -t 200001010000 src/main.rs"), ("six".into(), true));
    assert_eq!(run(&one, "find ../copy/target -exec touch -d tomorrow {} +"), ("one".into(), true));

    run(&one, "touch untracked");
    assert!(dir.path().join("copy/untracked").exists());
    run(&one, "rm untracked");
    assert!(!dir.path().join("copy/untracked").exists());
}

#[test]
fn ci_fails_if_any_phase_fails() {
    let dir = TempDir::new();
    let project = create_project(dir.path(), "one");
    let phases = ["setup", "check", "test", "smoke", "sim-runtime", "sim"];
    let makefile = format!("{}: ; @echo output of $@. && test $@ != $(FAILING)\n", phases.join(" "));
    fs::write(project.join("Makefile"), makefile).unwrap();
    run_ok(&mut shell(&project, r#"cp -r "$scripts" "$scripts/../.ci" ."#));
    let ci = |failing: &str| shell(&project, &format!("WUKONG_CACHE=../cache FAILING={failing} bash .ci/run"));

    let output = run_ok(&mut ci("none"));
    assert!(phases.iter().all(|phase| output.contains(&format!("output of {phase}."))), "{output}");
    for phase in phases {
        let result = ci(phase).output().unwrap();
        let output = combined_output(&result);
        assert!(!result.status.success() && output.contains(&format!("output of {phase}.")), "{output}");
        assert!(output.contains(&format!("FAILED with exit status 2: make {phase}")), "{output}");
    }
}

#[test]
fn failed_test_run_ends_with_totals() {
    let dir = TempDir::new();
    let project = create_project(dir.path(), "one");
    let tests = r#"#[test] fn a() {} #[test] fn b() {} #[test] fn c() { panic!() }
        #[test] #[ignore = "slow: an example"] fn d() {}"#;
    fs::write(project.join("src/lib.rs"), tests).unwrap();
    let out = shell(&project, r#"cp -r "$scripts" . && scripts/test.sh --no-fail-fast"#).output().unwrap();
    let stdout = String::from_utf8_lossy(&out.stdout);
    assert!(!out.status.success(), "{stdout}");
    assert!(stdout.lines().last().unwrap().starts_with("test: FAILED: 2 passed, 1 failed, 1 skipped, "), "{stdout}");
}

/// A compiler that creates empty objects, and does not finish the last unit while the file `block` exists.
const COMPILER: &str = r#"#!/bin/bash
[[ $* == *" -c "* ]] || exec c++ "$@"
while [ "$1" != -c ]; do shift; done
: >"$4"
if [ "$2" = cold_7.cc ] && [ -e "$WUKONG_CACHE/block" ]; then exec sleep 120; fi
echo "$2" >>"$WUKONG_CACHE/compiled"
exec cc -x c -c /dev/null -o "$4"
"#;

#[test]
fn failed_download_falls_back_to_a_source_build_that_resumes() {
    let dir = TempDir::new();
    write_script(&dir.path().join("micromamba"), "#!/bin/sh\necho 'no route to host' >&2\nexit 1\n");
    write_script(&dir.path().join("compiler"), COMPILER);
    let script = r#"PATH=$PWD:$PATH CXX=$PWD/compiler WUKONG_CACHE=$PWD exec setsid "$scripts/rocksdb.sh" dev"#;
    let count =
        |files: &str| run_ok(&mut shell(dir.path(), &format!("find . -name '{files}' || true"))).lines().count();

    fs::write(dir.path().join("block"), "").unwrap();
    let first = shell(dir.path(), script).stderr(std::process::Stdio::piped()).spawn().unwrap();
    wait_until("all units but the last", || count("*.o") == 11 && count("cold_7.o.*") == 1 && count("*.o.*") == 1);
    run_ok(&mut shell(dir.path(), &format!("kill -TERM -- -{}", first.id())));
    let output = combined_output(&first.wait_with_output().unwrap());
    assert!(output.contains("compiling RocksDB from source instead") && !output.contains("no route"), "{output}");
    assert_eq!(count("librocksdb.a"), 0);

    run_ok(&mut shell(dir.path(), "rm block compiled"));
    let output = run_ok(&mut shell(dir.path(), script));
    assert!(output.contains("resuming after 11 of 12 units"), "{output}");
    assert_eq!(fs::read_to_string(dir.path().join("compiled")).unwrap(), "cold_7.cc\n");
    assert!(Path::new(output.lines().next().unwrap()).join("librocksdb.a").exists(), "{output}");
}
