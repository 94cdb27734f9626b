//! Checks that a bucket exists and returns its basic properties. Serves HeadBucket and GetBucketLocation, and also the
//! calls that read unsupported bucket settings, whose response is the same for every bucket.

use super::{Caller, NodeContext, OpError, bucket, point_in_time};
use bulkhead_cell_index::{metering, record::Usage};
use bulkhead_model::{AccountId, api::usage::DataSize};
use bulkhead_s3::Call;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The call for which the caller needs permission.
    pub call: Call,
    pub bucket: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    /// The location that was requested at creation. `None` means `us-east-1`.
    pub location: Option<String>,
    pub owner: AccountId,
    /// The bucket's usage in bytes and objects, and its size before and after deduplication. Returned only to the
    /// account that owns the bucket.
    pub usage: Option<(Usage, DataSize)>,
}

/// # Errors
/// Returns `NoSuchBucket` if the bucket does not exist, and [`OpError::AccessDenied`] if the caller may not make the
/// call.
pub async fn run(node: &NodeContext, caller: &Caller, mut request: Request) -> Result<Response, OpError> {
    let view =
        point_in_time::resolve_alias(node, node.linearizable_view(caller).await?, caller, &mut request.bucket, None)?;
    let bucket = bucket::find_and_authorise(&view, caller, request.call, &request.bucket)?;
    let usage = view.bucket_usage(bucket.id)?.filter(|_| caller.belongs_to(bucket.owner));
    let sizes = usage.map(|usage| metering::bucket_sizes(view.reader(), bucket.id, usage)).transpose()?;
    Ok(Response { location: bucket.location, owner: bucket.owner, usage: usage.zip(sizes) })
}
