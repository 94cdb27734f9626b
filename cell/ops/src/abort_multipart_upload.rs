//! AbortMultipartUpload: deletes an upload and frees its parts.

use super::{Caller, NodeContext, OpError, bucket, context::unexpected_response_error, uploads};
use bulkhead_cell_index::{
    command::{Command, CommandResponse},
    record::UploadId,
};
use bulkhead_s3::Call;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    pub key: String,
    pub upload_id: UploadId,
}

/// # Errors
/// Fails with `NoSuchUpload` if the upload does not exist.
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<(), OpError> {
    let Request { bucket, key, upload_id } = request;
    let resource = uploads::resource_for_abort_or_list(node, caller, (&bucket, &key), upload_id)?;
    let target = bucket::authorise_write(node, caller, Call::AbortMultipartUpload, resource).await?;
    let command = |bucket| Command::AbortUpload { bucket, key: key.clone(), upload_id };
    match target.execute(node, caller, caller.request_id, caller.deadline, command).await? {
        CommandResponse::Ok => Ok(()),
        other => Err(unexpected_response_error(&other)),
    }
}
