//! The `wukongim init` command, with which the operator confirms that a node is a cluster on its own.

use super::layers::SettingsArgs;
use anyhow::{Result, bail};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use wukong_storage::{DataDir, InitOutcome, OpenError};

/// Maximum time to wait until a server that has just started asks for the confirmation.
const REQUEST_WAIT: Duration = Duration::from_secs(5);
/// Interval between attempts during [`REQUEST_WAIT`].
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Create a new cluster from one node, or confirm the new address of such a node
///
/// A node that has the cluster secret and names no peers waits for this command if its data directory
/// belongs to no cluster, or if its address has changed. Run it on the node's host or in its container.
/// The node then continues. The confirmation is valid for one start.
///
/// The command also lets a stopped node create a cluster at its next start. The data directory may be
/// empty, restored from a backup, or that of a standalone node. Run it on one host, as the server's user.
///
/// Do not add this command to a service or a start script. A host that has lost its disk must join its
/// cluster again instead. The procedures are in docs/operations/runbook.md.
///
/// Exit codes: 0 success, 1 failure, 2 invalid options.
#[derive(clap::Args)]
#[command(verbatim_doc_comment, mut_args = hide_unused)]
pub struct Args {
    // The settings that determine the data directory.
    #[command(flatten)]
    pub settings: SettingsArgs,
}

/// Hides the flags that `init` does not use. They are still accepted, so that the flags of `run` can be reused.
fn hide_unused(arg: clap::Arg) -> clap::Arg {
    let is_shown = ["config", "data_dir"].contains(&arg.get_id().as_str());
    arg.hide(!is_shown).help_heading(None)
}

/// Confirms the start of the node in `data_dir`.
pub fn run(data_dir: &Path) -> Result<ExitCode> {
    let dir = data_dir.display();
    let started_at = Instant::now();
    let outcome = loop {
        match DataDir::request_init(data_dir) {
            Err(OpenError::Locked { .. }) if started_at.elapsed() < REQUEST_WAIT => std::thread::sleep(POLL_INTERVAL),
            Err(OpenError::Locked { .. }) => bail!(
                "the server in {dir} is running and does not wait for a confirmation; see its /readyz. To create a \
                 cluster from a standalone node, or from one that names peers, stop it first."
            ),
            result => break result?,
        }
    };
    super::print_line(&match outcome {
        InitOutcome::Confirmed => format!("Confirmed. The node in {dir} continues now, or at its next start."),
        InitOutcome::Scheduled => format!("The node in {dir} creates a new cluster at its next start."),
        InitOutcome::AlreadyMember => bail!(
            "the data directory {dir} already belongs to a cluster. Start the node without `wukongim init`. It says \
             so if it needs a confirmation."
        ),
    });
    Ok(ExitCode::SUCCESS)
}
