//! Selects the target cell of a move, and checks both cells before the directory reserves capacity.

pub mod drain_blockers;
pub mod jobs;
pub mod release;
pub mod residency;

use super::{
    command::MoveCommand,
    rules::{self, TargetCandidate},
};
use crate::{
    accounts::plan::lost_changes::copy_may_be_ahead_of_account,
    context::Context,
    directory::{
        DirectoryError,
        command::{DisasterRecoveryCommand, Rejection},
        read,
        record::{
            Account, Cell,
            moves::{CopyState, MoveRecord, StandbyPhase},
        },
        rules::{cell, load::CapacityUsage, standalone},
    },
    http::error::HttpError,
    limits::EXCLUSION_REASONS_LISTED_MAX,
    placement::{self, plan::cells, rules::headroom},
};
use bulkhead_api::ProposedMove;
use bulkhead_model::{
    AccountId, CellId, Epoch,
    api::{cell::LARGEST_ACCOUNTS, control_plane::ResourceAmounts},
};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::{
    AccountPresence, CellClient, Move, MoveEvent, MoveStep, Throttle,
    call::{self, AccountStatus, Call},
};
use futures::future::join_all;

/// A move that has passed all checks and can start.
pub struct MovePlan {
    pub source_cell: CellId,
    pub target_cell: CellId,
    /// The account's status in the source cell.
    pub source_status: AccountStatus,
    pub target_status: AccountStatus,
    pub observed_load: ResourceAmounts,
}

/// Starts a move to the cell `to`, or to the cell with the most free capacity if `to` is `None`.
///
/// # Errors
/// Fails if the account cannot move, with the reason for each cell.
pub async fn start_move(cx: &Context, account: AccountId, to: Option<CellId>) -> Result<(), HttpError> {
    let MovePlan { source_cell: from, target_cell: to, source_status, observed_load, .. } =
        plan_move(cx, account, to).await?;
    let region_of = |cell| {
        cx.directory
            .local_cell(cell)
            .map(|record| record.map(|cell_record| cell_record.region_or(cx.provisioner.default_region()).to_owned()))
    };

    if region_of(&from)? != region_of(&to)?
        && let Some(cell_client) = cx.cell_admin.transfer_client(&from, account).await?
    {
        cell_client
            .call::<()>(&Call::RecordKeyRegion)
            .await
            .map_err(|error| Rejection::CannotMove { account, reason: error.to_string() })?;
    }

    cx.directory
        .propose(MoveCommand::BeginMove { account, to, observed_load, stored_usage: stored_usage(&source_status) })
        .await?;

    cx.controller_wakeup.notify_waiters();
    Ok(())
}

/// Plans a move without starting it.
///
/// # Errors
/// Fails in the same cases as [`start_move`].
pub async fn plan_move(cx: &Context, id: AccountId, to: Option<CellId>) -> Result<MovePlan, HttpError> {
    // Avoid the regions of the account's standbys, unless a target was specified.
    let excluded_regions =
        if to.is_none() { standby_regions(cx, &cx.directory.linearizable_view().await?, id)? } else { Vec::new() };
    plan_move_in_regions(cx, id, to, &|region| !excluded_regions.iter().any(|other| other == region)).await
}

/// The regions of an account's standbys.
fn standby_regions(cx: &Context, view: &dyn StateReader, id: AccountId) -> Result<Vec<String>, StoreError> {
    let mut regions = Vec::new();
    for (cell, _) in
        read::moves::account_copies(view, id)?.into_iter().filter(|(_, copy)| copy.standby_phase().is_some())
    {
        regions.extend(
            read::cell(view, &cell)?.map(|record| record.region_or(cx.provisioner.default_region()).to_owned()),
        );
    }
    Ok(regions)
}

