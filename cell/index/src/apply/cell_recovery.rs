//! Applies the commands of a [cell's recovery](crate::cell_recovery).

use super::{Decision, accounts, draft::Draft, feeds, moves, timers};
use crate::{
    cell_recovery::{self, KeptEpochs, LastCheckpoint, RecoveryCommand, RecoveryRecord, UncheckedRecord},
    command::{Done, Refusal, SetAccount},
    keys::{self, within},
    residence::NOT_SERVED,
};
use bulkhead_cell_limits::{RECOVERY_CHUNKS_KEPT, RECOVERY_EPOCHS_SKIPPED};
use bulkhead_model::{
    AccountId, Timestamp,
    api::cell::{Checkpoint, IndexRecovery, UncheckedAccount},
};
use bulkhead_moves::{Order, Presence, backup, call::Terms};

pub(super) fn run(draft: &mut Draft<'_>, command: RecoveryCommand) -> Decision {
    let running = cell_recovery::latest(draft.view())?.filter(|recovery| !recovery.is_finished);
    match (command, running) {
        (RecoveryCommand::Begin { at, expelled }, running) => {
            let last_change = running.map_or(draft.time(), |earlier| earlier.last_change);
            begin(draft, IndexRecovery { at, last_change, expelled, is_finished: false })?;
            draft.put(keys::meta::checkpoint(), &LastCheckpoint::Recovered);
        }
        (RecoveryCommand::Checkpoint(checkpoint), _) => write_checkpoint(draft, checkpoint)?,
        (_, None) => {}
        (RecoveryCommand::Resume { account, day_ms }, Some(_)) => resume(draft, *account, day_ms)?,
        (RecoveryCommand::Checked { account }, Some(_)) => draft.delete(keys::meta::unchecked(account)),
        (RecoveryCommand::Finish, Some(recovery)) => {
            let is_finished = cell_recovery::unchecked(draft.view(), None, 1)?.is_empty();
            draft.put(keys::meta::recovery(), &RecoveryRecord(IndexRecovery { is_finished, ..recovery }));
        }
    }
    Ok(Done::Ok)
}

/// Makes the orders of a transfer wait until the account is checked, except for the last order of a move out of the cell.
pub(super) fn admit(draft: &mut Draft<'_>, account: AccountId, order: Order) -> Decision<()> {
    if draft.get(&keys::meta::unchecked(account))?.is_none() {
        return Ok(());
    }
    let Order::Keep { epoch } = order else { return Err(Refusal::Moved { current: NOT_SERVED }.into()) };

    // The index may have missed failed cutovers, each of which increased the epoch.
    let residence = moves::residence(draft, account)?;
    if matches!(residence.presence, Presence::Fenced { epoch: own } if own < epoch) {
        moves::set_presence(draft, account, residence, Presence::Fenced { epoch });
    }
    Ok(())
}

fn write_checkpoint(draft: &mut Draft<'_>, Checkpoint { previous, at }: Checkpoint) -> Decision<()> {
    if let Some(last_change) = cell_recovery::outdated_checkpoint(draft.view(), previous)? {
        begin_after_rollback(draft, at, last_change)?;
    }

    // A request from an earlier leader of the control plane may arrive late.
    if !matches!(draft.get(&keys::meta::checkpoint())?, Some(LastCheckpoint::At(own)) if own > at) {
        draft.put(keys::meta::checkpoint(), &LastCheckpoint::At(at));
    }
    Ok(())
}

fn begin_after_rollback(draft: &mut Draft<'_>, at: Timestamp, last_change: Timestamp) -> Decision<()> {
    for account in begin(draft, IndexRecovery { at, last_change, expelled: Vec::new(), is_finished: false })? {
        // The feed may have reused the positions of the lost changes, so any copy may be newer.
        let row = keys::meta::unchecked(account);
        if let Some(UncheckedRecord(unchecked)) = draft.get(&row)? {
            draft.put(row, &UncheckedRecord(UncheckedAccount { feed_end: 0, followers: Vec::new(), ..unchecked }));
        }
    }
    Ok(())
}

