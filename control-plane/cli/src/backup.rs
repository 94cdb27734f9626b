//! `bulkhead backup`: configures, starts, lists and restores backups of accounts.

use super::{
    CliError, Connection, Output,
    backup_selection::{self, all_stored},
    operation::Wait,
    output::{facts, table, time},
    question::{TypedName, Yes},
    restore_report::{ended, sentence, watch},
    who::Who,
};
use crate::{
    endpoints::{accounts, backups},
    names::Names,
    progress::{Amount, Progress},
};
use bulkhead_api::{
    AccountBackup, BackupRestore, BackupScope, BackupTarget, Backups, BeginBackupRestore, Restored, StoredBackups,
};
use bulkhead_control_plane::{http::periods::past_moment, limits::RECONCILE_INTERVAL};
use bulkhead_model::{
    AccountId, CellId,
    text::{bytes, count},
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
    /// This replaces the whole configuration: options that you omit return to their defaults. The key, credentials and CA
    /// files must exist on every control plane machine. Requires an admin token.
    #[command(
        after_help = "Example: bulkhead backup target https://s3.example.org/backups --key-file backup.key --credentials-file backup.credentials"
    )]
    Target(Target),
    /// Make this fleet the owner of the backup target.
    ///
    /// The fleet that owned the target stops writing to it. Requires an admin token.
    #[command(after_help = "Example: bulkhead backup take-over --yes")]
    TakeOver {
        #[command(flatten)]
        yes: TypedName,
    },
    /// Back up accounts now and schedule regular backups.
    ///
    /// The first backup of an account is a full backup. Later backups are incremental until the next full backup is
    /// due.
    #[command(after_help = "Example: bulkhead backup start --cell c1")]
    Start {
        #[command(flatten)]
        scope: Scope,
        #[command(flatten)]
        wait: Wait,
    },
    /// Stop backing up accounts.
    ///
    /// Existing backups are kept. Requires an admin token.
    #[command(after_help = "Example: bulkhead backup stop team-a")]
    Stop {
        #[command(flatten)]
        scope: Scope,
    },
    /// Show the backup schedule and each account's latest backup.
    ///
    /// With an account, lists all of that account's backups instead. With --stored, lists every backup in the target.
    #[command(after_help = "Example: bulkhead backup list team-a")]
    List {
        /// Account name, email address or id.
        account: Option<Who>,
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
    /// Restores the backup into another cell, verifies its checksums, reads it and then deletes the test copy. Requires
    /// an admin token.
    #[command(after_help = "Example: bulkhead backup drill team-a")]
    Drill {
        /// Account name, email address or id.
        account: Who,
        /// Cell for the test copy. Default: the target's --drill-cell, or the cell with the most free capacity.
        #[arg(long, value_name = "CELL")]
        to: Option<CellId>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Cancel a running restore or drill.
    ///
    /// Objects that were already restored into an existing account are kept.
    #[command(after_help = "Example: bulkhead backup cancel team-a")]
    Cancel {
        /// Account name, email address or id.
        account: Who,
        #[command(flatten)]
        wait: Wait,
    },
    /// Permanently delete all backups of an account.
    ///
    /// Requires an admin token.
    #[command(after_help = "Example: bulkhead backup remove 123456789012")]
    Remove {
        /// Account id, as shown by `bulkhead backup list --stored`.
        account: AccountId,
        #[command(flatten)]
        yes: TypedName,
    },
}

#[derive(Debug, Args)]
pub struct Target {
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
pub struct Scope {
    /// Account name, email address or id.
    account: Option<Who>,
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
    account: Option<Who>,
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
    /// Also restore legal holds and unexpired retention. The destination bucket must have Object Lock.
    #[arg(long, requires = "bucket")]
    keep_locks: bool,
    #[command(flatten)]
    yes: Yes,
    #[command(flatten)]
    wait: Wait,
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::Target(target) => Ok(shown(api, api.send(backups::SET_TARGET, &target.wanted()?).await?).await),
            Self::TakeOver { yes } => {
                let what =
                    "This fleet will own the backup target. The previous owner will no longer be able to write to it.";
                let outdated = backup_selection::outdated(api).await;
                let outdated = outdated.unwrap_or_else(|error| format!("Could not check for newer backups: {error}\n"));
                yes.demand(&format!("{outdated}{what}"), "take-over")?;
                let all = api.call(backups::TAKE_OVER).await?;
                let done = "This fleet now owns the target. Start backups with `bulkhead backup start --all`.\n";
                Ok(Output::new(outdated + done, &all))
            }
            Self::Start { scope, wait } => start(api, &scope.find(api).await?, wait).await,
            Self::Stop { scope } => Ok(shown(api, api.send(backups::STOP, &scope.find(api).await?).await?).await),
            Self::List { account: None, stored: false } => Ok(shown(api, api.call(backups::LIST).await?).await),
            Self::List { account, .. } => {
                let all = match account {
                    Some(account) => vec![api.call(backups::STORED.of(&account)).await?],
                    None => all_stored(api).await?,
                };
                Ok(Output::of(stored_text, &all))
            }
            Self::Restore(restore) => restore.run(api).await,
            Self::Drill { account, to, wait } => {
                let wanted = BeginBackupRestore {
                    at: None,
                    what: Restored::Drill { to },
                    skip_damaged: false,
                    keep_locks: false,
                };
                let begun = api.send(backups::BEGIN_RESTORE.of(&account), &wanted).await?;
                ended(api, vec![begun], String::new(), wait).await
            }
            Self::Cancel { account, wait } => cancel(api, &account, wait).await,
            Self::Remove { account, yes } => {
                let name = api.names([account]).await.of(account);
                yes.demand(&format!("This permanently deletes all backups of account {name}."), &account.to_string())?;
                api.call(backups::FORGET.of(&account)).await?;
                Ok(Output::done(format!("Deleted all backups of account {name}.")))
            }
        }
    }
}

