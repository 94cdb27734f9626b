//! Activates a copy of an account that may be missing changes: a restored backup, or the standby of a lost cell.

use super::{TransferService, error::TransferError};
use bulkhead_cell_index::{command::Command, format, move_state::MoveCommand, rewind::RewindCommand};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_transfer::{
    PresenceOrder,
    call::{AccountStatus, OrderParams},
};

impl TransferService {
    pub(super) async fn activate_outdated(
        &self,
        account: AccountId,
        (copy_epoch, epoch): (Epoch, Epoch),
        parameters: OrderParams,
    ) -> Result<AccountStatus, TransferError> {
        // Do a linearizable read first, so that the storage format checked below is current.
        self.node.index.linearizable_view(self.deadline()).await?;
        let command = if self.node.index.replica().format_version() >= format::V14 {
            Command::Rewind(RewindCommand::ActivateCopy {
                account,
                first_epoch: copy_epoch,
                epoch,
                parameters,
                day_ms: self.node.day_length.day_length().millis(),
            })
        } else {
            tracing::warn!(%account, "cannot pause lifecycle rules and key deletions, because a node of the cell runs \
                an older build");
            Command::Move(MoveCommand::ChangePresence {
                account,
                order: PresenceOrder::Activate { start_epoch: copy_epoch, epoch },
                parameters,
            })
        };

        self.execute(command).await?;
        self.status(account).await
    }
}
