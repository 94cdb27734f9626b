//! Applies the commands with which the control plane moves an account between cells, and rejects all other changes to
//! an account that this cell does not serve.
//!
//! An account's *presence* in this cell is one of: served, fenced (frozen for the cutover), a copy of an account that
//! another cell serves, or absent. Each step of a move changes it with a presence command. [`AccountPresence`] defines
//! the valid transitions, and this file updates the rows for each of them.

use super::{ApplyResult, accounts, cell_recovery, discard, feeds, import, transaction::Transaction, undo};
use crate::{
    command::{CommandResponse, Rejection},
    keys,
    move_state::{CopyPosition, CopyScanProgress, KmsKeyRegion, MoveCommand, MoveState, UNSERVED_EPOCH},
    record::Account,
};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_raft_store::StoreError;
use bulkhead_transfer::{
    AccountPresence, PresenceCommand, call::PresenceCommandParams, copy_deletion::DiscardProof,
    import_session::ImportSession,
};

pub(super) fn run(transaction: &mut Transaction<'_>, command: MoveCommand) -> ApplyResult {
    match command {
        MoveCommand::ChangePresenceV11(command) => command.apply(transaction)?,
        MoveCommand::ImportV11(command) => command.apply(transaction)?,
        MoveCommand::DeleteCopyV13(command) => return run(transaction, command.into()),
        MoveCommand::ChangePresence { account, presence_command, parameters, proof } => {
            change_presence_if_allowed(transaction, account, presence_command, parameters, Some(&proof))?
        }
        MoveCommand::AddFeedConsumer { account, feed_consumer: consumer } => {
            feeds::ensure_consumer(transaction, account, consumer)?
        }
        MoveCommand::Import { account, copy_start_epoch, import_step, page } => {
            import::run(transaction, account, (copy_start_epoch, import_step), *page, true)?
        }
        MoveCommand::ImportAtPosition { account, copy_start_epoch, import_step, expected_position, page } => {
            let state = move_state(transaction, account)?;
            if state.import_step + 1 != import_step || state.position != *expected_position {
                return Err(Rejection::ImportOutOfOrder { expected_step: state.import_step + 1 }.into());
            }
            import::run(transaction, account, (copy_start_epoch, import_step), *page, true)?
        }
        MoveCommand::StartImportSession { account, copy_start_epoch } => {
            let state = move_state(transaction, account)?;
            if state.presence == (AccountPresence::Copy { start_epoch: copy_start_epoch }) {
                let session_first_step =
                    ImportSession::first_step_of_next_session(state.import_step, transaction.time());
                transaction
                    .put(keys::meta::move_state(account), &MoveState { import_step: session_first_step, ..state });
            }
        }
        MoveCommand::ChangeStandbySource {
            account,
            expected_import_step,
            feed_consumer: consumer,
            first_served_feed_entry,
        } => {
            let state = move_state(transaction, account)?;
            if !matches!(state.presence, AccountPresence::Copy { .. }) || state.import_step != expected_import_step {
                return Err(Rejection::UnexpectedAccountState(state.presence).into());
            }

            let position = CopyPosition { feed_position: Some((first_served_feed_entry, 0)), ..state.position };
            let session_first_step =
                ImportSession::first_step_of_next_session(expected_import_step, transaction.time());
            transaction.put(
                keys::meta::move_state(account),
                &MoveState { import_step: session_first_step, position, ..state },
            );
            feeds::ensure_permanent_consumer(transaction, account, consumer.clone())?;
            feeds::remove_consumers(transaction, account, |name| name != consumer)?;
        }
        MoveCommand::CleanUp => feeds::expire_consumers_and_entries(transaction)?,
        MoveCommand::AddPermanentFeedConsumer { account, feed_consumer: consumer } => {
            feeds::ensure_permanent_consumer(transaction, account, consumer)?
        }
        MoveCommand::DeleteCopy { account, expected_import_step, proof } => {
            delete_copy(transaction, account, expected_import_step, &proof)?
        }
        MoveCommand::CreateTransferPrivateKey(key) => {
            if transaction.get(&keys::meta::transfer_private_key())?.is_none() {
                transaction.put(keys::meta::transfer_private_key(), &key);
            }
        }
        MoveCommand::RecordKmsKeyRegion { account, region } => {
            let row = keys::accounts::kms_key_region(account);
            let presence = move_state(transaction, account)?.presence;
            if matches!(presence, AccountPresence::Serving { .. }) && transaction.get(&row)?.is_none() {
                transaction.put(row, &KmsKeyRegion(region));
            }
        }
    }

    Ok(CommandResponse::Ok)
}

