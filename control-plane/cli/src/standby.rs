//! `bulkhead account standby`, `failover` and `regions`. A standby is a continuously updated copy of an account in
//! another region.

use super::{
    CliError, Connection, Output,
    account_ref::AccountRef,
    moves,
    operation::WaitOption,
    output::{format_time, render_table},
    prompt::Confirmation,
};
use crate::{
    account_names::AccountNames,
    endpoints::{accounts, cells, recovery, standbys},
    limits::PROGRESS_POLL_INTERVAL,
    progress::{Progress, ProgressAmount},
};
use bulkhead_api::{
    AccountMove, AddStandby, Cell, CellState, FailoverRequest, MoveState, SetRegions, Standby, StandbyState,
    limits::CONCURRENT_ACCOUNT_REQUESTS,
};
use bulkhead_model::{
    AccountId, CellId,
    text::{format_count, format_duration},
};
use bulkhead_service::env::Clock;
use clap::{Args, Subcommand};
use futures::{FutureExt as _, StreamExt as _, stream};
use serde::Serialize;
use std::{collections::BTreeSet, time::Duration};

/// Selects one account, or all accounts in a cell or a region.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct AccountSelection {
    /// Account name, email address or id.
    account: Option<AccountRef>,
    /// Select all accounts in this cell.
    #[arg(long)]
    cell: Option<CellId>,
    /// Select all accounts in this region.
    #[arg(long)]
    region: Option<String>,
}

impl AccountSelection {
    /// Returns the selected account's id if the user specified it as an id. Callers then skip the lookup, which would
    /// fail for an account that was written off (declared lost with its cell).
    fn explicit_id(&self) -> Option<AccountId> {
        self.account.as_ref()?.to_string().parse().ok()
    }

    /// Like [`Self::resolve`], but also includes accounts that were lost with their cell and still have a copy in
    /// another cell.
    async fn resolve_including_lost(&self, api: &Connection) -> Result<Vec<AccountId>, CliError> {
        if let Some(id) = self.explicit_id() {
            return Ok(vec![id]);
        }

        let mut account_ids = self.resolve(api).await?;
        if self.account.is_none() {
            let cells = api.call(cells::LIST).await?;
            let is_serving =
                |cell: &Cell| matches!(cell.state, CellState::Active | CellState::Closed { .. } | CellState::Draining);
            for cell in cells.iter().filter(|cell| self.includes(cell) && !is_serving(cell)) {
                let impact = api.call(recovery::WRITE_OFF_IMPACT.with_ids(&cell.cell)).await?;
                account_ids.extend(impact.copies.iter().map(|copy| copy.account_id));
            }

            account_ids.sort_unstable();
            account_ids.dedup();
        }

        Ok(account_ids)
    }

    fn includes(&self, cell: &Cell) -> bool {
        self.cell.as_ref() == Some(&cell.cell) || self.region.as_ref() == Some(&cell.region)
    }

