//! `wukongim check-data`: whether what is on disk is whole.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use wukong_storage::{CheckReport, DATA_LOSS_REMEDY, check_data};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Checks a data directory
///
/// Reads every row of it, verifies checksums and formats, that no message is missing between the first and the last one of
/// each channel, and that what points at a message finds it. Nothing is changed. The server must not be running.
/// Exit codes: 0 all is well, 1 something is wrong, or it could not be checked.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The data directory, as `wukongim run` names it at its start
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

pub fn run(args: &Args) -> ExitCode {
    let started_at = Instant::now();
    let mut last_printed = started_at;
    let mut on_progress = |progress: wukong_storage::CheckProgress| {
        if last_printed.elapsed() >= PROGRESS_INTERVAL {
            last_printed = Instant::now();
            eprintln!("slot {}, {} rows read, {} s", progress.slot, progress.rows, started_at.elapsed().as_secs());
        }
    };
    match check_data(&args.dir, &mut on_progress) {
        Ok((identity, report)) => {
            let text = format!(
                "data        {} (node {}, store {:032x})\n",
                args.dir.display(),
                identity.node,
                identity.store.0
            );
            // Whoever has read enough of it may be gone.
            let _ = std::io::stdout().write_all((text + &format_report(&report)).as_bytes());
            if report.problem_count == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(e) => {
            eprintln!("wukongim: {e}");
            ExitCode::FAILURE
        }
    }
}

fn format_report(report: &CheckReport) -> String {
    let mut lines = vec![format!("slots       {}", report.slots)];
    lines.extend(report.rows.iter().map(|(kind, count)| format!("{count:>11} {kind}")));
    lines.extend(report.notes.iter().map(|note| format!("remark      {note}")));
    lines.extend(report.problems.iter().map(|problem| format!("PROBLEM     {problem}")));
    let omitted = report.problem_count - report.problems.len() as u64;
    if omitted > 0 {
        lines.push(format!("            and {omitted} more"));
    }
    if report.problem_count == 0 {
        lines.push("All is well.".to_owned());
    } else {
        lines.extend(remedies(report));
    }
    lines.join("\n") + "\n"
}

fn remedies(report: &CheckReport) -> impl Iterator<Item = String> {
    let files: Vec<&str> = report.corrupt_files.iter().map(String::as_str).collect();
    let corrupt_files = (!files.is_empty()).then(|| {
        format!(
            "Damaged: {}. If a backup holds a file of the same name and size, put it back, and nothing is lost: these files never \
             change. Else:",
            files.join(", ")
        )
    });
    let summary = format!(
        "{} problems. The server starts with this data, serves what it can read, and never a row that fails its check.",
        report.problem_count
    );
    let advice =
        format!("Keep a copy of the folder and check the disk. {DATA_LOSS_REMEDY}, or go on without what is damaged.");
    [Some(summary), corrupt_files, Some(advice)].into_iter().flatten()
}
