//! The `wukongim init` command, the one-time step that lets a node create a cluster on its own.

use super::layers::SettingsArgs;
use anyhow::{Result, ensure};
use std::path::Path;
use std::process::ExitCode;
use wukong_storage::DataDir;

/// Let a stopped node create a new cluster at its next start
///
/// Run this once, on one host, as the server's user. The data directory may be empty, restored from
/// a backup, or that of a standalone node. Then start the node with the cluster secret, and with --join
/// and the addresses of the other nodes, or with --nodes 1 if there are none yet.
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

/// Records in `data_dir` that its node creates a cluster.
pub fn run(data_dir: &Path) -> Result<ExitCode> {
    let dir = data_dir.display();
    ensure!(
        DataDir::request_init(data_dir)?,
        "the data directory {dir} already belongs to a cluster. Start the node without `wukongim init`."
    );
    super::print_line(&format!("The node in {dir} creates a new cluster at its next start."));
    Ok(ExitCode::SUCCESS)
}