    pub async fn resolve(&self, api: &Connection) -> Result<Vec<AccountId>, CliError> {
        if let Some(account) = &self.account {
            return Ok(vec![api.call(accounts::SHOW.with_ids(&account)).await?.account_id]);
        }

        let mut cells = api.call(cells::LIST).await?;
        cells.retain(|cell| self.includes(cell));
        if cells.is_empty() {
            return Err(CliError::Failed("no such cell or region; list them with `bulkhead fleet`".into()));
        }

        let all_accounts = api.list_accounts().await?.into_iter();
        Ok(all_accounts
            .filter(|account| cells.iter().any(|cell| cell.cell == account.cell))
            .map(|account| account.account_id)
            .collect())
    }
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Keep a continuously updated copy of an account in another region.
    ///
    /// Waits until the initial copy is complete and its checksum matches the account's.
    #[command(after_help = "Example: bulkhead account standby add --cell c1 --in eu-north")]
    Add {
        #[command(flatten)]
        accounts: AccountSelection,
        /// Region for the standby. The cell with the most free capacity is used.
        #[arg(long = "in", value_name = "REGION", required_unless_present = "to")]
        in_region: Option<String>,
        /// Cell for the standby.
        #[arg(long, value_name = "CELL")]
        to: Option<CellId>,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Delete an account's standby.
    ///
    /// The standby is deleted once the account's own cell has verified all of its data. Requires an admin token.
    #[command(after_help = "Example: bulkhead account standby remove team-a c3")]
    Remove {
        /// Account name, email address or id.
        account: AccountRef,
        /// Cell that holds the standby.
        cell: CellId,
        #[command(flatten)]
        yes: Confirmation,
    },
}

pub async fn set_regions(api: &Connection, account: &AccountRef, regions: Vec<String>) -> Result<Output, CliError> {
    let response = api.call_with_body(standbys::SET_REGIONS.with_ids(&account), &SetRegions { regions }).await?;
    Ok(Output::new(format!("Allowed regions for account {account}: {}.\n", response.regions.join(", ")), &response))
}

pub async fn run(api: &Connection, command: Option<Command>) -> Result<Output, CliError> {
    match command {
        None => {
            let standby_list = api.call(standbys::LIST).await?;
            let account_ids: Vec<_> = standby_list.iter().map(|standby| standby.account_id).collect();
            let names = api.account_names(account_ids).await;
            Ok(Output::new(format_standby_list(&standby_list, &names), &standby_list))
        }
        Some(Command::Add { accounts: account_selection, in_region, to, wait }) => {
            let accounts = match account_selection.explicit_id() {
                Some(id) => vec![id],
                None => account_selection.resolve(api).await?,
            };
            add(api, &accounts, &AddStandby { region: in_region, cell: to }, wait).await
        }
        Some(Command::Remove { account, cell, yes: confirmation }) => {
            if confirmation.will_prompt() {
                let amount = crate::deleted_amount::of_account(api, &account).await;
                confirmation
                    .confirm(&format!("{amount}\nThis deletes the standby of account {account} in cell {cell}."))?;
            }
            api.call(standbys::REMOVE.with_ids(&account, &cell)).await?;
            Ok(Output::message(format!(
                "The standby of account {account} in cell {cell} will be deleted once the account's data is verified. \
                 Check the progress with `bulkhead account standby`."
            )))
        }
    }
}

async fn add(
    api: &Connection,
    accounts: &[AccountId],
    request: &AddStandby,
    wait: WaitOption,
) -> Result<Output, CliError> {
    let clock = Clock::system();
    let mut errors = String::new();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    for account in accounts {
        match api.call_with_body(standbys::ADD.with_ids(&account), request).await {
            Err(error) if accounts.len() == 1 => return Err(error),
            Err(error) => errors.push_str(&format!("{error}\n")),
            Ok(_) => {}
        }
    }

    let names = api.account_names(accounts.to_vec()).await;
    let mut progress = Progress::start();
    let total = accounts.len() as u64;
    loop {
        let mut standby_list = api.call(standbys::LIST).await?;
        standby_list.retain(|standby| accounts.contains(&standby.account_id));
        let is_copying = standby_list.iter().any(|standby| standby.state == StandbyState::Copying);
        if !is_copying || clock.now() >= deadline {
            drop(progress);
            let is_complete_in_requested_location = |standby: &&Standby| {
                standby.state == StandbyState::Following
                    && request
                        .cell
                        .as_ref()
                        .map_or(request.region.as_ref() == Some(&standby.region), |cell| *cell == standby.cell)
            };

            let accounts_with_standby: BTreeSet<_> = standby_list
                .iter()
                .filter(is_complete_in_requested_location)
                .map(|standby| standby.account_id)
                .collect();
            for account in accounts.iter().filter(|account| wait.wait > 0 && !accounts_with_standby.contains(account)) {
                errors.push_str(&format!("Account {account} has no complete standby in the requested location.\n"));
            }

            let has_failed = !errors.is_empty() || is_copying && wait.wait > 0;
            let output = Output::new(
                format_standby_list(&standby_list, &names) + &names.add_names_to_text(&errors),
                &standby_list,
            )
            .with_exit_status(has_failed.into());
            return super::damage::fail_if_damaged(api, accounts, output).await;
        }

        let copying_count = standby_list.iter().filter(|standby| standby.state == StandbyState::Copying).count() as u64;
        progress.update(
            "Copying to standbys",
            ProgressAmount::Accounts { done: total.saturating_sub(copying_count), total },
        );
        tokio::time::sleep(PROGRESS_POLL_INTERVAL).await;
    }
}

fn format_standby_list(standby_list: &[Standby], names: &AccountNames) -> String {
    let format_row = |standby: &Standby| {
        let lag = standby.lag_changes.zip(standby.lag_ms).map(|(changes, ms)| {
            format!("{}, {}", format_count(changes, "change"), format_duration(Duration::from_millis(ms)))
        });

        let last_sync = standby
            .last_sync_point
            .map(|last_sync| format!("{} at position {}", format_time(last_sync.at), last_sync.feed_position));
        [
            names.label_for(standby.account_id),
            standby.serving_cell.as_ref().map_or_else(|| "none".into(), ToString::to_string),
            format!("{} in {}", standby.cell, standby.region),
            format!("{:?}", standby.state).to_lowercase(),
            lag.unwrap_or_else(|| "unknown".into()),
            last_sync.unwrap_or_else(|| "not yet".into()),
            standby.stalled_reason.clone().unwrap_or_default(),
        ]
    };

    let empty_message = "No account has a standby. Add one with `bulkhead account standby add ACCOUNT --in REGION`.";
    render_table(
        ["account", "cell", "standby", "state", "lag", "last in sync", "details"],
        standby_list.iter().map(format_row),
        empty_message,
    )
}

#[derive(Debug, Args)]
pub struct FailOver {
    #[command(flatten)]
    accounts: AccountSelection,
    /// Cell to fail over to. Default: the most up-to-date standby, or else the copy kept after the last move.
    #[arg(long, value_name = "CELL")]
    to: Option<CellId>,
    /// Fail over immediately, even if the account's cell may still be running.
    ///
    /// Writes that have not reached the standby are missing until you run `bulkhead account unsent --merge`.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    yes: Confirmation,
    #[command(flatten)]
    wait: WaitOption,
}

const DISCONNECTED_CELL_WARNING: &str = "If the old cell is only disconnected, stop the routers and workers that can \
    still reach it. Unless every account has an up-to-date standby, also stop the cell's nodes or block their endpoint \
    ports. Otherwise clients there can still read and write the old data.\n";

/// The result of one account's failover.
#[derive(Serialize)]
struct FailoverResult {
    account_id: AccountId,
    /// The cell that serves the account now, or is about to.
    to: Option<CellId>,
    /// Whether the failover took place without contacting the previous cell, which may therefore have writes that did
    /// not reach the standby.
    is_forced: bool,
    #[serde(skip)]
    is_done: bool,
    #[serde(rename = "why")]
    reason: Option<String>,
}

impl FailOver {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let accounts = self.accounts.resolve_including_lost(api).await?;
        let account_count_text = format_count(accounts.len(), "account");
        self.yes.confirm(&format!(
            "This fails over {account_count_text}. If the current cell is down or you use --force, writes that have \
             not reached the standby will be missing.\n{DISCONNECTED_CELL_WARNING}By continuing, you confirm that you \
             have done so, or that the cell is not disconnected."
        ))?;

