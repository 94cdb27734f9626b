//! `bulkhead account`: creates, inspects, changes and deletes accounts.

use super::{
    CliError, Connection, Output, amount, moves,
    operation::{self, Wait},
    output::{facts, table, time},
    question::Yes,
    standby, timers,
    who::Who,
};
use crate::{
    account_limits::{self, Stored},
    endpoints::{accounts, membership},
    names::label,
    rewind,
};
use bulkhead_api::{Account, BeginMove, CreateAccount, CreatedAccount, Explained};
use bulkhead_model::{
    AccountLimits, CellId,
    api::{
        cell::SetUndoDays,
        control_plane::{AccountState, Quota, Reservation},
    },
    text::count,
};
use clap::{ArgGroup, Subcommand};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create an account and its first access key.
    ///
    /// The secret access key is shown only once. Unless you specify --bytes and --objects, the account gets its cell's default
    /// quotas.
    #[command(after_help = "Example: bulkhead account create --name team-a --email team-a@example.org --json")]
    Create {
        /// Display name, shown as the owner of the account's buckets; up to 64 characters.
        #[arg(long)]
        name: String,
        /// Email address, which must be unique in the fleet.
        #[arg(long)]
        email: String,
        #[command(flatten)]
        limits: account_limits::LimitOptions,
        #[command(flatten)]
        quota: account_limits::WantedQuota,
        #[command(flatten)]
        reserve: account_limits::WantedReservation,
        /// Region that may store the account's data. Repeat to allow several. Default: the fleet's region.
        #[arg(long = "region", value_name = "REGION")]
        regions: Vec<String>,
        /// Name of an anti-affinity group: accounts of the same group are never placed in the same cell.
        #[arg(long, value_name = "GROUP")]
        apart: Option<String>,
    },
    /// List all accounts.
    #[command(after_help = "Example: bulkhead account list")]
    List,
    /// Show an account's state, limits, quotas and usage.
    #[command(after_help = "Example: bulkhead account show team-a")]
    Show {
        /// Account name, email address or id.
        account: Who,
    },
    /// Change an account's rate, bandwidth and concurrency limits.
    ///
    /// Limits that you do not specify are unchanged. Use the value `default` to return to the cell's default. A limit does not
    /// guarantee capacity; use `bulkhead account reserve` for that.
    #[command(after_help = "Example: bulkhead account limits team-a --write-requests 100 --bytes-out default")]
    Limits {
        /// Account name, email address or id.
        account: Who,
        #[command(flatten)]
        limits: account_limits::LimitOptions,
    },
    /// Explain why an account was placed in its cell.
    #[command(after_help = "Example: bulkhead account explain team-a")]
    Explain {
        /// Account name, email address or id.
        account: Who,
    },
    /// Change an account's storage quotas.
    ///
    /// Quotas that you do not specify are unchanged. A reservation that exceeds the new quota is reduced to match it.
    #[command(after_help = "Example: bulkhead account quota team-a --bytes 500GiB --objects none")]
    Quota {
        /// Account name, email address or id.
        account: Who,
        #[command(flatten)]
        quota: account_limits::WantedQuota,
    },
    /// Reserve capacity for an account in its cell.
    ///
    /// The command fails if the cell does not have enough capacity. Reservations that you do not specify are unchanged. Use 0 to
    /// release a reservation.
    #[command(after_help = "Example: bulkhead account reserve team-a --bytes 500GiB --requests 0")]
    Reserve {
        /// Account name, email address or id.
        account: Who,
        /// Requests per second to reserve.
        #[arg(long, value_name = "N", value_parser = amount::parse, allow_negative_numbers = true)]
        requests: Option<u64>,
        /// Storage to reserve, such as 500GiB.
        #[arg(long, value_name = "N", value_parser = amount::parse, allow_negative_numbers = true)]
        bytes: Option<u64>,
        /// Number of objects to reserve.
        #[arg(long, value_name = "N", value_parser = amount::parse, allow_negative_numbers = true)]
        objects: Option<u64>,
    },
    /// Move an account to another cell.
    ///
    /// The account stays online and keeps its id, keys, buckets and history. Its requests pause briefly during the cutover.
    #[command(after_help = "Example: bulkhead account move team-a --to c3")]
    Move {
        /// Account name, email address or id.
        account: Who,
        /// Destination cell. Default: the eligible cell with the most free capacity.
        #[arg(long, value_name = "CELL")]
        to: Option<CellId>,
        /// Show the destination and the amount of data without moving anything.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// List, cancel or undo moves.
    ///
    /// Without a subcommand, lists moves with their progress, and the copies kept in the source cells.
    #[command(after_help = "Example: bulkhead account moves")]
    Moves {
        #[command(subcommand)]
        command: Option<moves::Command>,
    },
    /// Set the regions that may store an account's data.
    ///
    /// The restriction also applies to the account's standbys, backups and replicas.
    #[command(after_help = "Example: bulkhead account regions team-a eu-west eu-north")]
    Regions {
        /// Account name, email address or id.
        account: Who,
        /// Allowed regions. Replaces the current list.
        #[arg(required = true)]
        regions: Vec<String>,
    },
    /// List, add or remove standbys in other regions.
    ///
    /// A standby is a continuously updated copy of an account. Without a subcommand, lists all standbys and their lag.
    #[command(after_help = "Example: bulkhead account standby add team-a --in eu-north")]
    Standby {
        #[command(subcommand)]
        command: Option<standby::Command>,
    },
    /// Switch accounts over to their standbys.
    ///
    /// No data is lost if the account's current cell is reachable. Otherwise, the standby may be missing the most recent writes.
    /// Requires the admin role.
    #[command(after_help = "Example: bulkhead account failover --region eu-west")]
    Failover(standby::FailOver),
    /// List, download or merge writes left behind by a failover.
    ///
    /// Unsent writes are those that had not reached the standby at the time of a forced failover. They become available when the
    /// original cell is back online. Requires the admin role.
    #[command(after_help = "Example: bulkhead account unsent team-a --merge")]
    Unsent(super::unsent::Unsent),
    /// Block all requests from an account, but keep its data.
    #[command(after_help = "Example: bulkhead account suspend team-a")]
    Suspend {
        /// Account name, email address or id.
        account: Who,
    },
    /// Resume a suspended account.
    #[command(after_help = "Example: bulkhead account resume team-a")]
    Resume {
        /// Account name, email address or id.
        account: Who,
    },
    /// Delete an account and its access keys.
    ///
    /// The account must have no buckets or queued messages unless you specify --purge. After --purge, you can undelete the account for the
    /// number of days set by `restore_days` in the control plane's configuration.
    #[command(after_help = "Example: bulkhead account delete team-a --purge")]
    Delete {
        /// Account name, email address or id.
        account: Who,
        /// Also delete all buckets, objects and queued messages.
        ///
        /// Fails if any object is protected by object lock. Requires the admin role.
        #[arg(long)]
        purge: bool,
        /// With --purge: delete the data now, so that the account cannot be undeleted.
        #[arg(long, requires = "purge")]
        now: bool,
        #[command(flatten)]
        yes: Yes,
        #[command(flatten)]
        wait: Wait,
    },
    /// Undelete an account with its data, keys, users and settings.
    #[command(after_help = "Example: bulkhead account undelete team-a")]
    Undelete {
        /// Account name, email address or id.
        account: Who,
    },
    /// Return an account to an earlier point in time.
    ///
    /// Rewinds objects, buckets, users and policies without copying any data. You can undo a rewind with another rewind.
    #[command(after_help = "Example: bulkhead account rewind team-a --at 14:05 --bucket photos --show")]
    #[command(group = ArgGroup::new("action").args(["at", "cancel"]).required(true))]
    Rewind {
        /// Account name, email address or id.
        account: Who,
        #[command(flatten)]
        options: rewind::RewindOptions,
    },
    /// Alias for `undelete`, or for `rewind` with --at or --cancel.
    #[command(hide = true, after_help = "Example: bulkhead account restore team-a")]
    Restore {
        /// Account name, email address or id.
        account: Who,
        #[command(flatten)]
        options: rewind::RewindOptions,
    },
    /// Review paused rules, withdrawn access and pending KMS key deletions.
    ///
    /// A rewind, a restore or a forced failover pauses lifecycle rules so that they do not delete data unexpectedly. A restore
    /// also pauses replication and webhooks. Review the rules, then resume them with --confirm.
    #[command(after_help = "Example: bulkhead account timers team-a --confirm")]
    Timers(timers::Command),
    /// Show or change how far back an account can be rewound.
    ///
    /// Also shows the disk space used by the undo log, and the most recent rewind.
    #[command(after_help = "Example: bulkhead account undo-log team-a --days 30")]
    UndoLog {
        /// Account name, email address or id.
        account: Who,
        /// Days of history to keep: 0 to 90, or `default` to use the cell.undo-days setting.
        #[arg(long, value_parser = rewind::days)]
        days: Option<SetUndoDays>,
        #[command(flatten)]
        yes: Yes,
    },
}

