//! Handles `/v1/standbys`: records standbys (continuously updated copies of accounts in other regions), and reports on
//! failovers. `super::controller` maintains the standbys.

pub mod copies;
mod target;
pub mod unsent;
mod written_off;

use super::command::StandbyCommand;
use crate::{
    accounts::plan::{account_sync::deliver_account_state, lost_changes, restrictions},
    context::Context,
    directory::{
        command::Rejection,
        read,
        record::{
            Account,
            moves::{CopyRecord, StandbyPhase},
        },
    },
    http::{
        error::{ApiResult, HttpError},
        extract::{self, JsonBody, PathId, QueryParams},
        routes::Routes,
    },
    limits::standbys::{
        CONCURRENT_ACCOUNT_REQUESTS, FAILOVER_DECISION_TIMEOUT, FAILOVER_OUTAGE_MIN, FAILOVER_POLL_INTERVAL,
        LAG_QUERY_TIMEOUT, REGIONS_MAX, STANDBYS_MAX,
    },
    transfers::moves,
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::{AddStandby, Failover, SetRegions, Standby, StandbyState, endpoints::standbys as endpoints};
use bulkhead_model::{AccountId, CellId, restrictions::Restriction};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_service::env::Clock;
use bulkhead_transfer::call::{self, CopyLag};
use futures::{FutureExt as _, StreamExt as _, stream};
use http::StatusCode;
use serde::Deserialize;
use std::{collections::BTreeSet, time::Duration};

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::SET_REGIONS, set_regions)
        .add(endpoints::LIST, list)
        .add(endpoints::LIST_FOR_ACCOUNT, list_for_account)
        .add(endpoints::ADD, add)
        .add(endpoints::REMOVE, remove)
        .add(endpoints::LAST_FAILOVER, last_failover)
        .add(endpoints::LIST_UNSENT, unsent::list)
        .add(endpoints::READ_UNSENT, unsent::download)
        .add(endpoints::MERGE_UNSENT, unsent::merge)
        .add(endpoints::ABANDON_UNSENT, unsent::abandon)
}

pub(crate) fn require_account(view: &dyn StateReader, id: AccountId) -> Result<Account, HttpError> {
    Ok(read::account(view, id)?.ok_or(Rejection::NoSuchAccount(id))?)
}

fn region_of(cx: &Context, view: &dyn StateReader, cell: &CellId) -> Result<String, StoreError> {
    Ok(read::cell(view, cell)?
        .map(|record| record.region_or(cx.provisioner.default_region()).to_owned())
        .unwrap_or_default())
}

/// Returns the regions of all cells and of the backup target.
fn fleet_regions(cx: &Context, view: &dyn StateReader) -> Result<BTreeSet<String>, StoreError> {
    let backup_region = read::backups::backup_config(view)?.target.and_then(|backup_target| backup_target.region);
    let cells = read::cells(view)?;
    let cell_regions = cells.iter().map(|(_, cell)| cell.region_or(cx.provisioner.default_region()).to_owned());
    Ok(cell_regions.chain(backup_region).collect())
}

