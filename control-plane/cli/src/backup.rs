//! `bulkhead backup`: configures, starts, lists and restores backups of accounts.
//!
//! The backup target is the directory or bucket that stores the backups. A drill tests a backup by restoring it into
//! another cell.

use super::{
    CliError, Connection, Output,
    account_ref::AccountRef,
    backup_selection::{self, list_stored_backups},
    operation::WaitOption,
    output::{format_time, key_value_lines, render_table},
    prompt::{Confirmation, TypedConfirmation},
    restore_report::{describe_restore, wait_and_report, watch},
};
use crate::{
    account_names::AccountNames,
    endpoints::{accounts, backups},
    limits::PROGRESS_POLL_INTERVAL,
    progress::{Progress, ProgressAmount},
    upgrade::has_backup_since,
};
use bulkhead_api::{
    AccountBackupStatus, BackupOverview, BackupRestore, BackupRestoreRequest, BackupScope, BackupTarget, RestoreKind,
    StoredBackups, periods::parse_past_time,
};
use bulkhead_hosting::protocol::standalone_cell;
use bulkhead_model::{
    AccountId, CellId,
    text::{format_bytes, format_count},
};
use bulkhead_service::env::Clock;
use clap::{Args, Subcommand};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Set the backup target and schedule.
    ///
    /// This replaces the whole configuration: options that you omit return to their defaults. The key, credentials and
    /// CA files must exist on every control plane machine. Requires an admin token.
    #[command(after_help = "Example: bulkhead backup target https://s3.example.org/backups --key-file backup.key \
        --credentials-file backup.credentials")]
    Target(TargetOptions),
    /// Make this fleet the owner of the backup target.
    ///
    /// The fleet that owned the target stops writing to it. On an older copy of a server, this declares that the copy
    /// is now the real one. Requires an admin token.
    #[command(after_help = "Example: bulkhead backup take-over --yes")]
    TakeOver {
        #[command(flatten)]
        yes: TypedConfirmation,
    },
    /// Declare this a test, which never writes to the backup target.
    ///
    /// Restores still work. Replication, webhooks and scheduled deletions are paused. To undo this, run `bulkhead
    /// backup take-over`. Requires an admin token.
    #[command(after_help = "Example: bulkhead backup detach")]
    Detach,
    /// Back up accounts now and schedule regular backups.
    ///
    /// The first backup of an account is a full backup. Later backups are incremental until the next full backup is
    /// due.
    #[command(after_help = "Example: bulkhead backup start --cell c1")]
    Start {
        #[command(flatten)]
        scope: ScopeOptions,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Stop backing up accounts.
    ///
    /// Existing backups are kept. Requires an admin token.
    #[command(after_help = "Example: bulkhead backup stop team-a")]
    Stop {
        #[command(flatten)]
        scope: ScopeOptions,
    },
    /// Show the backup schedule and each account's latest backup.
    ///
    /// With an account, lists all of that account's backups instead. With --stored, lists every backup in the target.
    #[command(after_help = "Example: bulkhead backup list team-a")]
    List {
        /// Account name, email address or id.
        account: Option<AccountRef>,
        /// List the backups of all accounts, including accounts that are not in this fleet.
        #[arg(long, conflicts_with = "account")]
        stored: bool,
    },
    /// Restore accounts or objects from a backup.
    ///
    /// Restores one lost account, or all accounts of a lost cell or fleet. With --bucket, restores objects into an
    /// existing account. Requires an admin token.
    #[command(after_help = "Example: bulkhead backup restore team-a --bucket photos --key 2026/a.jpg")]
    Restore(Restore),
    /// Test that an account's latest backup can be restored.
    ///
    /// Restores the backup into another cell, verifies its checksums, reads it and then deletes the test copy. On
    /// hosts, a temporary cell is used if no other cell has room. A standalone server only reads the backup back and
    /// verifies it. Requires an admin token.
    #[command(after_help = "Example: bulkhead backup drill team-a")]
    Drill {
        /// Account name, email address or id.
        account: AccountRef,
        /// Cell for the test copy. Default: the target's --drill-cell, or the cell with the most free capacity.
        #[arg(long, value_name = "CELL")]
        to: Option<CellId>,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Cancel a running restore or drill.
    ///
    /// Objects that were already restored into an existing account are kept.
    #[command(after_help = "Example: bulkhead backup cancel team-a")]
    Cancel {
        /// Account name, email address or id.
        account: AccountRef,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Permanently delete all backups of an account.
    ///
    /// Requires an admin token.
    #[command(after_help = "Example: bulkhead backup remove 123456789012")]
    Remove {
        /// Account id, as shown by `bulkhead backup list --stored`.
        account: AccountId,
        #[command(flatten)]
        yes: TypedConfirmation,
    },
}

#[derive(Debug, Args)]
pub struct TargetOptions {
    /// Where to store backups: a directory, or a bucket URL such as `https://HOST/BUCKET/PREFIX`.
    ///
    /// If the bucket is part of the host name, use `https://BUCKET.HOST/PREFIX?style=virtual`.
    to: String,
    /// File containing the backup encryption key.
    ///
    /// The key is 64 hex digits; create one with `openssl rand -hex 32`. Keep a copy elsewhere, because backups cannot
    /// be restored without it.
    #[arg(long, value_name = "FILE")]
    key_file: String,
    /// File containing the bucket's access key id, secret key and optional session token, one per line.
    ///
    /// To use the machine's role instead, write `source = "instance"`, `"container"` or `"web-identity"` in the file.
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<String>,
    /// CA certificate of the S3 server, if the system does not already trust it.
    #[arg(long, value_name = "FILE")]
    ca_file: Option<String>,
    /// Region used to sign requests to the bucket.
    #[arg(long, value_name = "REGION", default_value = "us-east-1")]
    signing_region: String,
    /// Use compliance mode instead of governance mode if the bucket has object lock.
    #[arg(long)]
    compliance: bool,
    /// Region of the target. Only accounts that allow this region are backed up. Default: no restriction.
    #[arg(long)]
    region: Option<String>,
    /// Hours between backups of an account.
    #[arg(long, value_name = "HOURS", default_value_t = 24)]
    every_hours: u32,
    /// Days between full backups.
    #[arg(long, value_name = "DAYS", default_value_t = 30)]
    full_days: u32,
    /// Minimum number of days to keep each backup.
    #[arg(long, value_name = "DAYS", default_value_t = 30)]
    keep_days: u32,
    /// Days between automatic drills; 0 disables them.
    #[arg(long, value_name = "DAYS", default_value_t = 7)]
    drill_days: u32,
    /// Cell to run drills in. It can be a closed cell.
    #[arg(long, value_name = "CELL")]
    drill_cell: Option<CellId>,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct ScopeOptions {
    /// Account name, email address or id.
    account: Option<AccountRef>,
    /// Select all current and future accounts of this cell.
    #[arg(long)]
    cell: Option<CellId>,
    /// Select all current and future accounts.
    #[arg(long)]
    all: bool,
}

#[derive(Debug, Args)]
pub struct Restore {
    /// Account id. An account that still exists can also be specified by name or email address.
    #[arg(required_unless_present_any = ["cell", "all"])]
    account: Option<AccountRef>,
    /// Restore the accounts that were written off with this cell.
    ///
    /// In a new fleet, restores the accounts whose latest backup was taken in a cell of this name.
    #[arg(long, conflicts_with_all = ["account", "bucket"])]
    cell: Option<CellId>,
    /// Restore all accounts that are missing from the fleet, except purged accounts.
    #[arg(long, conflicts_with_all = ["account", "cell", "bucket"])]
    all: bool,
    /// Use the latest backup at or before this time, such as "2026-12-27 08:47" (UTC). Default: the latest backup.
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Cell to restore into. Default: the cell with the most free capacity in the account's regions.
    ///
    /// The cell's region is added to the account's allowed regions.
    #[arg(long, value_name = "CELL", conflicts_with = "bucket")]
    to: Option<CellId>,
    /// Skip damaged or missing backup data and restore the rest.
    #[arg(long, conflicts_with = "bucket")]
    skip_damaged: bool,
    /// Restore only the current objects of this bucket, as new versions. Other objects are not changed.
    #[arg(long)]
    bucket: Option<String>,
    /// Restore only objects whose keys start with this prefix.
    #[arg(long, requires = "bucket")]
    prefix: Option<String>,
    /// Restore only the object with this key.
    #[arg(long, requires = "bucket", conflicts_with = "prefix")]
    key: Option<String>,
    /// Write the objects to this bucket of the same account instead of the original bucket.
    #[arg(long, value_name = "BUCKET", requires = "bucket")]
    into: Option<String>,
    /// Restore legal holds and unexpired retention. This is the default.
    #[arg(long, requires = "bucket")]
    keep_locks: bool,
    /// Restore the objects without their legal holds and retention.
    #[arg(long, requires = "bucket", conflicts_with = "keep_locks")]
    drop_locks: bool,
    #[command(flatten)]
    yes: Confirmation,
    #[command(flatten)]
    wait: WaitOption,
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::Target(target) => {
                Ok(backups_output(api, api.call_with_body(backups::SET_TARGET, &target.into_backup_target()?).await?)
                    .await)
            }
            Self::TakeOver { yes } => {
                let warning =
                    "This fleet will own the backup target. The previous owner will no longer be able to write to it.";
                let newer_backup_warnings = backup_selection::newer_backup_warnings(api).await;
                let newer_backup_warnings = newer_backup_warnings
                    .unwrap_or_else(|error| format!("Could not check for newer backups: {error}\n"));
                yes.confirm(&format!("{newer_backup_warnings}{warning}"), "take-over")?;

                let overview = api.call(backups::TAKE_OVER_TARGET).await?;
                let message = "This fleet now owns the target. Start backups with `bulkhead backup start --all`. \
                               `bulkhead health` lists any accounts whose paused rules need a review.\n";
                Ok(Output::new(newer_backup_warnings + message, &overview))
            }
            Self::Detach => {
                let message = "Detached from the backup target. Nothing is backed up until you run `bulkhead backup \
                               take-over`.\n";
                Ok(Output::new(message.to_owned(), &api.call(backups::DETACH).await?))
            }
            Self::Start { scope, wait } => start(api, &scope.resolve(api).await?, wait).await,
            Self::Stop { scope } => {
                Ok(backups_output(api, api.call_with_body(backups::STOP, &scope.resolve(api).await?).await?).await)
            }
            Self::List { account: None, stored: false } => {
                Ok(backups_output(api, api.call(backups::OVERVIEW).await?).await)
            }
            Self::List { account, .. } => {
                let stored_backups = match account {
                    Some(account) => vec![api.call(backups::LIST_STORED_FOR_ACCOUNT.with_ids(&account)).await?],
                    None => list_stored_backups(api).await?,
                };
                Ok(Output::formatted(stored_backups_text, &stored_backups))
            }
            Self::Restore(restore) => restore.run(api).await,
            Self::Drill { account, to, wait } => {
                let restore = start_drill(api, &account, to).await?;
                wait_and_report(api, vec![restore], String::new(), wait).await
            }
            Self::Cancel { account, wait } => cancel(api, &account, wait).await,
            Self::Remove { account, yes } => {
                let name = api.account_names([account]).await.label_for(account);
                if yes.will_warn() {
                    let amount = crate::deleted_amount::of_backups(api, account).await;
                    let warning = format!("This permanently deletes all backups of account {name}. {amount}");
                    yes.confirm(&warning, &account.to_string())?;
                }
                api.call(backups::DELETE_ACCOUNT_BACKUPS.with_ids(&account)).await?;
                Ok(Output::message(format!("Deleted all backups of account {name}.")))
            }
        }
    }
}

async fn backups_output(api: &Connection, overview: BackupOverview) -> Output {
    let mut ids: Vec<_> = overview.accounts.iter().map(|backup| backup.account_id).collect();
    ids.extend(overview.last_successful_drill.as_ref().map(|drill| drill.account_id));
    let names = api.account_names(ids).await;
    Output::new(format_backup_overview(&overview, &names), &overview)
}

/// Returns the URL of a backup target, or `None` if `location` is a directory. `http://` is assumed for a localhost
/// address without a scheme.
fn target_url(location: &str) -> Option<String> {
    if location.starts_with("localhost:") || location.starts_with("127.0.0.1:") {
        return Some(format!("http://{location}"));
    }
    location.contains("://").then(|| location.to_owned())
}

impl TargetOptions {
    fn into_backup_target(self) -> Result<BackupTarget, CliError> {
        let to_absolute_path = |file: String| match std::path::absolute(Path::new(&file)) {
            Ok(path) => Ok(path.to_string_lossy().into_owned()),
            Err(error) => Err(CliError::Failed(format!("invalid path {file:?}: {error}"))),
        };

        Ok(BackupTarget {
            location: target_url(&self.to).map_or_else(|| to_absolute_path(self.to), Ok)?,
            key_file: to_absolute_path(self.key_file)?,
            credentials_file: self.credentials_file.map(to_absolute_path).transpose()?,
            ca_file: self.ca_file.map(to_absolute_path).transpose()?,
            signing_region: self.signing_region,
            region: self.region,
            use_compliance_mode: self.compliance,
            interval_hours: self.every_hours,
            full_interval_days: self.full_days,
            keep_days: self.keep_days,
            drill_interval_days: self.drill_days,
            drill_cell: self.drill_cell,
        })
    }
}

impl ScopeOptions {
    async fn resolve(self, api: &Connection) -> Result<BackupScope, CliError> {
        Ok(match (self.account, self.cell) {
            (Some(account), _) => BackupScope::Account(api.call(accounts::SHOW.with_ids(&account)).await?.account_id),
            (None, Some(cell)) => BackupScope::Cell(cell),
            (None, None) => BackupScope::All,
        })
    }
}

/// Starts backups and waits until each one has failed or includes all changes made before the command.
async fn start(api: &Connection, scope: &BackupScope, wait: WaitOption) -> Result<Output, CliError> {
    let clock = Clock::system();
    let mut overview: BackupOverview = api.call_with_body(backups::START, scope).await?;
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let due_time_by_account: BTreeMap<_, _> =
        overview.accounts.iter().map(|backup| (backup.account_id, backup.due_at)).collect();
    let own_requests = overview.requests.clone();

    let count_running = |overview: &BackupOverview| {
        let is_done = |backup: &AccountBackupStatus| {
            let account = &backup.account_id;
            match own_requests.get(account) {
                Some(own) => overview.requests.get(account).is_some_and(|requests| requests.completed >= own.latest),
                None => due_time_by_account.get(account).is_some_and(|due_at| has_backup_since(backup, *due_at)),
            }
        };
        overview.accounts.iter().filter(|backup| backup.last_error.is_none() && !is_done(backup)).count() as u64
    };

    let mut progress = Progress::start();
    let total = due_time_by_account.len() as u64;
    while count_running(&overview) > 0 && clock.now() < deadline {
        let progress_amount = match overview.accounts.as_slice() {
            [backup] => fetch_progress(api, backup.account_id).await,
            _ => ProgressAmount::Accounts { done: total.saturating_sub(count_running(&overview)), total },
        };

        progress.update("Backing up", progress_amount);
        tokio::time::sleep(PROGRESS_POLL_INTERVAL).await;
        overview = api.call(backups::OVERVIEW).await?;
        overview.accounts.retain(|backup| due_time_by_account.contains_key(&backup.account_id));
    }

    drop(progress);
    let ids: Vec<_> = due_time_by_account.keys().copied().collect();
    let names = api.account_names(ids.clone()).await;
    let listed_accounts: BTreeSet<_> = overview.accounts.iter().map(|backup| backup.account_id).collect();
    for account in due_time_by_account.keys().filter(|account| !listed_accounts.contains(account)) {
        let name = names.label_for(*account);
        eprintln!("Could not confirm the backup of account {name}: its backups were stopped, or it was purged.");
    }

    let has_failed = listed_accounts.len() < due_time_by_account.len()
        || overview.accounts.iter().any(|backup| backup.last_error.is_some())
        || wait.wait > 0 && count_running(&overview) > 0;
    let output = Output::new(format_backup_statuses(&overview.accounts, &names), &overview.accounts)
        .with_exit_status(has_failed.into());
    super::damage::fail_if_damaged(api, &ids, output).await
}

/// Returns the progress of a running backup. All control-plane nodes are queried, because only the leader knows the
/// progress.
async fn fetch_progress(api: &Connection, account: AccountId) -> ProgressAmount {
    let calls: Vec<_> = api
        .per_node_connections()
        .map(|(_, node)| Box::pin(async move { node.call(backups::PROGRESS.with_ids(&account)).await }))
        .collect();
    match tokio::time::timeout(PROGRESS_POLL_INTERVAL, futures::future::select_ok(calls)).await {
        Ok(Ok((progress, _))) => ProgressAmount::Bytes { done: progress.copied_bytes, total: progress.total_bytes },
        Ok(Err(_)) | Err(_) => ProgressAmount::Unknown,
    }
}

/// Cancels a restore. Fails if the restore completed first.
async fn cancel(api: &Connection, account: &AccountRef, wait: WaitOption) -> Result<Output, CliError> {
    let mut restores = [api.call(backups::CANCEL_RESTORE.with_ids(account)).await?];
    let names = watch(api, &mut restores, wait).await?;
    let [restore] = &restores;
    let (note, has_failed) = match (restore.finished_at, &restore.outcome.failure_reason) {
        (Some(_), Some(_)) => ("", false),
        (Some(_), None) => ("It was too late to cancel.\n", true),
        (None, _) => ("The cancellation will finish when the cell responds or is written off.\n", wait.wait > 0),
    };

    Ok(Output::new(describe_restore(restore, &names) + note, &restores).with_exit_status(has_failed.into()))
}

impl Restore {
    async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let backup_time = self
            .at
            .map(|text| parse_past_time("--at", &text, Clock::system().wall_time()))
            .transpose()
            .map_err(CliError::Failed)?;

        let keep_locks = self.bucket.is_some().then_some(self.keep_locks || !self.drop_locks);
        let kind = match self.bucket {
            None => RestoreKind::Account { to: self.to },
            Some(bucket) => {
                let destination_bucket = self.into.unwrap_or_else(|| bucket.clone());
                let is_single_key = self.key.is_some();
                let lock_note = if self.drop_locks {
                    "Their retention and legal holds are not restored."
                } else {
                    "Locks are restored too, and nobody can shorten a compliance retention."
                };

                self.yes.confirm(&format!(
                    "This overwrites objects in bucket {destination_bucket} that have the same keys as restored \
                     objects. {lock_note}"
                ))?;

                RestoreKind::Objects {
                    bucket,
                    prefix: self.key.or(self.prefix).unwrap_or_default(),
                    is_single_key,
                    destination_bucket,
                }
            }
        };

        let request = BackupRestoreRequest { at: backup_time, kind, skip_damaged: self.skip_damaged, keep_locks };

        if let Some(account) = &self.account {
            let restore = api.call_with_body(backups::START_RESTORE.with_ids(account), &request).await?;
            return wait_and_report(api, vec![restore], String::new(), self.wait).await;
        }

        if self.all {
            Box::pin(crate::restore::unused_accounts::remove_replaced_root(api)).await?;
        }

        let selection = backup_selection::select_accounts_to_restore(api, self.cell.as_ref()).await?;
        let mut restores = Vec::new();
        let mut errors = selection.failures;
        for account in selection.accounts {
            match start_restore(api, account, &request).await {
                Ok(restore) => restores.push(restore),
                Err(error) => errors.push_str(&format!("Could not restore account {account}: {error}\n")),
            }
        }

        if restores.is_empty() && errors.is_empty() {
            return Err(CliError::Failed(format!(
                "there is no account to restore; list the available backups with `bulkhead backup list --stored`\n{}",
                selection.skip_messages
            )));
        }

        let start_errors = api.add_account_names(&errors).await;
        Ok(wait_and_report(api, restores, start_errors, self.wait).await?.append_text(&selection.skip_messages))
    }
}

