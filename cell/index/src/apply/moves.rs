//! Applies the commands with which the control plane moves an account between cells, and rejects all other changes to
//! an account that this cell does not serve.
//!
//! An *order* is one step of a move. It changes the account's *presence* in this cell: served, fenced (frozen for the
//! handover), a copy of an account that another cell serves, or absent. [`Presence::after`] defines the valid
//! transitions, and this file updates the rows for each of them.

use super::{ApplyResult, accounts, cell_recovery, discard, feeds, import, transaction::Transaction, undo};
use crate::{
    command::{CommandResponse, Rejection},
    keys,
    move_state::{CopyPosition, KeyRegion, MoveCommand, MoveState, NOT_SERVED, ScanProgress},
    record::Account,
};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_raft_store::StoreError;
use bulkhead_transfer::{Order, Presence, call::OrderParams, discard::DiscardProof, series::Series};

pub(super) fn run(transaction: &mut Transaction<'_>, command: MoveCommand) -> ApplyResult {
    if let MoveCommand::Order { account, order, .. } | MoveCommand::OrderWithProof { account, order, .. } = &command {
        cell_recovery::check_move_order(transaction, *account, *order)?;
    }

    match command {
        MoveCommand::Order { account, order, parameters } => {
            execute_order(transaction, account, order, parameters, None)?
        }
        MoveCommand::OrderWithProof { account, order, parameters, proof } => {
            execute_order(transaction, account, order, parameters, Some(&proof))?
        }
        MoveCommand::Follow { account, follower: consumer } => feeds::ensure_consumer(transaction, account, consumer)?,
        MoveCommand::Import { account, first_epoch, step, page } => {
            import::run(transaction, account, (first_epoch, step), *page, false)?
        }
        MoveCommand::ImportShared { account, first_epoch, step, page } => {
            import::run(transaction, account, (first_epoch, step), *page, true)?
        }
        MoveCommand::ImportAtPosition { account, first_epoch, step, from, page } => {
            let state = move_state(transaction, account)?;
            if state.step + 1 != step || state.position != *from {
                return Err(Rejection::ImportOutOfOrder { next: state.step + 1 }.into());
            }
            import::run(transaction, account, (first_epoch, step), *page, true)?
        }
        MoveCommand::StartSeries { account, first_epoch } => {
            let state = move_state(transaction, account)?;
            if state.presence == (Presence::Copy { start_epoch: first_epoch }) {
                let step = Series::first_step(state.step, transaction.time());
                transaction.put(keys::meta::move_state(account), &MoveState { step, ..state });
            }
        }
        MoveCommand::ChangeSource { account, step, follower: consumer, served_from } => {
            let state = move_state(transaction, account)?;
            if !matches!(state.presence, Presence::Copy { .. }) || state.step != step {
                return Err(Rejection::Presence(state.presence).into());
            }

            let position = CopyPosition { feed: Some((served_from, 0)), ..state.position };
            let step = Series::first_step(step, transaction.time());
            transaction.put(keys::meta::move_state(account), &MoveState { step, position, ..state });
            feeds::pin_consumer(transaction, account, consumer.clone())?;
            feeds::remove_consumers(transaction, account, |name| name != consumer)?;
        }
        MoveCommand::Sweep => feeds::expire(transaction)?,
        MoveCommand::Pin { account, follower: consumer } => feeds::pin_consumer(transaction, account, consumer)?,
        MoveCommand::DeleteCopy { account, step } => delete_copy(transaction, account, step, None)?,
        MoveCommand::DeleteCopyWithProof { account, step, proof } => {
            delete_copy(transaction, account, step, Some(&proof))?
        }
        MoveCommand::CreatePrivateKey(key) => {
            if transaction.get(&keys::meta::private_key())?.is_none() {
                transaction.put(keys::meta::private_key(), &key);
            }
        }
        MoveCommand::RecordKeyRegion { account, region } => {
            let row = keys::accounts::key_region(account);
            let presence = move_state(transaction, account)?.presence;
            if matches!(presence, Presence::Serving { .. }) && transaction.get(&row)?.is_none() {
                transaction.put(row, &KeyRegion(region));
            }
        }
    }

    Ok(CommandResponse::Ok)
}

pub(super) fn move_state(transaction: &Transaction<'_>, account: AccountId) -> Result<MoveState, StoreError> {
    let epoch = transaction.get(&keys::accounts::record(account))?.map(|record| record.epoch);
    Ok(MoveState::resolve(transaction.get(&keys::meta::move_state(account))?, epoch))
}

/// Returns whether the account is *withheld*: the cell stores its rows but must not change them, because the account is
/// fenced or is a copy. Skips the lookup if the cell has no such accounts.
pub(super) fn is_withheld(transaction: &Transaction<'_>, account: AccountId) -> Result<bool, StoreError> {
    if transaction.cell.withheld_accounts == 0 {
        return Ok(false);
    }
    Ok(transaction.get(&keys::meta::move_state(account))?.is_some_and(|move_state| move_state.presence.is_withheld()))
}

