//! Remembers, in memory, the unsent writes that this node has received after a failover but that may leave no record in
//! the index. These are queue messages, which may be consumed, and versions whose key was destroyed.
//!
//! Without this, such writes would always appear to be missing, and each retry of the transfer would deliver consumed
//! messages again.

use super::{Payload, messages, search};
use crate::moves::error::MoveError;
use bulkhead_cell_index::{
    command::Rejection, move_state::NOT_SERVED, record::Etag, unsent::UnsentVersion, view::IndexView,
};
use bulkhead_cell_limits::moves::RECOVERED_MESSAGES_REMEMBERED_MAX;
use bulkhead_model::{AccountId, Epoch};
use bulkhead_transfer::{call, unsent_writes::Candidate};
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc};

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WriteId {
    /// The epoch of the deposed cell, and the message id.
    Message(Epoch, [u8; 16]),
    /// The hash of an object version that was not stored because its KMS key is destroyed.
    Version([u8; 32]),
}

impl WriteId {
    pub(super) fn for_version(unsent_version: &UnsentVersion, etag: &Etag) -> Self {
        Self::Version(blake3::hash(&call::encode(&(unsent_version, etag))).into())
    }
}

/// Identifies a received write. The epoch is that of the serving cell.
type ReceivedWriteKey = (AccountId, Epoch, WriteId);

#[derive(Debug, Clone, Default)]
pub(in crate::moves) struct ReceivedWrites(Arc<Mutex<BTreeSet<ReceivedWriteKey>>>);

impl ReceivedWrites {
    pub(super) fn key(view: &IndexView, account: AccountId, id: WriteId) -> Result<ReceivedWriteKey, MoveError> {
        Ok((account, view.epoch(account)?.ok_or(Rejection::Moved { current: NOT_SERVED })?, id))
    }

    pub(super) fn insert(&self, key: ReceivedWriteKey) {
        let mut keys = self.0.lock();
        if keys.len() >= RECOVERED_MESSAGES_REMEMBERED_MAX {
            keys.clear();
        }
        keys.insert(key);
    }

    /// Returns the candidates that this node does not remember having received.
    pub(super) fn filter_not_received(
        &self,
        view: &IndexView,
        account: AccountId,
        candidates: Vec<Candidate>,
    ) -> Result<Vec<Candidate>, MoveError> {
        let mut missing_candidates = Vec::new();
        for candidate in candidates {
            let id = match Payload::parse(&candidate.summary) {
                Payload::Message(summary) => call::decode::<messages::MessageSummary>(summary)?.id(),
                Payload::Version(summary) => {
                    let search::VersionSummary { unsent_version, etag, .. } = search::VersionSummary::decode(summary)?;
                    WriteId::for_version(&unsent_version, &etag)
                }
                Payload::NamedKey(_) => {
                    missing_candidates.push(candidate);
                    continue;
                }
            };

            let key = Self::key(view, account, id)?;
            if !self.0.lock().contains(&key) {
                missing_candidates.push(candidate);
            }
        }

        Ok(missing_candidates)
    }
}
