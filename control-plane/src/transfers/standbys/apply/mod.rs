//! Applies standby and failover commands. A standby is a copy that receives changes indefinitely. A failover is recorded as a move that starts in the
//! `Switched` state.

#[cfg(test)]
mod tests;

use super::{command::StandbyCommand, record::UnsentPage};
use crate::{
    directory::{
        change_set::{ChangeSet, Decision},
        command::{Done, Refusal},
        format::V13,
        keys, read,
        record::{
            Account,
            gone::{Rescue, ReservedName, WrittenOffCell},
            moves::{CopyRecord, CopyState, FailoverRecord, MoveRecord, Phase, Purpose, Standby},
        },
        rules::cell,
    },
    limits::standbys::{EPOCHS_SKIPPED_ON_HOLD, STANDBYS_MAX_V11, STANDBYS_PER_ACCOUNT_MAX},
    transfers::moves,
};
use bulkhead_model::{AccountId, CellId, Epoch, api::control_plane::Figures};
use bulkhead_moves::{Move, Step};
use bulkhead_replica::StoreError;
use std::time::Duration;

pub fn run(set: &mut ChangeSet<'_>, command: StandbyCommand) -> Decision {
    match command {
        StandbyCommand::SetRegions { account, regions } => return set_regions(set, account, regions),
        StandbyCommand::AddStandby { account, cell, seen, holds } => {
            let is_full = super::read::count(set.view)? >= STANDBYS_MAX_V11;
            return add(set, account, cell, (seen, holds), is_full);
        }
        StandbyCommand::AddCheckedStandby { account, cell, seen, holds } => {
            return add(set, account, cell, (seen, holds), false);
        }
        StandbyCommand::NoteInSync { standbys } => {
            for ((account, cell), (began, in_sync)) in standbys {
                if let Some(copy) = read::moves::copy(set.view, account, &cell)?
                    && (copy.began, copy.phase()) == (began, Some(Phase::Following))
                    && copy.standby.and_then(|known| known.in_sync).is_none_or(|last| last.at < in_sync.at)
                {
                    let standby = Some(Standby { phase: Phase::Following, in_sync: Some(in_sync) });
                    set.put_copy(account, &cell, Some(&CopyRecord { standby, ..copy }))?;
                }
            }
        }
        StandbyCommand::NoteRescue { cell, rescue } => {
            if let Some(known) = read::written_off_cell(set.view, &cell)?.filter(|known| known.rescue != Rescue::Ended)
            {
                if matches!(rescue, Rescue::Saved | Rescue::Ended) {
                    set.note_change_of(format!("unsent writes of cell {cell}"));
                }
                set.put(keys::META, keys::written_off_cell(&cell), &WrittenOffCell { rescue, ..known });
            }
        }
        StandbyCommand::ReserveName { bucket, claim } => {
            if let Some(record) = read::bucket(set.view, &bucket)?.filter(|record| record.claim == claim) {
                set.put(keys::META, keys::reserved_name(&bucket), &ReservedName(record.account));
            }
        }
        StandbyCommand::AddStandbyOfWrittenOff { account, cell, began } => {
            return add_of_written_off(set, account, &cell, began);
        }
        StandbyCommand::RemoveStandby { account, cell } => return remove(set, account, &cell),
        StandbyCommand::NoteStandby { account, cell, seen: (began, phase), to, in_sync, trouble } => {
            if read::moves::copy(set.view, account, &cell)?
                .is_some_and(|copy| (copy.began, copy.phase()) == (began, Some(phase)))
            {
                set.put_copy(
                    account,
                    &cell,
                    Some(&CopyRecord { trouble, ..CopyRecord::of_standby(began, to, in_sync) }),
                )?;
            }
        }
        StandbyCommand::FailOver { account, to } => return fail_over(set, account, to, Successor::Standby),
        StandbyCommand::FailOverToCopy { account, to, is_stale } => {
            return fail_over(set, account, to, if is_stale { Successor::StaleCopy } else { Successor::KeptCopy });
        }
        StandbyCommand::NoteFailover { account, from, epoch, position } => {
            note(set, (account, &from, epoch), |_, record| record.position = Some(position))?;
        }
        StandbyCommand::NoteUnsent { account, from, epoch, page, changes } => {
            note(set, (account, &from, epoch), |set, record| {
                record.pages = record.pages.max(page + 1);
                set.put_or_delete(keys::unsent(account, &from, page), Some(&UnsentPage(changes)));
            })?;
        }
        StandbyCommand::EndUnsent { account, from, epoch, changes, why } => {
            note(set, (account, &from, epoch), |_, record| record.unsent = Some((changes, why)))?;
        }
    }
    Ok(Done::Ok)
}

