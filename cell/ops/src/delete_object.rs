//! DeleteObject: removes an object or one of its versions, or puts a delete marker in a bucket with versioning.

use super::{Caller, NodeContext, OpError, delete_objects};
use bulkhead_cell_index::command::{DeleteObject, DeleteResult};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    pub object: DeleteObject,
    /// Whether to bypass governance retention.
    pub bypass_governance: bool,
}

/// Deletes the object. Succeeds if it does not exist.
///
/// # Errors
/// Fails with `NoSuchBucket`, `PreconditionFailed` or `Locked`.
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<DeleteResult, OpError> {
    let Request { bucket, object, bypass_governance } = request;
    let request = delete_objects::Request { bucket, objects: vec![object], bypass_governance };
    let outcomes = delete_objects::delete_authorised_objects(node, caller, request).await?;
    outcomes.into_iter().next().unwrap_or(Ok(DeleteResult::default()))
}
