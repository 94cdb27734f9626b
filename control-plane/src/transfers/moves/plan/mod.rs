//! Selects the target cell of a move, and checks both cells before the directory reserves capacity.

pub mod release;

use super::{
    command::MoveCommand,
    rules::{self, Target},
};
use crate::{
    accounts::plan::lost_changes::may_be_ahead,
    context::Context,
    directory::{
        DirectoryError,
        command::{DisasterCommand, Refusal},
        format, read,
        record::{
            Account, Cell,
            moves::{CopyState, MoveRecord, Phase},
        },
        rules::{cell, load::Load},
    },
    http::error::Failure,
    limits::LEFT_OUT_MAX,
    placement::{self, plan::cells, rules::headroom},
};
use bulkhead_api::ProposedMove;
use bulkhead_model::{AccountId, CellId, Epoch, api::control_plane::Figures};
use bulkhead_moves::{
    Event, Link, Move, Pace, Presence, Step,
    call::{self, Call, Status},
};
use bulkhead_replica::{Reader, StoreError};
use futures::future::join_all;

/// A move that can begin.
pub struct Plan {
    pub from: CellId,
    pub to: CellId,
    /// The account's status in the source and target cells.
    pub source: Status,
    pub target: Status,
    pub seen: Figures,
}

/// Begins a move, to the cell with the most room unless `to` names one.
///
/// # Errors
/// Says why the account cannot move, for each cell.
pub async fn begin(cx: &Context, account: AccountId, to: Option<CellId>) -> Result<(), Failure> {
    let Plan { from, to, source, seen, .. } = plan(cx, account, to).await?;
    let region = |cell| {
        cx.directory.local_cell(cell).map(|record| record.map(|of| of.region(cx.provisioner.region()).to_owned()))
    };
    if region(&from)? != region(&to)?
        && let Some(link) = cx.cells.link(&from, account).await?
    {
        link.call::<()>(&Call::KeepRegion)
            .await
            .map_err(|why| Refusal::CannotMove { account, why: why.to_string() })?;
    }
    cx.directory.propose(MoveCommand::BeginMove { account, to, seen, holds: holds(&source) }).await?;
    cx.wake.notify_waiters();
    Ok(())
}

