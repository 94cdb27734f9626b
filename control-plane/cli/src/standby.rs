//! `bulkhead account standby`, `failover` and `regions`.

use super::{
    CliError, Connection, Output, moves,
    operation::Wait,
    output::{table, time},
    question::Yes,
    who::Who,
};
use crate::{
    endpoints::{accounts, cells, recovery, standbys},
    names::Names,
    progress::{Amount, Progress},
};
use bulkhead_api::{
    AccountMove, AddStandby, BeginFailover, Cell, CellState, MoveState, SetRegions, Standby, StandbyState,
};
use bulkhead_control_plane::limits::{RECONCILE_INTERVAL, standbys::ACCOUNTS_AT_ONCE};
use bulkhead_model::{
    AccountId, CellId,
    text::{count, duration},
};
use bulkhead_service::env::Clock;
use clap::{Args, Subcommand};
use futures::{FutureExt as _, StreamExt as _, stream};
use serde::Serialize;
use std::{collections::BTreeSet, time::Duration};

/// One account, or all of a cell or a region.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct Accounts {
    /// Account name, email address or id.
    account: Option<Who>,
    /// Select all accounts in this cell.
    #[arg(long)]
    cell: Option<CellId>,
    /// Select all accounts in this region.
    #[arg(long)]
    region: Option<String>,
}

impl Accounts {
    /// The selected account, if it was given by its id. A written-off account cannot be looked up.
    fn id(&self) -> Option<AccountId> {
        self.account.as_ref()?.to_string().parse().ok()
    }

    /// Like [`Self::find`], but includes accounts that were written off and still have a copy.
    async fn find_with_lost(&self, api: &Connection) -> Result<Vec<AccountId>, CliError> {
        if let Some(id) = self.id() {
            return Ok(vec![id]);
        }
        let mut all = self.find(api).await?;
        if self.account.is_none() {
            let cells = api.call(cells::LIST).await?;
            let serves =
                |cell: &Cell| matches!(cell.state, CellState::Active | CellState::Closed { .. } | CellState::Draining);
            for cell in cells.iter().filter(|cell| self.includes(cell) && !serves(cell)) {
                let lost = api.call(recovery::AT_STAKE.of(&cell.cell)).await?;
                all.extend(lost.copies.iter().map(|copy| copy.account_id));
            }
            all.sort_unstable();
            all.dedup();
        }
        Ok(all)
    }

    fn includes(&self, cell: &Cell) -> bool {
        self.cell.as_ref() == Some(&cell.cell) || self.region.as_ref() == Some(&cell.region)
    }

