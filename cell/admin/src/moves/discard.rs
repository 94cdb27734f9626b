//! The calls that may delete a copy. From format 14 on, each becomes a command with a proof, which `apply` checks.

use super::{Moves, error::MoveError};
use bulkhead_cell_index::{
    command::Command,
    format::V14,
    keys,
    residence::{self, MoveCommand},
    rewind::RewindCommand,
};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_moves::{
    Order, Presence,
    call::{Status, Terms},
    discard::DiscardProof,
};

impl Moves {
    pub(super) async fn order(
        &self,
        account: AccountId,
        (order, terms): (Order, Terms),
        proof: Option<DiscardProof>,
    ) -> Result<Status, MoveError> {
        if let Order::Keep { epoch } = order {
            self.cancel_rewind(account, epoch).await?;
        }
        let may_discard = matches!(order, Order::Prepare { .. } | Order::Discard { .. });
        let command = match self.proof(proof)?.filter(|_| may_discard) {
            Some(proof) => MoveCommand::ProvenOrder { account, order, terms, proof },
            None => MoveCommand::Order { account, order, terms },
        };
        self.change(account, command).await
    }

    /// Ends a rewind that a forced failover has interrupted. A copy could neither finish it nor be compared with its account.
    async fn cancel_rewind(&self, account: AccountId, epoch: Epoch) -> Result<(), MoveError> {
        let view = self.cell.index.read(self.deadline()).await?;
        let is_fenced = residence::of(view.reader(), account)?.presence == Presence::Fenced { epoch };
        match keys::undo::rewind(account).get(view.reader())?.filter(|rewind| rewind.ended.is_none()) {
            Some(rewind) if is_fenced && self.cell.index.replica().version() >= V14 => {
                self.execute(Command::Rewind(RewindCommand::Cancel { account, id: rewind.id })).await
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(super) async fn forget(
        &self,
        account: AccountId,
        step: u64,
        proof: Option<DiscardProof>,
    ) -> Result<Status, MoveError> {
        let command = match self.proof(proof)? {
            Some(proof) => MoveCommand::ProvenForget { account, step, proof },
            None => MoveCommand::Forget { account, step },
        };
        self.change(account, command).await
    }

    /// Whether the cell has no copy that needs a proof from elsewhere.
    pub(super) async fn is_provisional(&self, account: AccountId) -> Result<bool, MoveError> {
        let view = self.cell.index.read(self.deadline()).await?;
        let residence = residence::of(view.reader(), account)?;
        let feed = keys::feeds::feed(account).get(view.reader())?;
        Ok(!matches!(residence.presence, Presence::Copy { .. }) || residence.is_provisional(feed.as_ref()))
    }

    /// The proof for a command. A call without one gets the proof that the cell can check alone. `None` while some nodes cannot read proofs.
    fn proof(&self, given: Option<DiscardProof>) -> Result<Option<DiscardProof>, MoveError> {
        if self.cell.index.replica().version() >= V14 {
            return Ok(Some(given.unwrap_or(DiscardProof::Provisional)));
        }
        given.map_or(Ok(None), |_| Err(MoveError::OlderNodes))
    }
}
