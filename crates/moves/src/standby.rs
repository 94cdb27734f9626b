//! Updates and verifies a standby, which is a permanent copy of an account in another region.

use crate::{
    Link, Order, Pace, Presence,
    call::{Call, Chunk, Exported, Failure, Proof, Status, Terms},
    discard::{self, DiscardProof},
    transfer,
};
use bulkhead_model::Epoch;

/// Creates or resumes the copy `began`. Both cells then keep their change feeds indefinitely.
///
/// # Errors
/// When a cell does not confirm. The same applies to the functions below.
pub async fn prepare(home: &Link, copy: &Link, began: Epoch) -> Result<Status, Failure> {
    let keeps = match copy.status().await?.presence {
        Presence::Copy { began } => Some(began),
        Presence::Absent { .. } | Presence::Serving { .. } | Presence::Fenced { .. } => None,
    };
    let terms = Terms { follower: home.follower(), ..Terms::default() };
    let status = copy.order(Order::Prepare { began, keeps }, terms).await?;
    // The copy needs its own change feed to maintain digests and to allow a failback.
    copy.call::<()>(&Call::Pin { follower: home.follower() }).await?;
    // Do not register the follower again once it has read the feed. If it has expired, that would hide missing entries.
    if status.read_to.is_none() {
        home.call::<()>(&Call::Pin { follower: copy.follower() }).await?;
    }
    Ok(status)
}

/// Deletes the copy that a restore or a drill has made. A complete copy of any other origin stays.
pub async fn forget(copy: &Link) -> Result<(), Failure> {
    if copy.call(&Call::IsProvisional).await == Ok(false) {
        return Ok(());
    }
    discard::forget(copy, DiscardProof::Provisional).await
}

/// The copy after one page.
pub struct Followed {
    pub status: Status,
    pub has_caught_up: bool,
    /// The digests of account and copy were compared, and are equal.
    pub is_proven: bool,
}

/// Transfers one page. With `proves`, compares the digests if the copy has everything then.
///
/// # Errors
/// [`Failure::Permanent`] when the feed no longer has what the copy needs, or the copy differs.
pub async fn follow(
    (home, copy): (&Link, &Link),
    began: Epoch,
    status: Status,
    proves: bool,
    pace: &Pace,
) -> Result<Followed, Failure> {
    let (since, position) = (pace.clock.now(), status.position.clone());
    let (exported, proof): (Exported, Option<Proof>) = if proves {
        home.call(&Call::ExportProven { follower: copy.follower(), position }).await?
    } else {
        (home.call(&Call::Export { follower: copy.follower(), position }).await?, None)
    };
    // A copy that takes no more pages, as in a full cell, is still better than none.
    let moved = transfer::import((home, copy), began, status, exported, Some(pace)).await;
    let moved = moved.map_err(|failure| Failure::Transient(failure.to_string()))?;
    let mut followed = Followed { status: moved.status, has_caught_up: moved.has_caught_up, is_proven: false };
    if !moved.has_caught_up {
        if moved.is_busy && home.status().await?.feed_end <= followed.status.read_to.unwrap_or(0) {
            pace.give_way(pace.clock.now() - since).await;
        }
    } else if proves && home.call::<bool>(&Call::Sum).await? & copy.call::<bool>(&Call::Sum).await? {
        let Some(proof) = proof else { return Ok(followed) };
        let difference = proof.difference(&copy.call(&Call::Prove).await?);
        // An earlier leader may have imported another page.
        followed.is_proven = copy.status().await?.step == followed.status.step;
        if let Some(difference) = difference.filter(|_| followed.is_proven) {
            return Err(Failure::Permanent(difference));
        }
    }
    Ok(followed)
}

/// Writes a test chunk and reads it back, to check that even an idle standby can accept writes.
pub async fn canary(copy: &Link, sent: Chunk) -> Result<(), Failure> {
    if copy.call::<Chunk>(&Call::Canary(sent.clone())).await? == sent {
        return Ok(());
    }
    Err(Failure::Transient("a test write to the standby was read back with different contents".into()).of(&copy.cell))
}