/// # Errors
/// As [`begin`].
pub async fn plan(cx: &Context, id: AccountId, to: Option<CellId>) -> Result<Plan, Failure> {
    // Avoid the regions of the account's standbys, unless a target was specified.
    let apart = if to.is_none() { standby_regions(cx, &cx.directory.view().await?, id)? } else { Vec::new() };
    plan_in(cx, id, to, &|region| !apart.iter().any(|other| other == region)).await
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
pub async fn plan_in(
    cx: &Context,
    id: AccountId,
    to: Option<CellId>,
    is_wanted: &(dyn Fn(&str) -> bool + Sync),
) -> Result<Plan, Failure> {
    cx.relies_on_directory().await?;
    let view = cx.directory.view().await?;
    let account = read::account(&view, id)?.ok_or(Refusal::NoSuchAccount(id))?;
    let known = read::cells(&view)?;
    let refused = |why| Failure::from(Refusal::CannotMove { account: id, why });
    if let Some(to) = to.as_ref().filter(|to| known.iter().all(|(cell, _)| cell != *to)) {
        return Err(Refusal::NoSuchCell(to.clone()).into());
    }
    let running = read::moves::running(&view, id)?.map(|record| rules::is_moving(id, &record.state));
    if let Some(why) = running.or_else(|| rules::cannot_move(&account)) {
        return Err(refused(why));
    }
    cx.watch.recheck(&cx.cells, &known, |cell| *cell == account.cell || to.as_ref().is_none_or(|to| to == cell)).await;
    let source = status(cx, &account.cell, id).await.map_err(refused)?;
    let uses_queues = cx.cells.messages(&account.cell, id).await.map_err(|error| refused(error.to_string()))?.is_some();
    let room = rules::room(&account, holds(&source));
    let is_asked = |cell: &CellId| to.as_ref().map_or(*cell != account.cell, |to| to == cell);
    let mut open = Vec::new();
    let mut left_out = Vec::new();
    let wanted = known.iter().filter(|(_, record)| is_wanted(record.region(cx.provisioner.region())));
    for (cell, record) in
        wanted.filter(|(cell, record)| is_asked(cell) && (to.is_some() || cell::is_in_service(&record.state)))
    {
        match refuses(cx, &view, (id, &account, room), (cell, record))? {
            Some(why) => left_out.push(format!("cell {cell}: {why}")),
            None => open.push((cell.clone(), record.load(cx.watch.figures(cell, record)))),
        }
    }
    while !open.is_empty() {
        let loads: Vec<Load> = open.iter().map(|(_, load)| *load).collect();
        // A cell with a copy may be above its soft limits.
        let (cell, load) = open.swap_remove(headroom::choose(&loads, room).unwrap_or(0));
        let has_copy = follows(&view, id, &cell)?;
        let unfit = if has_copy {
            None
        } else {
            placement::plan::unfit(cx, &view, &known, std::slice::from_ref(&cell)).await?.pop()
        };
        let target = match unfit {
            Some((_, why)) => Err(format!("cell {cell}: {why}")),
            None if !has_copy && may_be_ahead(cx, id, &cell).await? => {
                Err(format!("cell {cell}: its copy may have writes that the account has lost; see `bulkhead health`"))
            }
            None => target_status(cx, &cell, id, uses_queues).await,
        };
        match target {
            Ok(target) => return Ok(Plan { from: account.cell, to: cell, source, target, seen: load.used }),
            Err(why) => left_out.push(why),
        }
    }
    left_out.truncate(LEFT_OUT_MAX);
    if left_out.is_empty() {
        left_out.push("no other cell is in service".into());
    }
    if to.is_none() {
        left_out.push("add a cell with `bulkhead cell stamp`".into());
    }
    Err(refused(left_out.join("; ")))
}

/// Like [`status`], but fails if the cell could not import the account's queues.
async fn target_status(cx: &Context, cell: &CellId, account: AccountId, uses_queues: bool) -> Result<Status, String> {
    if uses_queues && !cx.cells.supports_queues(cell).await.map_err(|error| error.to_string())? {
        return Err(format!("cell {cell}: its build does not support the account's queues; upgrade the cell first"));
    }
    status(cx, cell, account).await
}

/// Why a cell does not take an account that needs `room`, as far as the directory and the last observation say.
fn refuses(
    cx: &Context,
    view: &dyn Reader,
    (id, account, room): (AccountId, &Account, Figures),
    (cell, record): (&CellId, &Cell),
) -> Result<Option<String>, StoreError> {
    let own = cx.provisioner.region();
    let region = record.region(own);
    if !read::allowed_regions(view, account, own)?.iter().any(|allowed| allowed == region) {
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
    let is_apart = account.apart.as_ref().map(|group| read::is_apart(view, group, cell)).transpose()?;
    let target = Target {
        id: cell,
        cell: record,
        seen: cx.watch.figures(cell, record),
        has_copy: follows(view, id, cell)?,
        is_apart: is_apart.unwrap_or(false),
        is_drained: read::moves::drain(view, cell)?.is_some(),
        is_taken: copy.is_some_and(|copy| copy.phase() == Some(Phase::Deposed))
            || read::backups::has_copy(view, id, cell)?,
    };
    let down = || cells::down(cx, cell, record).map(|why| format!("it is down: {why}"));
    Ok(target.refuses(account, room, cx.env.clock.wall()).or_else(down))
}

/// Ends the drain of a cell that is empty or has been reopened.
pub async fn end_drain(cx: &Context, cell: CellId) -> Result<(), DirectoryError> {
    if cx.directory.replica().version() < format::V12 {
        return propose(cx, MoveCommand::EndDrain { cell }).await;
    }
    cx.directory.propose(DisasterCommand::FinishDrain { cell }).await.map(drop)
}

fn follows(view: &dyn Reader, account: AccountId, cell: &CellId) -> Result<bool, StoreError> {
    Ok(read::moves::copy(view, account, cell)?.is_some_and(|copy| copy.state == CopyState::Following))
}

/// Fetches an account's status from a cell.
pub async fn status(cx: &Context, cell: &CellId, account: AccountId) -> Result<Status, String> {
    let link = cx.cells.link(cell, account).await.map_err(|error| error.to_string())?;
    link.ok_or_else(|| format!("cell {cell} is out of service"))?.status().await.map_err(|failure| failure.to_string())
}

/// How far a copy has read its source's feed. `None` unless the copy is complete and began at one of `epochs`, because
/// an earlier copy has read another feed.
pub async fn position(link: &Link, epochs: &[Option<Epoch>]) -> Result<Option<u64>, call::Failure> {
    let status = link.status().await?;
    let is_current = matches!(status.presence, Presence::Copy { began } if epochs.contains(&Some(began)));
    let is_comparable = is_current && !link.call::<bool>(&Call::IsProvisional).await?;
    Ok(status.read_to.filter(|_| is_comparable))
}

pub fn holds(status: &Status) -> Figures {
    Figures { bytes: status.bytes, objects: status.objects, ..Figures::default() }
}

/// For each cell at most one account that takes more than its share and would have more room elsewhere. Cells that do not answer are left out.
pub async fn proposals(cx: &Context) -> Result<Vec<ProposedMove>, DirectoryError> {
    let known = read::cells(&cx.directory.local_view())?;
    let load = |(id, cell): &(CellId, Cell)| cell.load(cx.watch.figures(id, cell));
    // Only a cell that holds more than one account's share can have such an account.
    let is_large = |one: &&(CellId, Cell)| {
        let load = load(one);
        cell::is_routed(&one.1.state)
            && cx.watch.outage(&one.0).is_none()
            && load.exceeds_share(Figures { requests: 0, ..load.used }).is_some()
    };
    let asked =
        join_all(known.iter().filter(is_large).map(|one| async move { (one, cx.cells.largest(&one.0).await) })).await;
    let view = cx.directory.local_view();
    let mut proposed = Vec::new();
    for (source, largest) in asked {
        let largest = largest.inspect_err(|error| tracing::info!(%error, "could not list a cell's largest accounts"));
        'accounts: for large in largest.unwrap_or_default() {
            let id = large.account;
            let holds = Figures { bytes: large.bytes, objects: large.objects, ..Figures::default() };
            let Some(account) = read::account(&view, id)?.filter(|account| account.cell == source.0) else { continue };
            if read::moves::running(&view, id)?.is_some() || rules::cannot_move(&account).is_some() {
                continue;
            }
            let apart = standby_regions(cx, &view, id)?;
            for target in
                known.iter().filter(|(_, of)| !apart.iter().any(|region| region == of.region(cx.provisioner.region())))
            {
                if let Some(why) = rules::relieves(holds, &load(source), &load(target))
                    && refuses(cx, &view, (id, &account, rules::room(&account, holds)), (&target.0, &target.1))?
                        .is_none()
                {
                    proposed.push(ProposedMove { account_id: id, from: source.0.clone(), to: target.0.clone(), why });
                    break 'accounts;
                }
            }
        }
    }
    Ok(proposed)
}

/// Records an event of an account's move, and returns the move as it is then.
///
/// # Errors
/// When the directory does not confirm.
pub async fn record(
    cx: &Context,
    account: AccountId,
    seen: Epoch,
    event: Event,
) -> Result<Option<MoveRecord>, DirectoryError> {
    propose(cx, MoveCommand::AdvanceMove { account, seen, event, keep_seconds: cx.moves.keep().as_secs() }).await?;
    Ok(super::read::latest(&cx.directory.view().await?, account)?)
}

pub fn pace(cx: &Context) -> Pace {
    Pace::new(cx.env.clock.clone(), cx.moves.bytes_per_second, &bulkhead_moves::Window::default())
}

/// Proposes a command of the control plane's own.
pub async fn propose(cx: &Context, command: MoveCommand) -> Result<(), DirectoryError> {
    cx.directory.propose(command).await.map(drop)
}

/// Logs and counts the end of a move.
pub fn tell(account: AccountId, Move { from, to, step, .. }: &Move) {
    let result = match step {
        Step::Done { pause_ms } => {
            tracing::info!(%account, %from, %to, pause_ms, "move finished");
            "done"
        }
        Step::Failed { why } => {
            tracing::warn!(%account, %from, %to, why, "move failed");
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
    async fn an_account_with_queues_cannot_move_to_a_cell_before_format_14() {
        let world = World::start().await;
        let cell = "c1".parse().expect("a label");
        for (format, uses_queues, is_refused) in [(13, true, true), (13, false, false), (14, true, false)] {
            world.cell.lock().format = Some(format);
            let why = target_status(&world.cx, &cell, AccountId::PROBE, uses_queues).await.err().unwrap_or_default();
            assert_eq!(why.contains("does not support the account's queues"), is_refused, "format {format}: {why}");
        }
    }
}
