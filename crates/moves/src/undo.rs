//! Copies an account's undo log to the target of a move.
//!
//! The log is append-only, so it is copied in time order while the account stays online. The last records are copied during the cutover.

use crate::{
    Link, Pace,
    call::{Call, Failure},
    limits::UNDO_PAGES_PER_ROUND,
    transfer,
};
use bulkhead_model::Epoch;
use bytes::Bytes;
use futures::future::try_join;
use serde::{Deserialize, Serialize};

/// Cells of other builds read these, so variants are only added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UndoCall {
    /// Returns [`UndoStatus`].
    Status,
    /// Returns [`UndoExported`]: the records that a copy at this position needs next.
    Export { position: Bytes },
    /// Returns [`crate::call::Receipt`]. A page that does not continue the copy's log is ignored.
    Import { began: Epoch, page: Bytes },
    /// Tells the fenced source that the target serves with the log at this position. The source then keeps its records for a move back.
    Keep { position: Bytes },
    /// Returns whether a copy at this position has all records of the fenced source.
    IsComplete { position: Bytes },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoStatus {
    /// Whether all nodes of the cell can send and receive undo logs.
    pub is_supported: bool,
    /// Whether the account's log is switched on and has records.
    pub has_records: bool,
    /// The copy's position. Opaque outside cells.
    pub position: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoExported {
    /// `None` when the copy has all records.
    pub page: Option<Bytes>,
    /// The position of the copy after the page.
    pub position: Bytes,
    pub is_last: bool,
}

/// A move's progress with the undo log.
#[derive(Default)]
pub(crate) struct UndoCopier {
    /// The copy's position as it was last seen. `None` after a failure, and while a cell cannot move undo logs.
    position: Option<Bytes>,
}

impl UndoCopier {
    /// Reads the copy's position. Fails permanently if the move would lose records, because a cell runs a build that cannot move them.
    pub async fn prepare(&mut self, source: &Link, target: &Link) -> Result<(), Failure> {
        let (own, copy) = try_join(status(source), status(target)).await?;
        let is_supported = |status: &Option<UndoStatus>| status.as_ref().is_some_and(|status| status.is_supported);
        let older = [(source, &own), (target, &copy)].into_iter().find(|(_, status)| !is_supported(status));
        let Some((older, _)) = older else {
            self.position = copy.map(|copy| copy.position);
            return Ok(());
        };
        self.position = None;
        let has_records = match &own {
            Some(own) => own.has_records,
            None => source.undo_log().await?.is_some_and(|log| log.days > 0 && log.records > 0),
        };
        if !has_records {
            return Ok(());
        }
        let why = format!("some nodes of cell {} run a build that cannot move undo logs; upgrade them", older.cell);
        Err(explained(source, Failure::Permanent(why)))
    }

    /// Transfers pages until the copy has caught up, or the rows must have their turn. Returns whether it has caught up.
    pub async fn pages(&mut self, cells: (&Link, &Link), began: Epoch, pace: &Pace) -> Result<bool, Failure> {
        for _ in 0..UNDO_PAGES_PER_ROUND {
            if self.page(cells, began, pace).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Transfers one page. Returns whether the copy has all records that the source had when it was asked.
    pub async fn page(&mut self, cells: (&Link, &Link), began: Epoch, pace: &Pace) -> Result<bool, Failure> {
        let (source, target) = cells;
        if self.position.is_none() {
            self.prepare(source, target).await?;
        }
        let Some(from) = self.position.take() else { return Ok(true) };
        let exported: UndoExported = source.call(&Call::Undo(UndoCall::Export { position: from.clone() })).await?;
        let Some(page) = exported.page else {
            self.position = Some(from);
            return Ok(exported.is_last);
        };
        let imported = async {
            let receipt = target.call(&Call::Undo(UndoCall::Import { began, page })).await?;
            transfer::relay(receipt, (Some(&source.cell), target), pace, |blob, chunk| source.chunk(blob.id, chunk))
                .await
        };
        imported.await.map_err(|failure| explained(source, failure.into()))?;
        let UndoStatus { position, .. } = target.call(&Call::Undo(UndoCall::Status)).await?;
        let has_caught_up = exported.is_last && position == exported.position;
        self.position = Some(position);
        Ok(has_caught_up)
    }

    /// Checks that the copy has all records of the fenced source. Digests do not cover the log.
    pub async fn verify(&mut self, source: &Link, target: &Link) -> Result<(), Failure> {
        self.prepare(source, target).await?;
        let Some(position) = self.position.clone() else { return Ok(()) };
        if source.call(&Call::Undo(UndoCall::IsComplete { position })).await? {
            return Ok(());
        }
        Err(Failure::Transient("the copy lacks the last records of the undo log".into()).of(&target.cell))
    }

    /// Lets the source keep its log. After a mover has crashed the position is unknown, and a move back copies the whole log.
    pub async fn keep(&self, source: &Link) -> Result<(), Failure> {
        let Some(position) = self.position.clone() else { return Ok(()) };
        source.call(&Call::Undo(UndoCall::Keep { position })).await
    }
}

/// `None` if the cell's build does not know the call.
async fn status(cell: &Link) -> Result<Option<UndoStatus>, Failure> {
    cell.call_if_known(&Call::Undo(UndoCall::Status)).await
}

fn explained(source: &Link, failure: Failure) -> Failure {
    let text = format!(
        "the undo log cannot be copied: {failure}. To delete the log and move without it, run `bulkhead account undo-log {} --days 0`",
        source.account
    );
    match failure {
        Failure::Transient(_) => Failure::Transient(text),
        Failure::Permanent(_) => Failure::Permanent(text),
    }
}