/// Returns the cell's accounts.
fn begin(draft: &mut Draft<'_>, recovery: IndexRecovery) -> Decision<Vec<AccountId>> {
    keep_unknown_chunks(draft, recovery.at)?;
    draft.put(keys::meta::recovery(), &RecoveryRecord(recovery));

    let mut accounts = Vec::new();
    let mut cursor = draft.cursor(keys::accounts::FAMILY);
    cursor.seek(&keys::accounts::record_from(AccountId::FIRST))?;
    while let Some((account, _)) = keys::accounts::record_at(&*cursor)?.filter(|(account, _)| !account.is_reserved()) {
        mark_unchecked(draft, account)?;
        // The newest backup may be ahead of the feed. The next one starts a new chain, and leaves it intact.
        feeds::unfollow(draft, account, |name| name.starts_with(backup::FOLLOWER))?;
        if let Presence::Serving { epoch } = moves::residence(draft, account)?.presence {
            moves::carry_out(draft, account, Order::Fence { epoch }, Terms::default(), None)?;
        }
        accounts.push(account);
        cursor.advance()?;
    }
    Ok(accounts)
}

fn keep_unknown_chunks(draft: &mut Draft<'_>, at: Timestamp) -> Decision<()> {
    let mut cursor = draft.cursor(keys::meta::FAMILY);
    cursor.seek(&keys::meta::EPOCHS)?;
    let oldest_open = within(&*cursor, &keys::meta::EPOCHS).map(|(rest, _)| keys::meta::number(rest)).transpose()?;
    let earlier = draft.get(&keys::meta::kept_epochs())?.filter(|kept| kept.until > draft.time());
    let first = earlier.map(|kept| kept.epochs.start).or(oldest_open).unwrap_or(draft.cell.last_epoch);

    draft.cell.last_epoch += RECOVERY_EPOCHS_SKIPPED;
    let kept = KeptEpochs { epochs: first..draft.cell.last_epoch, until: at.plus(RECOVERY_CHUNKS_KEPT) };
    draft.put(keys::meta::kept_epochs(), &kept);
    Ok(())
}

/// Keeps an existing mark, which has the feed's position before an earlier attempt.
fn mark_unchecked(draft: &mut Draft<'_>, account: AccountId) -> Decision<()> {
    if draft.get(&keys::meta::unchecked(account))?.is_none() {
        let feed = draft.get(&keys::feeds::feed(account))?;
        let feed_end = feed.as_ref().map_or(0, |feed| feed.next);
        let followers = feed.into_iter().flat_map(|feed| feed.followers).map(|follower| follower.name).collect();
        let presence = moves::residence(draft, account)?.presence;
        let was_resident = matches!(presence, Presence::Serving { .. } | Presence::Fenced { .. });
        let unchecked = UncheckedAccount { account, feed_end, followers, was_resident };
        draft.put(keys::meta::unchecked(account), &UncheckedRecord(unchecked));
    }
    Ok(())
}

fn resume(draft: &mut Draft<'_>, desired: SetAccount, day_ms: u64) -> Decision<()> {
    // The timers must not restart at a time before the outage.
    if draft.is_time_stale {
        return Err(Refusal::ClockBehind.into());
    }
    let account = desired.account;
    let epoch = desired.record.epoch;
    let residence = moves::residence(draft, account)?;
    let is_unchecked = draft.get(&keys::meta::unchecked(account))?.is_some();
    match residence.presence {
        Presence::Absent { .. } => mark_unchecked(draft, account)?,
        Presence::Fenced { epoch: own } if is_unchecked && own <= epoch => {
            moves::set_presence(draft, account, residence, Presence::Serving { epoch });
        }
        Presence::Copy { began } if is_unchecked => {
            moves::carry_out(draft, account, Order::Activate { began, epoch }, Terms::default(), None)?;
        }
        Presence::Serving { .. } => return Ok(()),
        presence @ (Presence::Fenced { .. } | Presence::Copy { .. }) => return Err(Refusal::Presence(presence).into()),
    }
    accounts::set(draft, &SetAccount { creates: true, ..desired })?;
    timers::hold_all(draft, account, day_ms)
}
