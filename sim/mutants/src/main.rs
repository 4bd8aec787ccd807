//! `make mutants`: builds a copy of the source code with all mutants, and checks that the tests detect each one.
//!
//! A detection counts only if the same run or test passes without the mutant.

#![forbid(unsafe_code)]

mod deployment;
mod process;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Parser;
use process::{command, run};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;
use wukong_mutants::{Mutant, SELECTOR, Workload};

/// The test binaries that `fails` and `passes` can name, each with its package.
const TEST_BINARIES: [(&str, &str); 5] = [
    ("core", "wukong-core-tests"),
    ("raft", "wukong-raft"),
    ("link", "wukong-link"),
    ("store", "wukong-store"),
    ("sim", "wukong-sim"),
];

/// Check that the tests detect deliberate bugs. Run this command in the repository root.
#[derive(Parser)]
struct Args {
    /// The mutants to check; all by default
    names: Vec<String>,
    /// The directory for the copy of the source code and its build
    #[arg(long, default_value = "target/mutants")]
    work_dir: PathBuf,
    /// Skip the handwritten scenarios, so that a generated one must detect each mutant
    #[arg(long)]
    generated_only: bool,
    /// Build only the simulator with the named mutants, shrink a failure of each, and write its page
    #[arg(long, requires = "names")]
    explain: bool,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let mut mutants = wukong_mutants::load(Path::new("."))?;
    if let Some(unknown) = args.names.iter().find(|name| !mutants.contains_key(*name)) {
        bail!("unknown mutant {unknown}; the names are in sim/mutants/*.toml");
    }
    let work_dir = std::path::absolute(&args.work_dir)?;
    if args.explain {
        mutants.retain(|name, _| args.names.contains(name));
        return explain(&work_dir, &mutants, args.generated_only);
    }
    let deployed = deployment::take_selected(&mut mutants, &args.names);
    deployment::check_all(&work_dir.join("deployment"), &deployed)?;
    if !args.names.is_empty() && args.names.iter().all(|name| deployed.contains_key(name)) {
        return Ok(());
    }
    let test_args = TEST_BINARIES.iter().flat_map(|(test, package)| ["-p", package, "--test", test]);
    let build = Build::new(&work_dir, &mutants, ["test", "--no-run"].into_iter().chain(test_args))?;
    let is_selected = |name: &String| args.names.is_empty() || args.names.contains(name);
    let queue = Mutex::new(mutants.iter().enumerate().filter(|(_, (name, _))| is_selected(name)));
    let caught = Mutex::new(Vec::new());
    let failed = Mutex::new(Vec::new());
    let next = || queue.lock().expect("no worker panics").next();
    let work = || {
        while let Some((number, (name, mutant))) = next() {
            let result = build.check(number, mutant, (!args.generated_only).then_some(name.as_str()));
            let cpu_time = process::take_cpu_time();
            match result {
                Ok(details) => {
                    println!("caught {name:<34} {:>5.1} s  {details:.140}", cpu_time.as_secs_f64());
                    caught.lock().expect("no worker panics").push((mutant.simulation, cpu_time));
                }
                Err(error) => {
                    println!("FAILED {name:<34} {error:#}\n       bug: {}", mutant.bug);
                    println!("       to enable it by hand: {SELECTOR}={number} {}", build.sim.display());
                    failed.lock().expect("no worker panics").push(name.as_str());
                }
            }
        }
    };
    let workers = std::thread::available_parallelism()?.get();
    std::thread::scope(|scope| (0..workers).for_each(|_| drop(scope.spawn(work))));
    let caught = caught.lock().expect("no worker panics");
    let failed = failed.lock().expect("no worker panics");
    print_cpu_times(&caught);
    println!("{} of {} mutants caught", caught.len(), caught.len() + failed.len());
    ensure!(failed.is_empty(), "to repeat the failures: make mutants ARGS=\"{}\"", failed.join(" "));
    Ok(())
}

/// Prints the total CPU time of the caught mutants, for each simulation.
fn print_cpu_times(caught: &[(Option<Workload>, Duration)]) {
    let mut times = BTreeMap::<String, Vec<Duration>>::new();
    for (simulation, time) in caught {
        let label = simulation.map_or_else(|| "only tests".to_owned(), |workload| format!("simulation {workload:?}"));
        times.entry(label).or_default().push(*time);
    }
    for (label, times) in times {
        println!("{label}: {} mutants in {:.1} CPU seconds", times.len(), times.iter().sum::<Duration>().as_secs_f64());
    }
}