impl Command {
    pub async fn run(self, api: &Connection, json: bool) -> Result<Output, CliError> {
        match self {
            Self::Create { name, email, limits, quota, reserve, regions, apart } => {
                let limits = limits.over(AccountLimits::default());
                let unlimited = quota.unlimited();
                let quota = quota.over(Quota::default());
                let reserve = reserve.into();
                let wanted = CreateAccount { name, email, limits, quota, reserve, unlimited, regions, apart };
                let created = api.send(accounts::CREATE, &wanted).await?;
                let warning = account_limits::quota_warning(api, &created.cell, &wanted.quota).await;
                Ok(Output::of(created_text, &created).and(&namesake(api, &created).await).and(&warning))
            }
            Self::List => Ok(Output::of(list_text, &api.accounts().await?)),
            Self::Show { account } => show(api, &api.call(accounts::SHOW.of(&account)).await?, json).await,
            Self::Limits { account, limits } => {
                let now = api.call(accounts::SHOW.of(&account)).await?;
                let account = api.send(accounts::SET_LIMITS.of(&account), &limits.over(now.limits)).await?;
                Ok(Output::of(show_text, &account))
            }
            Self::Explain { account } => {
                let explained = api.call(accounts::EXPLAIN.of(&account)).await?;
                let name = api.names([explained.account_id]).await.of(explained.account_id);
                Ok(Output::new(explain_text(name, &explained), &explained))
            }
            Self::Quota { account, quota } => {
                let now = api.call(accounts::SHOW.of(&account)).await?;
                let account = api.send(accounts::SET_QUOTA.of(&account), &quota.over(now.quota)).await?;
                let warning = account_limits::quota_warning(api, &account.cell, &account.quota).await;
                Ok(show(api, &account, json).await?.and(&warning))
            }
            Self::Reserve { account, requests, bytes, objects } => {
                let now = api.call(accounts::SHOW.of(&account)).await?.reserved;
                let wanted = Reservation {
                    requests: requests.or(now.requests),
                    bytes: bytes.or(now.bytes),
                    objects: objects.or(now.objects),
                };
                shown(api.send(accounts::SET_RESERVATION.of(&account), &wanted).await.map_err(with_reserve_flag)?)
            }
            Self::Move { account, to, dry_run, wait } => {
                moves::begin(api, &account, &BeginMove { to, dry_run }, wait).await
            }
            Self::Moves { command } => moves::run(api, command).await,
            Self::Regions { account, regions } => standby::regions(api, &account, regions).await,
            Self::Standby { command } => standby::run(api, command).await,
            Self::Failover(failover) => failover.run(api).await,
            Self::Unsent(unsent) => unsent.run(api).await,
            Self::Suspend { account } => shown(api.call(accounts::SUSPEND.of(&account)).await?),
            Self::Resume { account } => shown(api.call(accounts::RESUME.of(&account)).await?),
            Self::Delete { account, purge: false, yes, .. } => {
                yes.ask(&format!("This permanently deletes account {account} and its access keys."))?;
                api.call(accounts::DELETE.of(&account)).await?;
                Ok(Output::done(format!("Deleted account {account}.")))
            }
            Self::Undelete { account } => shown(api.call(accounts::UNDELETE.of(&account)).await?),
            Self::Rewind { account, options } | Self::Restore { account, options } => {
                match options.run(api, &account).await? {
                    Some(output) => Ok(output),
                    None => shown(api.call(accounts::UNDELETE.of(&account)).await?),
                }
            }
            Self::Timers(command) => command.run(api).await,
            Self::UndoLog { account, days, yes } => rewind::undo_log(api, &account, days, yes).await,
            Self::Delete { account, purge: true, now, yes, wait } => purge(api, &account, now, (yes, wait)).await,
        }
    }
}