async fn set_regions(
    State(cx): State<Context>,
    PathId(account): PathId<AccountId>,
    JsonBody(mut request): JsonBody<SetRegions>,
) -> ApiResult<SetRegions> {
    let view = cx.directory.linearizable_view().await?;
    request.regions.sort_unstable();
    request.regions.dedup();
    if request.regions.len() > REGIONS_MAX {
        return Err(HttpError::bad_request(format!("an account can have at most {REGIONS_MAX} regions")));
    }

    let is_written_off =
        read::account(&view, account)?.is_none() && read::written_off_account(&view, account)?.is_some();
    let record = (!is_written_off).then(|| require_account(&view, account)).transpose()?;
    let fleet_regions = fleet_regions(&cx, &view)?;
    let is_known = |region: &&String| {
        fleet_regions.contains(*region) || record.iter().any(|record| record.allowed_regions.contains(region))
    };

    if let Some(region) = request.regions.iter().find(|region| !is_known(region)) {
        return Err(HttpError::bad_request(format!(
            "region {region:?} has no cells; run `bulkhead fleet` to list the regions"
        )));
    }

    let other_regions = fleet_regions.into_iter().filter(|region| !request.regions.contains(region));
    let forbidden_regions: Vec<_> = other_regions.map(Restriction::ForbiddenRegion).collect();

    // An account that was written off has no record, so only its restrictions say where it may be brought back.
    let Some(record) = record else {
        drop(view);
        if request.regions.is_empty() {
            return Err(HttpError::bad_request("an account needs at least one region"));
        }

        restrictions::impose(&cx.directory, account, forbidden_regions, cx.env.clock.wall_time()).await?;
        let allowed_regions = request.regions.iter().cloned().map(Restriction::ForbiddenRegion).collect();
        restrictions::lift(&cx.directory, account, allowed_regions).await?;
        return Ok(Json(request));
    };

    let copies = read::moves::account_copies(&view, account)?.into_iter().map(|(cell, _)| cell);
    let move_cells =
        read::moves::running_move(&view, account)?.into_iter().flat_map(|record| [record.state.from, record.state.to]);
    for cell in copies.chain(move_cells).chain([record.cell]) {
        let region = region_of(&cx, &view, &cell)?;
        if !request.regions.contains(&region) {
            let reason = format!(
                "cell {cell} in {region} stores the account or a copy of it; include that region, or move the data out \
                 of it first"
            );
            return Err(HttpError::conflict(reason));
        }
    }

    let is_on_hold = read::is_on_hold(&view)?;
    drop(view);

    // During a recovery, explicitly forbid all other regions, because an unreachable cell may know of regions that were
    // allowed after the directory's snapshot.
    if is_on_hold {
        restrictions::impose(&cx.directory, account, forbidden_regions, cx.env.clock.wall_time()).await?;
    }

    cx.propose_and_wake(StandbyCommand::SetRegions { account, regions: request.regions.clone() }).await?;
    // A failure to send the regions to the cell is not an error, because the directory enforces them and the cell only
    // keeps a copy of the list.
    if let Err(error) = deliver_account_state(&cx.directory, &cx.cell_admin, account, None).await {
        tracing::warn!(%account, %error, "the account's cell will receive its regions later");
    }
    Ok(Json(request))
}

async fn add(
    State(cx): State<Context>,
    PathId(id): PathId<AccountId>,
    JsonBody(request): JsonBody<AddStandby>,
) -> ApiResult<Vec<Standby>> {
    let view = cx.directory.linearizable_view().await?;
    let Some(record) = read::account(&view, id)? else {
        drop(view);
        written_off::add_standby(&cx, id, request.cell).boxed().await?;
        return standbys_of(&cx, id).await;
    };

    let current_region = region_of(&cx, &view, &record.cell)?;
    let cell_region = request.cell.as_ref().map(|cell| region_of(&cx, &view, cell)).transpose()?;
    let region = match (request.region, cell_region, &request.cell) {
        (_, Some(region), Some(cell)) if region.is_empty() => return Err(Rejection::NoSuchCell(cell.clone()).into()),
        (Some(requested_region), Some(region), _) if requested_region != region => {
            return Err(HttpError::bad_request(format!("the specified cell is in a different region ({region})")));
        }
        (Some(region), ..) | (None, Some(region), _) => region,
        (None, None, _) => return Err(HttpError::bad_request("specify a region or a cell for the standby")),
    };

    let rejection = |reason| HttpError::from(Rejection::StandbyConflict { account: id, reason });
    let shared_cells = target::cells_sharing_hosts(&cx, &record.cell)?;
    if let Some(cell) = request.cell.as_ref().filter(|cell| shared_cells.contains(*cell)) {
        return Err(target::shared_host_rejection(id, cell, &record.cell));
    }

    if region == current_region {
        return Err(rejection(format!(
            "the account is served from {current_region}, so its standby must be in another region"
        )));
    }

    if !record.allowed_regions.contains(&region) {
        let mut regions = if record.allowed_regions.is_empty() { vec![current_region] } else { record.allowed_regions };
        regions.push(region.clone());
        return Err(rejection(format!(
            "{region} is not an allowed region for the account; to allow it, run `bulkhead account regions {id} {}`",
            regions.join(" ")
        )));
    }

    let mut has_standby = false;
    for (cell, _) in
        read::moves::account_copies(&view, id)?.into_iter().filter(|(_, copy)| copy.standby_phase().is_some())
    {
        has_standby |= !shared_cells.contains(&cell)
            && request
                .cell
                .as_ref()
                .map_or(region_of(&cx, &view, &cell)? == region, |requested_cell| *requested_cell == cell);
    }

    drop(view);
    if !has_standby {
        let plan = target::plan_copy(&cx, id, request.cell, &region, &shared_cells).boxed().await?;
        if super::read::count_standbys(&cx.directory.local_view())? >= STANDBYS_MAX {
            return Err(rejection(format!("the fleet has reached the limit of {STANDBYS_MAX} standbys")));
        }

        let command = StandbyCommand::AddStandby {
            account: id,
            cell: plan.target_cell,
            observed_load: plan.observed_load,
            stored_usage: moves::plan::stored_usage(&plan.source_status),
        };
        cx.propose_and_wake(command).await?;
    }

    standbys_of(&cx, id).await
}