/// Like [`plan_move`], restricted to certain regions.
pub async fn plan_move_in_regions(
    cx: &Context,
    id: AccountId,
    to: Option<CellId>,
    is_allowed_region: &(dyn Fn(&str) -> bool + Sync),
) -> Result<MovePlan, HttpError> {
    cx.require_directory_not_on_hold().await?;
    let view = cx.directory.linearizable_view().await?;
    let account = read::account(&view, id)?.ok_or(Rejection::NoSuchAccount(id))?;
    let all_cells = read::cells(&view)?;
    let rejection = |reason| HttpError::from(Rejection::CannotMove { account: id, reason });
    if let Some(to) = to.as_ref().filter(|to| all_cells.iter().all(|(cell, _)| cell != *to)) {
        return Err(Rejection::NoSuchCell(to.clone()).into());
    }

    let already_moving_reason =
        read::moves::running_move(&view, id)?.map(|record| rules::already_moving_reason(id, &record.state));
    if let Some(reason) = already_moving_reason.or_else(|| rules::transfer_rejection_reason(&account)) {
        return Err(rejection(reason));
    }
    cx.cell_monitor
        .recheck_down_cells(&cx.cell_admin, &all_cells, |cell| {
            *cell == account.cell || to.as_ref().is_none_or(|to| to == cell)
        })
        .await;

    let source_status = fetch_account_status(cx, &account.cell, id).await.map_err(rejection)?;
    let required = rules::required_capacity(&account, stored_usage(&source_status));
    let is_requested = |cell: &CellId| to.as_ref().map_or(*cell != account.cell, |to| to == cell);
    let mut candidates = Vec::new();
    let mut rejection_reasons = Vec::new();
    let in_allowed_regions =
        all_cells.iter().filter(|(_, record)| is_allowed_region(record.region_or(cx.provisioner.default_region())));

    for (cell, record) in in_allowed_regions.filter(|(cell, record)| {
        is_requested(cell) && (to.is_some() || cell::is_routed_or_being_stamped(&record.state))
    }) {
        match target_rejection_reason(cx, &view, (id, &account, required), (cell, record))? {
            Some(reason) => rejection_reasons.push(format!("cell {cell}: {reason}")),
            None if to.is_none() && record.is_standalone() => {
                rejection_reasons.push(format!("cell {cell}: {}", standalone::NOT_REQUESTED_REASON));
            }
            None => candidates.push((cell.clone(), record.capacity_usage(cx.cell_monitor.used_capacity(cell, record)))),
        }
    }

    while !candidates.is_empty() {
        let usages: Vec<CapacityUsage> = candidates.iter().map(|(_, usage)| *usage).collect();
        // If no candidate is below its soft limits, take the first. That is possible for a cell that already has a copy
        // of the account.
        let (cell, usage) = candidates.swap_remove(headroom::choose_cell(&usages, required).unwrap_or(0));
        let has_reusable_copy = has_up_to_date_copy(&view, id, &cell)?;

        let unusable_reason = if has_reusable_copy {
            None
        } else {
            placement::plan::find_unusable_cells(cx, &view, &all_cells, std::slice::from_ref(&cell)).await?.pop()
        };

        let target_status_result = match unusable_reason {
            Some((_, reason)) => Err(format!("cell {cell}: {reason}")),
            None if !has_reusable_copy && copy_may_be_ahead_of_account(cx, id, &cell).await? => {
                Err(format!("cell {cell}: its copy may have writes that the account has lost; see `bulkhead health`"))
            }
            None => fetch_account_status(cx, &cell, id).await,
        };

        match target_status_result {
            Ok(target_status) => {
                return Ok(MovePlan {
                    source_cell: account.cell,
                    target_cell: cell,
                    source_status,
                    target_status,
                    observed_load: usage.used,
                });
            }
            Err(reason) => rejection_reasons.push(reason),
        }
    }

    rejection_reasons.truncate(EXCLUSION_REASONS_LISTED_MAX);
    if rejection_reasons.is_empty() {
        rejection_reasons.push("no other cell is in service".into());
    }
    if to.is_none() {
        rejection_reasons.push("add a cell with `bulkhead cell stamp`".into());
    }
    Err(rejection(rejection_reasons.join("; ")))
}

