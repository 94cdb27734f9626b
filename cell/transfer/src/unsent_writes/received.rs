//! Remembers, in memory, the unsent writes that this node has received after a failover but that may leave no record in
//! the index. These are queue messages, which may be consumed, and versions whose KMS key was destroyed.
//!
//! Without this, such writes would always appear to be missing, and each retry of the transfer would deliver consumed
//! messages again.

use super::{UnsentPayload, messages, search};
use crate::error::TransferError;
use bulkhead_cell_index::{
    command::Rejection, move_state::UNSERVED_EPOCH, record::Etag, unsent::UnsentVersion, view::IndexView,
};
use bulkhead_cell_limits::moves::REMEMBERED_UNSENT_WRITES_MAX;
use bulkhead_model::{AccountId, Epoch};
use bulkhead_transfer::{call, unsent_writes::UnsentCandidate};
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc};

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum UnsentWriteId {
    /// The epoch of the deposed cell, and the message id.
    Message(Epoch, [u8; 16]),
    /// The hash of an object version that was not stored because its KMS key is destroyed.
    Version([u8; 32]),
}

impl UnsentWriteId {
    pub(super) fn for_version(unsent_version: &UnsentVersion, etag: &Etag) -> Self {
        Self::Version(blake3::hash(&call::encode(&(unsent_version, etag))).into())
    }
}

/// Identifies a received write. The epoch is that of the serving cell.
type ReceivedWriteKey = (AccountId, Epoch, UnsentWriteId);

#[derive(Debug, Clone, Default)]
pub(crate) struct ReceivedUnsentWrites(Arc<Mutex<BTreeSet<ReceivedWriteKey>>>);

impl ReceivedUnsentWrites {
    pub(super) fn key(
        view: &IndexView,
        account: AccountId,
        id: UnsentWriteId,
    ) -> Result<ReceivedWriteKey, TransferError> {
        Ok((
            account,
            view.account_epoch(account)?.ok_or(Rejection::AccountMoved { current_epoch: UNSERVED_EPOCH })?,
            id,
        ))
    }

    pub(super) fn insert(&self, key: ReceivedWriteKey) {
        let mut keys = self.0.lock();
        if keys.len() >= REMEMBERED_UNSENT_WRITES_MAX {
            keys.clear();
        }
        keys.insert(key);
    }

    /// Returns the candidates (writes that may be unsent) that this node does not remember having received.
    pub(super) fn filter_not_received(
        &self,
        view: &IndexView,
        account: AccountId,
        candidates: Vec<UnsentCandidate>,
    ) -> Result<Vec<UnsentCandidate>, TransferError> {
        let mut missing_candidates = Vec::new();
        for candidate in candidates {
            let id = match UnsentPayload::parse(&candidate.descriptor) {
                UnsentPayload::QueueMessage(descriptor) => {
                    call::decode::<messages::MessageDescriptor>(descriptor)?.id()
                }
                UnsentPayload::Version(descriptor) => {
                    let search::VersionDescriptor { unsent_version, etag, .. } =
                        search::VersionDescriptor::decode(descriptor)?;
                    UnsentWriteId::for_version(&unsent_version, &etag)
                }
                UnsentPayload::NamedKey(_) => {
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
