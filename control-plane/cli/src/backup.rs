//! `bulkhead backup`.

use bulkhead_model::text::bytes;
use super::{
    CliError, Connection, Output,
    backup_selection::{self, all_stored},
    operation::Wait,
    output::{facts, table, time},
    question::{TypedName, Yes},
    who::Who,
};
use crate::{
    endpoints::{accounts, backups},
    limits::MOVE_TOLD_EVERY,
};
use bulkhead_control_plane::{http::periods::past_moment, limits::RECONCILE_INTERVAL};
use bulkhead_model::{
    AccountId, CellId,
    api::control_plane::{
        AccountBackup, BackupRestore, BackupScope, BackupTarget, Backups, BeginBackupRestore, Restored, StoredBackups,
    },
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
    /// Set where backups go, and how often. All options are set anew. The files must be on every machine of the control plane. Needs a token with role admin.
    #[command(
        after_help = "Example: bulkhead backup target https://s3.example.org/backups --key-file backup.key --credentials-file backup.credentials"
    )]
    Target(Target),
    /// Make this fleet the owner of its target. The former owner stops writing to it. Needs a token with role admin.
    #[command(after_help = "Example: bulkhead backup take-over --yes")]
    TakeOver {
        #[command(flatten)]
        yes: TypedName,
    },
    /// Back up accounts now, and regularly from now on: in full once, and then what has changed.
    #[command(after_help = "Example: bulkhead backup start --cell c1")]
    Start {
        #[command(flatten)]
        scope: Scope,
        #[command(flatten)]
        wait: Wait,
    },
    /// Make no more backups of accounts. Those that exist stay. Needs a token with role admin.
    #[command(after_help = "Example: bulkhead backup stop 123456789012")]
    Stop {
        #[command(flatten)]
        scope: Scope,
    },
    /// Show the target, each account's last backup and the last drill. With an account or --stored: every backup that the target has.
    #[command(after_help = "Example: bulkhead backup list 123456789012")]
    List {
        account: Option<Who>,
        /// Read the target for all accounts, also those that the fleet does not have.
        #[arg(long, conflicts_with = "account")]
        stored: bool,
    },
    /// Restore a lost account, the accounts of a lost cell or fleet, or objects into an existing account. Needs a token with role admin.
    #[command(after_help = "Example: bulkhead backup restore 123456789012 --bucket photos --key 2026/a.jpg")]
    Restore(Restore),
    /// Restore an account's last backup into another cell, compare its digests, read it, and delete it again. Needs a token with role admin.
    #[command(after_help = "Example: bulkhead backup drill 123456789012")]
    Drill {
        account: Who,
        /// Default: the target's --drill-cell, or else the cell with the most room.
        #[arg(long)]
        to: Option<CellId>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Cancel an account's restore or drill. Objects that were already restored into an existing account stay.
    #[command(after_help = "Example: bulkhead backup cancel 123456789012")]
    Cancel {
        account: Who,
        #[command(flatten)]
        wait: Wait,
    },
    /// Remove all backups of an account from the target. Needs a token with role admin.
    #[command(after_help = "Example: bulkhead backup remove 123456789012")]
    Remove {
        account: AccountId,
        #[command(flatten)]
        yes: TypedName,
    },
}

