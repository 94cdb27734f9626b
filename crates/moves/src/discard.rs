//! Obtains the [`DiscardProof`] that a cell requires before it deletes a copy of an account.
//!
//! Equal digests show that two cells have the same index rows, but not that their chunks are readable. The serving cell therefore reads all chunks
//! before a complete copy is deleted.

use crate::{
    Link, Order, Pace, Presence,
    call::{Call, Failure, Status, Terms},
    damage::{ChunkName, DamageCall},
    kept,
    limits::ORDER_TIMEOUT,
};
use bulkhead_model::{CellId, Epoch};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The follower that marks a copy as made from a backup, until the copy serves the account.
pub const RESTORE_FOLLOWER: &str = "restore";

/// Why a copy is not the last one, or is no longer needed. Sent through the logs of cells: the format is frozen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiscardProof {
    /// The copy never became complete, or was made from a backup. The cell checks this itself.
    Provisional,
    /// The account was deleted permanently at this epoch. Does not cover a copy that began later.
    Tombstone { epoch: Epoch },
    /// This cell serves the account at this epoch, and has read all of its bytes. Does not cover a copy that began later.
    Verified { cell: CellId, epoch: Epoch },
    /// An administrator has given up the copy explicitly.
    Released,
}

/// The progress of reading an account in the cell that serves it.
#[derive(Debug, Default)]
pub struct Verification {
    /// The cell and epoch that `next` belongs to.
    survivor: Option<(CellId, Epoch)>,
    next: Option<Bytes>,
}

impl Verification {
    /// Reads some more of the account in `home`. Returns the proof for deleting `copy` once there is one, and then starts over.
    ///
    /// # Errors
    /// Always [`Failure::Transient`]: when `home` does not serve the account, or cannot read a chunk or open the account's key. The progress is kept.
    pub async fn advance(&mut self, home: &Link, copy: &Link, pace: &Pace) -> Result<Option<DiscardProof>, Failure> {
        let step = self.step(home, copy, pace).await;
        step.map_err(|why| {
            let copy = &copy.cell;
            let home = &home.cell;
            Failure::Transient(format!(
                "the copy in cell {copy} is kept until cell {home} has verified all of the account's data: {why}"
            ))
        })
    }

    async fn step(&mut self, home: &Link, copy: &Link, pace: &Pace) -> Result<Option<DiscardProof>, Failure> {
        let epoch = served_epoch(home).await?;
        let survivor = Some((home.cell.clone(), epoch));
        if self.survivor != survivor {
            // A cell that cannot tell, such as one of an older build, is assumed to have a complete copy.
            if copy.call(&Call::IsProvisional).await == Ok(true) {
                return Ok(Some(DiscardProof::Provisional));
            }
            *self = Self { survivor, next: None };
        }
        let inspection = kept::inspect(home, self.next.clone(), pace).await?;
        for (id, name) in inspection.skipped {
            check_copy_lacks(home, copy, id, name).await?;
        }
        if let Some(next) = inspection.next {
            self.next = Some(next);
            return Ok(None);
        }
        // Chunks are useless without the account's key, which this call opens.
        home.clone().paired(crate::ticket::PublicKey::NOBODY).call::<Bytes>(&Call::Sample).await?;
        if served_epoch(home).await? != epoch {
            return Ok(None);
        }
        *self = Self::default();
        Ok(Some(DiscardProof::Verified { cell: home.cell.clone(), epoch }))
    }
}

/// Fails if `copy` may have a chunk that `home` considers unrecoverable. A disk may have returned since that verdict.
async fn check_copy_lacks(home: &Link, copy: &Link, id: (u128, u32), name: Option<ChunkName>) -> Result<(), Failure> {
    let Some(name) = name else {
        return Err(Failure::Transient("an unfinished upload is damaged, and the copy may have its data".into()));
    };
    if !copy.call::<bool>(&Call::Damage(DamageCall::Has(name))).await? {
        return Ok(());
    }

    // Withdrawing the verdict starts a new search. Nodes that miss this call receive it in the next attempt.
    let withdrawal = DamageCall::Searched { repaired: vec![id], unrecoverable: Vec::new() };
    home.call_all::<()>(&Call::Damage(withdrawal), ORDER_TIMEOUT).await;
    Err(Failure::Transient("a damaged object is being repaired from the copy".into()))
}

/// The epoch at which a cell serves the account.
///
/// # Errors
/// When the cell does not serve it, or does not answer.
pub async fn served_epoch(home: &Link) -> Result<Epoch, Failure> {
    match home.status().await?.presence {
        Presence::Serving { epoch } => Ok(epoch),
        other @ (Presence::Absent { .. } | Presence::Fenced { .. } | Presence::Copy { .. }) => {
            Err(Failure::Transient(other.to_string()).of(&home.cell))
        }
    }
}

/// Deletes the copy `began`, or an earlier one. No copy can begin at that epoch afterwards.
///
/// # Errors
/// When the cell refuses the proof, or does not confirm. The same applies to the functions below.
pub async fn up_to(copy: &Link, began: Epoch, proof: DiscardProof) -> Result<(), Failure> {
    let order = Order::Discard { began };
    let proven = Call::ProvenOrder { order, terms: Terms::default(), proof };
    send(copy, &proven, &Call::Order(order, Terms::default())).await.map(drop)
}

/// Deletes whatever copy the cell has. Another one can begin at the same epoch.
pub async fn forget(copy: &Link, proof: DiscardProof) -> Result<(), Failure> {
    let step = copy.status().await?.step;
    match send(copy, &Call::ProvenForget { step, proof }, &Call::Forget { step }).await?.presence {
        Presence::Copy { .. } => Err(Failure::Transient("the copy is still being written".into()).of(&copy.cell)),
        Presence::Absent { .. } | Presence::Serving { .. } | Presence::Fenced { .. } => Ok(()),
    }
}

/// Cells before format 14 know only the `plain` call. Later ones treat it as [`DiscardProof::Provisional`], so it cannot override their refusal.
async fn send(copy: &Link, proven: &Call, plain: &Call) -> Result<Status, Failure> {
    match copy.call(proven).await {
        Ok(status) => Ok(status),
        Err(_) => copy.call(plain).await,
    }
}
