//! Looks up and authorises the bucket that an API call refers to.
//!
//! A read looks the bucket up in a linearizable view. A write first uses the node's local view, which may be stale but
//! saves a round trip to the leader. That is safe because the command carries the bucket's id, which is never reused.
//! If the bucket was deleted, the state machine rejects the command, and the name is looked up again in a linearizable
//! view. A linearizable view is also used if the local view has no such bucket or denies access to it.

use super::{
    Caller, NodeContext, OpError,
    authorise::{AccessVerdict, Resource, authorise, authorise_acl, authorise_action, authorise_attributes, evaluate},
    configuration_cost,
    data_keys::ObjectLocation,
};
use bulkhead_cell_index::{
    access::Grants,
    command::{Command, CommandResponse, EtagMatch, Rejection, WriteCondition},
    record::{Bucket, BucketId, UploadId},
    version::{ClientVersionId, VersionAttributes, Versioning},
    version_lookup::StoredVersion,
    view::IndexView,
};
use bulkhead_model::RequestId;
use bulkhead_s3::Call;
use tokio::time::Instant;

/// This bit is flipped in the request id when a command is submitted again because its bucket id was stale. If the
/// request id stayed the same, the index would return the recorded rejection of the first attempt.
pub(super) const RESUBMITTED_REQUEST_ID_BIT: u128 = 1 << 127;

/// Returns the bucket of `resource`, if the caller may make this call on it.
///
/// # Errors
/// Fails with `NoSuchBucket` or [`OpError::AccessDenied`].
pub fn find_and_authorise<'r>(
    view: &IndexView,
    caller: &Caller,
    call: Call,
    resource: impl Into<Resource<'r>>,
) -> Result<Bucket, OpError> {
    let resource = resource.into();
    let bucket = view.bucket(resource.bucket)?.ok_or(Rejection::NoSuchBucket)?;
    authorise(view, caller, call, &bucket, resource)?;
    Ok(bucket)
}

/// A bucket in which the caller is authorised to make a write call, together with the call and the resource that it
/// changes.
#[derive(Debug, Clone)]
pub struct WriteTarget {
    pub bucket: Bucket,
    name: String,
    key: Option<String>,
    version: Option<ClientVersionId>,
    upload_id: Option<UploadId>,
    is_own_upload: bool,
    call: Call,
    /// Whether `bucket` comes from a linearizable view.
    is_from_linearizable_view: bool,
    /// Whether the caller may create objects but not replace them. See [`may_only_create`].
    pub(super) may_only_create: bool,
}

/// Returns whether the caller may create objects, but not replace any. This is the case for another account whose write
/// access comes only from the bucket's ACL.
fn may_only_create(
    view: &IndexView,
    caller: &Caller,
    call: Call,
    bucket: &Bucket,
    resource: Resource<'_>,
) -> Result<bool, OpError> {
    let action = call.permission();
    if action != "s3:PutObject" || caller.belongs_to(bucket.owner) {
        return Ok(false);
    }
    Ok(evaluate(view, &view.bucket_access(bucket.id)?, caller, action, bucket, resource)?
        == AccessVerdict::AllowedByAcl)
}

/// Returns whether a new object would replace a noncurrent null version, such as one below a delete marker. This needs
/// a separate check, because write conditions only examine the current object.
fn replaces_noncurrent_null_version(view: &IndexView, bucket: &Bucket, key: Option<&str>) -> Result<bool, OpError> {
    let Some(key) = key.filter(|_| bucket.mode.versioning == Versioning::Suspended) else { return Ok(false) };
    Ok(matches!(view.version(bucket, key, Some(ClientVersionId::Null))?, Some(StoredVersion::Noncurrent(_))))
}

/// Authorises a write to `resource`, and returns its bucket. The bucket's record may be stale.
///
/// # Errors
/// Fails with `NoSuchBucket` or [`OpError::AccessDenied`].
pub async fn authorise_write<'r>(
    node: &NodeContext,
    caller: &Caller,
    call: Call,
    resource: impl Into<Resource<'r>>,
) -> Result<WriteTarget, OpError> {
    let resource = resource.into();
    let Resource { bucket: name, key, version, upload_id, is_own_upload } = resource;
    let build_target = |bucket, is_from_linearizable_view, may_only_create| {
        let name = name.to_owned();
        let key = key.map(str::to_owned);
        WriteTarget {
            bucket,
            name,
            key,
            version,
            upload_id,
            is_own_upload,
            call,
            is_from_linearizable_view,
            may_only_create,
        }
    };

    let locally_authorised_bucket = {
        let view = node.index.local_view();
        // DeleteObjects authorises each object separately, and that is not repeated if the bucket turns out to be
        // stale. For that call, only the root user may therefore use the local view.
        let accepts_stale_view = |bucket: &Bucket| call != Call::DeleteObjects || caller.is_root_of(bucket.owner);
        let is_allowed = |bucket: &Bucket| {
            authorise(&view, caller, call, bucket, resource).is_ok()
                && may_only_create(&view, caller, call, bucket, resource).is_ok_and(|may_only_create| !may_only_create)
        };
        view.bucket(name)?.filter(|bucket| accepts_stale_view(bucket) && is_allowed(bucket))
    };

    if let Some(bucket) = locally_authorised_bucket {
        return Ok(build_target(bucket, false, false));
    }

    let view = node.linearizable_view(caller).await?;
    let bucket = find_and_authorise(&view, caller, call, resource)?;
    let may_only_create = may_only_create(&view, caller, call, &bucket, resource)?;
    if may_only_create && replaces_noncurrent_null_version(&view, &bucket, key)? {
        return Err(OpError::AccessDenied(None));
    }
    Ok(build_target(bucket, true, may_only_create))
}

