//! The `wukongim backup`, `restore` and `verify` commands. This module parses their options and prints their results.
//! The `wukong-backup` crate does the work.

use super::hooks::{format_api_error, format_table};
use indicatif::HumanBytes;
use serde_json::json;
use std::io::Write;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::ExitCode;
use wukong_backup as backup;
use wukong_backup::{Manifest, Repository, ServerClient};
use wukong_client::blocking::Api;

/// Back up a running server or cluster to a directory or an S3 bucket
///
///   wukongim backup /mnt/backups --keep 7
///   wukongim backup s3://bucket/chat --http 10.0.0.2:5001
///   wukongim backup list /mnt/backups
///
/// A backup contains everything that was acknowledged before it started. Backups are incremental:
/// data that is already in the repository is not copied again.
///
/// For S3, set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION. For a provider other than
/// Amazon, also set AWS_ENDPOINT_URL.
///
/// Exit codes: 0 success, 1 failure, 2 invalid options.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment, args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct BackupArgs {
    #[command(subcommand)]
    action: Option<Action>,

    /// Backup repository: a directory or s3://BUCKET/PREFIX
    #[arg(required = true)]
    repository: Option<String>,

    /// After the backup, delete all but the newest N backups
    #[arg(long, value_name = "N")]
    keep: Option<NonZeroUsize>,

    /// Copy all data, including data that is already in the repository
    #[arg(long)]
    full: bool,

    /// HTTP API address of any node
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:5001")]
    http: String,

    /// Manager token, if the HTTP API requires one
    #[arg(long, value_name = "TOKEN", env = "WK_MANAGERTOKEN", hide_env_values = true)]
    manager_token: Option<String>,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum Action {
    /// List the backups in a repository
    List {
        /// Backup repository: a directory or s3://BUCKET/PREFIX
        repository: String,
    },
    /// Delete old backups and the data that no other backup uses
    Prune {
        /// Backup repository: a directory or s3://BUCKET/PREFIX
        repository: String,
        /// Number of newest backups to keep
        #[arg(long, value_name = "N")]
        keep: NonZeroUsize,
        /// Skip the check that the newest backup is valid and from the same server as the old ones
        #[arg(long)]
        force: bool,
    },
}

#[derive(Clone, Debug, clap::Args)]
struct BackupSelector {
    /// Backup repository: a directory or s3://BUCKET/PREFIX
    repository: String,

    /// Name or number of the backup, as shown by `wukongim backup list` [default: the newest]
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,
}

impl BackupSelector {
    fn open(&self) -> Result<(Manifest, Repository), String> {
        let repository = Repository::open(&self.repository)?;
        Ok((repository.find(self.backup.as_deref())?, repository))
    }
}

/// Create a data directory from a backup
///
///   wukongim restore /mnt/backups --data-dir ./restored
///   wukongim run --data-dir ./restored
///
/// To restore a cluster of any size, restore the same backup for every node and start the nodes as a
/// new cluster. To resume an interrupted restore, run the command again.
///
/// Exit codes: 0 success, 1 failure, 2 invalid options.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct RestoreArgs {
    #[command(flatten)]
    selector: BackupSelector,

    /// Target directory; must be empty or not exist
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

/// Read a whole backup and check its integrity
///
///   wukongim verify /mnt/backups
///   wukongim verify /mnt/backups --data-dir ./restored
///
/// Exit codes: 0 valid, 1 problems found or the check could not run, 2 invalid options.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct VerifyArgs {
    #[command(flatten)]
    selector: BackupSelector,

    /// Also compare the backup with this restored directory, before any server is started on it
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

fn print_line(line: &str) {
    // Ignore errors: the reader may have closed the pipe.
    let _ = writeln!(std::io::stdout(), "{line}");
}

fn describe_backup(manifest: &Manifest) -> String {
    let plural = if manifest.messages == 1 { "" } else { "s" };
    format!("Backup {} ({} message{plural}, {})", manifest.name, manifest.messages, HumanBytes(manifest.bytes))
}

/// Prints the error, if any, and returns the matching exit code.
pub fn exit_code(result: Result<(), String>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    let _ = writeln!(std::io::stderr(), "wukongim: {error}{}", if error.ends_with(['.', '?']) { "" } else { "." });
    ExitCode::FAILURE
}

/// Runs `wukongim backup` or one of its subcommands.
pub fn backup(args: &BackupArgs) -> Result<(), String> {
    let repository = match &args.action {
        Some(Action::List { repository }) => return list(&Repository::open(repository)?),
        Some(Action::Prune { repository, keep, force }) => return prune(&Repository::open(repository)?, *keep, *force),
        None => Repository::open(args.repository.as_deref().unwrap_or_default())?,
    };
    let api = Api::new(&args.http).with_manager_token(args.manager_token.as_deref().unwrap_or_default());
    let server = ServerClient { api, format_error: &|error| format_api_error(error, &args.http) };
    let (manifest, written) = backup::create_backup(&server, &repository, args.full)?;
    print_line(&format!("{} created; {} written.", describe_backup(&manifest), HumanBytes(written)));
    args.keep.map_or(Ok(()), |keep| prune(&repository, keep, false))
}

fn list(repository: &Repository) -> Result<(), String> {
    let row = |name: String| match repository.read_manifest(&name) {
        Ok(Manifest { messages, bytes, version, .. }) => {
            let size = HumanBytes(bytes).to_string();
            json!({"name": name, "messages": messages, "size": size, "version": version, "error": ""})
        }
        Err(error) => json!({"name": name, "messages": "", "size": "", "version": "", "error": error}),
    };
    let rows = repository.backup_names()?.into_iter().map(row).collect();
    print_line(
        format_table(&rows, "name messages size version error").as_deref().unwrap_or("The repository has no backups."),
    );
    Ok(())
}

fn prune(repository: &Repository, keep: NonZeroUsize, force: bool) -> Result<(), String> {
    let (backups, bytes) = repository
        .prune(keep, |newest, old| if force { Ok(()) } else { backup::check_safe_to_prune(repository, newest, old) })?;
    print_line(&format!("Pruned {backups} backup(s) and freed {}.", HumanBytes(bytes)));
    Ok(())
}

/// Runs `wukongim restore`.
pub fn restore(args: &RestoreArgs) -> Result<(), String> {
    let (manifest, repository) = args.selector.open()?;
    if let slots @ 1.. = backup::restore(&repository, &manifest, &args.data_dir)? {
        print_line(&format!("Resumed an interrupted restore; {slots} slot(s) were already restored."));
    }
    let dir = args.data_dir.display();
    print_line(&format!(
        "{} restored. Start a node with --data-dir {dir}, standalone or in a new cluster.",
        describe_backup(&manifest)
    ));
    Ok(())
}

/// Runs `wukongim verify`.
pub fn verify(args: &VerifyArgs) -> Result<(), String> {
    let (manifest, repository) = args.selector.open()?;
    let problems = backup::verify(&repository, &manifest, args.data_dir.as_deref())?;
    if !problems.is_empty() {
        return Err(format!("verification of backup {} failed:\n  {}", manifest.name, problems.join(".\n  ")));
    }
    let match_note = args.data_dir.as_ref().map(|dir| format!(", and {} matches it", dir.display()));
    print_line(&format!("{} is valid{}.", describe_backup(&manifest), match_note.unwrap_or_default()));
    Ok(())
}