async fn shown(api: &Connection, all: Backups) -> Output {
    let mut ids: Vec<_> = all.accounts.iter().map(|one| one.account_id).collect();
    ids.extend(all.last_good_drill.as_ref().map(|drill| drill.account_id));
    let names = api.names(ids).await;
    Output::new(list_text(&all, &names), &all)
}

/// The URL of a target, or `None` for a directory. A server on this machine needs no scheme.
fn url(to: &str) -> Option<String> {
    if to.starts_with("localhost:") || to.starts_with("127.0.0.1:") {
        return Some(format!("http://{to}"));
    }
    to.contains("://").then(|| to.to_owned())
}

impl Target {
    fn wanted(self) -> Result<BackupTarget, CliError> {
        let absolute = |file: String| match std::path::absolute(Path::new(&file)) {
            Ok(path) => Ok(path.to_string_lossy().into_owned()),
            Err(why) => Err(CliError::Refused(format!("invalid path {file:?}: {why}"))),
        };
        Ok(BackupTarget {
            to: url(&self.to).map_or_else(|| absolute(self.to), Ok)?,
            key_file: absolute(self.key_file)?,
            credentials_file: self.credentials_file.map(absolute).transpose()?,
            ca_file: self.ca_file.map(absolute).transpose()?,
            signing_region: self.signing_region,
            region: self.region,
            compliance: self.compliance,
            every_hours: self.every_hours,
            full_days: self.full_days,
            keep_days: self.keep_days,
            drill_days: self.drill_days,
            drill_cell: self.drill_cell,
        })
    }
}

impl Scope {
    async fn find(self, api: &Connection) -> Result<BackupScope, CliError> {
        Ok(match (self.account, self.cell) {
            (Some(account), _) => BackupScope::Account(api.call(accounts::SHOW.of(&account)).await?.account_id),
            (None, Some(cell)) => BackupScope::Cell(cell),
            (None, None) => BackupScope::All,
        })
    }
}

