//! `/v1/standbys`: records standbys, which `super::controller` maintains, and reports on failovers.

pub mod copies;
pub mod unsent;
mod written_off;

use super::{command::StandbyCommand, endpoints};
use crate::{
    accounts::plan::{deliver::deliver, lost_changes, restrictions},
    context::Context,
    directory::{
        command::Refusal,
        format::V12,
        read,
        record::{
            Account,
            moves::{CopyRecord, Phase},
        },
    },
    http::{
        error::{Failure, Reply},
        extract::{self, Body, Id, Params},
        routes::Routes,
    },
    limits::standbys::{
        ACCOUNTS_AT_ONCE, DOWN_FOR_FAILOVER, FAILOVER_ASK_PAUSE, FAILOVER_UNSURE_MAX, LAGS_AWAITED, REGIONS_MAX,
        STANDBYS_MAX,
    },
    transfers::moves,
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::{AddStandby, Failover, SetRegions, Standby, StandbyState};
use bulkhead_model::{AccountId, CellId, restrictions::Subject};
use bulkhead_moves::call::{self, Lag};
use bulkhead_replica::{Reader, StoreError};
use bulkhead_service::env::Clock;
use futures::{FutureExt as _, StreamExt as _, stream};
use http::StatusCode;
use serde::Deserialize;
use std::time::Duration;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::SET_REGIONS, set_regions)
        .add(endpoints::LIST, list)
        .add(endpoints::OF_ACCOUNT, of_account)
        .add(endpoints::ADD, add)
        .add(endpoints::REMOVE, remove)
        .add(endpoints::LAST_FAILOVER, last_failover)
        .add(endpoints::LIST_UNSENT, unsent::list)
        .add(endpoints::READ_UNSENT, unsent::download)
        .add(endpoints::MERGE_UNSENT, unsent::merge)
        .add(endpoints::ABANDON_UNSENT, unsent::abandon)
}

pub(crate) async fn propose(cx: &Context, command: StandbyCommand) -> Result<(), Failure> {
    cx.directory.propose(command).await?;
    cx.wake.notify_waiters();
    Ok(())
}

pub(crate) fn known(view: &dyn Reader, id: AccountId) -> Result<Account, Failure> {
    Ok(read::account(view, id)?.ok_or(Refusal::NoSuchAccount(id))?)
}

fn region_of(cx: &Context, view: &dyn Reader, cell: &CellId) -> Result<String, StoreError> {
    Ok(read::cell(view, cell)?.map(|record| record.region(cx.provisioner.region()).to_owned()).unwrap_or_default())
}

async fn set_regions(
    State(cx): State<Context>,
    Id(account): Id<AccountId>,
    Body(mut wanted): Body<SetRegions>,
) -> Reply<SetRegions> {
    let view = cx.directory.view().await?;
    wanted.regions.sort_unstable();
    wanted.regions.dedup();
    if wanted.regions.len() > REGIONS_MAX {
        return Err(Failure::invalid(format!("an account can have at most {REGIONS_MAX} regions")));
    }
    let cells = read::cells(&view)?;
    let has_cells = |region: &&String| cells.iter().any(|(_, cell)| cell.region(cx.provisioner.region()) == *region);
    let record = known(&view, account)?;
    let target = read::backups::plan(&view)?.target.and_then(|target| target.region);
    let is_known =
        |region: &&String| has_cells(region) || record.regions.contains(region) || target.as_ref() == Some(region);
    if let Some(region) = wanted.regions.iter().find(|region| !is_known(region)) {
        return Err(Failure::invalid(format!(
            "region {region:?} has no cells; run `bulkhead fleet` to list the regions"
        )));
    }
    let copies = read::moves::copies(&view, account)?.into_iter().map(|(cell, _)| cell);
    let moving =
        read::moves::running(&view, account)?.into_iter().flat_map(|record| [record.state.from, record.state.to]);
    for cell in copies.chain(moving).chain([record.cell]) {
        let region = region_of(&cx, &view, &cell)?;
        if !wanted.regions.contains(&region) {
            let why = format!(
                "cell {cell} in {region} stores the account or a copy of it; include that region, or move the data out of it first"
            );
            return Err(Failure::conflict(why));
        }
    }
    let is_on_hold = read::is_on_hold(&view)?;
    drop(view);

    // An unreachable cell may know of further regions that were allowed after the directory's snapshot.
    if is_on_hold {
        let all = cells.iter().map(|(_, cell)| cell.region(cx.provisioner.region()).to_owned()).chain(target);
        let forbidden = all.filter(|region| !wanted.regions.contains(region)).map(Subject::Region).collect();
        restrictions::impose(&cx.directory, account, forbidden, cx.env.clock.wall()).await?;
    }
    propose(&cx, StandbyCommand::SetRegions { account, regions: wanted.regions.clone() }).await?;
    // The directory enforces the regions, and the cell only keeps a copy.
    if let Err(error) = deliver(&cx.directory, &cx.cells, account, None).await {
        tracing::warn!(%account, %error, "the account's cell will receive its regions later");
    }
    Ok(Json(wanted))
}