/// `make explain`: searches a failing run of each mutant, shrinks it, and writes its page.
fn explain(work_dir: &Path, mutants: &BTreeMap<String, Mutant>, generated_only: bool) -> Result<()> {
    let mut workloads = Vec::new();
    for (name, mutant) in mutants {
        let workload = mutant.simulation.filter(|workload| !matches!(workload, Workload::Raft | Workload::Deployment));
        workloads.push(
            workload.with_context(|| format!("{name} needs the simulation `single-node`, `requests` or `cluster`"))?,
        );
    }
    let build = Build::new(work_dir, mutants, ["build", "-p", "wukong-sim", "--bin", "sim"].into_iter())?;
    for (number, ((name, mutant), workload)) in mutants.iter().zip(workloads).enumerate() {
        let search = build.search_args(mutant, (!generated_only).then_some(name), workload)?;
        let status = command(&build.sim, Some(number)).args(search).arg("--shrink").status()?;
        ensure!(!status.success(), "{name} survived: no run violates an invariant");
        ensure!(status.code() == Some(1), "the search for a failure of {name} ended with {status}");
    }
    Ok(())
}

/// The binaries that were built from the copy.
struct Build {
    /// The root of the copy of the source code that contains the mutants.
    tree: PathBuf,
    sim: PathBuf,
    /// The path and the package directory of each test binary, by name.
    tests: BTreeMap<String, (PathBuf, PathBuf)>,
    /// Whether a test or a run passes without a mutant, by its description.
    baselines: Mutex<BTreeMap<String, bool>>,
}

impl Build {
    /// Copies the source code with `mutants`, and runs cargo there with `args`.
    fn new<'a>(
        work_dir: &Path,
        mutants: &BTreeMap<String, Mutant>,
        args: impl Iterator<Item = &'a str>,
    ) -> Result<Self> {
        let tree = work_dir.join("tree");
        copy_with_mutants(&tree, mutants)?;
        let mut cargo = Command::new("cargo");
        cargo.args(args).args(["--message-format", "json-render-diagnostics"]);
        cargo.env("CARGO_TARGET_DIR", work_dir.join("target")).env("RUSTFLAGS", "-A warnings");
        let output = cargo.current_dir(&tree).stderr(Stdio::inherit()).output().context("cannot start cargo")?;
        ensure!(output.status.success(), "the copy in {} does not compile; update the mutant's code", tree.display());
        let mut tests = BTreeMap::new();
        for message in serde_json::Deserializer::from_slice(&output.stdout).into_iter::<serde_json::Value>() {
            let message = message?;
            let fields = [&message["target"]["name"], &message["executable"], &message["manifest_path"]];
            if let [Some(name), Some(path), Some(manifest)] = fields.map(serde_json::Value::as_str)
                && message["profile"]["test"] == true
            {
                tests.insert(name.to_owned(), (path.into(), Path::new(manifest).with_file_name("")));
            }
        }
        Ok(Self { tree, sim: work_dir.join("target/debug/sim"), tests, baselines: Mutex::default() })
    }

    /// Runs all checks of a mutant. Returns a description of the first one. `prefix` starts the names of the mutant's
    /// scenario files. With `None`, no file is used.
    fn check(&self, number: usize, mutant: &Mutant, prefix: Option<&str>) -> Result<String> {
        let details = mutant
            .simulation
            .map(|workload| self.simulate(number, &self.search_args(mutant, prefix, workload)?))
            .transpose()?;
        for test in &mutant.fails {
            let passes = self.baseline(test.clone(), || self.run_test(test, None, &[]))?;
            ensure!(passes, "`{test}` also fails without the mutant");
            ensure!(!self.run_test(test, Some(number), &[])?, "survived: `{test}` passes");
        }
        for test in &mutant.passes {
            ensure!(self.run_test(test, Some(number), &["--ignored"])?, "`{test}` must pass with the mutant");
        }
        details.or_else(|| mutant.fails.first().cloned()).context("the mutant needs `simulation` or `fails`")
    }

    /// Returns the arguments of a `sim search` that runs the mutant's scenario files, and then generated scenarios.
    fn search_args(&self, mutant: &Mutant, prefix: Option<&str>, workload: Workload) -> Result<Vec<OsString>> {
        // Runs with three nodes take longer, so they get fewer seeds.
        let (workload, folder, seeds) = match workload {
            Workload::SingleNode => ("single-node", "mutants", "300"),
            Workload::Requests => ("requests", "mutants", "600"),
            Workload::Cluster => ("cluster", "cluster/mutants", "200"),
            Workload::Raft => ("raft", "raft/mutants", "800"),
            Workload::Deployment => bail!("`sim search` runs no deployments"),
        };
        let scenarios = self.tree.join("tests/scenarios");
        let mut files = Vec::from_iter(prefix.and(mutant.scenario.as_ref()).map(|path| scenarios.join(path)));
        // A workload without handwritten scenarios has no folder.
        for entry in std::fs::read_dir(scenarios.join(folder)).into_iter().flatten() {
            let entry = entry?;
            let is_match = prefix.is_some_and(|prefix| entry.file_name().to_string_lossy().starts_with(prefix));
            files.extend(is_match.then(|| entry.path()));
        }
        files.sort();
        let args = ["search", workload, "--seeds", seeds].map(OsString::from);
        Ok(args.into_iter().chain(files.into_iter().map(OsString::from)).collect())
    }

    /// Searches for a run that violates an invariant.
    fn simulate(&self, number: usize, args: &[OsString]) -> Result<String> {
        let search = |mutant| {
            let mut command = command(&self.sim, mutant);
            command.args(args);
            command
        };
        let (passed, output) = run(&search(Some(number)))?;
        ensure!(!passed, "survived: no run of `sim search` violates an invariant");
        let found = output.lines().find_map(|line| line.strip_prefix("run ")?.split_once(": "));
        let (run_number, details) = found.with_context(|| format!("the search ended without a result: {output}"))?;
        let description = format!("{args:?} {run_number}");
        let passes = self.baseline(description, || Ok(run(search(None).args(["--run", run_number]))?.0))?;
        ensure!(passes, "the run also fails without the mutant: {details}");
        Ok(details.to_owned())
    }

    /// Returns whether a check passes without a mutant. `passes` runs the check, unless its result is known.
    fn baseline(&self, description: String, passes: impl FnOnce() -> Result<bool>) -> Result<bool> {
        let known = self.baselines.lock().expect("no worker panics").get(&description).copied();
        let passes = known.map_or_else(passes, Ok)?;
        self.baselines.lock().expect("no worker panics").insert(description, passes);
        Ok(passes)
    }

    /// Returns whether `test`, a test binary followed by name filters, passes.
    fn run_test(&self, test: &str, mutant: Option<usize>, options: &[&str]) -> Result<bool> {
        let mut words = test.split(' ');
        let binary = words.next().and_then(|name| self.tests.get(name));
        let (path, package) = binary.with_context(|| format!("`{test}` does not start with a known test binary"))?;
        let mut command = command(path, mutant);
        command.args(words).args(options).current_dir(package).env("CARGO_MANIFEST_DIR", package);
        let (passed, output) = run(&command)?;
        ensure!(!output.contains("running 0 tests"), "no test matches `{test}`");
        Ok(passed)
    }
}

