//! Changes a setting of a bucket: PutBucketVersioning and similar calls.

use super::{
    Caller, NodeContext, OpError, access_logging, bucket, context::unexpected_response_error, notifications,
    replication,
};
use bulkhead_cell_index::command::{BucketChange, Command, CommandResponse};
use bulkhead_s3::Call;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub call: Call,
    pub bucket: String,
    pub change: BucketChange,
}

/// # Errors
/// Fails with `NoSuchBucket` or [`OpError::AclsDisabled`], or if the bucket's versioning or Object Lock state does not
/// allow the change.
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<(), OpError> {
    let Request { call, bucket, mut change } = request;
    let target = bucket::authorise_write(node, caller, call, &bucket).await?;
    if let BucketChange::Acl(grants) = &change {
        target.check_acl(node, caller, grants).await?;
    }
    if let BucketChange::Logging(Some(logging)) = &change {
        access_logging::check_target_bucket(node, caller, target.bucket.owner, &bucket, logging).await?;
    }
    if !replication::should_apply_bucket_change(node, caller, &bucket, &change).await? {
        return Ok(());
    }

    if let BucketChange::Notifications { rules, sends_test_event } = &mut change {
        notifications::resolve_destinations(
            node,
            caller,
            (target.bucket.owner, &bucket),
            &mut rules.0,
            *sends_test_event,
        )
        .await?;
    }

    let build_command = |bucket| Command::ChangeBucket { bucket, change: change.clone() };
    match target.execute(node, caller, caller.request_id, caller.deadline, build_command).await? {
        CommandResponse::Ok => Ok(()),
        other => Err(unexpected_response_error(&other)),
    }
}