async fn add(State(cx): State<Context>, Id(id): Id<AccountId>, Body(wanted): Body<AddStandby>) -> Reply<Vec<Standby>> {
    let view = cx.directory.view().await?;
    let Some(record) = read::account(&view, id)? else {
        drop(view);
        written_off::add_standby(&cx, id, wanted.cell).boxed().await?;
        return standbys_of(&cx, id).await;
    };
    let home = region_of(&cx, &view, &record.cell)?;
    let of_cell = wanted.cell.as_ref().map(|cell| region_of(&cx, &view, cell)).transpose()?;
    let region = match (wanted.region, of_cell, &wanted.cell) {
        (_, Some(region), Some(cell)) if region.is_empty() => return Err(Refusal::NoSuchCell(cell.clone()).into()),
        (Some(named), Some(region), _) if named != region => {
            return Err(Failure::invalid(format!("the specified cell is in a different region ({region})")));
        }
        (Some(region), ..) | (None, Some(region), _) => region,
        (None, None, _) => return Err(Failure::invalid("specify a region or a cell for the standby")),
    };
    let refused = |why| Failure::from(Refusal::Standby { account: id, why });
    if region == home {
        return Err(refused(format!("the account is served from {home}, so its standby must be in another region")));
    }
    if !record.regions.contains(&region) {
        let mut all = if record.regions.is_empty() { vec![home] } else { record.regions };
        all.push(region.clone());
        return Err(refused(format!(
            "{region} is not an allowed region for the account; to allow it, run `bulkhead account regions {id} {}`",
            all.join(" ")
        )));
    }
    let mut has_one = false;
    for (cell, _) in read::moves::copies(&view, id)?.into_iter().filter(|(_, copy)| copy.phase().is_some()) {
        has_one |= wanted.cell.as_ref().map_or(region_of(&cx, &view, &cell)? == region, |wanted| *wanted == cell);
    }
    drop(view);
    if !has_one {
        let plan = moves::plan::plan_in(&cx, id, wanted.cell, &|other| other == region).await?;
        // A cell of an older build refuses this call.
        for cell in [&plan.from, &plan.to] {
            if let Some(link) = cx.cells.link(cell, id).await? {
                link.call::<Vec<bulkhead_moves::replication::Queue>>(&call::Call::Queues)
                    .await
                    .map_err(|why| refused(why.to_string()))?;
            }
        }
        let holds = moves::plan::holds(&plan.source);
        let cell = plan.to;
        let seen = plan.seen;
        let command = if cx.directory.replica().version() < V12 {
            StandbyCommand::AddStandby { account: id, cell, seen, holds }
        } else if super::read::count(&cx.directory.local_view())? < STANDBYS_MAX {
            StandbyCommand::AddCheckedStandby { account: id, cell, seen, holds }
        } else {
            return Err(refused(format!("the fleet has reached the limit of {STANDBYS_MAX} standbys")));
        };
        propose(&cx, command).await?;
    }
    standbys_of(&cx, id).await
}

