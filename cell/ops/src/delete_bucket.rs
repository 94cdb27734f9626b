//! DeleteBucket: deletes a bucket without objects, and its uploads in progress. A background job releases the name at the control plane.

use super::{
    Caller, NodeContext, OpError, bucket,
    context::{replayed, unexpected},
};
use bulkhead_cell_index::command::{Command, Done};
use bulkhead_s3::Call;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
}

/// # Errors
/// `NoSuchBucket`, `BucketNotEmpty`.
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request) -> Result<(), OpError> {
    let view = cell.view(caller).await?;
    if let Some(outcome) = replayed(&view, caller)? {
        return Ok(outcome.map(drop)?);
    }
    let bucket = bucket::in_view(&view, caller, Call::DeleteBucket, &request.bucket)?.id;
    let command = Command::DeleteBucket { bucket, name: request.bucket };
    match cell.execute(caller, caller.request, command, caller.deadline).await? {
        Done::BucketDeleted => Ok(()),
        other => Err(unexpected(&other)),
    }
}