    pub async fn find(&self, api: &Connection) -> Result<Vec<AccountId>, CliError> {
        if let Some(account) = &self.account {
            return Ok(vec![api.call(accounts::SHOW.of(&account)).await?.account_id]);
        }
        let mut cells = api.call(cells::LIST).await?;
        cells.retain(|cell| self.includes(cell));
        if cells.is_empty() {
            return Err(CliError::Refused("no such cell or region; list them with `bulkhead fleet`".into()));
        }
        let all = api.accounts().await?.into_iter();
        Ok(all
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
        accounts: Accounts,
        /// Region for the standby. The cell with the most free capacity is used.
        #[arg(long = "in", value_name = "REGION", required_unless_present = "to")]
        in_region: Option<String>,
        /// Cell for the standby.
        #[arg(long, value_name = "CELL")]
        to: Option<CellId>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Delete an account's standby.
    ///
    /// The standby is deleted once the account's own cell has verified all of its data. Requires an admin token.
    #[command(after_help = "Example: bulkhead account standby remove team-a c3")]
    Remove {
        /// Account name, email address or id.
        account: Who,
        /// Cell that holds the standby.
        cell: CellId,
        #[command(flatten)]
        yes: Yes,
    },
}

pub async fn regions(api: &Connection, account: &Who, regions: Vec<String>) -> Result<Output, CliError> {
    let set = api.send(standbys::SET_REGIONS.of(&account), &SetRegions { regions }).await?;
    Ok(Output::new(format!("Allowed regions for account {account}: {}.\n", set.regions.join(", ")), &set))
}

pub async fn run(api: &Connection, command: Option<Command>) -> Result<Output, CliError> {
    match command {
        None => {
            let all = api.call(standbys::LIST).await?;
            let ids: Vec<_> = all.iter().map(|one| one.account_id).collect();
            let names = api.names(ids).await;
            Ok(Output::new(list_text(&all, &names), &all))
        }
        Some(Command::Add { accounts, in_region, to, wait }) => {
            let accounts = match accounts.id() {
                Some(id) => vec![id],
                None => accounts.find(api).await?,
            };
            add(api, &accounts, &AddStandby { region: in_region, cell: to }, wait).await
        }
        Some(Command::Remove { account, cell, yes }) => {
            yes.ask(&format!("This deletes the standby of account {account} in cell {cell}."))?;
            api.call(standbys::REMOVE.of(&account, &cell)).await?;
            Ok(Output::done(format!(
                "The standby of account {account} in cell {cell} will be deleted once the account's data is \
                 verified. Check the progress with `bulkhead account standby`."
            )))
        }
    }
}

async fn add(api: &Connection, accounts: &[AccountId], wanted: &AddStandby, wait: Wait) -> Result<Output, CliError> {
    let clock = Clock::system();
    let mut refusals = String::new();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    for account in accounts {
        match api.send(standbys::ADD.of(&account), wanted).await {
            Err(error) if accounts.len() == 1 => return Err(error),
            Err(error) => refusals.push_str(&format!("{error}\n")),
            Ok(_) => {}
        }
    }
    let names = api.names(accounts.to_vec()).await;
    let mut progress = Progress::start();
    let total = accounts.len() as u64;
    loop {
        let mut all = api.call(standbys::LIST).await?;
        all.retain(|one| accounts.contains(&one.account_id));
        let is_copying = all.iter().any(|one| one.state == StandbyState::Copying);
        if !is_copying || clock.now() >= deadline {
            drop(progress);
            let is_wanted = |one: &&Standby| {
                one.state == StandbyState::Following
                    && wanted
                        .cell
                        .as_ref()
                        .map_or(wanted.region.as_ref() == Some(&one.region), |cell| *cell == one.cell)
            };
            let protected: BTreeSet<_> = all.iter().filter(is_wanted).map(|one| one.account_id).collect();
            for account in accounts.iter().filter(|account| wait.wait > 0 && !protected.contains(account)) {
                refusals.push_str(&format!("Account {account} has no complete standby in the requested location.\n"));
            }
            let has_failed = !refusals.is_empty() || is_copying && wait.wait > 0;
            let output = Output::new(list_text(&all, &names) + &names.insert_into(&refusals), &all)
                .ending_with(has_failed.into());
            return super::damage::check(api, accounts, output).await;
        }
        let copying = all.iter().filter(|one| one.state == StandbyState::Copying).count() as u64;
        progress.update("Copying to standbys", Amount::Accounts { done: total.saturating_sub(copying), total });
        tokio::time::sleep(RECONCILE_INTERVAL).await;
    }
}

fn list_text(all: &[Standby], names: &Names) -> String {
    let row = |one: &Standby| {
        let lag = one
            .lag_changes
            .zip(one.lag_ms)
            .map(|(changes, ms)| format!("{}, {}", count(changes, "change"), duration(Duration::from_millis(ms))));
        let in_sync = one.in_sync.map(|in_sync| format!("{} at position {}", time(in_sync.at), in_sync.position));
        [
            names.of(one.account_id),
            one.home.as_ref().map_or_else(|| "none".into(), ToString::to_string),
            format!("{} in {}", one.cell, one.region),
            format!("{:?}", one.state).to_lowercase(),
            lag.unwrap_or_else(|| "unknown".into()),
            in_sync.unwrap_or_else(|| "not yet".into()),
            one.why.clone().unwrap_or_default(),
        ]
    };
    let hint = "No account has a standby. Add one with `bulkhead account standby add ACCOUNT --in REGION`.";
    table(["account", "cell", "standby", "state", "lag", "last in sync", "details"], all.iter().map(row), hint)
}

#[derive(Debug, Args)]
pub struct FailOver {
    #[command(flatten)]
    accounts: Accounts,
    /// Cell to fail over to. Default: the most up-to-date standby, or else the copy kept after the last move.
    #[arg(long, value_name = "CELL")]
    to: Option<CellId>,
    /// Fail over immediately, even if the account's cell may still be running.
    ///
    /// Writes that have not reached the standby are missing until you run `bulkhead account unsent --merge`.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    yes: Yes,
    #[command(flatten)]
    wait: Wait,
}

const ISOLATED_CELL: &str = "If the old cell is only disconnected, stop the routers and workers that can still reach it. \
    Unless every account has an up-to-date standby, also stop the cell's nodes or block their endpoint \
    ports. Otherwise clients there can still read and write the old data.\n";

/// The result of one account's failover.
#[derive(Serialize)]
struct Switched {
    account_id: AccountId,
    /// The cell that serves it now, or is about to.
    to: Option<CellId>,
    /// Whether the previous cell may have unsent writes.
    is_forced: bool,
    #[serde(skip)]
    is_done: bool,
    why: Option<String>,
}

impl FailOver {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let accounts = self.accounts.find_with_lost(api).await?;
        let selected = count(accounts.len(), "account");
        self.yes.ask(&format!(
            "This fails over {selected}. If the current cell is down or you use --force, writes \
             that have not reached the standby will be missing.\n{ISOLATED_CELL}\
             By continuing, you confirm that you have done so, or that the cell is not disconnected."
        ))?;
        let names = api.names(accounts.clone()).await;
        let all: Vec<_> = stream::iter(accounts)
            .map(|account| self.one(api, account, &names).boxed())
            .buffered(ACCOUNTS_AT_ONCE)
            .collect()
            .await;
        let row = |one: &Switched| {
            let id = one.account_id;
            let details = match (&one.why, one.is_forced) {
                (Some(why), _) => why.clone(),
                (None, true) => {
                    format!("when the previous cell is back, list unsent writes with `bulkhead account unsent {id}`")
                }
                (None, false) => "nothing was lost".into(),
            };
            [names.of(id), one.to.as_ref().map_or_else(|| "not switched".into(), ToString::to_string), details]
        };
        let text = table(["account", "served by", "details"], all.iter().map(row), "No accounts found.");
        let is_served = |one: &&Switched| one.is_forced && one.is_done;
        let forced: Vec<_> = all.iter().filter(is_served).map(|one| one.account_id).collect();
        let text = if forced.is_empty() { text } else { text + ISOLATED_CELL };
        let text = text + &super::timers::notice(api, forced).await;
        Ok(Output::new(text, &all).ending_with(all.iter().any(|one| one.to.is_none()).into()))
    }

    async fn one(&self, api: &Connection, account_id: AccountId, names: &Names) -> Switched {
        let ended = async {
            let begun = api
                .send(standbys::FAIL_OVER.of(&account_id), &BeginFailover { to: self.to.clone(), force: self.force })
                .await?;
            let warning = begun.why.clone().filter(|_| begun.is_failover);
            let ended = moves::watch(api, begun, self.wait, names, Progress::plain()).await;
            ended.map(|ended| AccountMove { why: ended.why.or(warning), ..ended })
        };
        match ended.await {
            Ok(AccountMove { state: MoveState::Failed, why, .. }) => {
                Switched { account_id, to: None, is_forced: false, is_done: false, why }
            }
            Ok(AccountMove { state, to, is_failover, why, .. }) => Switched {
                account_id,
                to,
                is_forced: is_failover,
                is_done: state == MoveState::Done,
                why: if state == MoveState::Done { why } else { Some("under way".into()) },
            },
            Err(error) => {
                Switched { account_id, to: None, is_forced: false, is_done: false, why: Some(error.to_string()) }
            }
        }
    }
}
