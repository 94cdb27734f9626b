//! Selects the target cell of a move, and checks both cells before the directory reserves capacity.

pub mod release;

use super::{
    command::MoveCommand,
    rules::{self, TargetCandidate},
};
use crate::{
    accounts::plan::lost_changes::may_be_ahead,
    context::Context,
    directory::{
        DirectoryError,
        command::{DisasterCommand, Rejection},
        format, read,
        record::{
            Account, Cell,
            moves::{CopyState, MoveRecord, StandbyPhase},
        },
        rules::{cell, load::Load},
    },
    http::error::Failure,
    limits::EXCLUDED_CELLS_LISTED_MAX,
    placement::{self, plan::cells, rules::headroom},
};
use bulkhead_api::ProposedMove;
use bulkhead_model::{AccountId, CellId, Epoch, api::control_plane::Stats};
use bulkhead_raft_store::{Reader, StoreError};
use bulkhead_transfer::{
    CellClient, Event, Move, Presence, Step, Throttle,
    call::{self, Call, Status},
};
use futures::future::join_all;

/// A move that has passed all checks and can start.
pub struct MovePlan {
    pub from: CellId,
    pub to: CellId,
    /// The account's status in the source and target cells.
    pub source: Status,
    pub target: Status,
    pub observed_load: Stats,
}

/// Starts a move to `to`, or to the cell with the most headroom if `to` is `None`.
///
/// # Errors
/// Fails if the account cannot move, with the reason for each cell.
pub async fn start_move(cx: &Context, account: AccountId, to: Option<CellId>) -> Result<(), Failure> {
    let MovePlan { from, to, source, observed_load, .. } = plan(cx, account, to).await?;
    let region = |cell| {
        cx.directory
            .local_cell(cell)
            .map(|record| record.map(|cell_record| cell_record.region(cx.provisioner.region()).to_owned()))
    };

    if region(&from)? != region(&to)?
        && let Some(cell_client) = cx.cells.transfer_client(&from, account).await?
    {
        cell_client
            .call::<()>(&Call::KeepRegion)
            .await
            .map_err(|error| Rejection::CannotMove { account, reason: error.to_string() })?;
    }

    cx.directory
        .propose(MoveCommand::BeginMove { account, to, observed_load, stored_usage: stored_usage(&source) })
        .await?;

    cx.wake.notify_waiters();
    Ok(())
}

/// Plans a move without starting it.
///
/// # Errors
/// Fails in the same cases as [`start_move`].
pub async fn plan(cx: &Context, id: AccountId, to: Option<CellId>) -> Result<MovePlan, Failure> {
    // Avoid the regions of the account's standbys, unless a target was specified.
    let excluded_regions =
        if to.is_none() { standby_regions(cx, &cx.directory.view().await?, id)? } else { Vec::new() };
    plan_in_regions(cx, id, to, &|region| !excluded_regions.iter().any(|other| other == region)).await
}

/// The regions of an account's standbys.
fn standby_regions(cx: &Context, view: &dyn Reader, id: AccountId) -> Result<Vec<String>, StoreError> {
    let mut regions = Vec::new();
    for (cell, _) in read::moves::copies(view, id)?.into_iter().filter(|(_, copy)| copy.phase().is_some()) {
        regions.extend(read::cell(view, &cell)?.map(|record| record.region(cx.provisioner.region()).to_owned()));
    }
    Ok(regions)
}