async fn remove(
    State(cx): State<Context>,
    Path((account, cell)): Path<(String, String)>,
) -> Result<StatusCode, HttpError> {
    let account = extract::parse_id(&account)?;
    let cell = extract::parse_id(&cell)?;
    lost_changes::mark_safe_to_discard_if_reported(&cx, account, &cell).await?;
    cx.propose_and_wake(StandbyCommand::RemoveStandby { account, cell }).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn list(State(cx): State<Context>) -> ApiResult<Vec<Standby>> {
    let copies = read::moves::all_copies(&cx.directory.linearizable_view().await?)?;
    describe_standbys(&cx, copies).await.map(Json)
}

async fn list_for_account(State(cx): State<Context>, PathId(id): PathId<AccountId>) -> ApiResult<Vec<Standby>> {
    require_account(&cx.directory.linearizable_view().await?, id)?;
    standbys_of(&cx, id).await
}

async fn standbys_of(cx: &Context, id: AccountId) -> ApiResult<Vec<Standby>> {
    let view = cx.directory.linearizable_view().await?;
    let copies = read::moves::account_copies(&view, id)?.into_iter().map(|(cell, copy)| ((id, cell), copy)).collect();
    drop(view);
    describe_standbys(cx, copies).await.map(Json)
}

/// Returns the standbys among these copies. A standby's lag is included if its cell and the account's cell respond in
/// time.
async fn describe_standbys(
    cx: &Context,
    copies: Vec<(read::moves::CopyId, CopyRecord)>,
) -> Result<Vec<Standby>, HttpError> {
    let view = cx.directory.local_view();
    let mut standbys = Vec::new();
    for ((account_id, cell), copy) in copies.into_iter().filter(|(_, copy)| copy.standby.is_some()) {
        let state = match copy.standby_phase() {
            Some(StandbyPhase::Deposed) => StandbyState::Deposed,
            Some(StandbyPhase::Clearing | StandbyPhase::Copying) => StandbyState::Copying,
            Some(StandbyPhase::Following) => StandbyState::Following,
            None => StandbyState::Deleting,
        };

        let current_cell = read::account(&view, account_id)?.map(|record| record.cell);
        let region = region_of(cx, &view, &cell)?;
        let shared_cells = current_cell.as_ref().map(|cell| target::cells_sharing_hosts(cx, cell)).transpose()?;
        let shares_hosts = shared_cells.is_some_and(|cells| cells.contains(&cell));
        let sync_point = copy.standby.and_then(|standby| standby.sync_point);
        let reason = copy.error_text();
        standbys.push(Standby {
            account_id,
            serving_cell: current_cell,
            cell,
            region,
            state,
            lag_changes: None,
            lag_ms: None,
            last_sync_point: sync_point,
            stalled_reason: reason,
            shares_hosts,
        });
    }

    drop(view);
    let deadline = cx.env.clock.now() + LAG_QUERY_TIMEOUT;
    let with_lag = |mut standby: Standby| {
        async move {
            if cx.env.clock.now() < deadline
                && let Ok(Some(CopyLag { changes, oldest_change_at })) =
                    tokio::time::timeout_at(deadline, fetch_lag(cx, &standby)).await
            {
                standby.lag_changes = Some(changes);
                standby.lag_ms = Some(
                    oldest_change_at
                        .map_or(0, |oldest_change_at| cx.env.clock.wall_time().0.saturating_sub(oldest_change_at.0)),
                );
            }
            standby
        }
        .boxed()
    };

    Ok(stream::iter(standbys).map(with_lag).buffered(CONCURRENT_ACCOUNT_REQUESTS).collect().await)
}

/// Returns the lag of a standby, or `None` if it is unknown.
async fn fetch_lag(cx: &Context, standby: &Standby) -> Option<CopyLag> {
    let current_cell = standby.serving_cell.as_ref().filter(|_| standby.state == StandbyState::Following)?;
    if [current_cell, &standby.cell].iter().any(|cell| cx.cell_monitor.outage(cell).is_some()) {
        return None;
    }

    let position = moves::plan::fetch_account_status(cx, &standby.cell, standby.account_id).await.ok()?.position;
    cx.cell_admin
        .transfer_client(current_cell, standby.account_id)
        .await
        .ok()??
        .call(&call::Call::GetLag { position })
        .await
        .ok()
}

/// Returns whether the cell that currently serves the account is down. Fails if that cannot be determined.
pub(crate) async fn is_current_cell_down(
    cx: &Context,
    current_cell: &CellId,
    id: AccountId,
) -> Result<bool, HttpError> {
    let probe = || moves::plan::fetch_account_status(cx, current_cell, id);
    is_down_after_probing(&cx.env.clock, || cx.cell_monitor.outage_duration(current_cell), probe).await.map_err(|reason| {
        let reason = format!(
            "cell {current_cell} does not answer, but may still be running ({reason}); try again, or use --force to \
             fail over without the unsent writes"
        );
        copies::failover_rejection(id, reason)
    })
}

/// Probes a cell until it responds, or until the cell monitor has observed a long enough outage. Returns whether the
/// cell is down. Failed probes alone do not prove that it is down, so without an observed outage this function fails
/// after a timeout.
async fn is_down_after_probing<T, F: Future<Output = Result<T, String>>>(
    clock: &Clock,
    outage_duration: impl Fn() -> Option<Duration>,
    probe: impl Fn() -> F,
) -> Result<bool, String> {
    let deadline = clock.now() + FAILOVER_DECISION_TIMEOUT;
    while outage_duration().is_none_or(|duration| duration < FAILOVER_OUTAGE_MIN) {
        match probe().await {
            Ok(_) => return Ok(false),
            Err(reason) if clock.now() >= deadline => return Err(reason),
            Err(_) => tokio::time::sleep(FAILOVER_POLL_INTERVAL).await,
        }
    }

    Ok(true)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PageParams {
    #[serde(default)]
    page: u32,
}

async fn last_failover(
    State(cx): State<Context>,
    PathId(account_id): PathId<AccountId>,
    QueryParams(PageParams { page }): QueryParams<PageParams>,
) -> ApiResult<Failover> {
    let view = cx.directory.linearizable_view().await?;
    let last_failover = read::moves::failovers(&view, account_id)?.into_iter().max_by_key(|(_, record)| record.epoch);
    let not_found_error =
        || HttpError::not_found(format!("account {account_id} has had no failover that could have left unsent writes"));
    let (from, record) = last_failover.ok_or_else(not_found_error)?;
    let changes =
        super::read::unsent_change_page(&view, account_id, &from, page)?.map(|page| page.0).unwrap_or_default();
    let (unsent_count, reason) =
        record.unsent_count_and_error.map_or((None, None), |(count, reason)| (Some(count), reason));

    Ok(Json(Failover {
        account_id,
        from,
        to: record.to,
        at: record.failed_over_at,
        last_sync_point: record.sync_point,
        unsent_count,
        incomplete_reason: reason,
        changes,
        page_count: record.unsent_page_count,
    }))
}

/// Returns why a cell must not be written off yet, if one of its accounts could still be saved by a failover.
pub fn write_off_rejection_reason(view: &dyn StateReader, cell: &CellId) -> Result<Option<String>, StoreError> {
    for ((account, standby_cell), copy) in read::moves::all_copies(view)? {
        if copy.standby_phase() == Some(StandbyPhase::Following)
            && read::account(view, account)?.is_some_and(|record| {
                record.cell == *cell && moves::rules::transfer_rejection_reason(&record).is_none()
            })
        {
            return Ok(Some(format!(
                "account {account} in cell {cell} has a standby; run `bulkhead account failover --cell {cell}` first. \
                 If cell {standby_cell} is lost too, run `bulkhead account standby remove {account} {standby_cell}`"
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
    async fn cell_counts_as_down_only_after_sustained_observed_outage() {
        let clock = Clock::system();
        let second = Duration::from_secs(1);
        for (case, is_observed_down, responds_after, expected) in [
            ("it answers", false, Duration::ZERO, Ok(false)),
            ("a few calls fail", false, second, Ok(false)),
            ("it elects a leader", true, 2 * second, Ok(false)),
            ("it is down", true, Duration::MAX, Ok(true)),
            ("only these calls fail", false, Duration::MAX, Err("silent".to_owned())),
        ] {
            let started_at = clock.now();
            let elapsed = || clock.now() - started_at;
            let probe = || ready(if elapsed() >= responds_after { Ok(()) } else { Err("silent".to_owned()) });
            assert_eq!(
                is_down_after_probing(&clock, || is_observed_down.then(elapsed), probe).await,
                expected,
                "{case}"
            );
        }
    }
}