/// Rejects the command if it has written a row of an account that is fenced or is a copy. This applies to all commands,
/// whether they come from a request, a job or the control plane.
pub(super) fn check_writes(transaction: &Transaction<'_>) -> ApplyResult<()> {
    if transaction.cell.withheld_accounts == 0 {
        return Ok(());
    }

    let mut last_served_account = None;
    for ((family, key), value) in transaction.writes() {
        let Some((account, bucket)) = feeds::row_owner(transaction, *family, key, value.as_deref())? else { continue };
        if last_served_account == Some(account) {
            continue;
        }

        if !is_withheld(transaction, account)? {
            last_served_account = Some(account);
            continue;
        }

        // Deleting a whole bucket of a copy is allowed, because another account may need to create a bucket with the
        // same name.
        let is_bucket_deleted =
            match bucket.filter(|_| *family != keys::buckets::FAMILY || !keys::buckets::is_by_name(key)) {
                Some(bucket) => transaction.get(&keys::buckets::state(bucket))?.is_none(),
                None => false,
            };

        if !is_bucket_deleted {
            return Err(Rejection::Moved { current: NOT_SERVED }.into());
        }
    }

    Ok(())
}

/// Records the last epoch in which the cell served an account that is being deleted.
pub(super) fn on_account_deleted(transaction: &mut Transaction<'_>, account: AccountId) -> ApplyResult<()> {
    if transaction.get(&keys::meta::move_state(account))?.is_some() {
        let state = move_state(transaction, account)?;
        if let Presence::Serving { epoch } = state.presence {
            transaction.put(
                keys::meta::move_state(account),
                &MoveState { presence: Presence::Absent { after: epoch }, ..state },
            );
        }
    }

    Ok(())
}

pub(super) fn execute_order(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    order: Order,
    parameters: OrderParams,
    proof: Option<&DiscardProof>,
) -> ApplyResult<()> {
    let mut move_state = move_state(transaction, account)?;
    let old_presence = move_state.presence;
    let new_presence = old_presence.after(order).ok_or(Rejection::Presence(old_presence))?;
    if new_presence == old_presence {
        return Ok(());
    }

    let OrderParams { feed_consumer: consumer, last_claim_id, first_served_entry: served_from } = parameters;
    match order {
        Order::Prepare { kept_copy, .. } => {
            if kept_copy.map(|first_epoch| Presence::Copy { start_epoch: first_epoch }) != Some(old_presence) {
                discard::discard_account(transaction, account, proof)?;
                move_state = MoveState::resolve(None, None);
                let record = Account { display_name: String::new(), email: String::new(), epoch: NOT_SERVED };
                accounts::put(transaction, account, &record)?;
            }
            feeds::ensure_consumer(transaction, account, consumer)?;
        }
        Order::Fence { .. } => set_epoch(transaction, account, NOT_SERVED)?,
        Order::Resume { epoch } => set_epoch(transaction, account, epoch)?,
        Order::Activate { epoch, .. } => {
            move_state.fenced_claims = last_claim_id;
            undo::start_log(transaction, account, epoch)?;
            move_state.served_from = transaction.get(&keys::feeds::feed(account))?.map_or(0, |feed| feed.next);
            set_epoch(transaction, account, epoch)?;
        }
        Order::Keep { .. } => {
            move_state.step = 0;
            move_state.position = CopyPosition { feed: Some((served_from, 0)), scan: ScanProgress::Done };
            // This cell no longer serves the account, so remove all consumers of its change feed.
            feeds::remove_consumers(transaction, account, |_| true)?;
        }
        Order::Discard { .. } => discard::discard_account(transaction, account, proof)?,
    }

    set_presence(transaction, account, MoveState { presence: old_presence, ..move_state }, new_presence);
    Ok(())
}

pub(super) fn set_presence(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    old_state: MoveState,
    presence: Presence,
) {
    transaction.cell.withheld_accounts += u64::from(presence.is_withheld());
    transaction.cell.withheld_accounts -= u64::from(old_state.presence.is_withheld());
    transaction.put(keys::meta::move_state(account), &MoveState { presence, ..old_state });
}

fn delete_copy(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    step: u64,
    proof: Option<&DiscardProof>,
) -> ApplyResult<()> {
    let state = move_state(transaction, account)?;
    if let Presence::Copy { start_epoch: first_epoch } = state.presence
        && state.step == step
    {
        discard::discard_account(transaction, account, proof)?;
        transaction.cell.withheld_accounts -= 1;
        let presence = Presence::Absent { after: Epoch(first_epoch.0.saturating_sub(1)) };
        transaction.put(keys::meta::move_state(account), &MoveState { presence, ..MoveState::resolve(None, None) });
    }

    Ok(())
}

fn set_epoch(transaction: &mut Transaction<'_>, account: AccountId, epoch: Epoch) -> ApplyResult<()> {
    let record = transaction.get(&keys::accounts::record(account))?.ok_or(Rejection::NoSuchAccount)?;
    transaction.put(keys::accounts::record(account), &Account { epoch, ..record });
    Ok(())
}
