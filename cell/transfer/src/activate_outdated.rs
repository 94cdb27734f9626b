//! Starts to serve an account from a copy that may be missing changes: a restored backup, or the standby of a lost
//! cell.

use super::{TransferService, error::TransferError};
use bulkhead_cell_index::{command::Command, format, move_state::MoveCommand, rewind::RewindCommand};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_transfer::{
    PresenceCommand,
    call::{AccountStatus, PresenceCommandParams},
};

impl TransferService {
    pub(super) async fn activate_outdated_copy(
        &self,
        account: AccountId,
        (start_epoch, epoch): (Epoch, Epoch),
        presence_params: PresenceCommandParams,
    ) -> Result<AccountStatus, TransferError> {
        // Do a linearizable read first, so that the storage format checked below is current.
        self.node.index.linearizable_view(self.deadline()).await?;
        let command = if self.node.index.replica().format_version() >= format::V14 {
            Command::Rewind(RewindCommand::ActivateCopy {
                account,
                copy_epoch: start_epoch,
                epoch,
                presence_params,
                day_length_ms: self.node.day_length.day_length().millis(),
            })
        } else {
            tracing::warn!(%account, "cannot pause lifecycle rules and key deletions, because a node of the cell runs \
                an older build");
            Command::Move(MoveCommand::ChangePresence {
                account,
                presence_command: PresenceCommand::Activate { start_epoch, epoch },
                parameters: presence_params,
            })
        };

        self.execute(command).await?;
        self.status(account).await
    }
}
