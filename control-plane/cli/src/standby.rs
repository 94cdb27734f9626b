//! `bulkhead account standby`, `failover` and `regions`.

use super::{
    CliError, Connection, Output, moves,
    operation::Wait,
    output::{table, time},
    question::Yes,
    who::Who,
};
use crate::endpoints::{accounts, cells, recovery, standbys};
use bulkhead_control_plane::limits::{RECONCILE_INTERVAL, standbys::ACCOUNTS_AT_ONCE};
use bulkhead_model::{
    AccountId, CellId,
    api::control_plane::{
        AccountMove, AddStandby, BeginFailover, Cell, CellState, MoveState, SetRegions, Standby, StandbyState,
    },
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
    account: Option<Who>,
    /// All accounts that this cell serves.
    #[arg(long)]
    cell: Option<CellId>,
    /// All accounts that are served in this region.
    #[arg(long)]
    region: Option<String>,
}

impl Accounts {
    /// Like [`Self::find`], but includes accounts that were written off and still have a copy.
    async fn find_with_lost(&self, api: &Connection) -> Result<Vec<AccountId>, CliError> {
        if let Some(id) = self.account.as_ref().and_then(|who| who.to_string().parse().ok()) {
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
            return Err(CliError::Refused("there is no such cell or region; `bulkhead fleet` shows all".into()));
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
    /// Keep a copy in another region, which follows the account. Waits until their digests are equal.
    #[command(after_help = "Example: bulkhead account standby add --cell c1 --in eu-north")]
    Add {
        #[command(flatten)]
        accounts: Accounts,
        /// The region of the standby. Its cell with the most room is taken.
        #[arg(long = "in", value_name = "REGION", required_unless_present = "to")]
        in_region: Option<String>,
        /// The cell of the standby.
        #[arg(long)]
        to: Option<CellId>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Delete an account's standby, once the account's cell has read all of its bytes. Needs a token with role admin.
    #[command(after_help = "Example: bulkhead account standby remove 123456789012 c3")]
    Remove {
        account: Who,
        cell: CellId,
        #[command(flatten)]
        yes: Yes,
    },
}

pub async fn regions(api: &Connection, account: &Who, regions: Vec<String>) -> Result<Output, CliError> {
    let set = api.send(standbys::SET_REGIONS.of(&account), &SetRegions { regions }).await?;
    Ok(Output::new(format!("The data of account {account} may be in {}.\n", set.regions.join(", ")), &set))
}

pub async fn run(api: &Connection, command: Option<Command>) -> Result<Output, CliError> {
    match command {
        None => Ok(Output::of(list_text, &api.call(standbys::LIST).await?)),
        Some(Command::Add { accounts, in_region, to, wait }) => {
            add(api, &accounts.find(api).await?, &AddStandby { region: in_region, cell: to }, wait).await
        }
        Some(Command::Remove { account, cell, yes }) => {
            yes.ask(&format!("This deletes the standby of account {account} in cell {cell}."))?;
            api.call(standbys::REMOVE.of(&account, &cell)).await?;
            Ok(Output::done(format!(
                "The standby of account {account} in cell {cell} is being deleted, once the account has been read in its own cell; `bulkhead account standby` shows the progress."
            )))
        }
    }
}

async fn add(api: &Connection, accounts: &[AccountId], wanted: &AddStandby, wait: Wait) -> Result<Output, CliError> {
    let (clock, mut refusals) = (Clock::system(), String::new());
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    for account in accounts {
        match api.send(standbys::ADD.of(&account), wanted).await {
            Err(error) if accounts.len() == 1 => return Err(error),
            Err(error) => refusals.push_str(&format!("{error}\n")),
            Ok(_) => {}
        }
    }
    loop {
        let mut all = api.call(standbys::LIST).await?;
        all.retain(|one| accounts.contains(&one.account_id));
        let is_copying = all.iter().any(|one| one.state == StandbyState::Copying);
        if !is_copying || clock.now() >= deadline {
            let is_wanted = |one: &&Standby| {
                one.state == StandbyState::Following
                    && wanted
                        .cell
                        .as_ref()
                        .map_or(wanted.region.as_ref() == Some(&one.region), |cell| *cell == one.cell)
            };
            let protected: BTreeSet<_> = all.iter().filter(is_wanted).map(|one| one.account_id).collect();
            for account in accounts.iter().filter(|account| wait.wait > 0 && !protected.contains(account)) {
                refusals.push_str(&format!("Account {account} has no complete standby there.\n"));
            }
            let has_failed = !refusals.is_empty() || is_copying && wait.wait > 0;
            let output = Output::new(list_text(&all) + &refusals, &all).ending_with(has_failed.into());
            return super::damage::check(api, accounts, output).await;
        }
        tokio::time::sleep(RECONCILE_INTERVAL).await;
    }
}

fn list_text(all: &[Standby]) -> String {
    let row = |one: &Standby| {
        let lag =
            one.lag_changes.zip(one.lag_ms).map(|(changes, ms)| format!("{changes} changes, {:.1} s", ms as f64 / 1e3));
        let in_sync = one.in_sync.map(|in_sync| format!("{} at position {}", time(in_sync.at), in_sync.position));
        [
            one.account_id.to_string(),
            one.home.as_ref().map_or_else(|| "none".into(), ToString::to_string),
            format!("{} in {}", one.cell, one.region),
            format!("{:?}", one.state).to_lowercase(),
            lag.unwrap_or_else(|| "unknown".into()),
            in_sync.unwrap_or_else(|| "not yet".into()),
            one.why.clone().unwrap_or_default(),
        ]
    };
    let hint = "No account has a standby; `bulkhead account standby add ACCOUNT --in REGION` makes one.";
    table(["account", "cell", "standby", "state", "lag", "last in sync", "details"], all.iter().map(row), hint)
}

#[derive(Debug, Args)]
pub struct FailOver {
    #[command(flatten)]
    accounts: Accounts,
    /// The cell of the standby or copy. Default: the standby that is furthest, or else the copy that the last move has left.
    #[arg(long)]
    to: Option<CellId>,
    /// Do not wait for a cell that answers, or that is silent but not known to be down. What it has not sent yet is missing until `account unsent --merge`.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    yes: Yes,
    #[command(flatten)]
    wait: Wait,
}

const UNDER_WAY: &str = "under way";

/// What has become of one account.
#[derive(Serialize)]
struct Switched {
    account_id: AccountId,
    /// The cell that serves it now, or is about to.
    to: Option<CellId>,
    /// Whether its first cell may have changes that were not sent.
    is_forced: bool,
    why: Option<String>,
}

impl FailOver {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let accounts = self.accounts.find_with_lost(api).await?;
        let count = accounts.len();
        self.yes.ask(&format!("This has standbys serve {count} accounts. Of a cell that does not answer, the changes that were not sent are missing afterwards."))?;
        let all: Vec<_> = stream::iter(accounts)
            .map(|account| self.one(api, account).boxed())
            .buffered(ACCOUNTS_AT_ONCE)
            .collect()
            .await;
        let row = |one: &Switched| {
            let id = one.account_id;
            let details = match (&one.why, one.is_forced) {
                (Some(why), _) => why.clone(),
                (None, true) => {
                    format!("`bulkhead account unsent {id}` lists what was not sent, once its first cell is back")
                }
                (None, false) => "nothing was lost".into(),
            };
            [id.to_string(), one.to.as_ref().map_or_else(|| "not switched".into(), ToString::to_string), details]
        };
        let text = table(["account", "served by", "details"], all.iter().map(row), "No account is served there.");
        let is_served = |one: &&Switched| one.is_forced && one.why.as_deref() != Some(UNDER_WAY);
        let forced = all.iter().filter(is_served).map(|one| one.account_id).collect();
        let text = text + &super::timers::notice(api, forced).await;
        Ok(Output::new(text, &all).ending_with(all.iter().any(|one| one.to.is_none()).into()))
    }

    async fn one(&self, api: &Connection, account_id: AccountId) -> Switched {
        let ended = async {
            let begun = api
                .send(standbys::FAIL_OVER.of(&account_id), &BeginFailover { to: self.to.clone(), force: self.force })
                .await?;
            moves::watch(api, begun, self.wait).await
        };
        match ended.await {
            Ok(AccountMove { state: MoveState::Failed, why, .. }) => {
                Switched { account_id, to: None, is_forced: false, why }
            }
            Ok(AccountMove { state, to, is_failover, why, .. }) => Switched {
                account_id,
                to,
                is_forced: is_failover,
                why: if state == MoveState::Done { why } else { Some(UNDER_WAY.into()) },
            },
            Err(error) => Switched { account_id, to: None, is_forced: false, why: Some(error.to_string()) },
        }
    }
}