fn set_regions(set: &mut ChangeSet<'_>, id: AccountId, regions: Vec<String>) -> Decision {
    let account = set.require_account(id)?;
    // The version shows whether the directory is behind the account's cell.
    let settings_version = account.settings_version + u64::from(set.format >= V13 && regions != account.regions);
    set.put_account(id, &Account { regions, settings_version, ..account })?;
    Ok(Done::Ok)
}

fn refused(account: AccountId, why: impl Into<String>) -> Decision {
    Err(Refusal::Standby { account, why: why.into() }.into())
}

fn add(
    set: &mut ChangeSet<'_>,
    id: AccountId,
    to: CellId,
    (seen, holds): (Figures, Figures),
    is_full: bool,
) -> Decision {
    let account = set.require_account(id)?;
    let mut target = set.require_cell(&to)?;
    let copy = read::moves::copy(set.view, id, &to)?;
    if copy.as_ref().is_some_and(|copy| copy.phase().is_some()) {
        return Ok(Done::Ok);
    }
    let standbys = read::moves::copies(set.view, id)?.iter().filter(|(_, copy)| copy.phase().is_some()).count();
    let place = moves::apply::as_target(set, (id, &account), (&to, &target), seen)?;
    let why = match read::moves::running(set.view, id)? {
        Some(record) => Some(moves::rules::is_moving(id, &record.state)),
        None if copy.as_ref().is_some_and(|copy| copy.state == CopyState::Unwanted) => {
            Some(format!("the previous copy in cell {to} is still being deleted"))
        }
        None if is_full => Some(format!("the fleet has reached the limit of {STANDBYS_MAX_V11} standbys")),
        None if standbys >= STANDBYS_PER_ACCOUNT_MAX => Some(format!(
            "an account can have at most {STANDBYS_PER_ACCOUNT_MAX} standbys; remove one with `bulkhead account standby remove {id}`"
        )),
        None => moves::rules::cannot_move(&account).or_else(|| {
            place
                .refuses(&account, moves::rules::room(&account, holds), set.time())
                .map(|why| format!("cell {to}: {why}"))
        }),
    };
    if let Some(why) = why {
        return refused(id, why);
    }
    if let Some((_, lost)) = read::moves::lost_standbys(set.view)?.into_iter().find(|(account, _)| *account == id) {
        set.delete(keys::META, keys::lost_standby(id, &lost));
    }
    target.accounts += u64::from(copy.is_none());
    set.reserve(&to, &target);
    set.put_copy(id, &to, Some(&CopyRecord::of_standby(account.epoch, Phase::Clearing, None)))?;
    Ok(Done::Ok)
}

fn add_of_written_off(set: &mut ChangeSet<'_>, id: AccountId, to: &CellId, began: Epoch) -> Decision {
    if read::account(set.view, id)?.is_some() || read::backups::restoring(set.view, id)?.is_some() {
        return refused(id, "the account is being restored; try again afterwards");
    }
    let mut target = set.require_cell(to)?;
    if let Some(why) = target.closed(set.time()) {
        return refused(id, format!("cell {to}: {why}"));
    }

    if read::moves::copy(set.view, id, to)?.is_none() {
        target.accounts += 1;
        set.reserve(to, &target);
        set.put_copy(id, to, Some(&CopyRecord::of_standby(began, Phase::Copying, None)))?;
    }
    Ok(Done::Ok)
}

fn remove(set: &mut ChangeSet<'_>, id: AccountId, cell: &CellId) -> Decision {
    if set.view.get(keys::META, &keys::lost_standby(id, cell))?.is_some() {
        set.delete(keys::META, keys::lost_standby(id, cell));
        if read::moves::copy(set.view, id, cell)?.is_none() {
            return Ok(Done::Ok);
        }
    }
    let Some(copy) = read::moves::copy(set.view, id, cell)?.filter(|copy| copy.standby.is_some()) else {
        return refused(id, format!("there is no standby in cell {cell}"));
    };
    if copy.phase() == Some(Phase::Deposed) {
        return refused(
            id,
            format!(
                "cell {cell} may still have unsent writes; start its nodes so that they can be copied, or write the cell off"
            ),
        );
    }

    set.put_copy(id, cell, Some(&CopyRecord { state: CopyState::Unwanted, trouble: None, ..copy }))?;
    Ok(Done::Ok)
}

/// The kind of copy that takes over in a failover.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Successor {
    Standby,
    KeptCopy,
    StaleCopy,
}

impl Successor {
    fn accepts(self, copy: &CopyRecord) -> bool {
        match self {
            Self::Standby => copy.phase() == Some(Phase::Following),
            Self::KeptCopy => copy.state == CopyState::Following,
            Self::StaleCopy => true,
        }
    }
}

