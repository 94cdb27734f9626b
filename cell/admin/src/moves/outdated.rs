//! Activates a copy that may lack changes: a restored backup, or the standby of a lost cell.

use super::{Moves, error::MoveError};
use bulkhead_cell_index::{command::Command, format, residence::MoveCommand, rewind::RewindCommand};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_moves::{
    Order,
    call::{Status, Terms},
};

impl Moves {
    pub(super) async fn activate_outdated(
        &self,
        account: AccountId,
        (began, epoch): (Epoch, Epoch),
        terms: Terms,
    ) -> Result<Status, MoveError> {
        // After a linearizable read, this node knows the current format of its group.
        self.cell.index.read(self.deadline()).await?;
        let command = if self.cell.index.replica().version() >= format::V14 {
            Command::Rewind(RewindCommand::Activate {
                account,
                began,
                epoch,
                terms,
                day_ms: self.cell.days.day().millis(),
            })
        } else {
            tracing::warn!(%account, "cannot pause lifecycle rules and key deletions, because a node of the cell runs an older build");
            Command::Move(MoveCommand::Order { account, order: Order::Activate { began, epoch }, terms })
        };
        self.execute(command).await?;
        self.status(account).await
    }
}