impl WriteTarget {
    /// Submits the command that `build_command` builds for the bucket's id, and submits it once more if that id was
    /// stale.
    ///
    /// # Errors
    /// Returns the command's rejection, or [`OpError::OutcomeUnknown`] if it may have been executed.
    pub async fn execute(
        &self,
        node: &NodeContext,
        caller: &Caller,
        request_id: RequestId,
        deadline: Instant,
        build_command: impl Fn(BucketId) -> Command,
    ) -> Result<CommandResponse, OpError> {
        let command = build_command(self.bucket.id);
        configuration_cost::charge_bucket_command(node, caller, &self.bucket, &command)?;

        let first_result = node.execute(caller, request_id, command, deadline).await;
        let first_result = first_result.map_err(|error| self.translate_condition_error(error));
        if self.is_from_linearizable_view || !matches!(first_result, Err(OpError::Rejected(Rejection::NoSuchBucket))) {
            return first_result;
        }

        let caller = Caller { deadline, ..caller.clone() };
        let view = node.linearizable_view(&caller).await?;
        let reloaded_bucket = self.find_bucket_and_authorise(&view, &caller)?;

        // The bucket was recreated. Do not write to it if it now belongs to another account, or if the caller may now
        // only create objects in it.
        if reloaded_bucket.owner != self.bucket.owner
            || may_only_create(&view, &caller, self.call, &reloaded_bucket, self.resource())?
        {
            return first_result;
        }
        node.execute(
            &caller,
            RequestId(request_id.0 ^ RESUBMITTED_REQUEST_ID_BIT),
            build_command(reloaded_bucket.id),
            deadline,
        )
        .await
    }

    /// The bucket, object or version that the call is made on.
    pub fn resource(&self) -> Resource<'_> {
        let Self { version, upload_id, is_own_upload, .. } = *self;
        Resource { bucket: &self.name, key: self.key.as_deref(), version, upload_id, is_own_upload }
    }

    /// Returns the location of the object that the call writes.
    pub(super) fn location(&self) -> ObjectLocation<'_> {
        ObjectLocation { owner: self.bucket.owner, bucket: &self.name, key: self.key.as_deref().unwrap_or_default() }
    }

    /// Returns the condition under which the caller may write an object: the `requested` condition, plus the
    /// requirement that the object does not exist if the caller may only create objects. The state machine evaluates it
    /// together with the write, so no concurrent write can intervene.
    pub fn effective_condition(&self, requested: &WriteCondition) -> WriteCondition {
        let if_none_match = if self.may_only_create { Some(EtagMatch::Any) } else { requested.if_none_match.clone() };
        WriteCondition { if_none_match, if_match: requested.if_match.clone() }
    }

    /// Translates the error of a command that used [`Self::effective_condition`]. If the caller may only create
    /// objects, a failed precondition becomes `AccessDenied`.
    pub fn translate_condition_error(&self, error: OpError) -> OpError {
        match error {
            OpError::Rejected(Rejection::PreconditionFailed) if self.may_only_create => OpError::AccessDenied(None),
            other => other,
        }
    }

    /// Checks that the caller may give the object these tags, locks and grants.
    ///
    /// # Errors
    /// Fails with [`OpError::AccessDenied`] or [`OpError::AclsDisabled`].
    pub async fn authorise_version_attributes(
        &self,
        node: &NodeContext,
        caller: &Caller,
        attributes: &VersionAttributes,
    ) -> Result<(), OpError> {
        if *attributes == VersionAttributes::default() {
            return Ok(());
        }

        // A caller that may write because of the bucket's ACL may also set the new object's ACL, without the
        // PutObjectAcl permission.
        let acl = if self.may_only_create { Grants::new() } else { attributes.acl.clone() };
        let attributes_to_authorise = VersionAttributes { acl, ..attributes.clone() };
        self.check_with_linearizable_fallback(node, caller, |view| {
            authorise_attributes(view, caller, &attributes_to_authorise, &self.bucket, self.resource())?;
            authorise_acl(view, &attributes.acl, &self.bucket)
        })
        .await
    }

    /// Checks that an ACL with these grants may be set in the bucket.
    ///
    /// # Errors
    /// Fails with [`OpError::AccessDenied`] or [`OpError::AclsDisabled`].
    pub async fn check_acl(&self, node: &NodeContext, caller: &Caller, grants: &Grants) -> Result<(), OpError> {
        self.check_with_linearizable_fallback(node, caller, |view| authorise_acl(view, grants, &self.bucket)).await
    }

    /// Checks that the caller may bypass governance retention.
    ///
    /// # Errors
    /// Returns [`OpError::AccessDenied`] if the caller lacks that permission.
    pub async fn check_governance_bypass(&self, node: &NodeContext, caller: &Caller) -> Result<(), OpError> {
        let action = "s3:BypassGovernanceRetention";
        self.check_with_linearizable_fallback(node, caller, |view| {
            authorise_action(view, caller, action, &self.bucket, self.resource())
        })
        .await
    }

    /// Runs `check` on the node's local view. That view may be stale, so a denial is checked again in a linearizable
    /// view.
    async fn check_with_linearizable_fallback(
        &self,
        node: &NodeContext,
        caller: &Caller,
        check: impl Fn(&IndexView) -> Result<(), OpError>,
    ) -> Result<(), OpError> {
        if check(&node.index.local_view()).is_ok() { Ok(()) } else { check(&node.linearizable_view(caller).await?) }
    }

    /// Looks up this target's bucket by name in `view`, and authorises the call again.
    ///
    /// # Errors
    /// Fails in the same cases as [`authorise_write`].
    pub fn find_bucket_and_authorise(&self, view: &IndexView, caller: &Caller) -> Result<Bucket, OpError> {
        find_and_authorise(view, caller, self.call, self.resource())
    }
}