pub(super) fn move_state(transaction: &Transaction<'_>, account: AccountId) -> Result<MoveState, StoreError> {
    let epoch = transaction.get(&keys::accounts::record(account))?.map(|record| record.epoch);
    Ok(MoveState::from_stored_state_and_epoch(transaction.get(&keys::meta::move_state(account))?, epoch))
}

/// Returns whether the account is fenced or is a copy. The cell then stores its rows but must not change them. Skips
/// the lookup if the cell has no such accounts.
pub(super) fn is_fenced_or_copy(transaction: &Transaction<'_>, account: AccountId) -> Result<bool, StoreError> {
    if transaction.cell_state.non_serving_account_count == 0 {
        return Ok(false);
    }
    Ok(transaction
        .get(&keys::meta::move_state(account))?
        .is_some_and(|move_state| move_state.presence.is_stored_but_not_served()))
}

/// Rejects the command if it has written a row of an account that is fenced or is a copy. This applies to all commands,
/// whether they come from a request, a job or the control plane.
pub(super) fn reject_writes_to_unserved_accounts(transaction: &Transaction<'_>) -> ApplyResult<()> {
    if transaction.cell_state.non_serving_account_count == 0 {
        return Ok(());
    }

    let mut last_verified_account = None;
    for ((family, key), value) in transaction.pending_writes() {
        let Some((account, bucket)) = feeds::owning_account_and_bucket(transaction, *family, key, value.as_deref())?
        else {
            continue;
        };
        if last_verified_account == Some(account) {
            continue;
        }

        if !is_fenced_or_copy(transaction, account)? {
            last_verified_account = Some(account);
            continue;
        }

        // Deleting a whole bucket that belongs to the copy of an account is allowed, because another account may need
        // to create a bucket with the same name.
        let is_bucket_deleted =
            match bucket.filter(|_| *family != keys::buckets::FAMILY || !keys::buckets::is_by_name_key(key)) {
                Some(bucket) => transaction.get(&keys::buckets::state(bucket))?.is_none(),
                None => false,
            };

        if !is_bucket_deleted {
            return Err(Rejection::AccountMoved { current_epoch: UNSERVED_EPOCH }.into());
        }
    }

    Ok(())
}

/// Records the last epoch in which the cell served an account that is being deleted.
pub(super) fn on_account_deleted(transaction: &mut Transaction<'_>, account: AccountId) -> ApplyResult<()> {
    if transaction.get(&keys::meta::move_state(account))?.is_some() {
        let state = move_state(transaction, account)?;
        if let AccountPresence::Serving { epoch } = state.presence {
            transaction.put(
                keys::meta::move_state(account),
                &MoveState { presence: AccountPresence::Absent { last_epoch: epoch }, ..state },
            );
        }
    }

    Ok(())
}

/// Like [`change_presence`], unless a recovery of the cell forbids the change.
pub(crate) fn change_presence_if_allowed(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    presence_command: PresenceCommand,
    parameters: PresenceCommandParams,
    proof: Option<&DiscardProof>,
) -> ApplyResult<()> {
    cell_recovery::check_presence_change_allowed(transaction, account, presence_command)?;
    change_presence(transaction, account, presence_command, parameters, proof)
}

