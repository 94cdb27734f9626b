//! Reads and sets the quota of a bucket. The index's state machine enforces it.
//!
//! Only the bucket's account has access, and its users need the permission in an identity policy. The bucket's policy
//! is ignored, because a user with `s3:*` can change that policy.

use super::{Caller, NodeContext, OpError, authorise::authorise_in_account, context::unexpected_response_error};
use bulkhead_cell_index::{
    command::{BucketChange, Command, CommandResponse, Rejection},
    keys,
    record::BucketId,
    view::IndexView,
};
use bulkhead_model::api::usage::BucketQuota;
use bulkhead_s3::Call;

/// Returns the bucket's quota, or [`BucketQuota::NONE`].
///
/// # Errors
/// Fails with `NoSuchBucket` or [`OpError::AccessDenied`].
pub async fn get(node: &NodeContext, caller: &Caller, bucket_name: &str) -> Result<BucketQuota, OpError> {
    let view = node.linearizable_view(caller).await?;
    let bucket = find_and_authorise(&view, caller, Call::GetBucketQuota, bucket_name)?;
    Ok(keys::buckets::quota(bucket).get(view.reader())?.map_or(BucketQuota::NONE, |record| record.0))
}

/// Replaces the bucket's quota. [`BucketQuota::NONE`] removes it.
///
/// # Errors
/// Fails with `NoSuchBucket` or [`OpError::AccessDenied`].
pub async fn set(node: &NodeContext, caller: &Caller, bucket_name: &str, quota: BucketQuota) -> Result<(), OpError> {
    let bucket = {
        let view = node.linearizable_view(caller).await?;
        find_and_authorise(&view, caller, Call::PutBucketQuota, bucket_name)?
    };

    let change = BucketChange::Quota(quota);
    match node.execute(caller, caller.request_id, Command::ChangeBucket { bucket, change }, caller.deadline).await? {
        CommandResponse::Ok => Ok(()),
        other => Err(unexpected_response_error(&other)),
    }
}

/// Replaces the quota on the bucket's bytes, and keeps the quota on its objects.
///
/// # Errors
/// The same as [`set`].
pub async fn set_bytes(
    node: &NodeContext,
    caller: &Caller,
    bucket_name: &str,
    bytes: Option<u64>,
) -> Result<(), OpError> {
    let objects = {
        let view = node.linearizable_view(caller).await?;
        let bucket = find_and_authorise(&view, caller, Call::PutBucketQuota, bucket_name)?;
        keys::buckets::quota(bucket).get(view.reader())?.and_then(|record| record.0.objects)
    };

    set(node, caller, bucket_name, BucketQuota { bytes, objects }).await
}

fn find_and_authorise(view: &IndexView, caller: &Caller, call: Call, bucket_name: &str) -> Result<BucketId, OpError> {
    let bucket = view.bucket(bucket_name)?.ok_or(Rejection::NoSuchBucket)?;
    if bucket.owner != caller.account || !caller.belongs_to(bucket.owner) {
        return Err(OpError::AccessDenied(None));
    }

    authorise_in_account(caller, call.permission(), &format!("arn:aws:s3:::{bucket_name}"))?;
    Ok(bucket.id)
}
