//! Handles the transfer calls that may delete this cell's copy of an account. These include changes of the account's
//! *presence*: whether the cell serves it, has fenced it, has a copy of it or does not have it.
//!
//! Each call becomes a command that carries a [`DiscardProof`], the reason why the deletion loses no data.
//! The index checks the proof when it applies the command.

use super::{TransferService, error::TransferError};
use bulkhead_cell_index::{
    command::Command,
    keys,
    move_state::{self, MoveCommand},
    rewind::RewindCommand,
};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_transfer::{
    AccountPresence, PresenceCommand,
    call::{AccountStatus, PresenceCommandParams},
    copy_deletion::DiscardProof,
};

impl TransferService {
    pub(super) async fn change_presence(
        &self,
        account: AccountId,
        (presence_command, parameters): (PresenceCommand, PresenceCommandParams),
        proof: DiscardProof,
    ) -> Result<AccountStatus, TransferError> {
        if let PresenceCommand::KeepAsCopy { epoch } = presence_command {
            self.cancel_rewind(account, epoch).await?;
        }

        let command = MoveCommand::ChangePresence { account, presence_command, parameters, proof };
        self.execute_and_get_status(account, command).await
    }

    /// Cancels an unfinished rewind of a fenced account. A forced failover can leave such a rewind behind. The account
    /// is about to become a copy, and a copy can neither finish a rewind nor be compared with the serving cell while a
    /// rewind is running.
    async fn cancel_rewind(&self, account: AccountId, epoch: Epoch) -> Result<(), TransferError> {
        let view = self.node.index.linearizable_view(self.deadline()).await?;
        let is_fenced = move_state::load(view.reader(), account)?.presence == AccountPresence::Fenced { epoch };
        match keys::undo::latest_rewind(account).get(view.reader())?.filter(|rewind| rewind.ended_at.is_none()) {
            Some(rewind) if is_fenced => {
                self.execute(Command::Rewind(RewindCommand::Cancel { account, id: rewind.id })).await
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(super) async fn delete_copy(
        &self,
        account: AccountId,
        expected_import_step: u64,
        proof: DiscardProof,
    ) -> Result<AccountStatus, TransferError> {
        let command = MoveCommand::DeleteCopy { account, expected_import_step, proof };
        self.execute_and_get_status(account, command).await
    }

    /// Whether this cell's copy can be deleted without a proof from another cell or the control plane. That is the case
    /// if the copy is incomplete or was restored from a backup, or if there is no copy.
    pub(super) async fn is_copy_incomplete_or_restored(&self, account: AccountId) -> Result<bool, TransferError> {
        let view = self.node.index.linearizable_view(self.deadline()).await?;
        let move_state = move_state::load(view.reader(), account)?;
        let feed = keys::feeds::feed(account).get(view.reader())?;
        Ok(!matches!(move_state.presence, AccountPresence::Copy { .. })
            || move_state.is_incomplete_or_restored(feed.as_ref()))
    }
}
