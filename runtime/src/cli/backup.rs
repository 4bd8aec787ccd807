//! The `wukongim backup`, `restore` and `verify` commands. This module parses their options and prints their results.
//! The `wukong-backup` crate does the work.

use super::api_client::{format_api_error, format_table};
use super::{banner, print_line};
use anyhow::{Result, anyhow, bail};
use indicatif::HumanBytes;
use serde_json::json;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use wukong_backup as backup;
use wukong_backup::{AcceptedLoss, Identities, Manifest, Recipients, Repository, Reuse, ServerClient};
use wukong_client::blocking::Api;

/// The exit code of a salvage restore that succeeded but has lost data.
const EXIT_DATA_LOST: u8 = 3;
/// Maximum number of problems that a failed verification prints.
const LISTED_PROBLEMS_MAX: usize = 100;

/// Back up a server or cluster to a directory or an S3 bucket
///
///   wukongim backup /mnt/backups --keep 7
///   wukongim backup s3://bucket/chat --http 10.0.0.2:5001
///   wukongim backup /mnt/encrypted --recipient age1...
///   wukongim backup list /mnt/backups
///
/// A backup contains everything that was acknowledged before it started. Backups are incremental:
/// data that is already in the repository is not copied again.
///
/// If a cluster has lost a majority of its nodes, stop the others and back up their data directories.
/// The command reports what may be missing. Then restore the backup as a new cluster:
///
///   wukongim backup /mnt/backups --data-dir /var/lib/wukongim --accept-loss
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

    /// Read back only a part of the reused files of a large repository; a corrupt one may go unnoticed for 32 backups
    #[arg(long, conflicts_with = "full")]
    sample: bool,

    /// Encrypt the backup to this age public key; repeat the option for several keys
    #[arg(long = "recipient", value_name = "KEY", env = "WK_BACKUP_RECIPIENTS", value_delimiter = ',')]
    recipients: Vec<String>,

    #[command(flatten)]
    store: StoreOptions,

    /// Back up this data directory of a stopped node instead of a running server; repeat the option for several nodes
    #[arg(long = "data-dir", value_name = "DIR", conflicts_with_all = ["http", "keep"])]
    data_dirs: Vec<PathBuf>,

    /// Create the backup even if the data directories may lack acknowledged data. A slot of which they have no replica
    /// is taken from the repository's last backup
    #[arg(long, requires = "data_dirs", conflicts_with_all = ["http", "keep"])]
    accept_loss: bool,

    /// With --accept-loss, leave a slot empty if neither the data directories nor the repository have it
    #[arg(long, requires = "accept_loss")]
    allow_empty_slots: bool,

    /// With --accept-loss, the file with the age secret key of the last backup, if slots are taken from it
    #[arg(long, value_name = "FILE", requires = "accept_loss")]
    identity: Option<PathBuf>,

    /// HTTP API address of any node
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:5001")]
    http: String,

    /// Manager token, if the HTTP API requires one
    #[arg(long, value_name = "TOKEN", env = "WK_MANAGERTOKEN", hide_env_values = true)]
    manager_token: Option<String>,
}

#[derive(Clone, Debug, clap::Args)]
struct StoreOptions {
    /// Time for which a failing S3 request is retried
    #[arg(long, value_name = "SECONDS", default_value_t = 120, value_parser = clap::value_parser!(u64).range(..=3_600))]
    retry_timeout: u64,
}

impl StoreOptions {
    fn open(&self, location: &str, identities: Option<Identities>) -> Result<Repository> {
        Ok(Repository::open(location, Duration::from_secs(self.retry_timeout), identities)?)
    }

    fn open_existing(&self, location: &str, identities: Option<Identities>) -> Result<Repository> {
        Ok(Repository::open_existing(location, Duration::from_secs(self.retry_timeout), identities)?)
    }
}

#[derive(Clone, Debug, clap::Subcommand)]
enum Action {
    /// List the backups in a repository
    List {
        /// Backup repository: a directory or s3://BUCKET/PREFIX
        repository: String,
        #[command(flatten)]
        store: StoreOptions,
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
        #[command(flatten)]
        store: StoreOptions,
    },
}

#[derive(Clone, Debug, clap::Args)]
struct BackupSelector {
    /// Backup repository: a directory or s3://BUCKET/PREFIX
    repository: String,

    /// Name or number of the backup, as shown by `wukongim backup list` [default: the newest]
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,

