//! `wukongim backup`, `restore` and `verify`.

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

/// Copies a running server or cluster to a folder or a bucket
///
///   wukongim backup /mnt/backups --keep 7
///   wukongim backup s3://bucket/chat --http 10.0.0.2:5001
///   wukongim backup list /mnt/backups
///
/// The backup has everything that was acknowledged before it began. Only what the repository lacks is copied.
/// A bucket needs AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION; one that is not Amazon's also AWS_ENDPOINT_URL.
/// Exit codes: 0 done, 1 failed, 2 wrong options.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment, args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct BackupArgs {
    #[command(subcommand)]
    action: Option<Action>,

    /// A folder, or s3://BUCKET/PREFIX
    #[arg(required = true)]
    repository: Option<String>,

    /// Afterwards remove all but the newest N backups
    #[arg(long, value_name = "N")]
    keep: Option<NonZeroUsize>,

    /// Copy everything, also what the repository holds already
    #[arg(long)]
    full: bool,

    /// The HTTP API of any node
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:5001")]
    http: String,

    /// The manager token, where the HTTP API asks for one
    #[arg(long, value_name = "TOKEN", env = "WK_MANAGERTOKEN", hide_env_values = true)]
    manager_token: Option<String>,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum Action {
    /// Shows the backups of a repository
    List {
        /// A folder, or s3://BUCKET/PREFIX
        repository: String,
    },
    /// Removes old backups, with all data that only they hold
    Prune {
        /// A folder, or s3://BUCKET/PREFIX
        repository: String,
        /// How many of the newest stay
        #[arg(long, value_name = "N")]
        keep: NonZeroUsize,
        /// Do not check first that the newest backup is whole, and of the same server as those that go
        #[arg(long)]
        force: bool,
    },
}

#[derive(Clone, Debug, clap::Args)]
struct BackupSelector {
    /// A folder, or s3://BUCKET/PREFIX
    repository: String,

    /// Its name or number, as `wukongim backup list` shows it [default: the newest]
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,
}

impl BackupSelector {
    fn open(&self) -> Result<(Manifest, Repository), String> {
        let repository = Repository::open(&self.repository)?;
        Ok((repository.find(self.backup.as_deref())?, repository))
    }
}

/// Makes a new data directory from a backup
///
///   wukongim restore /mnt/backups --data-dir ./restored
///   wukongim run --data-dir ./restored
///
/// For a cluster of any size, restore the same backup for every node, and start them as a new cluster.
/// A restore that was interrupted goes on when it is run again.
/// Exit codes: 0 done, 1 failed, 2 wrong options.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct RestoreArgs {
    #[command(flatten)]
    selector: BackupSelector,

    /// A directory that is empty or not there
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

/// Reads all of a backup and checks that it is whole
///
///   wukongim verify /mnt/backups
///   wukongim verify /mnt/backups --data-dir ./restored
///
/// Exit codes: 0 all is well, 1 something is wrong, or it could not be checked, 2 wrong options.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct VerifyArgs {
    #[command(flatten)]
    selector: BackupSelector,

    /// Also check that this restored directory, which has not served yet, is equal to it
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

fn print_line(line: &str) {
    // Whoever has read enough of it may be gone.
    let _ = writeln!(std::io::stdout(), "{line}");
}

fn describe_backup(manifest: &Manifest) -> String {
    let plural = if manifest.messages == 1 { "" } else { "s" };
    format!("Backup {} ({} message{plural}, {})", manifest.name, manifest.messages, HumanBytes(manifest.bytes))
}

pub fn exit_code(result: Result<(), String>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    let _ = writeln!(std::io::stderr(), "wukongim: {error}{}", if error.ends_with(['.', '?']) { "" } else { "." });
    ExitCode::FAILURE
}

pub fn backup(args: &BackupArgs) -> Result<(), String> {
    let repository = match &args.action {
        Some(Action::List { repository }) => return list(&Repository::open(repository)?),
        Some(Action::Prune { repository, keep, force }) => return prune(&Repository::open(repository)?, *keep, *force),
        None => Repository::open(args.repository.as_deref().unwrap_or_default())?,
    };
    let api = Api::new(&args.http).with_manager_token(args.manager_token.as_deref().unwrap_or_default());
    let server = ServerClient { api, format_error: &|error| format_api_error(error, &args.http) };
    let (manifest, written) = backup::create_backup(&server, &repository, args.full)?;
    print_line(&format!("{} is taken; {} had to be written.", describe_backup(&manifest), HumanBytes(written)));
    args.keep.map_or(Ok(()), |keep| prune(&repository, keep, false))
}

fn list(repository: &Repository) -> Result<(), String> {
    let row = |name: String| match repository.read_manifest(&name) {
        Ok(Manifest { messages, bytes, version, .. }) => {
            json!({"name": name, "messages": messages, "size": HumanBytes(bytes).to_string(), "version": version, "error": ""})
        }
        Err(error) => json!({"name": name, "messages": "", "size": "", "version": "", "error": error}),
    };
    let rows = repository.backup_names()?.into_iter().map(row).collect();
    print_line(format_table(&rows, "name messages size version error").as_deref().unwrap_or("There is no backup."));
    Ok(())
}

fn prune(repository: &Repository, keep: NonZeroUsize, force: bool) -> Result<(), String> {
    let (backups, bytes) = repository
        .prune(keep, |newest, old| if force { Ok(()) } else { backup::check_safe_to_prune(repository, newest, old) })?;
    print_line(&format!("Pruning removed {backups} of the backups and freed {}.", HumanBytes(bytes)));
    Ok(())
}

pub fn restore(args: &RestoreArgs) -> Result<(), String> {
    let (manifest, repository) = args.selector.open()?;
    if let slots @ 1.. = backup::restore(&repository, &manifest, &args.data_dir)? {
        print_line(&format!("{slots} slots were there already."));
    }
    let dir = args.data_dir.display();
    print_line(&format!(
        "{} is restored. Start a node with --data-dir {dir}, alone or in a new cluster.",
        describe_backup(&manifest)
    ));
    Ok(())
}

pub fn verify(args: &VerifyArgs) -> Result<(), String> {
    let (manifest, repository) = args.selector.open()?;
    let problems = backup::verify(&repository, &manifest, args.data_dir.as_deref())?;
    if !problems.is_empty() {
        return Err(format!("the check of backup {} failed:\n  {}", manifest.name, problems.join(".\n  ")));
    }
    let match_note = args.data_dir.as_ref().map(|dir| format!(", and {} is equal to it", dir.display()));
    print_line(&format!("{} is whole{}.", describe_backup(&manifest), match_note.unwrap_or_default()));
    Ok(())
}