/// Returns why a cell cannot accept an account that needs the `required` capacity, according to the directory and the
/// cell monitor's latest observation of the cell.
fn target_rejection_reason(
    cx: &Context,
    view: &dyn StateReader,
    (id, account, required): (AccountId, &Account, ResourceAmounts),
    (cell, record): (&CellId, &Cell),
) -> Result<Option<String>, StoreError> {
    if let Some(reason) = cells::temporary_reason(view, cell)? {
        return Ok(Some(reason));
    }

    let default_region = cx.provisioner.default_region();
    let region = record.region_or(default_region);
    if !read::allowed_regions(view, account, default_region)?.iter().any(|allowed| allowed == region) {
        return Ok(Some(format!("it is in {region}, which is not an allowed region for the account")));
    }

    let copy = read::moves::account_copy(view, id, cell)?;
    if copy.as_ref().is_some_and(|copy| copy.state != CopyState::Unwanted && copy.predates_account_loss(account.epoch))
    {
        return Ok(Some(
            "its copy may have data that the restored account lacks; delete the copy first with `bulkhead account \
             moves release` or `bulkhead account standby remove`"
                .into(),
        ));
    }

    let has_anti_affinity_member = account
        .anti_affinity_group
        .as_ref()
        .map(|group| read::has_anti_affinity_member(view, group, cell))
        .transpose()?;
    let target = TargetCandidate {
        id: cell,
        cell: record,
        observed_load: cx.cell_monitor.used_capacity(cell, record),
        has_reusable_copy: has_up_to_date_copy(view, id, cell)?,
        has_anti_affinity_conflict: has_anti_affinity_member.unwrap_or(false),
        is_draining: read::moves::drain(view, cell)?.is_some(),
        has_conflicting_data: copy.is_some_and(|copy| copy.standby_phase() == Some(StandbyPhase::Deposed))
            || read::backups::has_restore_copy(view, id, cell)?,
    };

    let down_reason = || cells::down_reason(cx, cell, record).map(|reason| format!("it is down: {reason}"));
    Ok(target.rejection_reason(account, required, cx.env.clock.wall_time()).or_else(down_reason))
}

/// Ends the drain of a cell that is empty or has been reopened.
pub async fn end_drain(cx: &Context, cell: CellId) -> Result<(), DirectoryError> {
    cx.directory.propose(DisasterRecoveryCommand::FinishDrain { cell }).await.map(drop)
}

fn has_up_to_date_copy(view: &dyn StateReader, account: AccountId, cell: &CellId) -> Result<bool, StoreError> {
    Ok(read::moves::account_copy(view, account, cell)?.is_some_and(|copy| copy.state == CopyState::Following))
}

/// Fetches an account's status from a cell.
pub async fn fetch_account_status(cx: &Context, cell: &CellId, account: AccountId) -> Result<AccountStatus, String> {
    let cell_client = cx.cell_admin.transfer_client(cell, account).await.map_err(|error| error.to_string())?;
    cell_client
        .ok_or_else(|| format!("cell {cell} is out of service"))?
        .status()
        .await
        .map_err(|failure| failure.to_string())
}

/// Returns how far a copy has read its source's change feed. Returns `None` unless the copy is complete and started at
/// one of `start_epochs`, because a copy that started at another epoch has read a different feed.
pub async fn copy_feed_position(
    cell_client: &CellClient,
    start_epochs: &[Option<Epoch>],
) -> Result<Option<u64>, call::TransferFailure> {
    let status = cell_client.status().await?;
    let is_expected_copy = matches!(status.presence, AccountPresence::Copy { start_epoch: copy_epoch } if start_epochs.contains(&Some(copy_epoch)));
    let is_comparable = is_expected_copy && !cell_client.call::<bool>(&Call::IsCopyIncompleteOrRestored).await?;
    Ok(status.next_feed_entry.filter(|_| is_comparable))
}

pub fn stored_usage(status: &AccountStatus) -> ResourceAmounts {
    ResourceAmounts { bytes: status.bytes, objects: status.objects, ..ResourceAmounts::default() }
}