/// Starts a drill. If no cell is specified and a drill of the account is already running, returns that drill instead.
async fn start_drill(api: &Connection, account: &AccountRef, to: Option<CellId>) -> Result<BackupRestore, CliError> {
    let accepts_any_cell = to.is_none();
    let request =
        BackupRestoreRequest { at: None, kind: RestoreKind::Drill { to }, skip_damaged: false, keep_locks: None };
    let error = match api.call_with_body(backups::START_RESTORE.with_ids(account), &request).await {
        Err(error) if accepts_any_cell => error,
        result => return result,
    };

    let is_running_drill = |restore: &BackupRestore| {
        let is_running = restore.finished_at.is_none() && restore.outcome.failure_reason.is_none();
        is_running && matches!(restore.kind, RestoreKind::Drill { .. })
    };
    let drill = api.call(backups::LAST_RESTORE.with_ids(account)).await.ok().filter(is_running_drill).ok_or(error)?;
    eprintln!("A drill of this account is already running, so no other was started.");
    Ok(drill)
}

/// Starts a restore. If the request is rejected because an interrupted run of this command already started the same
/// restore, returns that restore instead.
async fn start_restore(
    api: &Connection,
    account: AccountId,
    request: &BackupRestoreRequest,
) -> Result<BackupRestore, CliError> {
    let error = match api.call_with_body(backups::START_RESTORE.with_ids(&account), request).await {
        Ok(restore) => return Ok(restore),
        Err(error) => error,
    };

    let is_matching_restore = |restore: &BackupRestore| {
        let is_running = restore.finished_at.is_none() && restore.outcome.failure_reason.is_none();
        is_running && matches!(restore.kind, RestoreKind::Account { .. }) && request.at.is_none()
    };
    api.call(backups::LAST_RESTORE.with_ids(&account)).await.ok().filter(is_matching_restore).ok_or(error)
}