/// Like [`plan`], restricted to certain regions.
pub async fn plan_in_regions(
    cx: &Context,
    id: AccountId,
    to: Option<CellId>,
    is_allowed_region: &(dyn Fn(&str) -> bool + Sync),
) -> Result<MovePlan, Failure> {
    cx.require_directory_not_on_hold().await?;
    let view = cx.directory.view().await?;
    let account = read::account(&view, id)?.ok_or(Rejection::NoSuchAccount(id))?;
    let all_cells = read::cells(&view)?;
    let rejection = |reason| Failure::from(Rejection::CannotMove { account: id, reason });
    if let Some(to) = to.as_ref().filter(|to| all_cells.iter().all(|(cell, _)| cell != *to)) {
        return Err(Rejection::NoSuchCell(to.clone()).into());
    }

    let already_moving_reason =
        read::moves::running_move(&view, id)?.map(|record| rules::already_moving_reason(id, &record.state));
    if let Some(reason) = already_moving_reason.or_else(|| rules::move_blocker(&account)) {
        return Err(rejection(reason));
    }
    cx.watch
        .recheck(&cx.cells, &all_cells, |cell| *cell == account.cell || to.as_ref().is_none_or(|to| to == cell))
        .await;

    let source = status(cx, &account.cell, id).await.map_err(rejection)?;
    let uses_queues =
        cx.cells.queued_message_count(&account.cell, id).await.map_err(|error| rejection(error.to_string()))?.is_some();
    let required = rules::required_capacity(&account, stored_usage(&source));
    let is_requested = |cell: &CellId| to.as_ref().map_or(*cell != account.cell, |to| to == cell);
    let mut candidates = Vec::new();
    let mut rejection_reasons = Vec::new();
    let in_allowed_regions =
        all_cells.iter().filter(|(_, record)| is_allowed_region(record.region(cx.provisioner.region())));

    for (cell, record) in in_allowed_regions
        .filter(|(cell, record)| is_requested(cell) && (to.is_some() || cell::is_in_service(&record.state)))
    {
        match rejection_reason(cx, &view, (id, &account, required), (cell, record))? {
            Some(reason) => rejection_reasons.push(format!("cell {cell}: {reason}")),
            None => candidates.push((cell.clone(), record.load(cx.watch.used_capacity(cell, record)))),
        }
    }

    while !candidates.is_empty() {
        let loads: Vec<Load> = candidates.iter().map(|(_, load)| *load).collect();
        // If no candidate is below its soft limits, take the first. That is possible for a cell that already has a copy
        // of the account.
        let (cell, load) = candidates.swap_remove(headroom::choose(&loads, required).unwrap_or(0));
        let has_copy = has_following_copy(&view, id, &cell)?;

        let unfit_reason = if has_copy {
            None
        } else {
            placement::plan::find_unusable_cells(cx, &view, &all_cells, std::slice::from_ref(&cell)).await?.pop()
        };

        let target = match unfit_reason {
            Some((_, reason)) => Err(format!("cell {cell}: {reason}")),
            None if !has_copy && may_be_ahead(cx, id, &cell).await? => {
                Err(format!("cell {cell}: its copy may have writes that the account has lost; see `bulkhead health`"))
            }
            None => target_status(cx, &cell, id, uses_queues).await,
        };

        match target {
            Ok(target) => {
                return Ok(MovePlan { from: account.cell, to: cell, source, target, observed_load: load.used });
            }
            Err(reason) => rejection_reasons.push(reason),
        }
    }

    rejection_reasons.truncate(EXCLUDED_CELLS_LISTED_MAX);
    if rejection_reasons.is_empty() {
        rejection_reasons.push("no other cell is in service".into());
    }
    if to.is_none() {
        rejection_reasons.push("add a cell with `bulkhead cell stamp`".into());
    }
    Err(rejection(rejection_reasons.join("; ")))
}

/// Like [`status`], but fails if the cell could not import the account's queues.
async fn target_status(cx: &Context, cell: &CellId, account: AccountId, uses_queues: bool) -> Result<Status, String> {
    if uses_queues && !cx.cells.supports_queues(cell).await.map_err(|error| error.to_string())? {
        return Err(format!("cell {cell}: its build does not support the account's queues; upgrade the cell first"));
    }
    status(cx, cell, account).await
}