async fn remove(
    State(cx): State<Context>,
    Path((account, cell)): Path<(String, String)>,
) -> Result<StatusCode, Failure> {
    let account = extract::id(&account)?;
    let cell = extract::id(&cell)?;
    lost_changes::dismiss_if_reported(&cx, account, &cell).await?;
    propose(&cx, StandbyCommand::RemoveStandby { account, cell }).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn list(State(cx): State<Context>) -> Reply<Vec<Standby>> {
    let copies = read::moves::all_copies(&cx.directory.view().await?)?;
    shown(&cx, copies).await.map(Json)
}

async fn of_account(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<Vec<Standby>> {
    known(&cx.directory.view().await?, id)?;
    standbys_of(&cx, id).await
}

async fn standbys_of(cx: &Context, id: AccountId) -> Reply<Vec<Standby>> {
    let view = cx.directory.view().await?;
    let copies = read::moves::copies(&view, id)?.into_iter().map(|(cell, copy)| ((id, cell), copy)).collect();
    drop(view);
    shown(cx, copies).await.map(Json)
}

/// Returns the standbys among these copies, with their lag if both cells respond in time.
async fn shown(cx: &Context, copies: Vec<(read::moves::CopyId, CopyRecord)>) -> Result<Vec<Standby>, Failure> {
    let view = cx.directory.local_view();
    let mut all = Vec::new();
    for ((account_id, cell), copy) in copies.into_iter().filter(|(_, copy)| copy.standby.is_some()) {
        let state = match copy.phase() {
            Some(Phase::Deposed) => StandbyState::Deposed,
            Some(Phase::Clearing | Phase::Copying) => StandbyState::Copying,
            Some(Phase::Following) => StandbyState::Following,
            None => StandbyState::Deleting,
        };
        let home = read::account(&view, account_id)?.map(|known| known.cell);
        let region = region_of(cx, &view, &cell)?;
        let in_sync = copy.standby.and_then(|standby| standby.in_sync);
        let why = copy.trouble;
        all.push(Standby { account_id, home, cell, region, state, lag_changes: None, lag_ms: None, in_sync, why });
    }
    drop(view);
    let deadline = cx.env.clock.now() + LAGS_AWAITED;
    let with_lag = |mut one: Standby| {
        async move {
            if cx.env.clock.now() < deadline
                && let Ok(Some(Lag { changes, oldest })) = tokio::time::timeout_at(deadline, lag(cx, &one)).await
            {
                one.lag_changes = Some(changes);
                one.lag_ms = Some(oldest.map_or(0, |oldest| cx.env.clock.wall().0.saturating_sub(oldest.0)));
            }
            one
        }
        .boxed()
    };
    Ok(stream::iter(all).map(with_lag).buffered(ACCOUNTS_AT_ONCE).collect().await)
}

/// `None` if it is not known.
async fn lag(cx: &Context, one: &Standby) -> Option<Lag> {
    let home = one.home.as_ref().filter(|_| one.state == StandbyState::Following)?;
    if [home, &one.cell].iter().any(|cell| cx.watch.outage(cell).is_some()) {
        return None;
    }
    let position = moves::plan::status(cx, &one.cell, one.account_id).await.ok()?.position;
    cx.cells.link(home, one.account_id).await.ok()??.call(&call::Call::Lag { position }).await.ok()
}

/// Whether the account's cell is down. Refuses if that is not known.
pub(crate) async fn is_lost(cx: &Context, home: &CellId, id: AccountId) -> Result<bool, Failure> {
    let ask = || moves::plan::status(cx, home, id);
    is_down(&cx.env.clock, || cx.watch.down_for(home), ask).await.map_err(|why| {
        let why = format!(
            "cell {home} does not answer, but may still be running ({why}); try again, or use --force to fail over without the unsent writes"
        );
        copies::refused(id, why)
    })
}

/// Asks a cell until it answers, or until the observations show that it is down. A failed call alone shows nothing.
async fn is_down<T, F: Future<Output = Result<T, String>>>(
    clock: &Clock,
    down_for: impl Fn() -> Option<Duration>,
    ask: impl Fn() -> F,
) -> Result<bool, String> {
    let deadline = clock.now() + FAILOVER_UNSURE_MAX;
    while down_for().is_none_or(|time| time < DOWN_FOR_FAILOVER) {
        match ask().await {
            Ok(_) => return Ok(false),
            Err(why) if clock.now() >= deadline => return Err(why),
            Err(_) => tokio::time::sleep(FAILOVER_ASK_PAUSE).await,
        }
    }
    Ok(true)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Page {
    #[serde(default)]
    page: u32,
}

async fn last_failover(
    State(cx): State<Context>,
    Id(account_id): Id<AccountId>,
    Params(Page { page }): Params<Page>,
) -> Reply<Failover> {
    let view = cx.directory.view().await?;
    let last = read::moves::failovers(&view, account_id)?.into_iter().max_by_key(|(_, record)| record.epoch);
    let none =
        || Failure::not_found(format!("account {account_id} has had no failover that could have left unsent writes"));
    let (from, record) = last.ok_or_else(none)?;
    let changes = super::read::unsent(&view, account_id, &from, page)?.map(|page| page.0).unwrap_or_default();
    let (unsent, why) = record.unsent.map_or((None, None), |(count, why)| (Some(count), why));
    Ok(Json(Failover {
        account_id,
        from,
        to: record.to,
        at: record.at,
        in_sync: record.in_sync,
        unsent,
        why,
        changes,
        pages: record.pages,
    }))
}

/// Why a cell must not be written off yet: some of its accounts could be saved.
pub fn could_fail_over(view: &dyn Reader, cell: &CellId) -> Result<Option<String>, StoreError> {
    for ((account, other), copy) in read::moves::all_copies(view)? {
        if copy.phase() == Some(Phase::Following)
            && read::account(view, account)?
                .is_some_and(|known| known.cell == *cell && moves::rules::cannot_move(&known).is_none())
        {
            return Ok(Some(format!(
                "account {account} in cell {cell} has a standby; run `bulkhead account failover --cell {cell}` \
                 first. If cell {other} is lost too, run `bulkhead account standby remove {account} {other}`"
            )));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::ready;

    #[tokio::test(start_paused = true)]
    async fn a_failover_leaves_changes_behind_only_when_the_cell_was_seen_down_for_a_while() {
        let clock = Clock::system();
        let second = Duration::from_secs(1);
        for (what, is_seen_down, answers_after, expected) in [
            ("it answers", false, Duration::ZERO, Ok(false)),
            ("a few calls fail", false, second, Ok(false)),
            ("it elects a leader", true, 2 * second, Ok(false)),
            ("it is down", true, Duration::MAX, Ok(true)),
            ("only these calls fail", false, Duration::MAX, Err("silent".to_owned())),
        ] {
            let began = clock.now();
            let passed = || clock.now() - began;
            let ask = || ready(if passed() >= answers_after { Ok(()) } else { Err("silent".to_owned()) });
            assert_eq!(is_down(&clock, || is_seen_down.then(passed), ask).await, expected, "{what}");
        }
    }
}
