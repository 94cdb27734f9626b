//! Deletes copies of accounts, and obtains the [`DiscardProof`] that a cell requires before it does so.
//!
//! Equal digests (checksums of the index rows) show that two cells have the same rows, but not that their chunks are
//! readable. The serving cell therefore reads all chunks before a complete copy is deleted.

use crate::{
    AccountPresence, CellClient, PresenceCommand, Throttle,
    call::{AccountStatus, Call, PresenceCommandParams, TransferFailure},
    damage::{DamageCall, PortableChunkName},
    kept_copy,
    limits::SHORT_CALL_TIMEOUT,
};
use bulkhead_model::{CellId, Epoch};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The feed consumer name that marks a copy as restored from a backup, until the copy starts serving the account.
pub const RESTORE_FEED_CONSUMER: &str = "restore";

/// Evidence that a copy is not the last one, or is no longer needed. It is written to the Raft logs of cells, so the
/// format is frozen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiscardProof {
    /// The copy never became complete, or was made from a backup. The cell checks this itself.
    IncompleteOrRestored,
    /// The account was deleted permanently at this epoch. Does not allow deleting a copy that was started later.
    Tombstone { epoch: Epoch },
    /// This cell serves the account at this epoch, and has read all of its bytes. Does not allow deleting a copy that
    /// was started later.
    Verified { cell: CellId, epoch: Epoch },
    /// An administrator has explicitly allowed the copy to be deleted.
    ReleasedByAdmin,
}

/// The progress of checking that the serving cell can read all of an account's data.
#[derive(Debug, Default)]
pub struct ReadabilityCheck {
    /// The cell and epoch in which `next_position` is valid.
    serving_cell_and_epoch: Option<(CellId, Epoch)>,
    next_position: Option<Bytes>,
}

impl ReadabilityCheck {
    /// Reads the next batch of the account's data in `serving_cell`. Once all of it has been read, returns the proof
    /// for deleting `copy` and resets the progress.
    ///
    /// # Errors
    /// [`TransferFailure::Transient`] if that cell does not serve the account, or cannot read a chunk or decrypt the
    /// account's key. The progress is kept.
    pub async fn advance(
        &mut self,
        serving_cell: &CellClient,
        copy: &CellClient,
        throttle: &Throttle,
    ) -> Result<Option<DiscardProof>, TransferFailure> {
        let result = self.verify_next(serving_cell, copy, throttle).await;
        result.map_err(|reason| {
            let copy = &copy.cell;
            let serving_cell = &serving_cell.cell;
            TransferFailure::Transient(format!(
                "the copy in cell {copy} is kept until cell {serving_cell} has verified all of the account's data: \
                 {reason}"
            ))
        })
    }

    async fn verify_next(
        &mut self,
        serving_cell: &CellClient,
        copy: &CellClient,
        throttle: &Throttle,
    ) -> Result<Option<DiscardProof>, TransferFailure> {
        let epoch = served_epoch(serving_cell).await?;
        let serving_cell_and_epoch = Some((serving_cell.cell.clone(), epoch));
        if self.serving_cell_and_epoch != serving_cell_and_epoch {
            // If the cell with the copy does not respond to this call, its copy is assumed to be complete.
            if copy.call(&Call::IsCopyIncompleteOrRestored).await == Ok(true) {
                return Ok(Some(DiscardProof::IncompleteOrRestored));
            }
            *self = Self { serving_cell_and_epoch, next_position: None };
        }

        let read_check = kept_copy::verify_next_batch(serving_cell, self.next_position.clone(), throttle).await?;
        for (id, name) in read_check.unrecoverable_chunks {
            ensure_copy_lacks_chunk(serving_cell, copy, id, name).await?;
        }

        if let Some(next) = read_check.next {
            self.next_position = Some(next);
            return Ok(None);
        }

        // Chunks are useless without the account key. Exporting a sample page makes the cell decrypt that key, and so
        // checks that it can.
        serving_cell
            .clone()
            .with_peer_key(crate::ticket::PublicKey::THROWAWAY)
            .call::<Bytes>(&Call::ExportSample)
            .await?;
        if served_epoch(serving_cell).await? != epoch {
            return Ok(None);
        }

        *self = Self::default();
        Ok(Some(DiscardProof::Verified { cell: serving_cell.cell.clone(), epoch }))
    }
}

/// Fails if `copy` may have a chunk that `serving_cell` considers unrecoverable. A disk may have come back since the
/// chunk was declared unrecoverable.
async fn ensure_copy_lacks_chunk(
    serving_cell: &CellClient,
    copy: &CellClient,
    id: (u128, u32),
    name: Option<PortableChunkName>,
) -> Result<(), TransferFailure> {
    let Some(name) = name else {
        return Err(TransferFailure::Transient(
            "an unfinished upload is damaged, and the copy may have its data".into(),
        ));
    };
    if !copy.call::<bool>(&Call::Damage(DamageCall::HasChunk(name))).await? {
        return Ok(());
    }

    // Report the chunk as repaired. This clears its unrecoverable state, which starts a new search for an intact copy.
    // Nodes that miss this call receive it in the next attempt.
    let reset_call = DamageCall::ReportRepairResults { repaired: vec![id], unrecoverable: Vec::new() };
    serving_cell.call_all_nodes::<()>(&Call::Damage(reset_call), SHORT_CALL_TIMEOUT).await;
    Err(TransferFailure::Transient("a damaged object is being repaired from the copy".into()))
}

/// The epoch at which a cell serves the account.
///
/// # Errors
/// If the cell does not serve the account, or does not respond.
pub async fn served_epoch(serving_cell: &CellClient) -> Result<Epoch, TransferFailure> {
    match serving_cell.status().await?.presence {
        AccountPresence::Serving { epoch } => Ok(epoch),
        other @ (AccountPresence::Absent { .. } | AccountPresence::Fenced { .. } | AccountPresence::Copy { .. }) => {
            Err(TransferFailure::Transient(other.to_string()).in_cell(&serving_cell.cell))
        }
    }
}

/// Deletes the copy that was started at `start_epoch` or earlier. No copy can start at that epoch afterwards.
///
/// # Errors
/// Fails if the cell rejects the proof, or does not confirm the deletion.
pub async fn delete_copy_up_to_epoch(
    copy: &CellClient,
    start_epoch: Epoch,
    proof: DiscardProof,
) -> Result<(), TransferFailure> {
    let presence_command = PresenceCommand::Discard { start_epoch };
    let call = Call::ChangePresenceWithProof { presence_command, params: PresenceCommandParams::default(), proof };
    copy.call::<AccountStatus>(&call).await.map(drop)
}

/// Deletes any copy that the cell has. A new copy can start at the same epoch.
pub async fn delete_any_copy(copy: &CellClient, proof: DiscardProof) -> Result<(), TransferFailure> {
    let step = copy.status().await?.import_step;
    match copy.call::<AccountStatus>(&Call::DeleteCopyWithProof { step, proof }).await?.presence {
        AccountPresence::Copy { .. } => {
            Err(TransferFailure::Transient("the copy is still being written".into()).in_cell(&copy.cell))
        }
        AccountPresence::Absent { .. } | AccountPresence::Serving { .. } | AccountPresence::Fenced { .. } => Ok(()),
    }
}