pub(super) fn change_presence(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    presence_command: PresenceCommand,
    parameters: PresenceCommandParams,
    proof: Option<&DiscardProof>,
) -> ApplyResult<()> {
    let mut move_state = move_state(transaction, account)?;
    let old_presence = move_state.presence;
    let new_presence =
        old_presence.apply_command(presence_command).ok_or(Rejection::UnexpectedAccountState(old_presence))?;
    if new_presence == old_presence {
        return Ok(());
    }

    let PresenceCommandParams { feed_consumer: consumer, last_claim_id, first_feed_entry_as_owner } = parameters;
    match presence_command {
        PresenceCommand::Prepare { kept_copy_epoch, .. } => {
            if kept_copy_epoch.map(|copy_start_epoch| AccountPresence::Copy { start_epoch: copy_start_epoch })
                != Some(old_presence)
            {
                discard::discard_account(transaction, account, proof)?;
                move_state = MoveState::from_stored_state_and_epoch(None, None);
                let record = Account { display_name: String::new(), email: String::new(), epoch: UNSERVED_EPOCH };
                accounts::put_account_record(transaction, account, &record)?;
            }
            feeds::ensure_consumer(transaction, account, consumer)?;
        }
        PresenceCommand::Fence { .. } => set_epoch(transaction, account, UNSERVED_EPOCH)?,
        PresenceCommand::Resume { epoch } => set_epoch(transaction, account, epoch)?,
        PresenceCommand::Activate { epoch, .. } => {
            move_state.last_fenced_claim = last_claim_id;
            undo::start_log(transaction, account, epoch)?;
            move_state.first_served_feed_entry =
                transaction.get(&keys::feeds::feed(account))?.map_or(0, |feed| feed.next_entry);
            set_epoch(transaction, account, epoch)?;
        }
        PresenceCommand::KeepAsCopy { .. } => {
            move_state.import_step = 0;
            move_state.position =
                CopyPosition { feed_position: Some((first_feed_entry_as_owner, 0)), scan: CopyScanProgress::Done };
            // This cell no longer serves the account, so remove all consumers of its change feed.
            feeds::remove_consumers(transaction, account, |_| true)?;
        }
        PresenceCommand::Discard { .. } => discard::discard_account(transaction, account, proof)?,
    }

    set_presence(transaction, account, MoveState { presence: old_presence, ..move_state }, new_presence);
    Ok(())
}

pub(super) fn set_presence(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    old_state: MoveState,
    presence: AccountPresence,
) {
    transaction.cell_state.non_serving_account_count += u64::from(presence.is_stored_but_not_served());
    transaction.cell_state.non_serving_account_count -= u64::from(old_state.presence.is_stored_but_not_served());
    transaction.put(keys::meta::move_state(account), &MoveState { presence, ..old_state });
}

fn delete_copy(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    expected_import_step: u64,
    proof: &DiscardProof,
) -> ApplyResult<()> {
    let state = move_state(transaction, account)?;
    if let AccountPresence::Copy { start_epoch: copy_start_epoch } = state.presence
        && state.import_step == expected_import_step
    {
        discard::discard_account(transaction, account, Some(proof))?;
        transaction.cell_state.non_serving_account_count -= 1;
        let presence = AccountPresence::Absent { last_epoch: Epoch(copy_start_epoch.0.saturating_sub(1)) };
        transaction.put(
            keys::meta::move_state(account),
            &MoveState { presence, ..MoveState::from_stored_state_and_epoch(None, None) },
        );
    }

    Ok(())
}

fn set_epoch(transaction: &mut Transaction<'_>, account: AccountId, epoch: Epoch) -> ApplyResult<()> {
    let record = transaction.get(&keys::accounts::record(account))?.ok_or(Rejection::NoSuchAccount)?;
    transaction.put(keys::accounts::record(account), &Account { epoch, ..record });
    Ok(())
}
