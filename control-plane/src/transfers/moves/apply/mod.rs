//! Applies each step of a move to the directory. [`bulkhead_moves::Move`] defines the steps and their order.
//!
//! The switch is one atomic command that changes the account's cell and epoch and updates the routing table. From the start of a move until the kept
//! copy is deleted, the account counts towards both cells, so neither can be retired.

#[cfg(test)]
pub mod tests;

use super::{command::MoveCommand, rules};
use crate::{
    cells::apply::life,
    directory::{
        change_set::{ChangeSet, Decision},
        command::{Done, Refusal},
        read,
        record::{
            Account, Cell,
            moves::{CopyRecord, CopyState, Drain, MoveRecord, Phase, Purpose},
        },
        rules::cell,
    },
    limits::MOVES_MAX,
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_model::{
    AccountId, CellId, Epoch,
    api::control_plane::Figures,
    routing::{Change, Home},
};
use bulkhead_moves::{Event, Move, Step};
use bulkhead_replica::StoreError;
use std::time::Duration;

pub fn run(set: &mut ChangeSet<'_>, command: MoveCommand) -> Decision {
    match command {
        MoveCommand::BeginMove { account, to, seen, holds } => return begin(set, account, to, seen, holds),
        MoveCommand::BeginDrain { cell } => return begin_drain(set, cell),
        MoveCommand::RefuseMove { account, why } => refuse(set, account, why)?,
        MoveCommand::AdvanceMove { account, seen, event, keep_seconds } => {
            advance(set, account, seen, event, Duration::from_secs(keep_seconds))?;
        }
        MoveCommand::NoteMove { account, trouble, expected_pause_ms } => {
            if let Some(record) = read::moves::running(set.view, account)? {
                set.note_move(account, &MoveRecord { trouble, expected_pause_ms, ..record });
            }
        }
        MoveCommand::ForgetMoves { accounts } => accounts.into_iter().for_each(|account| set.forget_move(account)),
        MoveCommand::NoteCopy { account, cell, began, state, trouble } => {
            if let Some(copy) = read::moves::copy(set.view, account, &cell)?.filter(|copy| copy.began == began) {
                let state =
                    if state == CopyState::Following || copy.state == CopyState::Unwanted { copy.state } else { state };
                set.put_copy(account, &cell, Some(&CopyRecord { state, trouble, ..copy }))?;
            }
        }
        MoveCommand::ForgetCopy { account, cell, began } => {
            if read::moves::copy(set.view, account, &cell)?.is_some_and(|copy| copy.began == began) {
                set.put_copy(account, &cell, None)?;
                change_cell(set, &cell, |record| record.accounts = record.accounts.saturating_sub(1))?;
            }
        }
        MoveCommand::EndDrain { cell } => end_drain(set, &cell)?,
    }
    Ok(Done::Ok)
}

fn begin(set: &mut ChangeSet<'_>, id: AccountId, to: CellId, seen: Figures, holds: Figures) -> Decision {
    let account = set.require_account(id)?;
    let mut target = set.require_cell(&to)?;
    let running = super::read::all_running(set.view)?;
    let copy = read::moves::copy(set.view, id, &to)?;
    let keeps = copy.as_ref().filter(|copy| copy.state == CopyState::Following).map(|copy| copy.began);
    let room = rules::room(&account, holds);
    let purpose =
        if copy.as_ref().is_some_and(|copy| copy.phase().is_some()) { Purpose::Switchover } else { Purpose::Move };
    let place = rules::Target { has_copy: keeps.is_some(), ..as_target(set, (id, &account), (&to, &target), seen)? };
    let why = match running.iter().find(|(moving, _)| *moving == id) {
        Some((_, record)) if record.state.to == to => return Ok(Done::Ok),
        Some((_, record)) => Some(rules::is_moving(id, &record.state)),
        None if running.len() >= MOVES_MAX => {
            Some(format!("the limit of {MOVES_MAX} concurrent moves has been reached; try again later"))
        }
        None => rules::cannot_move(&account)
            .or_else(|| place.refuses(&account, room, set.time()).map(|why| format!("cell {to}: {why}"))),
    };
    if let Some(why) = why {
        return Err(Refusal::CannotMove { account: id, why }.into());
    }
    // The move reuses an existing copy, which already counts towards the cell's accounts.
    match copy {
        Some(_) => set.put_copy(id, &to, None)?,
        None => target.accounts += 1,
    }
    target.reserved = target.reserved.zip(room, u64::saturating_add);
    set.reserve(&to, &target);
    if let Some(group) = &account.apart {
        set.put_apart(group, &to);
    }
    let record = MoveRecord { purpose, ..new_record(set, Move::new(account.cell, to, account.epoch, keeps), room) };
    set.put_move(id, &record)?;
    Ok(Done::Ok)
}

/// A cell as the target of a move or a standby.
pub fn as_target<'t>(
    set: &ChangeSet<'_>,
    (id, account): (AccountId, &Account),
    (to, cell): (&'t CellId, &'t Cell),
    seen: Figures,
) -> Result<rules::Target<'t>, StoreError> {
    let is_apart = account.apart.as_ref().map(|group| read::is_apart(set.view, group, to)).transpose()?;
    let is_deposed = read::moves::copy(set.view, id, to)?.is_some_and(|copy| copy.phase() == Some(Phase::Deposed));
    Ok(rules::Target {
        id: to,
        cell,
        seen,
        has_copy: false,
        is_apart: is_apart.unwrap_or(false),
        is_drained: read::moves::drain(set.view, to)?.is_some(),
        is_taken: is_deposed || read::backups::has_copy(set.view, id, to)?,
    })
}

