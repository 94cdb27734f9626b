//! `bulkhead account`.

use super::{
    CliError, Connection, Output, amount, moves,
    operation::{self, Wait},
    output::{facts, table, time},
    question::Yes,
    standby, timers,
    who::Who,
};
use crate::{
    account_limits,
    endpoints::{accounts, membership},
    rewind,
};
use bulkhead_model::{
    AccountLimits, CellId,
    api::{
        cell::SetUndoDays,
        control_plane::{
            Account, AccountState, BeginMove, CreateAccount, CreatedAccount, Explained, Quota, Reservation,
        },
    },
};
use clap::{ArgGroup, Subcommand};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create an account with its first access key, and print the secret: it is never shown again. Bytes and objects for which no quota
    /// is given have the cell's default quota.
    #[command(after_help = "Example: bulkhead account create --name Ada --email ada@example.com --json")]
    Create {
        /// Display name, shown as the owner of the account's buckets; up to 64 characters.
        #[arg(long)]
        name: String,
        /// Email address. No two accounts of a fleet may have the same.
        #[arg(long)]
        email: String,
        #[command(flatten)]
        limits: account_limits::LimitOptions,
        #[command(flatten)]
        quota: account_limits::WantedQuota,
        #[command(flatten)]
        reserve: account_limits::WantedReservation,
        /// Region in which the account's data must stay; repeat the option to allow several. Default: the fleet's own region.
        #[arg(long = "region")]
        regions: Vec<String>,
        /// Name of an anti-affinity group: accounts of the same group are never placed in the same cell.
        #[arg(long)]
        apart: Option<String>,
    },
    /// List all accounts.
    #[command(after_help = "Example: bulkhead account list")]
    List,
    /// Show one account.
    #[command(after_help = "Example: bulkhead account show 123456789012")]
    Show { account: Who },
    /// Change an account's request rates, bandwidth, concurrency and weight. Limits that are not given stay as they are. A limit reserves nothing: see `account
    /// reserve`.
    #[command(after_help = "Example: bulkhead account limits 123456789012 --write-requests 100 --bytes-out default")]
    Limits {
        account: Who,
        #[command(flatten)]
        limits: account_limits::LimitOptions,
    },
    /// Show why an account was placed in its cell: the cells that were compared, and how much room each had.
    #[command(after_help = "Example: bulkhead account explain 123456789012")]
    Explain { account: Who },
    /// Change how many bytes, objects and buckets an account may hold. Quotas that are not given stay as they are. What is reserved stays too, up to the new
    /// quota.
    #[command(after_help = "Example: bulkhead account quota 123456789012 --bytes 1073741824 --objects none")]
    Quota {
        account: Who,
        #[command(flatten)]
        quota: account_limits::WantedQuota,
    },
    /// Change what an account's cell keeps for it, whatever others use. Refused if the cell does not have that much. What is not given stays as it is.
    #[command(after_help = "Example: bulkhead account reserve 123456789012 --bytes 1073741824 --requests 0")]
    Reserve {
        account: Who,
        /// Requests per second.
        #[arg(long, value_name = "N", value_parser = amount::parse, allow_negative_numbers = true)]
        requests: Option<u64>,
        /// Bytes of objects and parts.
        #[arg(long, value_name = "N", value_parser = amount::parse, allow_negative_numbers = true)]
        bytes: Option<u64>,
        /// Objects.
        #[arg(long, value_name = "N", value_parser = amount::parse, allow_negative_numbers = true)]
        objects: Option<u64>,
    },
    /// Move an account to another cell while it works. Its id, keys, buckets and history stay the same; its requests wait for a moment at the end.
    #[command(after_help = "Example: bulkhead account move 123456789012 --to c3")]
    Move {
        account: Who,
        /// Default: the cell with the most room among those that may take the account.
        #[arg(long)]
        to: Option<CellId>,
        /// Say where the account would go and how much there is to copy, and change nothing.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// List moves with their progress, and the copies that they have left. Or cancel or undo one.
    #[command(after_help = "Example: bulkhead account moves")]
    Moves {
        #[command(subcommand)]
        command: Option<moves::Command>,
    },
    /// Say which regions may hold an account's data: the account itself, its standbys, backups and replicas.
    #[command(after_help = "Example: bulkhead account regions 123456789012 eu-west eu-north")]
    Regions {
        account: Who,
        #[arg(required = true)]
        regions: Vec<String>,
    },
    /// List the standbys of accounts in other regions, with their lag. Or add or remove one.
    #[command(after_help = "Example: bulkhead account standby add 123456789012 --in eu-north")]
    Standby {
        #[command(subcommand)]
        command: Option<standby::Command>,
    },
    /// Have standbys serve their accounts. While an account's cell answers, nothing is lost; otherwise its last changes are. Needs a token with role admin.
    #[command(after_help = "Example: bulkhead account failover --region eu-west")]
    Failover(standby::FailOver),
    /// List, download or merge the writes that a failover left behind. They are known once the account's first cell is back. Needs a token with role admin.
    #[command(after_help = "Example: bulkhead account unsent 123456789012 --merge")]
    Unsent(super::unsent::Unsent),
    /// Refuse all requests of an account. Its data is kept.
    #[command(after_help = "Example: bulkhead account suspend 123456789012")]
    Suspend { account: Who },
    /// Accept the requests of a suspended account again.
    #[command(after_help = "Example: bulkhead account resume 123456789012")]
    Resume { account: Who },
    /// Delete an account without buckets, and its keys. With --purge, delete it with its buckets and objects: if the control plane's configuration
    /// says so, it can be undeleted for some days.
    #[command(after_help = "Example: bulkhead account delete 123456789012 --purge")]
    Delete {
        account: Who,
        /// Delete the account with its buckets and objects. Refused while object lock protects any of them. Needs a token with role admin.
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
    /// Bring back a deleted account as it was, with its data, keys, users and settings.
    #[command(after_help = "Example: bulkhead account undelete 123456789012")]
    Undelete { account: Who },
    /// Take the objects, buckets, users and policies of an account back to an earlier moment. No bytes are copied, and another rewind undoes it.
    #[command(after_help = "Example: bulkhead account rewind 123456789012 --at 14:05 --bucket photos --show")]
    #[command(group = ArgGroup::new("action").args(["at", "cancel"]).required(true))]
    Rewind {
        account: Who,
        #[command(flatten)]
        options: rewind::RewindOptions,
    },
    /// The earlier name of `undelete`, and of `rewind` when it has --at or --cancel.
    #[command(hide = true, after_help = "Example: bulkhead account restore 123456789012")]
    Restore {
        account: Who,
        #[command(flatten)]
        options: rewind::RewindOptions,
    },
    /// List the lifecycle rules that a rewind, a restore or a forced failover has paused, and the KMS keys that are pending deletion. Or confirm the rules.
    #[command(after_help = "Example: bulkhead account timers 123456789012 --confirm")]
    Timers(timers::Command),
    /// Show how far back an account can be rewound, the disk space that this takes, and its last rewind.
    #[command(after_help = "Example: bulkhead account undo-log 123456789012 --days 30")]
    UndoLog {
        account: Who,
        /// Keep records for so many days: 0 to 90, or `default` for those of the setting cell.undo-days.
        #[arg(long, value_parser = rewind::days)]
        days: Option<SetUndoDays>,
        #[command(flatten)]
        yes: Yes,
    },
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::Create { name, email, limits, quota, reserve, regions, apart } => {
                let (limits, unlimited) = (limits.over(AccountLimits::default()), quota.unlimited());
                let quota = quota.over(Quota::default());
                let reserve = reserve.into();
                let wanted = CreateAccount { name, email, limits, quota, reserve, unlimited, regions, apart };
                let created = api.send(accounts::CREATE, &wanted).await?;
                Ok(Output::new(created_text(&created) + &namesake(api, &created).await, &created))
            }
            Self::List => Ok(Output::of(list_text, &api.accounts().await?)),
            Self::Show { account } => Ok(Output::of(show_text, &api.call(accounts::SHOW.of(&account)).await?)),
            Self::Limits { account, limits } => {
                let now = api.call(accounts::SHOW.of(&account)).await?;
                let account = api.send(accounts::SET_LIMITS.of(&account), &limits.over(now.limits)).await?;
                Ok(Output::of(show_text, &account))
            }
            Self::Explain { account } => Ok(Output::of(explain_text, &api.call(accounts::EXPLAIN.of(&account)).await?)),
            Self::Quota { account, quota } => {
                let now = api.call(accounts::SHOW.of(&account)).await?;
                shown(api.send(accounts::SET_QUOTA.of(&account), &quota.over(now.quota)).await?)
            }
            Self::Reserve { account, requests, bytes, objects } => {
                let now = api.call(accounts::SHOW.of(&account)).await?.reserved;
                let wanted = Reservation {
                    requests: requests.or(now.requests),
                    bytes: bytes.or(now.bytes),
                    objects: objects.or(now.objects),
                };
                shown(api.send(accounts::SET_RESERVATION.of(&account), &wanted).await?)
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
            Self::Delete { account, purge: false, .. } => {
                api.call(accounts::DELETE.of(&account)).await?;
                Ok(Output::done(format!("Account {account} is deleted.")))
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

async fn purge(api: &Connection, account: &Who, now: bool, (yes, wait): (Yes, Wait)) -> Result<Output, CliError> {
    if yes.asks() {
        yes.ask(&deleted_text(api, account, now).await?)?;
    }
    let begun = api.call(accounts::PURGE.of(account).with("now", now.then_some(true))).await?;
    let ended = operation::watch(api, begun, wait, "").await?;
    Ok(Output::of(operation::watched_text, &ended))
}

/// What is deleted, and whether it can be undeleted.
async fn deleted_text(api: &Connection, account: &Who, now: bool) -> Result<String, CliError> {
    let known = api.call(accounts::SHOW.of(&account)).await?;
    let status = api.call(membership::STATUS).await?;
    let restore = match status.restore_days {
        0 => "It cannot be undeleted.".to_owned(),
        _ if now => "It cannot be undeleted: without --now it could.".to_owned(),
        days => format!("For {days} days `bulkhead account undelete {account}` brings it back."),
    };
    Ok(format!("{}\nThis deletes the account with everything in its buckets. {restore}", show_text(&known)))
}

fn shown(account: Account) -> Result<Output, CliError> {
    Ok(Output::of(show_text, &account))
}

fn explain_text(explained: &Explained) -> String {
    let regions = if explained.regions.is_empty() { "any".to_owned() } else { explained.regions.join(", ") };
    let apart = explained.apart.clone().unwrap_or_else(|| "none".into());
    let head = facts(&[
        ("account", explained.account_id.to_string()),
        ("cell", explained.cell.to_string()),
        ("regions", regions),
        ("stays apart in group", apart),
    ]);
    let Some(placed) = &explained.placed else {
        return format!(
            "{head}\nIt was placed before reasons were recorded: the cell had the most room for accounts.\n"
        );
    };
    let row = |one: &bulkhead_model::api::control_plane::Considered| {
        let left = format!("{}.{}% of {}", one.free_permille / 10, one.free_permille % 10, one.scarcest);
        let verdict = match &one.refused {
            Some(why) => why.clone(),
            None if one.cell == explained.cell => "chosen: its scarcest dimension has the most room".into(),
            None => "less room, or as much and later on the ring".into(),
        };
        [one.cell.to_string(), left, verdict]
    };
    let rows = placed.considered.iter().map(row);
    let mut text = format!("{head}\nPlaced at {}. Compared the cells nearest on the ring:\n", time(placed.at));
    text.push_str(&table(["cell", "least left", "verdict"], rows, "No cell was compared."));
    for (cell, why) in &placed.left_out {
        text.push_str(&format!("{cell} was not compared: {why}\n"));
    }
    text
}

/// A warning if the name of a new account does not find it. The account is made, so no failure may hide its secret.
async fn namesake(api: &Connection, created: &CreatedAccount) -> String {
    let name = &created.display_name;
    match api.call(accounts::SHOW.of(name)).await {
        Err(CliError::Refused(_)) => {
            format!("Warning: the name {name:?} is ambiguous. Name this account by its id or email address.\n")
        }
        Ok(_) | Err(_) => String::new(),
    }
}

fn created_text(created: &CreatedAccount) -> String {
    let shown = facts(&[
        ("account", created.account_id.to_string()),
        ("name", created.display_name.clone()),
        ("email", created.email.clone()),
        ("cell", created.cell.to_string()),
        ("quota", account_limits::quota_text(&created.quota)),
        ("canonical id", created.canonical_id.clone()),
        ("access key id", created.access_key_id.to_string()),
        ("secret access key", created.secret_access_key.clone()),
    ]);
    let quota = format!("`bulkhead account quota {}` changes its quota.", created.account_id);
    format!("{shown}\nKeep the secret: it is stored in the cell only and is never shown again. {quota}\n")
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
    table(["account", "name", "email", "cell", "state", "created"], accounts.iter().map(row), hint)
}

fn show_text(account: &Account) -> String {
    facts(&[
        ("account", account.account_id.to_string()),
        ("name", account.display_name.clone()),
        ("email", account.email.clone()),
        ("cell", format!("{} (epoch {})", account.cell, account.epoch)),
        ("state", state(account)),
        ("canonical id", account.canonical_id.clone()),
        ("created", time(account.created_at)),
        ("limits", account_limits::text(account)),
        ("quota", account_limits::quota_text(&account.quota)),
        ("reserved", account_limits::reserved_text(&account.reserved)),
        ("buckets", account.buckets.to_string()),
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
