//! Updates and verifies a standby, which is a permanent copy of an account in another region.

use crate::{
    Link, Order, Pace, Presence,
    call::{self, Call, Chunk, Exported, Failure, Proof, Status, Terms},
    discard::{self, DiscardProof},
    series, transfer,
};
use bulkhead_model::Epoch;
use serde::{Deserialize, Serialize};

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

/// The digests of an account and its standby at the same position. Each is hashed, so that the size does not depend on the number of buckets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digests {
    home: [u8; 16],
    copy: [u8; 16],
    /// Describes the first difference to the operator.
    detail: Option<String>,
}

impl Digests {
    pub fn new(home: &Proof, copy: &Proof) -> Self {
        let hash =
            |proof: &Proof| xxhash_rust::xxh3::xxh3_128(&call::encode(&(proof.account, &proof.buckets))).to_be_bytes();
        Self { home: hash(home), copy: hash(copy), detail: home.difference(copy) }
    }

    pub fn difference(&self) -> Option<&str> {
        (self.home != self.copy).then(|| self.detail.as_deref().unwrap_or("the checksums differ"))
    }
}

/// The copy after some pages.
pub struct Followed {
    pub status: Status,
    pub has_caught_up: bool,
    pub digests: Option<Digests>,
}

/// Transfers some pages. With `proves`, reads both digests if the copy has everything then.
///
/// # Errors
/// [`Failure::Permanent`] when the feed no longer has what the copy needs.
pub async fn follow(
    (home, copy): (&Link, &Link),
    began: Epoch,
    status: Status,
    proves: bool,
    pace: &Pace,
) -> Result<Followed, Failure> {
    let since = pace.clock.now();
    let position = status.position.clone();
    let answer = if proves {
        home.call(&Call::ExportProven { follower: copy.follower(), position }).await
    } else {
        home.call(&Call::Export { follower: copy.follower(), position })
            .await
            .map(|exported: Exported| (exported, None))
    };
    let (exported, proof): (Exported, Option<Proof>) = series::confirm(answer, copy, status.step).await?;
    // A copy that takes no more pages, as in a full cell, is still better than none.
    let moved = transfer::import((home, copy), began, status, exported, pace).await;
    let moved = moved.map_err(|failure| Failure::Transient(failure.to_string()))?;
    let mut followed = Followed { status: moved.status, has_caught_up: moved.has_caught_up, digests: None };
    if !moved.has_caught_up {
        if moved.is_busy && home.status().await?.feed_end <= followed.status.read_to.unwrap_or(0) {
            pace.give_way(pace.clock.now() - since).await;
        }
    } else if proves && home.call::<bool>(&Call::Sum).await? & copy.call::<bool>(&Call::Sum).await? {
        let Some(proof) = proof else { return Ok(followed) };
        let digests = Digests::new(&proof, &copy.call(&Call::Prove).await?);
        // Another worker may have imported a page.
        let now = copy.status().await?;
        followed.digests =
            ((now.presence, now.step) == (followed.status.presence, followed.status.step)).then_some(digests);
        followed.status = now;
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