pub fn new_record(set: &ChangeSet<'_>, state: Move, room: Figures) -> MoveRecord {
    let now = set.time();
    MoveRecord {
        state,
        room,
        began: now,
        since: now,
        by: set.who(),
        trouble: None,
        expected_pause_ms: None,
        purpose: Purpose::Move,
    }
}

fn refuse(set: &mut ChangeSet<'_>, id: AccountId, why: String) -> Result<(), StoreError> {
    if let Some(Account { cell, epoch, .. }) = read::account(set.view, id)?
        && read::moves::running(set.view, id)?.is_none()
    {
        let state = Move { step: Step::Failed { why }, ..Move::new(cell.clone(), cell, epoch, None) };
        let record = new_record(set, state, Figures::default());
        set.note_move(id, &record);
    }
    Ok(())
}

fn advance(
    set: &mut ChangeSet<'_>,
    id: AccountId,
    seen: Epoch,
    event: Event,
    keep: Duration,
) -> Result<(), StoreError> {
    let Some(before) = read::moves::running(set.view, id)? else { return Ok(()) };
    let account = read::account(set.view, id)?;
    let event = match event {
        Event::Switch => hindrance(set, account.as_ref(), &before.state)?
            .map_or(Event::Switch, |why| Event::Retreat { gives_up: Some(why) }),
        event => event,
    };
    let Some(state) = before.state.after(seen, event, set.meta.last_claim) else { return Ok(()) };
    enter(set, (id, account), MoveRecord { state, ..before }, keep)
}

/// Stores the new state of a move and applies its side effects.
pub fn enter(
    set: &mut ChangeSet<'_>,
    (id, account): (AccountId, Option<Account>),
    record: MoveRecord,
    keep: Duration,
) -> Result<(), StoreError> {
    let state @ Move { from, to, .. } = &record.state;
    let room = record.room;
    match &state.step {
        Step::Copying | Step::Fencing | Step::Resuming { .. } => {}
        Step::Switched { .. } => {
            let reserved = account.as_ref().map(|account| account.reserved).unwrap_or_default();
            change_cell(set, from, |cell| cell.reserved = cell.reserved.zip(reserved, u64::saturating_sub))?;
            change_cell(set, to, |cell| {
                cell.reserved = cell.reserved.zip(room, u64::saturating_sub).zip(reserved, u64::saturating_add);
            })?;
            leave_group(set, account.as_ref(), from);
            stop_following(set, id)?;
        }
        Step::Done { .. } => {
            let began = state.epoch;
            let until = set.time().plus(keep);
            let copy = match record.purpose {
                Purpose::Move => CopyRecord { began, until, state: CopyState::Following, trouble: None, standby: None },
                Purpose::Switchover => CopyRecord::of_standby(began, Phase::Copying, None),
                Purpose::Failover => CopyRecord::of_standby(began, Phase::Deposed, None),
            };
            set.put_copy(id, from, Some(&copy))?;
        }
        Step::Failed { .. } => leave_target(set, (id, account.as_ref()), &record)?,
    }
    if let Some((account, (cell, epoch))) = account.zip(state.published())
        && epoch > account.epoch
    {
        if crate::directory::rules::account::is_routed(account.state) {
            set.publish(&Change::Account { account: id, home: Home { cell: cell.clone(), epoch } });
        }
        set.put_account(id, &Account { cell: cell.clone(), epoch, ..account })?;
    }
    set.put_move(id, &MoveRecord { since: set.time(), trouble: None, ..record })
}

/// Releases the reservation of a failed move. Its copy is deleted or becomes a standby again.
pub fn leave_target(
    set: &mut ChangeSet<'_>,
    (id, account): (AccountId, Option<&Account>),
    record: &MoveRecord,
) -> Result<(), StoreError> {
    let Move { to, began, keeps, .. } = &record.state;
    change_cell(set, to, |cell| cell.reserved = cell.reserved.zip(record.room, u64::saturating_sub))?;
    leave_group(set, account, to);
    let copy = match record.purpose {
        Purpose::Move => {
            CopyRecord { began: *began, until: set.time(), state: CopyState::Unwanted, trouble: None, standby: None }
        }
        Purpose::Switchover | Purpose::Failover => {
            CopyRecord::of_standby(*began, keeps.map_or(Phase::Clearing, |_| Phase::Following), None)
        }
    };
    set.put_copy(id, to, Some(&copy))
}