/// Starts backups and waits until each one has failed or includes all changes made before the command.
async fn start(api: &Connection, scope: &BackupScope, wait: Wait) -> Result<Output, CliError> {
    let clock = Clock::system();
    let mut all: Backups = api.send(backups::START, scope).await?;
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let asked: BTreeMap<_, _> = all.accounts.iter().map(|one| (one.account_id, one.due)).collect();
    let is_running = |one: &AccountBackup| {
        one.why.is_none()
            && asked.get(&one.account_id).is_some_and(|due| one.last.as_ref().is_none_or(|last| last.at < *due))
    };
    let mut progress = Progress::start();
    let total = asked.len() as u64;
    while all.accounts.iter().any(is_running) && clock.now() < deadline {
        let running = all.accounts.iter().map(|one| u64::from(is_running(one))).sum::<u64>();
        let amount = match all.accounts.as_slice() {
            [one] => copied(api, one.account_id).await,
            _ => Amount::Accounts { done: total.saturating_sub(running), total },
        };
        progress.update("Backing up", amount);
        tokio::time::sleep(RECONCILE_INTERVAL).await;
        all = api.call(backups::LIST).await?;
        all.accounts.retain(|one| asked.contains_key(&one.account_id));
    }
    drop(progress);
    let ids: Vec<_> = asked.keys().copied().collect();
    let names = api.names(ids.clone()).await;
    let listed: BTreeSet<_> = all.accounts.iter().map(|one| one.account_id).collect();
    for account in asked.keys().filter(|account| !listed.contains(account)) {
        let name = names.of(*account);
        eprintln!("Could not confirm the backup of account {name}: its backups were stopped, or it was purged.");
    }
    let has_failed = listed.len() < asked.len()
        || all.accounts.iter().any(|one| one.why.is_some() || wait.wait > 0 && is_running(one));
    let output = Output::new(accounts_text(&all.accounts, &names), &all.accounts).ending_with(has_failed.into());
    super::damage::check(api, &ids, output).await
}

/// The progress of a running backup. Every node is asked, because only the leader has it.
async fn copied(api: &Connection, account: AccountId) -> Amount {
    let calls: Vec<_> = api
        .each_node()
        .map(|(_, node)| Box::pin(async move { node.call(backups::PROGRESS.of(&account)).await }))
        .collect();
    match tokio::time::timeout(RECONCILE_INTERVAL, futures::future::select_ok(calls)).await {
        Ok(Ok((progress, _))) => Amount::Bytes { done: progress.copied_bytes, total: progress.total_bytes },
        Ok(Err(_)) | Err(_) => Amount::Unknown,
    }
}

/// Cancels a restore. Fails if the restore completed first.
async fn cancel(api: &Connection, account: &Who, wait: Wait) -> Result<Output, CliError> {
    let mut all = [api.call(backups::CANCEL_RESTORE.of(account)).await?];
    let names = watch(api, &mut all, wait).await?;
    let [one] = &all;
    let (more, has_failed) = match (one.ended, &one.outcome.failed) {
        (Some(_), Some(_)) => ("", false),
        (Some(_), None) => ("It was too late to cancel.\n", true),
        (None, _) => ("The cancellation will finish when the cell responds or is written off.\n", wait.wait > 0),
    };
    Ok(Output::new(sentence(one, &names) + more, &all).ending_with(has_failed.into()))
}

impl Restore {
    async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let at = self
            .at
            .map(|at| past_moment("--at", &at, Clock::system().wall()))
            .transpose()
            .map_err(CliError::Refused)?;
        let what = match self.bucket {
            None => Restored::Account { to: self.to },
            Some(bucket) => {
                let into = self.into.unwrap_or_else(|| bucket.clone());
                let is_one_key = self.key.is_some();
                let locks = if self.keep_locks {
                    "Nobody can shorten a compliance retention that is restored."
                } else {
                    "Retention and legal holds are restored only with --keep-locks."
                };
                self.yes.ask(&format!(
                    "This overwrites objects in bucket {into} that have the same keys as restored objects. {locks}"
                ))?;
                Restored::Objects { bucket, prefix: self.key.or(self.prefix).unwrap_or_default(), is_one_key, into }
            }
        };
        let wanted = BeginBackupRestore { at, what, skip_damaged: self.skip_damaged, keep_locks: self.keep_locks };
        if let Some(account) = &self.account {
            let begun = api.send(backups::BEGIN_RESTORE.of(account), &wanted).await?;
            return ended(api, vec![begun], String::new(), self.wait).await;
        }
        let selected = backup_selection::select(api, self.cell.as_ref()).await?;
        let mut begun = Vec::new();
        let mut refusals = selected.failures;
        for account in selected.accounts {
            match begin(api, account, &wanted).await {
                Ok(one) => begun.push(one),
                Err(error) => refusals.push_str(&format!("Could not restore account {account}: {error}\n")),
            }
        }
        if begun.is_empty() && refusals.is_empty() {
            return Err(CliError::Refused(format!(
                "there is no account to restore; list the available backups with `bulkhead backup list --stored`\n{}",
                selected.notes
            )));
        }
        let refusals = api.with_names(&refusals).await;
        Ok(ended(api, begun, refusals, self.wait).await?.and(&selected.notes))
    }
}

