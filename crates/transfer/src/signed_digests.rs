//! Lets the control plane check a worker's comparison of a standby with its account. Each cell signs its digests
//! (checksums of the account's index rows), together with the position in the change feed at which it read them.

use crate::{call::AccountDigests, signing};
use bulkhead_model::Timestamp;
use serde::{Deserialize, Serialize};

/// A random key for one job. Only the control plane and the job's two cells know it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestKey(pub [u8; 32]);

impl std::fmt::Debug for DigestKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DigestKey(<redacted>)")
    }
}

/// The cell that signs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DigestSigner {
    /// The account's cell signs the digests that it exports with the last page.
    Primary,
    /// The standby's cell signs the digests of its copy.
    Standby,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestStatement {
    /// The position of a copy that has these digests. It is opaque outside cells.
    pub position: Vec<u8>,
    pub next_feed_entry: u64,
    /// The node's time before it read the digests.
    pub read_at: Timestamp,
    pub hash: u128,
}

impl DigestStatement {
    pub fn new(digests: &AccountDigests, position: &[u8], next_feed_entry: u64, read_at: Timestamp) -> Self {
        let hash = signing::digest(&(digests.account, &digests.buckets));
        Self { position: position.to_vec(), next_feed_entry, read_at, hash }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedDigests {
    statement: DigestStatement,
    signature: u128,
}

/// A response that contains digests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithSignedDigests<T> {
    pub response: T,
    pub signed: Option<SignedDigests>,
}

impl DigestKey {
    pub fn sign(&self, signer: DigestSigner, statement: DigestStatement) -> SignedDigests {
        SignedDigests { signature: signing::mac(&self.0, &(signer, &statement)), statement }
    }

    /// Returns the statement if `signer` has signed it with this key.
    pub fn open<'s>(&self, signer: DigestSigner, signed: &'s SignedDigests) -> Option<&'s DigestStatement> {
        (signed.signature == signing::mac(&self.0, &(signer, &signed.statement))).then_some(&signed.statement)
    }
}