/// Switches the account to a copy. Aborts any move that has not reached its cutover, because the source may never return.
fn fail_over(set: &mut ChangeSet<'_>, id: AccountId, to: CellId, successor: Successor) -> Decision {
    let account = set.require_account(id)?;
    if account.cell == to {
        return Ok(Done::Ok);
    }
    let copy = read::moves::copy(set.view, id, &to)?;
    let running = read::moves::running(set.view, id)?;
    let purpose = if successor == Successor::Standby { Purpose::Switchover } else { Purpose::Move };
    let switchover = running.as_ref().filter(|record| record.purpose == purpose && record.state.to == to);
    // The unsent changes of a deposed cell are listed after it is fenced.
    let is_unfenced = copy.as_ref().is_some_and(|copy| copy.phase() == Some(Phase::Deposed))
        && super::read::failover(set.view, id, &to)?.is_some_and(|earlier| earlier.unsent.is_none());
    let is_usable = !is_unfenced && copy.as_ref().is_some_and(|copy| successor.accepts(copy));
    // The caller has checked that the target of a move has a complete copy.
    let accepts_any_target = set.format >= V13 && successor == Successor::KeptCopy;
    if !is_usable && !switchover.is_some_and(|record| accepts_any_target || record.state.keeps.is_some()) {
        return refused(id, format!("there is no complete standby in cell {to}"));
    }
    if !read::cell(set.view, &to)?.is_some_and(|record| cell::is_routed(&record.state)) {
        return refused(id, format!("cell {to} is out of service"));
    }
    if let Some(why) = moves::rules::cannot_move(&account) {
        return refused(id, why);
    }
    if let Some(other) = running.as_ref().filter(|_| switchover.is_none()) {
        if matches!(other.state.step, Step::Switched { .. }) {
            return refused(id, moves::rules::is_moving(id, &other.state));
        }
        // The feed that its copy has read ends here.
        let other = MoveRecord { state: Move { keeps: None, ..other.state.clone() }, ..other.clone() };
        moves::apply::leave_target(set, (id, Some(&account)), &other)?;
    }
    let from = account.cell.clone();
    let epoch = running.as_ref().map_or(account.epoch, |record| record.state.epoch);

    let epoch = read::hold(set.view)?.map_or(epoch, |_| epoch_on_hold(set, epoch));
    let step = Step::Switched { claims: set.meta.last_claim };
    let state = Move { step, ..Move::new(from.clone(), to.clone(), epoch, None) };
    let room = switchover.map(|record| record.room).unwrap_or_default();
    let record = MoveRecord { purpose: Purpose::Failover, ..moves::apply::new_record(set, state, room) };
    if let Some(group) = &account.apart {
        set.put_apart(group, &to);
    }
    moves::apply::enter(set, (id, Some(account)), record, Duration::ZERO)?;
    set.put_copy(id, &to, None)?;
    for page in 0..super::read::failover(set.view, id, &from)?.map_or(0, |earlier| earlier.pages) {
        set.put_or_delete::<UnsentPage>(keys::unsent(id, &from, page), None);
    }
    let in_sync = copy.and_then(|copy| copy.standby?.in_sync);
    // The position of a stale copy may belong to the feed of another cell, so it does not show what was sent.
    let unsent =
        (successor == Successor::StaleCopy).then(|| (0, Some("the copy was no longer receiving changes".to_owned())));
    let failover = FailoverRecord { to, epoch, at: set.time(), in_sync, position: None, pages: 0, unsent };
    set.put_or_delete(keys::failover(id, &from), Some(&failover));
    Ok(Done::Ok)
}

/// A silent cell may have reached later epochs than a recovered directory knows, and must not win when it returns.
/// The gap grows with time, because that cell may itself have taken over during a recovery from the same snapshot.
fn epoch_on_hold(set: &ChangeSet<'_>, known: Epoch) -> Epoch {
    let seconds = if set.format >= V13 { set.time().0 / 1_000 } else { 0 };
    let gaps = seconds.saturating_sub(known.0 / EPOCHS_SKIPPED_ON_HOLD).max(1);
    Epoch(known.0 + gaps * EPOCHS_SKIPPED_ON_HOLD)
}

/// Changes the record of a failover, unless its list of unsent changes is done or another failover has replaced it.
fn note(
    set: &mut ChangeSet<'_>,
    (id, from, epoch): (AccountId, &CellId, Epoch),
    change: impl FnOnce(&mut ChangeSet<'_>, &mut FailoverRecord),
) -> Result<(), StoreError> {
    let known = super::read::failover(set.view, id, from)?;
    if let Some(mut record) = known.filter(|record| record.epoch == epoch && record.unsent.is_none()) {
        change(set, &mut record);
        set.put_or_delete(keys::failover(id, from), Some(&record));
    }
    Ok(())
}