/// Starts a restore, or returns the matching restore that an interrupted command started.
async fn begin(api: &Connection, account: AccountId, wanted: &BeginBackupRestore) -> Result<BackupRestore, CliError> {
    let refusal = match api.send(backups::BEGIN_RESTORE.of(&account), wanted).await {
        Ok(begun) => return Ok(begun),
        Err(refusal) => refusal,
    };
    let is_same = |one: &BackupRestore| {
        let is_running = one.ended.is_none() && one.outcome.failed.is_none();
        is_running && matches!(one.what, Restored::Account { .. }) && wanted.at.is_none()
    };
    api.call(backups::LAST_RESTORE.of(&account)).await.ok().filter(is_same).ok_or(refusal)
}

fn list_text(all: &Backups, names: &Names) -> String {
    let Some(target) = &all.target else {
        return "No backup target is set. Set one with `bulkhead backup target`.\n".into();
    };
    let BackupTarget { to, every_hours, full_days, keep_days, .. } = target;
    let scope = |scope: &BackupScope| {
        if let BackupScope::Cell(cell) = scope { format!("in cell {cell}") } else { "all".into() }
    };
    let scopes: Vec<_> = all.scopes.iter().map(scope).collect();
    let drill = all
        .last_good_drill
        .as_ref()
        .map(|drill| format!("{}  {}", time(drill.began), sentence(drill, names).trim_end()));
    let every = count(every_hours, "hour");
    let full = count(full_days, "day");
    let keep = count(keep_days, "day");
    let head = facts(&[
        ("target", to.clone()),
        ("schedule", format!("every {every}, full backup every {full}, kept for {keep}")),
        ("new accounts included", if scopes.is_empty() { "none".into() } else { scopes.join(", ") }),
        ("last successful drill", drill.unwrap_or_else(|| "none".into())),
    ]);
    match &all.read_only {
        Some(why) => format!("{head}\nThe target is read-only: {why}.\n"),
        None => format!("{head}\n{}", accounts_text(&all.accounts, names)),
    }
}

fn accounts_text(accounts: &[AccountBackup], names: &Names) -> String {
    let row = |one: &AccountBackup| {
        let [at, objects, size, written] = one.last.as_ref().map_or_else(
            || ["none", "", "", ""].map(str::to_owned),
            |last| [time(last.at), last.objects.to_string(), bytes(last.bytes), bytes(last.written)],
        );
        [names.of(one.account_id), at, objects, size, written, time(one.due), one.why.clone().unwrap_or_default()]
    };
    let rows: Vec<_> = accounts.iter().map(row).collect();
    let hint = "No accounts are backed up. Run `bulkhead backup start --all`.";
    table(["account", "last backup", "objects", "size", "written", "next", "error"], rows, hint)
}

fn stored_text(all: &[StoredBackups]) -> String {
    let points = all.iter().flat_map(|one| one.points.iter().map(move |point| (one, point)));
    let rows = points.map(|(one, of)| {
        [
            backup_selection::label(one) + if one.purged { " (purged)" } else { "" },
            time(of.at),
            of.cell.to_string(),
            of.objects.to_string(),
            bytes(of.bytes),
            bytes(of.written),
            of.chain.clone(),
        ]
    });
    let text = table(
        ["account", "backup", "cell", "objects", "size", "written", "chain"],
        rows,
        "No backups found in the target.",
    );
    all.iter()
        .flat_map(|one| &one.damaged)
        .fold(text, |text, damage| format!("{text}{damage}; later backups in the same chain cannot be restored.\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_on_this_machine_needs_no_scheme() {
        assert_eq!(url("localhost:9000/backups").as_deref(), Some("http://localhost:9000/backups"));
        assert_eq!(url("https://s3.example.org/b").as_deref(), Some("https://s3.example.org/b"));
        assert_eq!(url("localhost/backups"), None);
    }
}