/// Returns why a cell cannot accept an account that needs the `required` capacity, according to the directory and the
/// latest observation.
fn rejection_reason(
    cx: &Context,
    view: &dyn Reader,
    (id, account, required): (AccountId, &Account, Stats),
    (cell, record): (&CellId, &Cell),
) -> Result<Option<String>, StoreError> {
    let default_region = cx.provisioner.region();
    let region = record.region(default_region);
    if !read::allowed_regions(view, account, default_region)?.iter().any(|allowed| allowed == region) {
        return Ok(Some(format!("it is in {region}, which is not an allowed region for the account")));
    }

    let copy = read::moves::copy(view, id, cell)?;
    if copy.as_ref().is_some_and(|copy| copy.state != CopyState::Unwanted && copy.predates_loss(account.epoch)) {
        return Ok(Some(
            "its copy may have data that the restored account lacks; delete the copy first with `bulkhead account \
             moves release` or `bulkhead account standby remove`"
                .into(),
        ));
    }

    let has_group_member =
        account.anti_affinity_group.as_ref().map(|group| read::has_group_member(view, group, cell)).transpose()?;
    let target = TargetCandidate {
        id: cell,
        cell: record,
        observed_load: cx.watch.used_capacity(cell, record),
        has_copy: has_following_copy(view, id, cell)?,
        has_group_member: has_group_member.unwrap_or(false),
        is_draining: read::moves::drain(view, cell)?.is_some(),
        has_conflicting_data: copy.is_some_and(|copy| copy.phase() == Some(StandbyPhase::Deposed))
            || read::backups::has_copy(view, id, cell)?,
    };

    let down_reason = || cells::down_reason(cx, cell, record).map(|reason| format!("it is down: {reason}"));
    Ok(target.rejection_reason(account, required, cx.env.clock.wall()).or_else(down_reason))
}

/// Ends the drain of a cell that is empty or has been reopened.
pub async fn end_drain(cx: &Context, cell: CellId) -> Result<(), DirectoryError> {
    if cx.directory.replica().version() < format::V12 {
        return propose(cx, MoveCommand::EndDrain { cell }).await;
    }
    cx.directory.propose(DisasterCommand::FinishDrain { cell }).await.map(drop)
}

fn has_following_copy(view: &dyn Reader, account: AccountId, cell: &CellId) -> Result<bool, StoreError> {
    Ok(read::moves::copy(view, account, cell)?.is_some_and(|copy| copy.state == CopyState::Following))
}

/// Fetches an account's status from a cell.
pub async fn status(cx: &Context, cell: &CellId, account: AccountId) -> Result<Status, String> {
    let cell_client = cx.cells.transfer_client(cell, account).await.map_err(|error| error.to_string())?;
    cell_client
        .ok_or_else(|| format!("cell {cell} is out of service"))?
        .status()
        .await
        .map_err(|failure| failure.to_string())
}

/// Returns how far a copy has read its source's change feed. Returns `None` unless the copy is complete and started at
/// one of `epochs`, because an earlier copy has read a different feed.
pub async fn copy_feed_position(
    cell_client: &CellClient,
    epochs: &[Option<Epoch>],
) -> Result<Option<u64>, call::Failure> {
    let status = cell_client.status().await?;
    let is_current =
        matches!(status.presence, Presence::Copy { start_epoch: copy_epoch } if epochs.contains(&Some(copy_epoch)));
    let is_comparable = is_current && !cell_client.call::<bool>(&Call::IsProvisional).await?;
    Ok(status.next_feed_entry.filter(|_| is_comparable))
}

pub fn stored_usage(status: &Status) -> Stats {
    Stats { bytes: status.bytes, objects: status.objects, ..Stats::default() }
}

