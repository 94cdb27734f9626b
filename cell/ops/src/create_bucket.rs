//! CreateBucket: claims (reserves) the name at the control plane, then commits the bucket to the index.
//!
//! A crash between the two steps leaves a claim without a bucket. The control plane later resolves such a claim: it
//! asks the cell whether the bucket exists, and releases the name if not. That query also fences the claim, which means
//! that the cell rejects any later commit that uses it. While the call waits for the control plane, it does not count
//! against the node's concurrency limit.
//!
//! While the cell is being certified (load-tested before it accepts tenants), only accounts reserved for certification
//! can create buckets. The control plane does not know these accounts, so their bucket names are not claimed.

use super::{
    Caller, NodeContext, OpError, acls,
    authorise::authorise_in_account,
    context::unexpected_response_error,
    control_plane_client::{ClaimError, ReleaseError},
};
use bulkhead_cell_index::{
    access::{BucketAccess, CorsRule, ObjectOwnership},
    command::{BucketChange, Command, CommandResponse, Rejection},
    index::RequestMetadata,
    move_state,
};
use bulkhead_model::{ClaimId, names, settings::NEW_BUCKETS_ALLOW_ACLS};
use bulkhead_s3::{Call, minio::RESERVED_BUCKET};
use bulkhead_transfer::AccountPresence;

/// The claim id for a bucket whose name was not claimed at the control plane. Real claim ids begin at 1.
pub const NO_CLAIM: ClaimId = ClaimId(0);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    /// The location that the client requested. `None` means `us-east-1`.
    pub location: Option<String>,
    /// Settings of the new bucket.
    pub initial_settings: Vec<BucketChange>,
}

/// # Errors
/// Returns `BucketAlreadyExists` if another account owns the name, `BucketAlreadyOwnedByYou` if the caller owns it,
/// [`OpError::ControlPlaneUnavailable`] if the control plane is unreachable, and [`OpError::AclsDisabled`] if an ACL is
/// requested for a bucket with ACLs disabled.
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<(), OpError> {
    let Request { bucket: name, location, initial_settings: mut changes } = request;
    names::check_bucket_name(&name).map_err(|error| OpError::InvalidBucketName(error.to_string()))?;
    let calls = changes.iter().map(BucketChange::s3_call).chain([Call::CreateBucket]);
    for call in calls {
        authorise_in_account(caller, call.permission(), &format!("arn:aws:s3:::{name}"))?;
    }
    if name == RESERVED_BUCKET {
        return reject_reserved_name(node, caller).await;
    }

    if node.uses_minio_conventions(caller)? {
        changes.splice(..0, minio_defaults());
    }
    if node.settings.is_on(&NEW_BUCKETS_ALLOW_ACLS, None, None) {
        changes.splice(
            ..0,
            [BucketChange::Ownership(ObjectOwnership::BucketOwnerPreferred), BucketChange::PublicAccessBlock(None)],
        );
    }

    check_acl(&changes)?;
    let owner = caller.account;
    let mut request_id = caller.request_id;
    if node.is_certifying() != owner.is_reserved_for_testing() || owner == bulkhead_model::AccountId::PROBE {
        return Err(OpError::ControlPlaneUnavailable(
            "the cell is being certified, or the account is reserved for certification".into(),
        ));
    }

    if owner.is_reserved_for_testing() {
        let command = Command::CreateBucket { name, owner, claim: NO_CLAIM, location, changes };
        return match node.execute(caller, request_id, command, caller.deadline).await? {
            CommandResponse::BucketCreated { .. } => Ok(()),
            other => Err(unexpected_response_error(&other)),
        };
    }

    for is_last_attempt in [false, true] {
        let claim_future = async {
            node.control_plane_client.claim_bucket_name(&name, owner, caller.deadline).await.map_err(OpError::from)
        };
        caller.release_admission_permit();
        let claim = caller.await_input_before_commit(claim_future).await?;
        let location = location.clone();
        let changes = changes.clone();
        let command = Command::CreateBucket { name: name.clone(), owner, claim, location, changes };
        let create_future = async {
            check_may_replace_bucket(node, caller, &name).await?;
            node.execute(caller, request_id, command, caller.deadline).await
        };

        match create_future.await {
            Ok(CommandResponse::BucketCreated { .. }) => return Ok(()),
            Ok(other) => return Err(unexpected_response_error(&other)),
            // The control plane fenced the claim before the commit arrived. Release the claim, and retry once with a
            // new one.
            Err(OpError::Rejected(Rejection::ClaimFenced)) if !is_last_attempt => {
                let release_future = async {
                    node.control_plane_client
                        .release_bucket_name(&name, claim, caller.deadline)
                        .await
                        .map_err(OpError::from)
                };
                caller.release_admission_permit();
                caller.await_input_before_commit(release_future).await?;
                request_id = caller.nth_request_id(1);
            }
            Err(OpError::Rejected(rejection)) => {
                if should_release_name(&rejection) {
                    caller.release_admission_permit();
                    if let Err(error) = release_unused_name(node, caller, &name, claim).await {
                        tracing::info!(name, %error, "cannot release the name of a refused bucket; the control plane \
                            will");
                    }
                }
                return Err(rejection.into());
            }
            Err(error) => return Err(error),
        }
    }

    Err(Rejection::ClaimFenced.into())
}