        let names = api.account_names(accounts.clone()).await;
        let results: Vec<_> = stream::iter(accounts)
            .map(|account| self.fail_over_account(api, account, &names).boxed())
            .buffered(CONCURRENT_ACCOUNT_REQUESTS)
            .collect()
            .await;

        let format_row = |result: &FailoverResult| {
            let id = result.account_id;
            let details = match (&result.reason, result.is_forced) {
                (Some(reason), _) => reason.clone(),
                (None, true) => {
                    format!("when the previous cell is back, list unsent writes with `bulkhead account unsent {id}`")
                }
                (None, false) => "nothing was lost".into(),
            };

            [
                names.label_for(id),
                result.to.as_ref().map_or_else(|| "not switched".into(), ToString::to_string),
                details,
            ]
        };

        let text =
            render_table(["account", "served by", "details"], results.iter().map(format_row), "No accounts found.");
        let is_completed_forced_failover = |result: &&FailoverResult| result.is_forced && result.is_done;
        let forced_accounts: Vec<_> =
            results.iter().filter(is_completed_forced_failover).map(|result| result.account_id).collect();
        let text = if forced_accounts.is_empty() { text } else { text + DISCONNECTED_CELL_WARNING };
        let text = text + &super::paused_actions::paused_actions_notice(api, forced_accounts).await;
        Ok(Output::new(text, &results).with_exit_status(results.iter().any(|result| result.to.is_none()).into()))
    }

    async fn fail_over_account(&self, api: &Connection, account_id: AccountId, names: &AccountNames) -> FailoverResult {
        let failover = async {
            let account_move = api
                .call_with_body(
                    standbys::FAIL_OVER.with_ids(&account_id),
                    &FailoverRequest { to: self.to.clone(), force: self.force },
                )
                .await?;

            let warning = account_move.reason.clone().filter(|_| account_move.is_forced_failover);
            let result = moves::watch(api, account_move, self.wait, names, Progress::without_bar()).await;
            result.map(|final_move| AccountMove { reason: final_move.reason.or(warning), ..final_move })
        };

        match failover.await {
            Ok(AccountMove { state: MoveState::Failed, reason, .. }) => {
                FailoverResult { account_id, to: None, is_forced: false, is_done: false, reason }
            }
            Ok(AccountMove { state, to, is_forced_failover: is_failover, reason, .. }) => FailoverResult {
                account_id,
                to,
                is_forced: is_failover,
                is_done: state == MoveState::Done,
                reason: if state == MoveState::Done { reason } else { Some("under way".into()) },
            },
            Err(error) => FailoverResult {
                account_id,
                to: None,
                is_forced: false,
                is_done: false,
                reason: Some(error.to_string()),
            },
        }
    }
}