/// Proposes moves that rebalance the fleet: for each cell, at most one account that exceeds its share of the cell and
/// would have more headroom elsewhere. Cells that do not respond are skipped.
pub async fn proposals(cx: &Context) -> Result<Vec<ProposedMove>, DirectoryError> {
    let all_cells = read::cells(&cx.directory.local_view())?;
    let load = |(id, cell): &(CellId, Cell)| cell.load(cx.watch.used_capacity(id, cell));
    // Query only cells whose total usage exceeds the share allowed for one account, because no other cell can have such
    // an account.
    let is_large = |entry: &&(CellId, Cell)| {
        let load = load(entry);
        cell::is_routed(&entry.1.state)
            && cx.watch.outage(&entry.0).is_none()
            && load.share_rejection_reason(Stats { requests: 0, ..load.used }).is_some()
    };

    let responses = join_all(
        all_cells
            .iter()
            .filter(is_large)
            .map(|entry| async move { (entry, cx.cells.largest_accounts(&entry.0).await) }),
    )
    .await;

    let view = cx.directory.local_view();
    let mut proposals = Vec::new();
    for (source, largest_accounts) in responses {
        let largest_accounts =
            largest_accounts.inspect_err(|error| tracing::info!(%error, "could not list a cell's largest accounts"));
        'accounts: for candidate in largest_accounts.unwrap_or_default() {
            let id = candidate.account;
            let stored_usage = Stats { bytes: candidate.bytes, objects: candidate.objects, ..Stats::default() };
            let Some(account) = read::account(&view, id)?.filter(|account| account.cell == source.0) else { continue };
            if read::moves::running_move(&view, id)?.is_some() || rules::move_blocker(&account).is_some() {
                continue;
            }

            let excluded_regions = standby_regions(cx, &view, id)?;
            for target in all_cells.iter().filter(|(_, cell_record)| {
                !excluded_regions.iter().any(|region| region == cell_record.region(cx.provisioner.region()))
            }) {
                if let Some(reason) = rules::rebalance_reason(stored_usage, &load(source), &load(target))
                    && rejection_reason(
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
pub async fn record_event(
    cx: &Context,
    account: AccountId,
    expected_epoch: Epoch,
    event: Event,
) -> Result<Option<MoveRecord>, DirectoryError> {
    propose(
        cx,
        MoveCommand::AdvanceMove { account, expected_epoch, event, keep_seconds: cx.moves.keep_duration().as_secs() },
    )
    .await?;
    Ok(super::read::latest(&cx.directory.view().await?, account)?)
}

pub fn move_throttle(cx: &Context) -> Throttle {
    Throttle::new(cx.env.clock.clone(), cx.moves.bytes_per_second, &bulkhead_transfer::Window::default())
}

/// Proposes a command on behalf of the control plane itself.
pub async fn propose(cx: &Context, command: MoveCommand) -> Result<(), DirectoryError> {
    cx.directory.propose(command).await.map(drop)
}

/// Logs and counts the end of a move.
pub fn log_move_result(account: AccountId, Move { from, to, step, .. }: &Move) {
    let result = match step {
        Step::Done { pause_ms } => {
            tracing::info!(%account, %from, %to, pause_ms, "move finished");
            "done"
        }
        Step::Failed { reason } => {
            tracing::warn!(%account, %from, %to, why = reason, "move failed");
            "failed"
        }
        Step::Copying | Step::Fencing | Step::Switched { .. } | Step::Resuming { .. } => return,
    };

    metrics::counter!("bulkhead_moves_total", "result" => result).increment(1);
}

#[cfg(test)]
mod tests {
    use super::{AccountId, target_status};
    use crate::testing::World;

    #[tokio::test]
    async fn account_with_queues_cannot_move_to_cell_before_format_14() {
        let world = World::start().await;
        let cell = "c1".parse().expect("a label");
        for (format, uses_queues, is_rejected) in [(13, true, true), (13, false, false), (14, true, false)] {
            world.cell.lock().format = Some(format);
            let reason = target_status(&world.cx, &cell, AccountId::PROBE, uses_queues).await.err().unwrap_or_default();
            assert_eq!(
                reason.contains("does not support the account's queues"),
                is_rejected,
                "format {format}: {reason}"
            );
        }
    }
}