#[derive(Debug, Args)]
pub struct Target {
    /// A directory, or a bucket with a prefix or without: `https://HOST/BUCKET/PREFIX`.
    to: String,
    /// Has the key that encrypts all backups: 64 hex digits, such as `openssl rand -hex 32` makes. Keep a copy elsewhere.
    #[arg(long)]
    key_file: String,
    /// For a bucket: has the access key id and the secret, on two lines.
    #[arg(long)]
    credentials_file: Option<String>,
    /// For a bucket: the CA of the store's certificate, if the system does not trust it.
    #[arg(long)]
    ca_file: Option<String>,
    /// For a bucket: the region in signatures.
    #[arg(long, default_value = "us-east-1")]
    signing_region: String,
    /// For a bucket with object lock: lock in compliance mode instead of governance mode.
    #[arg(long)]
    compliance: bool,
    /// The region that the target lies in: only accounts whose data may be there are backed up. Without it, the target takes the data of every region.
    #[arg(long)]
    region: Option<String>,
    /// Hours between two backups of an account.
    #[arg(long, default_value_t = 24)]
    every_hours: u32,
    /// Days between two full backups.
    #[arg(long, default_value_t = 30)]
    full_days: u32,
    /// Days for which each backup is kept at least.
    #[arg(long, default_value_t = 30)]
    keep_days: u32,
    /// Days between two drills; 0 makes none.
    #[arg(long, default_value_t = 7)]
    drill_days: u32,
    /// The cell for drills. It may be closed to accounts.
    #[arg(long)]
    drill_cell: Option<CellId>,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct Scope {
    account: Option<Who>,
    /// The accounts of this cell, also those that come later.
    #[arg(long)]
    cell: Option<CellId>,
    /// All accounts, also those that come later.
    #[arg(long)]
    all: bool,
}

#[derive(Debug, Args)]
pub struct Restore {
    /// The id of the account; for a living one also its name.
    #[arg(required_unless_present_any = ["cell", "all"])]
    account: Option<Who>,
    /// The accounts that were written off with this cell. In a new fleet: those whose last backup was made in a cell of this name.
    #[arg(long, conflicts_with_all = ["account", "bucket"])]
    cell: Option<CellId>,
    /// All accounts that have backups or were written off, except those that the fleet has or that were purged.
    #[arg(long, conflicts_with_all = ["account", "cell", "bucket"])]
    all: bool,
    /// The last backup up to this time, such as 2026-12-01T14:05Z. Default: the last of all.
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// The cell that gets the account; its region is added to the account's. Default: the one with the most room in the account's regions.
    #[arg(long, conflicts_with = "bucket")]
    to: Option<CellId>,
    /// Restore the rest of an account even if packs are damaged or missing.
    #[arg(long, conflicts_with = "bucket")]
    skip_damaged: bool,
    /// Only the current objects of this bucket. They become new versions; other objects stay.
    #[arg(long)]
    bucket: Option<String>,
    /// Only objects whose keys begin with this.
    #[arg(long, requires = "bucket")]
    prefix: Option<String>,
    /// Only this object.
    #[arg(long, requires = "bucket", conflicts_with = "prefix")]
    key: Option<String>,
    /// Another bucket of the account to put them into.
    #[arg(long, requires = "bucket")]
    into: Option<String>,
    #[command(flatten)]
    yes: Yes,
    #[command(flatten)]
    wait: Wait,
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let shown = |all: Backups| Output::of(list_text, &all);
        match self {
            Self::Target(target) => Ok(shown(api.send(backups::SET_TARGET, &target.wanted()?).await?)),
            Self::TakeOver { yes } => {
                let what = "This makes this fleet the owner of the backup target. The fleet that has used it so far can make no more backups there.";
                yes.demand(what, "take-over")?;
                let all = api.call(backups::TAKE_OVER).await?;
                let done = "This fleet now owns the target. `bulkhead backup start --all` backs up its accounts.\n";
                Ok(Output::new(done.into(), &all))
            }
            Self::Start { scope, wait } => start(api, &scope.find(api).await?, wait).await,
            Self::Stop { scope } => Ok(shown(api.send(backups::STOP, &scope.find(api).await?).await?)),
            Self::List { account: None, stored: false } => Ok(shown(api.call(backups::LIST).await?)),
            Self::List { account, .. } => {
                let all = match account {
                    Some(account) => vec![api.call(backups::STORED.of(&account)).await?],
                    None => all_stored(api).await?,
                };
                Ok(Output::of(stored_text, &all))
            }
            Self::Restore(restore) => restore.run(api).await,
            Self::Drill { account, to, wait } => {
                let wanted = BeginBackupRestore { at: None, what: Restored::Drill { to }, skip_damaged: false };
                let begun = api.send(backups::BEGIN_RESTORE.of(&account), &wanted).await?;
                ended(api, vec![begun], String::new(), wait).await
            }
            Self::Cancel { account, wait } => cancel(api, &account, wait).await,
            Self::Remove { account, yes } => {
                yes.demand(&format!("This removes all backups of account {account} for good."), &account.to_string())?;
                api.call(backups::FORGET.of(&account)).await?;
                Ok(Output::done(format!("The backups of account {account} are removed.")))
            }
        }
    }
}

