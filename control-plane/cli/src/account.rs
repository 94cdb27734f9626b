//! `bulkhead account`: creates, inspects, changes and deletes accounts.

use super::{
    CliError, Connection, Output,
    account_ref::AccountRef,
    amount,
    custom_key::CredentialOptions,
    moves,
    operation::{self, WaitOption},
    output::{format_time, key_value_lines, render_table},
    paused_actions,
    prompt::Confirmation,
    standby,
};
use crate::{
    account_limits::{self, StorageUsage},
    account_names::account_label,
    endpoints::{accounts, membership},
    erase_history, rewind,
};
use bulkhead_api::{Account, CreateAccount, CreatedAccount, MoveRequest, PlacementExplanation};
use bulkhead_model::{
    AccountLimits, CellId,
    api::{
        cell::SetUndoDays,
        control_plane::{AccountState, Quota, Reservation},
    },
    text::format_count,
};
use clap::{ArgGroup, Subcommand};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create an account and its first access key.
    ///
    /// The secret access key is shown only once. Unless you specify --bytes and --objects, the account gets its cell's
    /// default quotas.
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
        quota: account_limits::QuotaOptions,
        #[command(flatten)]
        reserve: account_limits::ReservationOptions,
        /// Region that may store the account's data. Repeat to allow several. Default: the fleet's region.
        #[arg(long = "region", value_name = "REGION")]
        regions: Vec<String>,
        /// Name of an anti-affinity group: accounts of the same group are never placed in the same cell.
        #[arg(long, value_name = "GROUP")]
        apart: Option<String>,
        #[command(flatten)]
        credentials: Box<CredentialOptions>,
    },
    /// List all accounts.
    #[command(after_help = "Example: bulkhead account list")]
    List,
    /// Show an account's state, limits, quotas and usage.
    #[command(after_help = "Example: bulkhead account show team-a")]
    Show {
        /// Account name, email address or id.
        account: AccountRef,
    },
    /// Change an account's rate, bandwidth and concurrency limits.
    ///
    /// Limits that you do not specify are unchanged. Use the value `default` to return to the cell's default. A limit
    /// does not guarantee capacity; use `bulkhead account reserve` for that.
    #[command(after_help = "Example: bulkhead account limits team-a --write-requests 100 --bytes-out default")]
    Limits {
        /// Account name, email address or id.
        account: AccountRef,
        #[command(flatten)]
        limits: account_limits::LimitOptions,
    },
    /// Explain why an account was placed in its cell.
    #[command(after_help = "Example: bulkhead account explain team-a")]
    Explain {
        /// Account name, email address or id.
        account: AccountRef,
    },
    /// Change the storage quotas of an account or of one of its buckets.
    ///
    /// Quotas that you do not specify are unchanged. A reservation that exceeds the new quota is reduced to match it.
    #[command(after_help = "Example: bulkhead account quota team-a --bytes 500GiB --objects none")]
    Quota {
        /// Account name, email address or id.
        account: AccountRef,
        /// Change the quotas of this bucket instead of the account's.
        #[arg(long, value_name = "NAME", conflicts_with = "buckets")]
        bucket: Option<String>,
        #[command(flatten)]
        quota: account_limits::QuotaOptions,
    },
    /// Reserve capacity for an account in its cell.
    ///
    /// The command fails if the cell does not have enough capacity. Reservations that you do not specify are unchanged.
    /// Use 0 to release a reservation.
    #[command(after_help = "Example: bulkhead account reserve team-a --bytes 500GiB --requests 0")]
    Reserve {
        /// Account name, email address or id.
        account: AccountRef,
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
    /// The account stays online and keeps its id, keys, buckets and history. Its requests pause briefly during the
    /// cutover.
    #[command(after_help = "Example: bulkhead account move team-a --to c3")]
    Move {
        /// Account name, email address or id.
        account: AccountRef,
        /// Destination cell. Default: the eligible cell with the most free capacity.
        #[arg(long, value_name = "CELL")]
        to: Option<CellId>,
        /// Show the destination and the amount of data without moving anything.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// List, cancel or undo moves.
    ///
    /// Without a subcommand, lists moves with their progress, and the copies kept in the source cells.
    #[command(after_help = "Example: bulkhead account moves")]
    Moves {
        #[command(subcommand)]
        command: Option<moves::Command>,
    },
    /// Replace the secrets that a cell which once held the account still knows.
    ///
    /// Replaces all access keys of the account and its users, and ends its temporary credentials and share links. The
    /// account's applications stop working until they have the new keys.
    #[command(after_help = "Example: bulkhead account rekey team-a")]
    Rekey {
        /// Account name, email address or id.
        account: AccountRef,
        #[command(flatten)]
        yes: crate::prompt::TypedConfirmation,
    },
    /// Set the regions that may store an account's data.
    ///
    /// The restriction also applies to the account's standbys, backups and replicas.
    #[command(after_help = "Example: bulkhead account regions team-a eu-west eu-north")]
    Regions {
        /// Account name, email address or id.
        account: AccountRef,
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
    /// No data is lost if the account's current cell is reachable. Otherwise, the standby may be missing the most
    /// recent writes. Requires the admin role.
    #[command(after_help = "Example: bulkhead account failover --region eu-west")]
    Failover(standby::FailOver),
    /// List, download or merge writes left behind by a failover.
    ///
    /// Unsent writes are those that had not reached the standby at the time of a forced failover. They become available
    /// when the original cell is back online. Requires the admin role.
    #[command(after_help = "Example: bulkhead account unsent team-a --merge")]
    Unsent(super::unsent_writes::Unsent),
    /// Block all requests from an account, but keep its data.
    #[command(after_help = "Example: bulkhead account suspend team-a")]
    Suspend {
        /// Account name, email address or id.
        account: AccountRef,
    },
    /// Resume a suspended account.
    #[command(after_help = "Example: bulkhead account resume team-a")]
    Resume {
        /// Account name, email address or id.
        account: AccountRef,
    },
    /// Delete an account and its access keys.
    ///
    /// The account must have no buckets or queued messages unless you specify --purge. After --purge, you can undelete
    /// the account for the number of days set by `restore_days` in the control plane's configuration.
    #[command(after_help = "Example: bulkhead account delete team-a --purge")]
    Delete {
        /// Account name, email address or id.
        account: AccountRef,
        /// Also delete all buckets, objects and queued messages.
        ///
        /// Fails if any object is protected by object lock. Requires the admin role.
        #[arg(long)]
        purge: bool,
        /// With --purge: delete the data now, so that the account cannot be undeleted.
        #[arg(long, requires = "purge")]
        now: bool,
        #[command(flatten)]
        yes: Confirmation,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Undelete an account with its data, keys, users and settings.
    #[command(after_help = "Example: bulkhead account undelete team-a")]
    Undelete {
        /// Account name, email address or id.
        account: AccountRef,
    },
    /// Return an account to an earlier point in time.
    ///
    /// Rewinds objects, buckets, users and policies without copying any data. You can undo a rewind with another
    /// rewind.
    #[command(after_help = "Example: bulkhead account rewind team-a --at 14:05 --bucket photos --show")]
    #[command(group = ArgGroup::new("action").args(["at", "cancel"]).required(true))]
    Rewind {
        /// Account name, email address or id.
        account: AccountRef,
        #[command(flatten)]
        options: rewind::RewindOptions,
    },
    /// Review paused rules, withdrawn access and pending KMS key deletions.
    ///
    /// A rewind, a restore or a forced failover pauses lifecycle rules so that they do not delete data unexpectedly. A
    /// restore also pauses replication and webhooks. Review the rules, then resume them with --confirm.
    #[command(after_help = "Example: bulkhead account timers team-a --confirm")]
    Timers(paused_actions::Command),
    /// Show or change how far back an account can be rewound.
    ///
    /// Also shows the disk space used by the undo log, and the most recent rewind.
    #[command(after_help = "Example: bulkhead account undo-log team-a --days 30")]
    UndoLog {
        /// Account name, email address or id.
        account: AccountRef,
        /// Days of history to keep: 0 to 90, or `default` to use the cell.undo-days setting.
        #[arg(long, value_parser = rewind::parse_days)]
        days: Option<SetUndoDays>,
        /// Set the days for the objects of this bucket only, up to those of the account. `default` follows the account.
        #[arg(long, requires = "days")]
        bucket: Option<String>,
        #[command(flatten)]
        yes: Confirmation,
    },
    /// Permanently erase the history of a key or prefix from the undo log.
    ///
    /// Current objects, existing versions and backups are not changed, so delete the objects first.
    #[command(after_help = "Example: bulkhead account erase-history team-a --bucket photos --key 2026/passport.jpg")]
    EraseHistory(erase_history::Command),
}

impl Command {
    pub async fn run(self, api: &Connection, json: bool) -> Result<Output, CliError> {
        match self {
            Self::Create { name, email, limits, quota, reserve, regions, apart, credentials } => {
                let limits = limits.apply_to(AccountLimits::default());
                let unlimited_resources = quota.unlimited_resources();
                let quota = quota.apply_to(Quota::default());
                let reserve = reserve.into();
                let request = CreateAccount {
                    name,
                    email,
                    limits,
                    quota,
                    reserve,
                    unlimited: unlimited_resources,
                    regions,
                    anti_affinity_group: apart,
                    key: credentials.into_request()?,
                };

                let new_account = api.call_with_body(accounts::CREATE, &request).await?;
                let warning = account_limits::quota_warning(api, &new_account.cell, &request.quota).await;
                Ok(Output::formatted(format_created_account, &new_account)
                    .append_text(&duplicate_name_warning(api, &new_account).await)
                    .append_text(&warning))
            }
            Self::List => Ok(Output::formatted(format_account_list, &api.list_accounts().await?)),
            Self::Show { account } => show(api, &api.call(accounts::SHOW.with_ids(&account)).await?, json).await,
            Self::Limits { account, limits } => {
                let current = api.call(accounts::SHOW.with_ids(&account)).await?;
                let account = api
                    .call_with_body(accounts::SET_LIMITS.with_ids(&account), &limits.apply_to(current.limits))
                    .await?;
                Ok(Output::formatted(format_account, &account))
            }
            Self::Explain { account } => {
                let explanation = api.call(accounts::EXPLAIN_PLACEMENT.with_ids(&account)).await?;
                let name = api.account_names([explanation.account_id]).await.label_for(explanation.account_id);
                Ok(Output::new(placement_text(name, &explanation), &explanation))
            }
            Self::Quota { account, bucket: Some(bucket), quota } => quota.set_for_bucket(api, &account, bucket).await,
            Self::Quota { account, bucket: None, quota } => {
                let current = api.call(accounts::SHOW.with_ids(&account)).await?;
                let account =
                    api.call_with_body(accounts::SET_QUOTA.with_ids(&account), &quota.apply_to(current.quota)).await?;
                let warning = account_limits::quota_warning(api, &account.cell, &account.quota).await;
                Ok(show(api, &account, json).await?.append_text(&warning))
            }
            Self::Reserve { account, requests, bytes, objects } => {
                let current = api.call(accounts::SHOW.with_ids(&account)).await?.reserved;
                let reservation = Reservation {
                    requests: requests.or(current.requests),
                    bytes: bytes.or(current.bytes),
                    objects: objects.or(current.objects),
                };

                account_output(
                    api.call_with_body(accounts::SET_RESERVATION.with_ids(&account), &reservation)
                        .await
                        .map_err(strip_reserve_flag_prefix)?,
                )
            }
            Self::Move { account, to, dry_run, wait } => {
                moves::start(api, &account, &MoveRequest { to, dry_run }, wait).await
            }
            Self::Moves { command } => moves::run(api, command).await,
            Self::Regions { account, regions } => standby::set_regions(api, &account, regions).await,
            Self::Standby { command } => standby::run(api, command).await,
            Self::Failover(failover) => failover.run(api).await,
            Self::Unsent(unsent) => unsent.run(api).await,
            Self::Rekey { account, yes } => crate::rekey::run(api, &account, yes).await,
            Self::Suspend { account } => account_output(api.call(accounts::SUSPEND.with_ids(&account)).await?),
            Self::Resume { account } => account_output(api.call(accounts::RESUME.with_ids(&account)).await?),
            Self::Delete { account, purge: false, yes: confirmation, .. } => {
                confirmation.confirm(&format!("This permanently deletes account {account} and its access keys. It fails if the account has a bucket."))?;
                api.call(accounts::DELETE.with_ids(&account)).await?;
                Ok(Output::message(format!("Deleted account {account}.")))
            }
            Self::Undelete { account } => account_output(api.call(accounts::UNDELETE.with_ids(&account)).await?),
            Self::Rewind { account, options } => options.run(api, &account).await,
            Self::Timers(command) => command.run(api).await,
            Self::UndoLog { account, days, bucket, yes } => rewind::undo_log(api, &account, days, bucket, yes).await,
            Self::EraseHistory(command) => command.run(api).await,
            Self::Delete { account, purge: true, now, yes: confirmation, wait } => {
                purge(api, &account, now, (confirmation, wait)).await
            }
        }
    }
}

/// Shows an account. Storage usage is fetched from the cell only for text output, so `--json` never has to wait for the
/// cell.
async fn show(api: &Connection, account: &Account, json: bool) -> Result<Output, CliError> {
    let storage_usage =
        if json { StorageUsage::NotRequested } else { StorageUsage::fetch(api, account.account_id).await };
    Ok(Output::new(format_account_with_usage(account, storage_usage), account))
}

/// Rewrites flag names in an error message for `account reserve`. The message uses the flags of `account create`, such
/// as `--reserve-bytes`, but `account reserve` calls the same flag `--bytes`.
fn strip_reserve_flag_prefix(error: CliError) -> CliError {
    if let CliError::Failed(reason) = &error {
        return CliError::Failed(reason.replace("--reserve-", "--"));
    }
    error
}

async fn purge(
    api: &Connection,
    account: &AccountRef,
    skip_undelete_period: bool,
    (confirmation, wait): (Confirmation, WaitOption),
) -> Result<Output, CliError> {
    if confirmation.will_prompt() {
        confirmation.confirm(&purge_confirmation_text(api, account, skip_undelete_period).await?)?;
    }
    let operation =
        api.call(accounts::PURGE.with_ids(account).with_query("now", skip_undelete_period.then_some(true))).await?;
    let watched_operation = operation::watch(api, operation, wait, "").await?;
    Ok(Output::new(api.add_account_names(&operation::format_after_watch(&watched_operation)).await, &watched_operation))
}

/// Returns the confirmation prompt for a purge, which describes the account and states whether it can be undeleted.
async fn purge_confirmation_text(
    api: &Connection,
    account: &AccountRef,
    skip_undelete_period: bool,
) -> Result<String, CliError> {
    let details = api.call(accounts::SHOW.with_ids(&account)).await?;
    let status = api.call(membership::STATUS).await?;
    let undelete_note = match status.undelete_days {
        0 => "It cannot be undeleted.".to_owned(),
        _ if skip_undelete_period => "Because of --now, it cannot be undeleted.".to_owned(),
        days => format!(
            "You have {} to undo this with `bulkhead account undelete {}`.",
            format_count(days, "day"),
            details.account_id
        ),
    };

    let amount = crate::deleted_amount::of_account(api, account).await;
    Ok(format!(
        "{}\n{amount}\nThis deletes the account with everything in its buckets. {undelete_note}",
        format_account(&details)
    ))
}

fn account_output(account: Account) -> Result<Output, CliError> {
    Ok(Output::formatted(format_account, &account))
}

fn placement_text(account_label: String, explanation: &PlacementExplanation) -> String {
    let regions =
        if explanation.regions.is_empty() { "that of its cell".to_owned() } else { explanation.regions.join(", ") };
    let anti_affinity_group = explanation.anti_affinity_group.clone().unwrap_or_else(|| "none".into());
    let summary = key_value_lines(&[
        ("account", account_label),
        ("cell", explanation.cell.to_string()),
        ("regions", regions),
        ("anti-affinity group", anti_affinity_group),
    ]);

    let Some(placement) = &explanation.placement else {
        return format!("{summary}\nNo placement details were recorded for this account.\n");
    };
    let format_row = |candidate: &bulkhead_api::PlacementCandidate| {
        let free_capacity = format!(
            "{}.{}% of {}",
            candidate.free_permille / 10,
            candidate.free_permille % 10,
            candidate.scarcest_dimension
        );
        let verdict = match &candidate.rejection_reason {
            Some(reason) => reason.clone(),
            None if candidate.cell == explanation.cell => "chosen: most free capacity".into(),
            None => "less free capacity, or lost a tie".into(),
        };
        [candidate.cell.to_string(), free_capacity, verdict]
    };

    let rows = placement.candidates.iter().map(format_row);
    let mut text = format!("{summary}\nPlaced at {}. Candidate cells:\n", format_time(placement.at));
    text.push_str(&render_table(["cell", "free (scarcest resource)", "result"], rows, "None."));
    for (cell, reason) in &placement.excluded {
        text.push_str(&format!("{cell} was excluded: {reason}\n"));
    }
    text
}

/// Returns a warning if another account has the same name as the new one, or else an empty string. Lookup errors are
/// ignored, because failing here would keep the new secret access key from being printed.
async fn duplicate_name_warning(api: &Connection, new_account: &CreatedAccount) -> String {
    let name = &new_account.display_name;
    match api.call(accounts::SHOW.with_ids(name)).await {
        Err(CliError::Failed(_)) => {
            format!("Warning: the name {name:?} is ambiguous. Refer to this account by its id or email address.\n")
        }
        Ok(_) | Err(_) => String::new(),
    }
}

pub fn format_created_account(new_account: &CreatedAccount) -> String {
    let mut lines = vec![
        ("account", account_label(&new_account.display_name, new_account.account_id)),
        ("email", new_account.email.clone()),
        ("cell", new_account.cell.to_string()),
        ("endpoint", endpoint_text(&new_account.endpoints)),
        ("quota", account_limits::quota_text(&new_account.quota)),
        ("canonical id", new_account.canonical_id.clone()),
        ("access key id", new_account.access_key_id.to_string()),
    ];
    if new_account.secret_access_key.is_empty() {
        return key_value_lines(&lines);
    }

    lines.push(("secret access key", new_account.secret_access_key.clone()));
    format!("{}\nSave the secret access key now. It cannot be shown again.\n", key_value_lines(&lines))
}

fn endpoint_text(urls: &[String]) -> String {
    match urls.first() {
        None => "none reported by the cell; use the router endpoint".into(),
        // A certificate for the endpoint's name does not cover the names of buckets below it.
        Some(url) if url.starts_with("https:") => format!("{} (use path-style requests)", urls.join(" or ")),
        Some(_) => urls.join(" or "),
    }
}

fn format_account_list(accounts: &[Account]) -> String {
    let format_row = |account: &Account| {
        [
            account.account_id.to_string(),
            account.display_name.clone(),
            account.email.clone(),
            account.cell.to_string(),
            state_text(account),
            format_time(account.created_at),
        ]
    };

    let empty_message =
        "There are no accounts yet; create one with `bulkhead account create --name NAME --email EMAIL`.";
    render_table(["id", "name", "email", "cell", "state", "created"], accounts.iter().map(format_row), empty_message)
}

fn format_account(account: &Account) -> String {
    format_account_with_usage(account, StorageUsage::NotRequested)
}

fn format_account_with_usage(account: &Account, storage_usage: StorageUsage) -> String {
    let [storage, objects, buckets] = storage_usage.format_with_quota(account);
    key_value_lines(&[
        ("account", account_label(&account.display_name, account.account_id)),
        ("email", account.email.clone()),
        ("cell", format!("{} (epoch {})", account.cell, account.epoch)),
        ("endpoint", endpoint_text(&account.endpoints)),
        ("state", state_text(account)),
        ("canonical id", account.canonical_id.clone()),
        ("created", format_time(account.created_at)),
        ("limits", account_limits::limits_text(account)),
        ("storage", storage),
        ("objects", objects),
        ("buckets", buckets),
        ("reserved", account_limits::reservation_text(&account.reserved)),
    ])
}

fn state_text(account: &Account) -> String {
    let state = match account.state {
        AccountState::Creating => "creating",
        AccountState::Active => "active",
        AccountState::Deleting => "deleting",
        AccountState::Suspended => "suspended",
        AccountState::Purging => "purging",
        AccountState::Deleted => "deleted",
    };

    let undelete_note =
        account.undelete_deadline.map(|deadline| format!(", can be undeleted until {}", format_time(deadline)));
    state.to_owned() + &undelete_note.unwrap_or_default()
}
