//! DeleteBucket: deletes an empty bucket together with its incomplete multipart uploads. A background job later
//! releases the name at the control plane.

use super::{
    Caller, NodeContext, OpError, bucket,
    context::{recorded_outcome, unexpected_response_error},
};
use bulkhead_cell_index::command::{Command, CommandResponse};
use bulkhead_s3::Call;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
}

/// # Errors
/// Fails with `NoSuchBucket` or `BucketNotEmpty`.
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<(), OpError> {
    let view = node.linearizable_view(caller).await?;
    if let Some(outcome) = recorded_outcome(&view, caller)? {
        return Ok(outcome.map(drop)?);
    }

    let bucket_id = bucket::find_and_authorise(&view, caller, Call::DeleteBucket, &request.bucket)?.id;
    let command = Command::DeleteBucket { bucket: bucket_id, name: request.bucket };
    match node.execute(caller, caller.request_id, command, caller.deadline).await? {
        CommandResponse::BucketDeleted => Ok(()),
        other => Err(unexpected_response_error(&other)),
    }
}