    /// File with the age secret key of an encrypted backup
    #[arg(long, value_name = "FILE", env = "WK_BACKUP_IDENTITY")]
    identity: Option<PathBuf>,

    #[command(flatten)]
    store: StoreOptions,
}

impl BackupSelector {
    fn open(&self) -> Result<(Manifest, Repository)> {
        let identities = self.identity.as_deref().map(Identities::read).transpose()?;
        let repository = self.store.open_existing(&self.repository, identities)?;
        let name = repository.find(self.backup.as_deref())?;
        let manifest = repository.try_read_manifest(&name)?.ok_or_else(|| {
            let error = format!("{}/backups/{name} is corrupt", self.repository.trim_end_matches('/'));
            anyhow!(diagnose(&repository, &error))
        })?;
        repository.check_identity(&manifest)?;
        Ok((manifest, repository))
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
/// Exit codes: 0 success, 1 failure, 2 invalid options, 3 restored with --salvage, but data is lost.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct RestoreArgs {
    #[command(flatten)]
    selector: BackupSelector,

    /// Target directory; must be empty or not exist [default: the configured data directory]
    #[arg(long, value_name = "DIR", default_value = "./wukongim-data", hide_default_value = true)]
    data_dir: PathBuf,

    /// Skip missing and corrupt files, restore the rest, and list the lost data
    #[arg(long)]
    salvage: bool,

    /// Number of seqs that each channel skips, so that clients that saw messages after the backup still get new ones.
    /// Use the same value for all nodes, and 0 only if nothing was sent after the backup [default: estimated for each
    /// channel from its message rate and the age of the backup]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..=backup::SEQ_SKIP_MAX))]
    seq_skip: Option<u64>,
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

fn describe_backup(manifest: &Manifest) -> String {
    let plural = if manifest.messages == 1 { "" } else { "s" };
    let size = HumanBytes(manifest.bytes);
    let encrypted = if manifest.is_encrypted() { ", encrypted" } else { "" };
    let incomplete = if manifest.is_incomplete { ", incomplete" } else { "" };
    format!("Backup {} ({} message{plural}, {size}{encrypted}{incomplete})", manifest.name, manifest.messages)
}

/// Prints the error, if any, and returns the matching exit code.
pub fn exit_code(result: Result<()>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    print_error(&error.to_string());
    ExitCode::FAILURE
}

fn print_error(error: &str) {
    super::print_error(&format!("{error}{}", if error.ends_with(['.', '?']) { "" } else { "." }));
}

/// Prints `error`, which is about missing or corrupt files, and returns a message that names the affected and the
/// intact backups. The error is printed first, because the check of all backups can take a long time.
fn diagnose(repository: &Repository, error: &str) -> String {
    print_error(error);
    backup::diagnose(repository).unwrap_or_else(|reason| format!("cannot check the other backups: {reason}"))
}

/// Runs `wukongim backup` or one of its subcommands.
pub fn backup(args: &BackupArgs) -> Result<()> {
    let repository = match &args.action {
        Some(Action::List { repository, store }) => return list(&store.open_existing(repository, None)?),
        Some(Action::Prune { repository, keep, force, store }) => {
            return prune(&store.open_existing(repository, None)?, *keep, *force);
        }
        None => {
            let identities = args.identity.as_deref().map(Identities::read).transpose()?;
            args.store.open(args.repository.as_deref().unwrap_or_default(), identities)?
        }
    };
    let recipients = Recipients::parse(&args.recipients)?;
    let reuse = match (args.full, args.sample) {
        (true, _) => Reuse::Never,
        (_, true) => Reuse::Sampled,
        _ => Reuse::Checked,
    };
    let (manifest, written) = if args.data_dirs.is_empty() {
        let api = Api::new(&args.http).with_manager_token(args.manager_token.as_deref().unwrap_or_default());
        let server = ServerClient { api, format_error: &|error| format_api_error(error, &args.http) };
        backup::create_backup(&server, &repository, reuse, recipients)?
    } else {
        // The database of each directory may use a quarter of the limit.
        banner::raise_open_files_limit();
        let accepted = match (args.accept_loss, args.allow_empty_slots) {
            (false, _) => AcceptedLoss::Nothing,
            (true, false) => AcceptedLoss::RecentData,
            (true, true) => AcceptedLoss::WholeSlots,
        };
        let (manifest, written, report) =
            backup::create_backup_from_dirs(&args.data_dirs, accepted, &repository, reuse, recipients)?;
        print_line(&report.to_text());
        (manifest, written)
    };
    print_line(&format!("{} created; {} written.", describe_backup(&manifest), HumanBytes(written)));
    args.keep.map_or(Ok(()), |keep| prune(&repository, keep, false))
}

fn list(repository: &Repository) -> Result<()> {
    let row = |name: String| match repository.read_manifest(&name) {
        Ok(Manifest { messages, bytes, version, is_incomplete, .. }) => {
            let size = HumanBytes(bytes).to_string();
            let error = if is_incomplete { "incomplete" } else { "" };
            json!([name, messages, size, version, error])
        }
        Err(error) => json!([name, "", "", "", error.to_string()]),
    };
    let rows = repository.backup_names()?.into_iter().map(row);
    print_line(
        format_table(rows, "name messages size version error").as_deref().unwrap_or("The repository has no backups."),
    );
    Ok(())
}

fn prune(repository: &Repository, keep: NonZeroUsize, force: bool) -> Result<()> {
    let (backups, bytes) = repository
        .prune(keep, |newest, old| if force { Ok(()) } else { backup::check_safe_to_prune(repository, newest, old) })?;
    print_line(&format!("Pruned {backups} backup(s) and freed {}.", HumanBytes(bytes)));
    Ok(())
}

/// Runs `wukongim restore`.
pub fn restore(args: &RestoreArgs) -> ExitCode {
    try_restore(args).unwrap_or_else(|error| exit_code(Err(error)))
}

fn try_restore(args: &RestoreArgs) -> Result<ExitCode> {
    let (mut manifest, repository) = args.selector.open()?;
    let mut loss = None;
    if args.salvage {
        let (salvaged, report) = backup::salvage(&repository, &manifest, &args.data_dir)?;
        manifest = salvaged;
        loss = Some(report).filter(backup::LossReport::has_loss);
        // Print the losses before the restore, so that no directory can be complete without them having been reported.
        loss.iter().for_each(|loss| print_line(&loss.to_text()));
    }
    let skipped_slots = backup::restore(&repository, &manifest, &args.data_dir, args.seq_skip).map_err(|error| {
        if args.salvage || repository.faults().is_empty() {
            return error.into();
        }
        let advice = format!("Empty {} before you restore another backup", args.data_dir.display());
        anyhow!("{}\n{advice}", diagnose(&repository, &error.to_string()))
    })?;
    if skipped_slots > 0 {
        print_line(&format!("Resumed an interrupted restore; {skipped_slots} slot(s) were already restored."));
    }
    if let faults @ [first, ..] = &repository.faults()[..] {
        let advice = repository.request_repair();
        print_line(&format!("Skipped {} missing or corrupt file(s); {first}. {advice}", faults.len()));
    }
    print_line("A backup contains no configuration. Set options such as --token-auth and the webhooks again.");
    let backup = describe_backup(&manifest);
    let dir = args.data_dir.display();
    let next_step = format!("Start a node with --data-dir {dir}, standalone or in a new cluster.");
    let Some(loss) = loss else {
        print_line(&format!("{backup} restored. {next_step}"));
        return Ok(ExitCode::SUCCESS);
    };
    let report = loss.write(&args.data_dir)?;
    print_line(&format!("{backup} restored WITH DATA LOSS; see {}. {next_step}", report.display()));
    Ok(ExitCode::from(EXIT_DATA_LOST))
}

/// Runs `wukongim verify`.
pub fn verify(args: &VerifyArgs) -> Result<()> {
    let (manifest, repository) = args.selector.open()?;
    let problems = backup::verify(&repository, &manifest, args.data_dir.as_deref())?;
    if !problems.is_empty() {
        let count = problems.len();
        let listed = problems[..problems.len().min(LISTED_PROBLEMS_MAX)].join(".\n  ");
        let error = format!("verification of backup {} failed with {count} problem(s):\n  {listed}", manifest.name);
        bail!(if repository.faults().is_empty() { error } else { diagnose(&repository, &error) });
    }
    let match_note = args.data_dir.as_ref().map(|dir| format!(", and {} matches it", dir.display()));
    print_line(&format!("{} is valid{}.", describe_backup(&manifest), match_note.unwrap_or_default()));
    Ok(())
}