/// Rejects the name whose path MinIO's clients use for other APIs. The name is not checked anywhere else, because an
/// existing bucket keeps it in moves, restores and rewinds. Its owner gets the same response as for any of its buckets,
/// because some clients call CreateBucket before every upload.
async fn reject_reserved_name(node: &NodeContext, caller: &Caller) -> Result<(), OpError> {
    let bucket = node.linearizable_view(caller).await?.bucket(RESERVED_BUCKET)?;
    if bucket.is_some_and(|bucket| bucket.owner == caller.account) {
        return Err(Rejection::BucketAlreadyOwnedByYou.into());
    }
    Err(OpError::InvalidBucketName(format!("the name {RESERVED_BUCKET} is reserved for the APIs of MinIO's clients")))
}

/// The settings with which a bucket behaves as in MinIO: a policy can make it public, and pages of any origin can send
/// requests to it. Neither grants access. They are stored, so that the bucket keeps them in another cell.
fn minio_defaults() -> [BucketChange; 2] {
    let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let cors_rule = CorsRule {
        id: Some("any-origin".to_owned()),
        allowed_origins: words("*"),
        allowed_methods: words("GET HEAD PUT POST DELETE"),
        allowed_headers: words("*"),
        exposed_headers: words(
            "ETag Accept-Ranges Content-Disposition Content-Encoding Content-Range Date Location \
             x-amz-checksum-crc32 x-amz-delete-marker x-amz-request-id x-amz-version-id",
        ),
        max_age_seconds: None,
    };

    [BucketChange::PublicAccessBlock(None), BucketChange::Cors(vec![cors_rule])]
}

/// Checks whether the new bucket may replace another account's bucket of the same name in this cell. That is allowed
/// only if the other account is served elsewhere and this cell holds just a copy of it, or if that account is no longer
/// in this cell. If the other account is fenced here (this cell stopped serving it, for example in a failover), it may
/// have object versions that no other cell has, so its bucket must be kept.
async fn check_may_replace_bucket(node: &NodeContext, caller: &Caller, name: &str) -> Result<(), OpError> {
    // Check the local state first, to avoid a linearizable read. It may be stale, but any conflicting bucket is old
    // enough to appear in it.
    if node.index.local_view().bucket(name)?.is_none_or(|existing| existing.owner == caller.account) {
        return Ok(());
    }

    let view = node.linearizable_view(caller).await?;
    let Some(existing_bucket) = view.bucket(name)?.filter(|existing| existing.owner != caller.account) else {
        return Ok(());
    };
    match move_state::load(view.reader(), existing_bucket.owner)?.presence {
        AccountPresence::Serving { .. } => Err(Rejection::BucketAlreadyExists.into()),
        AccountPresence::Fenced { .. } => {
            Err(OpError::ControlPlaneUnavailable("an earlier bucket of this name is still being removed".into()))
        }
        AccountPresence::Copy { .. } | AccountPresence::Absent { .. } => Ok(()),
    }
}

/// Checks that the new bucket's settings allow the requested ACL.
fn check_acl(changes: &[BucketChange]) -> Result<(), OpError> {
    let mut access = BucketAccess::default();
    for change in changes {
        match change {
            BucketChange::Ownership(ownership) => access.ownership = *ownership,
            BucketChange::PublicAccessBlock(block) => access.public_access_block = *block,
            BucketChange::Acl(grants) => acls::check_grants(&access, grants)?,
            _ => {}
        }
    }

    Ok(())
}

/// Whether to release the claimed name after this rejection. The name is not released if the caller already owns the
/// bucket, the account has moved to another cell, or the claim is already fenced.
fn should_release_name(rejection: &Rejection) -> bool {
    !matches!(rejection, Rejection::BucketAlreadyOwnedByYou | Rejection::AccountMoved { .. } | Rejection::ClaimFenced)
}

/// Releases a name for which no bucket was created. The claim is fenced first, because a concurrent CreateBucket of the
/// same account may hold the same claim and could otherwise still create the bucket.
async fn release_unused_name(node: &NodeContext, caller: &Caller, name: &str, claim: ClaimId) -> Result<(), OpError> {
    let resolve_command = Command::ResolveClaim { name: name.to_owned(), claim };
    // The command has no request id, because a retry of the call uses another claim and must not receive this command's
    // recorded outcome.
    match node
        .index
        .execute(
            RequestMetadata { request_id: None, routed_account_and_epoch: caller.routed_account_and_epoch },
            resolve_command,
            caller.deadline,
        )
        .await??
    {
        CommandResponse::ClaimResolved { bucket_exists: true } => Ok(()),
        CommandResponse::ClaimResolved { bucket_exists: false } => {
            Ok(node.control_plane_client.release_bucket_name(name, claim, caller.deadline).await?)
        }
        other => Err(unexpected_response_error(&other)),
    }
}

impl From<ClaimError> for OpError {
    fn from(error: ClaimError) -> Self {
        match error {
            ClaimError::NameTaken => Rejection::BucketAlreadyExists.into(),
            ClaimError::Invalid(reason) => Self::InvalidBucketName(reason),
            // If the claim succeeded despite the error, the control plane releases it later, because no bucket was
            // created.
            ClaimError::Unavailable(reason) => Self::ControlPlaneUnavailable(reason),
        }
    }
}

impl From<ReleaseError> for OpError {
    fn from(error: ReleaseError) -> Self {
        Self::ControlPlaneUnavailable(error.to_string())
    }
}
