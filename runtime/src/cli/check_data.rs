//! The `wukongim check-data` command: an offline integrity check of a data directory.

use anyhow::Result;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use wukong_storage::{CheckReport, DATA_LOSS_REMEDY, check_data};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Check the integrity of a data directory
///
/// Reads every row and verifies its checksum and format. Also checks that no channel has a gap
/// between its first and last message, and that every reference to a message resolves.
///
/// The check is read-only. Stop the server before you run it.
///
/// Exit codes: 0 no problems, 1 problems found or the check could not run.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// Data directory [default: the configured one]
    #[arg(value_name = "DIR", default_value = "./wukongim-data", hide_default_value = true)]
    dir: PathBuf,
}

/// Runs the check. Prints progress to standard error and the report to standard output.
pub fn run(args: &Args) -> Result<ExitCode> {
    let started_at = Instant::now();
    let mut last_printed = started_at;
    let mut on_progress = |progress: wukong_storage::CheckProgress| {
        if last_printed.elapsed() >= PROGRESS_INTERVAL {
            last_printed = Instant::now();
            eprintln!("slot {}, {} rows read, {} s", progress.slot, progress.rows, started_at.elapsed().as_secs());
        }
    };
    let (identity, report) = check_data(&args.dir, &mut on_progress)?;
    let dir = args.dir.display();
    let node = identity.node;
    let store = identity.store.0;
    super::print_line(&format!("data        {dir} (node {node}, store {store:032x})\n{}", format_report(&report)));
    Ok(if report.problem_count == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn format_report(report: &CheckReport) -> String {
    let mut lines = vec![format!("slots       {}", report.slots)];
    lines.extend(report.rows.iter().map(|(kind, count)| format!("{count:>11} {kind}")));
    lines.extend(report.notes.iter().map(|note| format!("note        {note}")));
    lines.extend(report.problems.iter().map(|problem| format!("PROBLEM     {problem}")));
    let omitted = report.problem_count - report.problems.len() as u64;
    if omitted > 0 {
        lines.push(format!("            and {omitted} more"));
    }
    if report.problem_count == 0 {
        lines.push("No problems found.".to_owned());
    } else {
        lines.extend(remedies(report));
    }
    lines.join("\n")
}

/// Returns the closing lines of a report with problems: a summary and advice on recovery.
fn remedies(report: &CheckReport) -> impl Iterator<Item = String> {
    let files: Vec<&str> = report.corrupt_files.iter().map(String::as_str).collect();
    let corrupt_files = (!files.is_empty()).then(|| {
        format!(
            "Corrupt files: {}. These files are immutable, so if a backup has a file with the same name and size, \
             copy it back and no data is lost. Otherwise:",
            files.join(", ")
        )
    });
    let summary = format!(
        "{} problem(s) found. The server can start with this data: it serves only rows that pass their checks.",
        report.problem_count
    );
    let advice = format!(
        "Keep a copy of the directory and check the disk. {DATA_LOSS_REMEDY}. \
         You can also continue without the corrupt data."
    );
    [Some(summary), corrupt_files, Some(advice)].into_iter().flatten()
}
