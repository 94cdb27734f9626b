//! Starts to serve an account from a copy that may be missing changes: a restored backup, or the standby of a lost
//! cell.

use super::{TransferService, error::TransferError};
use bulkhead_cell_index::{command::Command, rewind::RewindCommand};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_transfer::call::{AccountStatus, PresenceCommandParams};

impl TransferService {
    pub(super) async fn activate_outdated_copy(
        &self,
        account: AccountId,
        (start_epoch, epoch): (Epoch, Epoch),
        presence_params: PresenceCommandParams,
    ) -> Result<AccountStatus, TransferError> {
        let command = Command::Rewind(RewindCommand::ActivateCopy {
            account,
            copy_epoch: start_epoch,
            epoch,
            presence_params,
            day_length_ms: self.node.day_length.day_length().millis(),
        });

        self.execute(command).await?;
        self.status(account).await
    }
}