/// Shows an account. Only the text includes usage, so `--json` never waits for the cell.
async fn show(api: &Connection, account: &Account, json: bool) -> Result<Output, CliError> {
    let stored = if json { Stored::NotRequested } else { Stored::fetch(api, account.account_id).await };
    Ok(Output::new(details(account, stored), account))
}

/// The reservation flags are `--reserve-bytes` and so on in `account create`, but have no prefix in `account reserve`.
fn with_reserve_flag(error: CliError) -> CliError {
    if let CliError::Refused(why) = &error {
        return CliError::Refused(why.replace("--reserve-", "--"));
    }
    error
}

async fn purge(api: &Connection, account: &Who, now: bool, (yes, wait): (Yes, Wait)) -> Result<Output, CliError> {
    if yes.asks() {
        yes.ask(&deleted_text(api, account, now).await?)?;
    }
    let begun = api.call(accounts::PURGE.of(account).with("now", now.then_some(true))).await?;
    let ended = operation::watch(api, begun, wait, "").await?;
    Ok(Output::new(api.with_names(&operation::watched_text(&ended)).await, &ended))
}

/// What is deleted, and whether it can be undeleted.
async fn deleted_text(api: &Connection, account: &Who, now: bool) -> Result<String, CliError> {
    let known = api.call(accounts::SHOW.of(&account)).await?;
    let status = api.call(membership::STATUS).await?;
    let restore = match status.restore_days {
        0 => "It cannot be undeleted.".to_owned(),
        _ if now => "Because of --now, it cannot be undeleted.".to_owned(),
        days => format!(
            "You have {} to undo this with `bulkhead account undelete {}`.",
            count(days, "day"),
            known.account_id
        ),
    };
    Ok(format!("{}\nThis deletes the account with everything in its buckets. {restore}", show_text(&known)))
}