/// Why the account must stay where it is, although its copy is complete.
fn hindrance(set: &ChangeSet<'_>, account: Option<&Account>, state: &Move) -> Result<Option<String>, StoreError> {
    let Some(account) = account.filter(|account| (&account.cell, account.epoch) == (&state.from, state.epoch)) else {
        return Ok(Some(format!("the account is not in cell {} any more", state.from)));
    };
    for id in [&state.from, &state.to] {
        if !read::cell(set.view, id)?.is_some_and(|record| cell::is_routed(&record.state)) {
            return Ok(Some(format!("cell {id} is out of service")));
        }
    }
    Ok(rules::cannot_move(account))
}

fn leave_group(set: &mut ChangeSet<'_>, account: Option<&Account>, cell: &CellId) {
    if let Some(group) = account.and_then(|account| account.apart.as_ref()) {
        set.delete_apart(group, cell);
    }
}

/// Marks copies as stale, because the change feed that they follow ends when the account leaves the cell.
fn stop_following(set: &mut ChangeSet<'_>, id: AccountId) -> Result<(), StoreError> {
    for (cell, copy) in read::moves::copies(set.view, id)? {
        if let Some(phase) = copy.phase() {
            if phase != Phase::Deposed {
                set.put_copy(id, &cell, Some(&CopyRecord::of_standby(copy.began, Phase::Clearing, None)))?;
            }
        } else if copy.state == CopyState::Following {
            let trouble = Some("the account has moved again".into());
            set.put_copy(id, &cell, Some(&CopyRecord { state: CopyState::Stale, trouble, ..copy }))?;
        }
    }
    Ok(())
}

/// Ends an outdated move after a recovery finds the account in `home` at a later epoch. Returns the reservations to release, by cell.
pub fn overtaken(set: &mut ChangeSet<'_>, id: AccountId, home: &CellId) -> Result<Vec<(CellId, Figures)>, StoreError> {
    let mut freed = Vec::new();
    for (cell, copy) in read::moves::copies(set.view, id)? {
        let stale = match copy.phase() {
            Some(Phase::Deposed) => copy,
            Some(Phase::Clearing | Phase::Copying | Phase::Following) => {
                CopyRecord::of_standby(copy.began, Phase::Clearing, None)
            }
            None => CopyRecord { state: CopyState::Stale, trouble: Some(RESTORED.into()), ..copy },
        };
        set.put_copy(id, &cell, Some(&stale).filter(|_| cell != *home))?;
        freed.extend((cell == *home).then_some((cell, Figures::default())));
    }
    if let Some(record) = read::moves::running(set.view, id)? {
        freed.push(match record.state.step {
            Step::Switched { .. } => (record.state.from.clone(), Figures::default()),
            _ => (record.state.to.clone(), record.room),
        });
        let state = Move { step: Step::Failed { why: RESTORED.into() }, ..record.state };
        set.put_move(id, &MoveRecord { state, since: set.time(), ..record })?;
    }
    Ok(freed)
}

const RESTORED: &str = "the directory was restored from a copy that is older than the account's epoch";

fn change_cell(set: &mut ChangeSet<'_>, id: &CellId, change: impl FnOnce(&mut Cell)) -> Result<(), StoreError> {
    if let Some(mut record) = read::cell(set.view, id)? {
        change(&mut record);
        set.reserve(id, &record);
    }
    Ok(())
}

/// Safe to retry.
fn begin_drain(set: &mut ChangeSet<'_>, id: CellId) -> Decision {
    let record = set.require_cell(&id)?;
    if !cell::is_routed(&record.state) {
        return life::wrong_state(id, &record, "active or closed");
    }
    let closed = CellState::Closed { by: ClosedBy::Operator };
    if record.state != closed {
        life::enter(set, &id, record, closed)?;
    }
    if read::moves::drain(set.view, &id)?.is_none() {
        let drain = Drain { since: set.time() };
        set.put_drain(&id, Some(&drain))?;
    }
    Ok(Done::Ok)
}

pub fn finish_drain(set: &mut ChangeSet<'_>, id: &CellId) -> Decision {
    let is_drainable = read::cell(set.view, id)?.is_some_and(|record| rules::is_drainable(&record.state));
    if !is_drainable || !read::backups::is_restoring_into(set.view, id)? {
        end_drain(set, id)?;
    }
    Ok(Done::Ok)
}

fn end_drain(set: &mut ChangeSet<'_>, id: &CellId) -> Result<(), StoreError> {
    if read::moves::drain(set.view, id)?.is_none() {
        return Ok(());
    }
    match read::cell(set.view, id)?.filter(|record| rules::is_drainable(&record.state)) {
        Some(record) if record.accounts > 0 => return Ok(()),
        Some(record) => life::enter(set, id, record, CellState::Draining)?,
        None => {}
    }
    set.put_drain(id, None)
}