fn format_backup_overview(overview: &BackupOverview, names: &AccountNames) -> String {
    let Some(target) = &overview.target else {
        return "No backup target is set. Set one with `bulkhead backup target`.\n".into();
    };
    let BackupTarget { location, interval_hours, full_interval_days, keep_days, .. } = target;
    let format_scope = |scope: &BackupScope| {
        if let BackupScope::Cell(cell) = scope { format!("in cell {cell}") } else { "all".into() }
    };
    let scopes: Vec<_> = overview.scopes.iter().map(format_scope).collect();
    let drill = overview
        .last_successful_drill
        .as_ref()
        .map(|drill| format!("{}  {}", format_time(drill.started_at), describe_restore(drill, names).trim_end()));

    let interval = format_count(interval_hours, "hour");
    let full_interval = format_count(full_interval_days, "day");
    let retention = format_count(keep_days, "day");
    let summary = key_value_lines(&[
        ("target", location.clone()),
        ("schedule", format!("every {interval}, full backup every {full_interval}, kept for {retention}")),
        ("new accounts included", if scopes.is_empty() { "none".into() } else { scopes.join(", ") }),
        ("last successful drill", drill.unwrap_or_else(|| "none".into())),
    ]);

    let text = match &overview.read_only_reason {
        Some(reason) => format!("{summary}\nThe target is read-only: {reason}.\n"),
        None => format!("{summary}\n{}", format_backup_statuses(&overview.accounts, names)),
    };
    let note = BackupOverview::drill_room_note(&overview.accounts_without_drill_room);
    let text = note.iter().fold(text, |text, note| format!("{text}\nNote: {}.\n", names.add_names_to_text(note)));
    overview.warnings.iter().fold(text, |text, warning| format!("{text}\nWarning: {warning}\n"))
}

