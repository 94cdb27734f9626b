//! DeleteObject: removes an object or one of its versions, or puts a delete marker in a bucket with versioning.

use super::{Caller, NodeContext, OpError, delete_objects};
use bulkhead_cell_index::command::{DeleteObject, Deleted};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    pub object: DeleteObject,
    /// Governance retention does not count.
    pub bypass: bool,
}

/// Succeeds if there is no such object.
///
/// # Errors
/// `NoSuchBucket`, `PreconditionFailed`, `Locked`.
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request) -> Result<Deleted, OpError> {
    let Request { bucket, object, bypass } = request;
    let request = delete_objects::Request { bucket, objects: vec![object], bypass };
    let outcomes = delete_objects::delete(cell, caller, request).await?;
    outcomes.into_iter().next().unwrap_or(Ok(Deleted::default()))
}
