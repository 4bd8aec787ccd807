//! `wukongim check-data`: whether what is on disk is whole.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use wukong_storage::{LOST, Report, check_data};

const PROGRESS_EVERY: Duration = Duration::from_secs(2);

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
    let begin = Instant::now();
    let mut told = begin;
    let mut progress = |at: wukong_storage::Progress| {
        if told.elapsed() >= PROGRESS_EVERY {
            told = Instant::now();
            eprintln!("slot {}, {} rows read, {} s", at.slot, at.rows, begin.elapsed().as_secs());
        }
    };
    match check_data(&args.dir, &mut progress) {
        Ok((id, report)) => {
            let text = format!("data        {} (node {}, store {:032x})\n", args.dir.display(), id.node, id.store.0);
            // Whoever has read enough of it may be gone.
            let _ = std::io::stdout().write_all((text + &shown(&report)).as_bytes());
            if report.problem_count == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(e) => {
            eprintln!("wukongim: {e}");
            ExitCode::FAILURE
        }
    }
}

fn shown(report: &Report) -> String {
    let mut lines = vec![format!("slots       {}", report.slots)];
    lines.extend(report.rows.iter().map(|(what, count)| format!("{count:>11} {what}")));
    lines.extend(report.remarks.iter().map(|remark| format!("remark      {remark}")));
    lines.extend(report.problems.iter().map(|problem| format!("PROBLEM     {problem}")));
    let more = report.problem_count - report.problems.len() as u64;
    if more > 0 {
        lines.push(format!("            and {more} more"));
    }
    if report.problem_count == 0 {
        lines.push("All is well.".to_owned());
    } else {
        lines.extend(remedies(report));
    }
    lines.join("\n") + "\n"
}

fn remedies(report: &Report) -> impl Iterator<Item = String> {
    let files: Vec<&str> = report.files.iter().map(String::as_str).collect();
    let damaged = (!files.is_empty()).then(|| {
        format!(
            "Damaged: {}. If a backup holds a file of the same name and size, put it back, and nothing is lost: these files never \
             change. Else:",
            files.join(", ")
        )
    });
    let first = format!(
        "{} problems. The server starts with this data, serves what it can read, and never a row that fails its check.",
        report.problem_count
    );
    let last = format!("Keep a copy of the folder and check the disk. {LOST}, or go on without what is damaged.");
    [Some(first), damaged, Some(last)].into_iter().flatten()
}