impl Target {
    fn wanted(self) -> Result<BackupTarget, CliError> {
        let absolute = |file: String| match std::path::absolute(Path::new(&file)) {
            Ok(path) => Ok(path.to_string_lossy().into_owned()),
            Err(why) => Err(CliError::Refused(format!("{file:?} is no path: {why}"))),
        };
        Ok(BackupTarget {
            to: if self.to.contains("://") { self.to } else { absolute(self.to)? },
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

/// Waits until each backup has failed, or has the changes up to the start of the command.
async fn start(api: &Connection, scope: &BackupScope, wait: Wait) -> Result<Output, CliError> {
    let (clock, mut all): (_, Backups) = (Clock::system(), api.send(backups::START, scope).await?);
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let asked: BTreeMap<_, _> = all.accounts.iter().map(|one| (one.account_id, one.due)).collect();
    let is_running = |one: &AccountBackup| {
        one.why.is_none()
            && asked.get(&one.account_id).is_some_and(|due| one.last.as_ref().is_none_or(|last| last.at < *due))
    };
    while all.accounts.iter().any(is_running) && clock.now() < deadline {
        tokio::time::sleep(RECONCILE_INTERVAL).await;
        all = api.call(backups::LIST).await?;
        all.accounts.retain(|one| asked.contains_key(&one.account_id));
    }
    let listed: BTreeSet<_> = all.accounts.iter().map(|one| one.account_id).collect();
    for account in asked.keys().filter(|account| !listed.contains(account)) {
        eprintln!("The backup of account {account} is not confirmed: its backups were stopped, or it was purged.");
    }
    let has_failed = listed.len() < asked.len()
        || all.accounts.iter().any(|one| one.why.is_some() || wait.wait > 0 && is_running(one));
    let output = Output::new(accounts_text(&all.accounts), &all.accounts).ending_with(has_failed.into());
    super::damage::check(api, &asked.into_keys().collect::<Vec<_>>(), output).await
}

/// Succeeds only if the restore has ended without being completed.
async fn cancel(api: &Connection, account: &Who, wait: Wait) -> Result<Output, CliError> {
    let mut all = [api.call(backups::CANCEL_RESTORE.of(account)).await?];
    watch(api, &mut all, wait).await?;
    let [one] = &all;
    let (more, has_failed) = match (one.ended, &one.outcome.failed) {
        (Some(_), Some(_)) => ("", false),
        (Some(_), None) => ("It was too late to cancel.\n", true),
        (None, _) => ("It ends when its cell answers or is written off.\n", wait.wait > 0),
    };
    Ok(Output::new(sentence(one) + more, &all).ending_with(has_failed.into()))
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
                let (into, is_one_key) = (self.into.unwrap_or_else(|| bucket.clone()), self.key.is_some());
                self.yes
                    .ask(&format!("Objects in bucket {into} that have the keys of restored ones are overwritten."))?;
                Restored::Objects { bucket, prefix: self.key.or(self.prefix).unwrap_or_default(), is_one_key, into }
            }
        };
        let wanted = BeginBackupRestore { at, what, skip_damaged: self.skip_damaged };
        if let Some(account) = &self.account {
            let begun = api.send(backups::BEGIN_RESTORE.of(account), &wanted).await?;
            return ended(api, vec![begun], String::new(), self.wait).await;
        }
        let selected = backup_selection::select(api, self.cell.as_ref()).await?;
        let (mut begun, mut refusals) = (Vec::new(), selected.failures);
        for account in selected.accounts {
            match begin(api, account, &wanted).await {
                Ok(one) => begun.push(one),
                Err(error) => refusals.push_str(&format!("Account {account} is not restored: {error}\n")),
            }
        }
        if begun.is_empty() && refusals.is_empty() {
            return Err(CliError::Refused(format!(
                "there is no account to restore; `bulkhead backup list --stored` shows what the target has\n{}",
                selected.notes
            )));
        }
        Ok(ended(api, begun, refusals, self.wait).await?.and(&selected.notes))
    }
}

/// Begins the restore of an account, or joins the one that an interrupted command has begun.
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

/// Waits for restores to end, and prints their progress on standard error.
async fn watch(api: &Connection, all: &mut [BackupRestore], wait: Wait) -> Result<(), CliError> {
    let clock = Clock::system();
    let (deadline, mut told) = (clock.now() + Duration::from_secs(wait.wait), clock.now());
    for one in all {
        while one.ended.is_none() && clock.now() < deadline {
            if clock.now() >= told + MOVE_TOLD_EVERY {
                eprint!("{}  {}", time(clock.wall()), sentence(one));
                told = clock.now();
            }
            tokio::time::sleep(RECONCILE_INTERVAL).await;
            let last = api.call(backups::LAST_RESTORE.of(&one.account_id)).await?;
            if last.began != one.began {
                let account = one.account_id;
                return Err(CliError::Refused(format!(
                    "the result for account {account} is not known, because another restore or drill of it has started since; repeat the command"
                )));
            }
            *one = last;
        }
    }
    Ok(())
}

/// Waits for restores, and reports them. Fails if anything was not restored.
async fn ended(
    api: &Connection,
    mut all: Vec<BackupRestore>,
    refusals: String,
    wait: Wait,
) -> Result<Output, CliError> {
    watch(api, &mut all, wait).await?;
    let is_bad = |one: &BackupRestore| {
        one.outcome.failed.is_some() || one.outcome.left_out > 0 || one.ended.is_none() && wait.wait > 0
    };
    let has_failed = !refusals.is_empty() || all.iter().any(is_bad);
    let is_served = |one: &&BackupRestore| {
        matches!(one.what, Restored::Account { .. }) && one.ended.is_some() && one.outcome.failed.is_none()
    };
    let timers = super::timers::notice(api, all.iter().filter(is_served).map(|one| one.account_id).collect()).await;
    let output =
        Output::new(all.iter().map(sentence).chain([refusals, timers]).collect(), &all).ending_with(has_failed.into());
    let whole = all.iter().filter(|one| matches!(one.what, Restored::Account { .. }));
    super::damage::check(api, &whole.map(|one| one.account_id).collect::<Vec<_>>(), output).await
}

fn sentence(BackupRestore { account_id, point, what, began, ended, outcome, .. }: &BackupRestore) -> String {
    let cell = |to: &Option<CellId>| to.as_ref().map(|to| format!(" in cell {to}")).unwrap_or_default();
    let what = match what {
        Restored::Account { to } => format!("The restore of account {account_id}{}", cell(to)),
        Restored::Objects { into, .. } => format!("The restore into bucket {into}"),
        Restored::Drill { to } => format!("The drill with account {account_id}{}", cell(to)),
    };
    let (amount, from) = (format!("{} objects, {}", outcome.objects, bytes(outcome.bytes)), time(point.at));
    let mut text = match (ended, &outcome.failed, &outcome.trouble) {
        (Some(_), Some(why), _) => format!("{what} has failed: {why}\n"),
        (Some(ended), None, _) => format!(
            "{what} has ended after {} s: {amount}, as of {from}.\n",
            ended.0.saturating_sub(began.0).div_ceil(1_000)
        ),
        (None, _, Some(why)) => format!("{what} cannot go on at the moment: {why}\n"),
        (None, Some(why), None) => format!("{what} is being stopped: {why}\n"),
        (None, None, None) => format!("{what} is under way: {amount} so far.\n"),
    };
    if ended.is_some() && outcome.left_out > 0 {
        text.push_str(&format!("Left out ({}):\n", outcome.left_out));
        outcome.named.iter().for_each(|one| text.push_str(&format!("  {one}\n")));
        if let more @ 1.. = outcome.left_out.saturating_sub(outcome.named.len() as u64) {
            text.push_str(&format!("  and {more} more; restore by --prefix to list them\n"));
        }
    }
    text
}

fn list_text(all: &Backups) -> String {
    let Some(target) = &all.target else {
        return "Backups have no target; `bulkhead backup target --help` says how to set one.\n".into();
    };
    let BackupTarget { to, every_hours, full_days, keep_days, .. } = target;
    let scope = |scope: &BackupScope| {
        if let BackupScope::Cell(cell) = scope { format!("of cell {cell}") } else { "all".into() }
    };
    let scopes: Vec<_> = all.scopes.iter().map(scope).collect();
    let drill =
        all.last_good_drill.as_ref().map(|drill| format!("{}  {}", time(drill.began), sentence(drill).trim_end()));
    let head = facts(&[
        ("target", to.clone()),
        ("schedule", format!("every {every_hours} h, in full every {full_days} days, kept for {keep_days} days")),
        ("new accounts", if scopes.is_empty() { "none".into() } else { scopes.join(", ") }),
        ("last good drill", drill.unwrap_or_else(|| "none".into())),
    ]);
    match &all.read_only {
        Some(why) => format!("{head}\nThe target is read-only: {why}.\n"),
        None => format!("{head}\n{}", accounts_text(&all.accounts)),
    }
}

fn accounts_text(accounts: &[AccountBackup]) -> String {
    let row = |one: &AccountBackup| {
        let [at, objects, size, written] = one.last.as_ref().map_or_else(
            || ["none", "", "", ""].map(str::to_owned),
            |last| [time(last.at), last.objects.to_string(), bytes(last.bytes), bytes(last.written)],
        );
        [one.account_id.to_string(), at, objects, size, written, time(one.due), one.why.clone().unwrap_or_default()]
    };
    let (rows, hint): (Vec<_>, _) =
        (accounts.iter().map(row).collect(), "No account is backed up; `bulkhead backup start --all` begins.");
    table(["account", "last backup", "objects", "size", "written", "next", "failure"], rows, hint)
}

fn stored_text(all: &[StoredBackups]) -> String {
    let points = all.iter().flat_map(|one| one.points.iter().map(move |point| (one, point)));
    let rows = points.map(|(one, of)| {
        [
            one.account_id.to_string(),
            time(of.at),
            of.cell.to_string(),
            of.objects.to_string(),
            bytes(of.bytes),
            bytes(of.written),
            of.chain.clone(),
            one.display_name.as_deref().unwrap_or("-").to_owned() + if one.purged { " (purged)" } else { "" },
        ]
    });
    let text = table(
        ["account", "backup", "cell", "objects", "size", "written", "chain", "name"],
        rows,
        "The target has no such backups.",
    );
    all.iter()
        .flat_map(|one| &one.damaged)
        .fold(text, |text, damage| format!("{text}{damage}: later backups of its chain cannot be restored.\n"))
}