fn shown(account: Account) -> Result<Output, CliError> {
    Ok(Output::of(show_text, &account))
}

fn explain_text(account: String, explained: &Explained) -> String {
    let regions =
        if explained.regions.is_empty() { "that of its cell".to_owned() } else { explained.regions.join(", ") };
    let apart = explained.apart.clone().unwrap_or_else(|| "none".into());
    let head = facts(&[
        ("account", account),
        ("cell", explained.cell.to_string()),
        ("regions", regions),
        ("anti-affinity group", apart),
    ]);
    let Some(placed) = &explained.placed else {
        return format!("{head}\nNo placement details were recorded for this account.\n");
    };
    let row = |one: &bulkhead_api::Considered| {
        let left = format!("{}.{}% of {}", one.free_permille / 10, one.free_permille % 10, one.scarcest);
        let verdict = match &one.refused {
            Some(why) => why.clone(),
            None if one.cell == explained.cell => "chosen: most free capacity".into(),
            None => "less free capacity, or lost a tie".into(),
        };
        [one.cell.to_string(), left, verdict]
    };
    let rows = placed.considered.iter().map(row);
    let mut text = format!("{head}\nPlaced at {}. Candidate cells:\n", time(placed.at));
    text.push_str(&table(["cell", "free (scarcest resource)", "result"], rows, "None."));
    for (cell, why) in &placed.left_out {
        text.push_str(&format!("{cell} was excluded: {why}\n"));
    }
    text
}

/// Warns if a new account's name is ambiguous. Never fails, because an error would hide the new secret.
async fn namesake(api: &Connection, created: &CreatedAccount) -> String {
    let name = &created.display_name;
    match api.call(accounts::SHOW.of(name)).await {
        Err(CliError::Refused(_)) => {
            format!("Warning: the name {name:?} is ambiguous. Refer to this account by its id or email address.\n")
        }
        Ok(_) | Err(_) => String::new(),
    }
}

fn created_text(created: &CreatedAccount) -> String {
    let shown = facts(&[
        ("account", label(&created.display_name, created.account_id)),
        ("email", created.email.clone()),
        ("cell", created.cell.to_string()),
        ("endpoint", endpoint_text(&created.endpoints)),
        ("quota", account_limits::quota_text(&created.quota)),
        ("canonical id", created.canonical_id.clone()),
        ("access key id", created.access_key_id.to_string()),
        ("secret access key", created.secret_access_key.clone()),
    ]);
    format!("{shown}\nSave the secret access key now. It cannot be shown again.\n")
}

fn endpoint_text(urls: &[String]) -> String {
    if urls.is_empty() { "none reported by the cell; use the router endpoint".into() } else { urls.join(" or ") }
}

fn list_text(accounts: &[Account]) -> String {
    let row = |account: &Account| {
        [
            account.account_id.to_string(),
            account.display_name.clone(),
            account.email.clone(),
            account.cell.to_string(),
            state(account),
            time(account.created_at),
        ]
    };
    let hint = "There are no accounts yet; create one with `bulkhead account create --name NAME --email EMAIL`.";
    table(["id", "name", "email", "cell", "state", "created"], accounts.iter().map(row), hint)
}

fn show_text(account: &Account) -> String {
    details(account, Stored::NotRequested)
}

fn details(account: &Account, stored: Stored) -> String {
    let [storage, objects, buckets] = stored.beside_quota(account);
    facts(&[
        ("account", label(&account.display_name, account.account_id)),
        ("email", account.email.clone()),
        ("cell", format!("{} (epoch {})", account.cell, account.epoch)),
        ("endpoint", endpoint_text(&account.endpoints)),
        ("state", state(account)),
        ("canonical id", account.canonical_id.clone()),
        ("created", time(account.created_at)),
        ("limits", account_limits::text(account)),
        ("storage", storage),
        ("objects", objects),
        ("buckets", buckets),
        ("reserved", account_limits::reserved_text(&account.reserved)),
    ])
}

fn state(account: &Account) -> String {
    let state = match account.state {
        AccountState::Creating => "creating",
        AccountState::Active => "active",
        AccountState::Deleting => "deleting",
        AccountState::Suspended => "suspended",
        AccountState::Purging => "purging",
        AccountState::Deleted => "deleted",
    };
    let until = account.restorable_until.map(|until| format!(", can be undeleted until {}", time(until)));
    state.to_owned() + &until.unwrap_or_default()
}
