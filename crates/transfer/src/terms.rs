//! The terms of a job: what the control plane tells a cell about the job, so that the cell need not believe the worker.
//!
//! They are encrypted for the cell, and are part of the ticket. A call with the admin token has them in a header.

use crate::{
    backup::BackupKey,
    chain_scan::ScanTerms,
    signed_digests::{DigestKey, DigestSigner},
};
use bulkhead_model::Timestamp;
use serde::{Deserialize, Serialize};

pub const TERMS_HEADER: &str = "x-bulkhead-terms";

/// Add new variants only at the end, because cells running other builds decode them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobTerms {
    /// The cell signs what it exports, and imports only what is signed for this backup chain.
    SignedChain { secrets_key: BackupKey, purpose: ChainPurpose },
    /// The cell marks a version as replicated only if it gets a receipt from each destination.
    ReplicaReceipts,
    /// The cell records this time of the failover in the unsent writes that it exports.
    UnsentWrites { failed_over_at: Option<Timestamp> },
    /// The cell signs its digests, so that the control plane can check the worker's comparison.
    SignedDigests(DigestKey, DigestSigner),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChainPurpose {
    /// See [`ChainKey::backup_signature`](crate::signing::ChainKey::backup_signature).
    Write { account_digest: u128 },
    /// The job restores the whole account, repairs chunks, or verifies the chain.
    Read,
    /// The job restores objects or authenticates the chain, in a [scan](crate::chain_scan).
    Scan(ScanTerms),
}