/// Copies the repository to `tree` and inserts the mutants. Unchanged files keep their modification time, so that cargo
/// compiles only the changes.
fn copy_with_mutants(tree: &Path, mutants: &BTreeMap<String, Mutant>) -> Result<()> {
    let mut changed = wukong_mutants::insert(Path::new("."), mutants)
        .map_err(|errors| anyhow!(errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")))?;
    let (listed, files) = run(Command::new("git").args(["ls-files", "-z", "-c", "-o", "--exclude-standard"]))?;
    ensure!(listed, "`git ls-files` failed; run this command in a git clone: {files}");
    let files: Vec<&Path> = files.split('\0').map(Path::new).filter(|path| path.is_file()).collect();
    // A file that was deleted or moved must not remain in the copy.
    let list = tree.with_file_name("files");
    for old in std::fs::read_to_string(&list).unwrap_or_default().lines().map(Path::new) {
        if !old.exists() && tree.join(old).exists() {
            std::fs::remove_file(tree.join(old))?;
        }
    }
    for &path in &files {
        let bytes = changed.remove(path).map_or_else(|| std::fs::read(path), |text| Ok(text.into_bytes()))?;
        let copy = tree.join(path);
        if std::fs::read(&copy).ok().as_ref() != Some(&bytes) {
            std::fs::create_dir_all(copy.with_file_name(""))?;
            std::fs::write(&copy, bytes).with_context(|| format!("cannot write {}", copy.display()))?;
        }
    }
    Ok(std::fs::write(list, files.iter().map(|path| format!("{}\n", path.display())).collect::<String>())?)
}