fn format_backup_statuses(accounts: &[AccountBackupStatus], names: &AccountNames) -> String {
    let format_row = |backup: &AccountBackupStatus| {
        let [backup_time, objects, size, written] = backup.last_backup.as_ref().map_or_else(
            || ["none", "", "", ""].map(str::to_owned),
            |last| {
                [
                    format_time(last.at),
                    last.objects.to_string(),
                    format_bytes(last.bytes),
                    format_bytes(last.written_bytes),
                ]
            },
        );

        [
            names.label_for(backup.account_id),
            backup_time,
            objects,
            size,
            written,
            format_time(backup.due_at),
            backup.last_error.clone().unwrap_or_default(),
        ]
    };

    let rows: Vec<_> = accounts.iter().map(format_row).collect();
    let empty_message = "No accounts are backed up. Run `bulkhead backup start --all`.";
    render_table(["account", "last backup", "objects", "size", "written", "next", "error"], rows, empty_message)
}

fn stored_backups_text(stored_backups: &[StoredBackups]) -> String {
    let points = stored_backups
        .iter()
        .flat_map(|account_backups| account_backups.points.iter().map(move |point| (account_backups, point)));
    let rows = points.map(|(account_backups, point)| {
        [
            backup_selection::account_label_from_backup(account_backups)
                + if account_backups.purged { " (purged)" } else { "" },
            format_time(point.at),
            point.cell.to_string(),
            point.objects.to_string(),
            format_bytes(point.bytes),
            format_bytes(point.written_bytes),
            point.chain.clone(),
        ]
    });

    let headings = ["account", "backup", "cell", "objects", "size", "written", "chain"];
    let empty_message = "No backups found in the target.";
    let text = if stored_backups.iter().flat_map(|backups| &backups.points).all(|point| point.cell == standalone_cell())
    {
        render_table(without_cell(headings), rows.map(without_cell), empty_message)
    } else {
        render_table(headings, rows, empty_message)
    };

    let damage_notes = stored_backups
        .iter()
        .flat_map(|account_backups| &account_backups.damaged_files)
        .map(|damaged_file| format!("{damaged_file}; later backups in the same chain cannot be restored.\n"));
    [text].into_iter().chain(stored_backups.iter().filter_map(purge_note)).chain(damage_notes).collect()
}

fn without_cell<T>([account, backup, _, objects, size, written, chain]: [T; 7]) -> [T; 6] {
    [account, backup, objects, size, written, chain]
}

/// Says how long the backups of a purged account are kept.
fn purge_note(backups: &StoredBackups) -> Option<String> {
    if !backups.purged || backups.points.is_empty() {
        return None;
    }

    let account = backup_selection::account_label_from_backup(backups);
    let fate = match backups.expires_at {
        Some(expires_at) => format!("expire at {}", format_time(expires_at)),
        None => format!("are kept until you run `bulkhead backup remove {}`", backups.account_id),
    };
    Some(format!("Account {account} was purged. Its backups {fate}.\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_target_needs_no_scheme() {
        assert_eq!(target_url("localhost:9000/backups").as_deref(), Some("http://localhost:9000/backups"));
        assert_eq!(target_url("https://s3.example.org/b").as_deref(), Some("https://s3.example.org/b"));
        assert_eq!(target_url("localhost/backups"), None);
    }
}
