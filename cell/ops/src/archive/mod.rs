//! Implements the calls of the archive protocol (`docs/reference/archive-protocol.md`), with which a client uploads
//! only the pieces of data that the cell does not have yet. Only the account that owns a bucket can use them.
//!
//! A piece's fingerprint grants no access. Every piece is listed, found or referenced through an object that the caller
//! may read at that moment.

pub mod batch;
pub mod copy;
pub mod delta;
pub mod pieces;

use crate::{
    Caller, NodeContext, OpError,
    authorise::{authorise, mask_not_found},
    context::run_blocking,
    data_keys::{self, DataKey, ObjectLocation},
    memory_budget::MemoryBudgets,
    read,
};
use bulkhead_cell_admission::{AdmissionPermit, cost::Cost};
use bulkhead_cell_index::{
    command::Rejection,
    record::{Bucket, Object},
    view::IndexView,
};
use bulkhead_s3::Call;
use std::sync::Arc;

#[derive(Debug, Clone, thiserror::Error)]
pub enum ArchiveError {
    #[error(transparent)]
    Op(#[from] OpError),
    #[error("The piece at byte {offset} of {object} cannot be used: {reason}. Send its bytes instead.")]
    InvalidPiece { object: String, offset: u64, reason: &'static str },
    #[error("The stored data of {object} is damaged at or after byte {offset}. Send the bytes instead of a reference.")]
    DamagedPiece { object: String, offset: u64 },
    #[error("the object does not fit in the batch")]
    BatchTooLarge,
    #[error("The object cannot be copied by reference: {0}. Upload it again.")]
    NotShareable(&'static str),
}

/// One result for each object of a batch.
pub type BatchResults<T> = Vec<Result<T, ArchiveError>>;

/// A bucket of the caller's account in a linearizable view.
#[derive(Clone)]
struct CallerBucket {
    view: Arc<IndexView>,
    name: String,
    record: Bucket,
}

impl CallerBucket {
    async fn open(node: &NodeContext, caller: &Caller, name: &str) -> Result<Self, OpError> {
        Self::in_view(Arc::new(node.linearizable_view(caller).await?), caller, name)
    }

    fn in_view(view: Arc<IndexView>, caller: &Caller, name: &str) -> Result<Self, OpError> {
        let record = view.bucket(name)?.ok_or(Rejection::NoSuchBucket)?;
        if caller.belongs_to(record.owner) {
            Ok(Self { view, name: name.to_owned(), record })
        } else {
            Err(foreign_bucket_error(name))
        }
    }

    /// Returns the current object at `key`, if the caller may read it with GetObject.
    fn readable_object(&self, caller: &Caller, key: &String) -> Result<Object, OpError> {
        let Self { view, name, record } = self;
        authorise(view, caller, Call::GetObject, record, (name, key).into())?;
        let result = read::find_version(view, record, key, None);
        Ok(result.map_err(|error| mask_not_found(view, caller, record, name, error))?.object)
    }

    /// Returns the encryption key of an object, if the caller may use it.
    async fn data_key(
        &self,
        node: &NodeContext,
        caller: &Caller,
        key: &str,
        object: &Object,
    ) -> Result<Option<DataKey>, OpError> {
        let location = ObjectLocation { owner: self.record.owner, bucket: &self.name, key };
        data_keys::load_object_data_key(node, caller, &self.view, (location, object.encryption.as_ref()), None).await
    }

    /// Runs `work`, which makes many index lookups, on the thread pool for blocking work.
    async fn run_blocking_lookups<T: Send + 'static>(
        &self,
        node: &NodeContext,
        caller: &Caller,
        work: impl FnOnce(&Self, &Caller) -> Result<T, OpError> + Send + 'static,
    ) -> Result<T, OpError> {
        let bucket = self.clone();
        let caller = caller.clone();
        run_blocking(node, move || work(&bucket, &caller)).await
    }
}

pub fn foreign_bucket_error(bucket: &str) -> OpError {
    let reason = format!("The archive protocol works only with buckets of your own account, and {bucket} is not one.");
    OpError::AccessDenied(Some(reason.into()))
}

/// Waits until admission control admits work of this cost. The work is not used as a latency sample, so its duration
/// does not affect the node's concurrency limit.
async fn admit_stage(caller: &Caller, cost: Cost) -> Result<Option<AdmissionPermit>, OpError> {
    Ok(caller.admit_stage(cost).await?.map(AdmissionPermit::without_latency_sample))
}

/// Returns a context with unlimited memory budgets, for work whose memory is already reserved. Reserving it again could
/// deadlock, because requests would hold some memory while waiting for more.
fn with_unlimited_budgets(node: &NodeContext) -> NodeContext {
    NodeContext { memory_budgets: MemoryBudgets::new(u64::MAX), ..node.clone() }
}

/// Rejects empty or repeated keys, because the order of two writes to one key would be undefined.
fn require_distinct_keys<'k>(keys: impl IntoIterator<Item = &'k String>) -> Result<(), OpError> {
    let mut seen_keys = std::collections::BTreeSet::new();
    let are_distinct = keys.into_iter().all(|key| !key.is_empty() && seen_keys.insert(key));
    are_distinct.then_some(()).ok_or(OpError::InvalidRequest("The keys in a batch must be distinct and not empty."))
}
