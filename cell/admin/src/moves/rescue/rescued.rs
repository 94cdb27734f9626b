//! Remembers the unsent writes that this node has received, but that may leave no record in the index.
//!
//! Without this, the control plane could not confirm them, and each repeated rescue would deliver consumed messages again.

use super::{Payload, messages, search};
use crate::moves::error::MoveError;
use bulkhead_cell_index::{command::Refusal, record::Etag, residence::NOT_SERVED, unsent::Kept, view::IndexView};
use bulkhead_cell_limits::moves::RESCUES_REMEMBERED_MAX;
use bulkhead_model::{AccountId, Epoch};
use bulkhead_moves::{call, rescue::Candidate};
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc};

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Id {
    /// The epoch of the deposed cell, and the message id.
    Message(Epoch, [u8; 16]),
    /// A version that was not stored because its key is destroyed.
    Version([u8; 32]),
}

impl Id {
    pub(super) fn of_version(kept: &Kept, etag: &Etag) -> Self {
        Self::Version(blake3::hash(&call::encode(&(kept, etag))).into())
    }
}

/// The epoch is that of the serving cell.
type Key = (AccountId, Epoch, Id);

#[derive(Debug, Clone, Default)]
pub(in crate::moves) struct Rescued(Arc<Mutex<BTreeSet<Key>>>);

impl Rescued {
    pub(super) fn key(view: &IndexView, account: AccountId, id: Id) -> Result<Key, MoveError> {
        Ok((account, view.epoch(account)?.ok_or(Refusal::Moved { current: NOT_SERVED })?, id))
    }

    pub(super) fn insert(&self, key: Key) {
        let mut known = self.0.lock();
        if known.len() >= RESCUES_REMEMBERED_MAX {
            known.clear();
        }
        known.insert(key);
    }

    /// The candidates that this node does not remember.
    pub(super) fn others(
        &self,
        view: &IndexView,
        account: AccountId,
        all: Vec<Candidate>,
    ) -> Result<Vec<Candidate>, MoveError> {
        let mut others = Vec::new();
        for candidate in all {
            let id = match Payload::of(&candidate.summary) {
                Payload::Message(summary) => call::decode::<messages::Summary>(summary)?.id(),
                Payload::Version(summary) => {
                    let search::Summary { kept, etag, .. } = search::Summary::decode(summary)?;
                    Id::of_version(&kept, &etag)
                }
                Payload::NamedKey(_) => {
                    others.push(candidate);
                    continue;
                }
            };
            let key = Self::key(view, account, id)?;
            if !self.0.lock().contains(&key) {
                others.push(candidate);
            }
        }
        Ok(others)
    }
}