/// Proposes moves that rebalance the fleet. For each cell, proposes at most one account that uses more of the cell than
/// one account should, and for which another cell has more free capacity. Cells that do not respond are skipped.
pub async fn propose_rebalancing_moves(cx: &Context) -> Result<Vec<ProposedMove>, DirectoryError> {
    let all_cells = read::cells(&cx.directory.local_view())?;
    let usage_of = |(id, cell): &(CellId, Cell)| cell.capacity_usage(cx.cell_monitor.used_capacity(id, cell));
    // Query only cells whose total usage exceeds the share allowed for one account, because no other cell can have such
    // an account.
    let may_have_oversized_account = |entry: &&(CellId, Cell)| {
        let usage = usage_of(entry);
        cell::is_routed(&entry.1.state)
            && cx.cell_monitor.outage(&entry.0).is_none()
            && usage.account_share_rejection_reason(ResourceAmounts { requests: 0, ..usage.used }).is_some()
    };

    let responses =
        join_all(all_cells.iter().filter(may_have_oversized_account).map(|entry| async move {
            (entry, cx.cell_admin.call_concurrently(&entry.0, LARGEST_ACCOUNTS, &()).await)
        }))
        .await;

    let view = cx.directory.local_view();
    let mut proposals = Vec::new();
    for (source, largest_accounts) in responses {
        let largest_accounts =
            largest_accounts.inspect_err(|error| tracing::info!(%error, "could not list a cell's largest accounts"));
        'accounts: for large_account in largest_accounts.unwrap_or_default() {
            let id = large_account.account;
            let stored_usage = ResourceAmounts {
                bytes: large_account.bytes,
                objects: large_account.objects,
                ..ResourceAmounts::default()
            };
            let Some(account) = read::account(&view, id)?.filter(|account| account.cell == source.0) else { continue };
            if read::moves::running_move(&view, id)?.is_some() || rules::transfer_rejection_reason(&account).is_some() {
                continue;
            }

            let excluded_regions = standby_regions(cx, &view, id)?;
            let ordinary_cells = all_cells.iter().filter(|(_, cell_record)| !cell_record.is_standalone());
            for target in ordinary_cells.filter(|(_, cell_record)| {
                !excluded_regions.iter().any(|region| region == cell_record.region_or(cx.provisioner.default_region()))
            }) {
                if let Some(reason) = rules::rebalance_reason(stored_usage, &usage_of(source), &usage_of(target))
                    && target_rejection_reason(
                        cx,
                        &view,
                        (id, &account, rules::required_capacity(&account, stored_usage)),
                        (&target.0, &target.1),
                    )?
                    .is_none()
                {
                    proposals.push(ProposedMove {
                        account_id: id,
                        from: source.0.clone(),
                        to: target.0.clone(),
                        reason,
                    });
                    break 'accounts;
                }
            }
        }
    }

    Ok(proposals)
}

/// Records an event of an account's move, and returns the updated move.
///
/// # Errors
/// Fails if the directory does not confirm the command.
pub async fn record_move_event(
    cx: &Context,
    account: AccountId,
    expected_epoch: Epoch,
    event: MoveEvent,
) -> Result<Option<MoveRecord>, DirectoryError> {
    cx.propose(MoveCommand::AdvanceMove {
        account,
        expected_epoch,
        event,
        copy_retention_seconds: cx.moves_config.kept_copy_retention().as_secs(),
    })
    .await?;
    Ok(super::read::latest_move(&cx.directory.linearizable_view().await?, account)?)
}

pub fn move_throttle(cx: &Context) -> Throttle {
    let window = bulkhead_transfer::InFlightWindow::new(&cx.env.budgets);
    Throttle::new(cx.env.clock.clone(), cx.moves_config.bytes_per_second, &window)
}

/// Logs the result of a move that has ended, and counts it in a metric.
pub fn log_move_result(account: AccountId, Move { from, to, step, .. }: &Move) {
    let result = match step {
        MoveStep::Done { pause_ms } => {
            tracing::info!(%account, %from, %to, pause_ms, "move finished");
            "done"
        }
        MoveStep::Failed { reason } => {
            tracing::warn!(%account, %from, %to, why = reason, "move failed");
            "failed"
        }
        MoveStep::Copying | MoveStep::Fencing | MoveStep::Switched { .. } | MoveStep::Resuming { .. } => return,
    };

    metrics::counter!("bulkhead_moves_total", "result" => result).increment(1);
}
