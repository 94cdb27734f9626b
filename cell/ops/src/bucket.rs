//! Looks up the bucket of a call.
//!
//! A read uses its linearizable view. A write first uses the node's own view, which may be stale but saves a round to the leader. That is safe:
//! the command carries the bucket's id, which is never reused, so `apply` refuses it if the bucket is gone, and the name is then looked up in a
//! linearizable view. The same happens if the stale view has no such bucket or one of another account.

use super::{
    Caller, NodeContext, OpError,
    authorise::{Resource, Verdict, authorise, authorise_acl, authorise_action, authorise_marks, judge},
    data_keys::Place,
};
use bulkhead_cell_index::{
    access::Grants,
    command::{Command, Condition, Done, EtagMatch, Refusal},
    history::Found,
    record::{Bucket, BucketId, UploadId},
    version::{Marks, VersionName, Versioning},
    view::IndexView,
};
use bulkhead_model::RequestId;
use bulkhead_s3::Call;
use tokio::time::Instant;

/// Changes the request id of a command that is submitted again because its bucket id was stale: the same id would return the recorded refusal.
pub(super) const AGAIN: u128 = 1 << 127;

/// The bucket that `on` names, if the caller may make this call on it.
///
/// # Errors
/// `NoSuchBucket`, [`OpError::AccessDenied`].
pub fn in_view<'r>(
    view: &IndexView,
    caller: &Caller,
    call: Call,
    on: impl Into<Resource<'r>>,
) -> Result<Bucket, OpError> {
    let on = on.into();
    let bucket = view.bucket(on.bucket)?.ok_or(Refusal::NoSuchBucket)?;
    authorise(view, caller, call, &bucket, on)?;
    Ok(bucket)
}

/// A bucket to write into.
#[derive(Debug, Clone)]
pub struct Target {
    pub bucket: Bucket,
    name: String,
    key: Option<String>,
    version: Option<VersionName>,
    upload: Option<UploadId>,
    is_own_upload: bool,
    call: Call,
    /// Whether `bucket` comes from a linearizable view.
    fresh: bool,
    /// See [`adds_only`].
    pub(super) adds_only: bool,
}

/// Whether the caller may add objects, but not replace any. A bucket's ACL allows others than the owner no more than that.
fn adds_only(
    view: &IndexView,
    caller: &Caller,
    call: Call,
    bucket: &Bucket,
    on: Resource<'_>,
) -> Result<bool, OpError> {
    let action = call.permission();
    if action != "s3:PutObject" || caller.is_of(bucket.owner) {
        return Ok(false);
    }
    Ok(judge(view, &view.bucket_access(bucket.id)?, caller, action, bucket, on)? == Verdict::Acl)
}

/// Whether a new object would replace an older version below a delete marker. The conditions of writes look at current objects only.
fn replaces_hidden(view: &IndexView, bucket: &Bucket, key: Option<&str>) -> Result<bool, OpError> {
    let Some(key) = key.filter(|_| bucket.mode.versioning == Versioning::Suspended) else { return Ok(false) };
    Ok(matches!(view.version(bucket, key, Some(VersionName::Null))?, Some(Found::Old(_))))
}

/// The bucket that `on` names, for a write. Its record may be stale.
///
/// # Errors
/// `NoSuchBucket`, [`OpError::AccessDenied`].
pub async fn for_write<'r>(
    cell: &NodeContext,
    caller: &Caller,
    call: Call,
    on: impl Into<Resource<'r>>,
) -> Result<Target, OpError> {
    let on = on.into();
    let Resource { bucket: name, key, version, upload, is_own_upload } = on;
    let target = |bucket, fresh, adds_only| {
        let name = name.to_owned();
        let key = key.map(str::to_owned);
        Target { bucket, name, key, version, upload, is_own_upload, call, fresh, adds_only }
    };
    let found = {
        let view = cell.index.local();
        // The objects of DeleteObjects are checked one by one, but only once.
        let may_be_stale = |bucket: &Bucket| call != Call::DeleteObjects || caller.is_root_of(bucket.owner);
        let is_allowed = |bucket: &Bucket| {
            authorise(&view, caller, call, bucket, on).is_ok()
                && adds_only(&view, caller, call, bucket, on).is_ok_and(|adds_only| !adds_only)
        };
        view.bucket(name)?.filter(|bucket| may_be_stale(bucket) && is_allowed(bucket))
    };
    if let Some(bucket) = found {
        return Ok(target(bucket, false, false));
    }
    let view = cell.view(caller).await?;
    let bucket = in_view(&view, caller, call, on)?;
    let adds_only = adds_only(&view, caller, call, &bucket, on)?;
    if adds_only && replaces_hidden(&view, &bucket, key)? {
        return Err(OpError::AccessDenied(None));
    }
    Ok(target(bucket, true, adds_only))
}

impl Target {
    /// Submits the command that `command` builds for the bucket's id, and once more if that id was stale.
    ///
    /// # Errors
    /// The command's refusal; [`OpError::Unknown`] when it may have been executed.
    pub async fn execute(
        &self,
        cell: &NodeContext,
        caller: &Caller,
        request: RequestId,
        deadline: Instant,
        command: impl Fn(BucketId) -> Command,
    ) -> Result<Done, OpError> {
        let first = cell.execute(caller, request, command(self.bucket.id), deadline).await;
        let first = first.map_err(|error| self.explained(error));
        if self.fresh || !matches!(first, Err(OpError::Refused(Refusal::NoSuchBucket))) {
            return first;
        }
        let caller = Caller { deadline, ..caller.clone() };
        let view = cell.view(&caller).await?;
        let current = self.in_view(&view, &caller)?;
        // A new bucket of another account, or one that allows less, is not the one that was asked for.
        if current.owner != self.bucket.owner || adds_only(&view, &caller, self.call, &current, self.resource())? {
            return first;
        }
        cell.execute(&caller, RequestId(request.0 ^ AGAIN), command(current.id), deadline).await
    }

    /// The bucket, object or version that the call is made on.
    pub fn resource(&self) -> Resource<'_> {
        let Self { version, upload, is_own_upload, .. } = *self;
        Resource { bucket: &self.name, key: self.key.as_deref(), version, upload, is_own_upload }
    }

    /// The object that the call writes.
    pub(super) fn place(&self) -> Place<'_> {
        Place { owner: self.bucket.owner, bucket: &self.name, key: self.key.as_deref().unwrap_or_default() }
    }

    /// The condition under which the caller may write an object: its own, and that there is none yet if it may only add objects. `apply` decides it,
    /// so nobody's object can come between.
    pub fn condition(&self, own: &Condition) -> Condition {
        let if_none_match = if self.adds_only { Some(EtagMatch::Any) } else { own.if_none_match.clone() };
        Condition { if_none_match, if_match: own.if_match.clone() }
    }

    /// The error for a command with that condition.
    pub fn explained(&self, error: OpError) -> OpError {
        match error {
            OpError::Refused(Refusal::PreconditionFailed) if self.adds_only => OpError::AccessDenied(None),
            other => other,
        }
    }

    /// Whether the caller may give the object these tags, locks and grants.
    ///
    /// # Errors
    /// [`OpError::AccessDenied`], [`OpError::AclsOff`].
    pub async fn check_marks(&self, cell: &NodeContext, caller: &Caller, marks: &Marks) -> Result<(), OpError> {
        if *marks == Marks::default() {
            return Ok(());
        }
        // Callers to whom an ACL grants writing may also set the new object's ACL.
        let acl = if self.adds_only { Grants::new() } else { marks.acl.clone() };
        let to_allow = Marks { acl, ..marks.clone() };
        self.check(cell, caller, |view| {
            authorise_marks(view, caller, &to_allow, &self.bucket, self.resource())?;
            authorise_acl(view, &marks.acl, &self.bucket)
        })
        .await
    }

    /// Whether ACLs with these grants may be set in the bucket.
    ///
    /// # Errors
    /// [`OpError::AccessDenied`], [`OpError::AclsOff`].
    pub async fn check_acl(&self, cell: &NodeContext, caller: &Caller, grants: &Grants) -> Result<(), OpError> {
        self.check(cell, caller, |view| authorise_acl(view, grants, &self.bucket)).await
    }

    /// Whether governance retention does not count for the caller.
    ///
    /// # Errors
    /// [`OpError::AccessDenied`].
    pub async fn check_bypass(&self, cell: &NodeContext, caller: &Caller) -> Result<(), OpError> {
        let action = "s3:BypassGovernanceRetention";
        self.check(cell, caller, |view| authorise_action(view, caller, action, &self.bucket, self.resource())).await
    }

    /// The node's own view may be stale, so a denial by it is checked again.
    async fn check(
        &self,
        cell: &NodeContext,
        caller: &Caller,
        check: impl Fn(&IndexView) -> Result<(), OpError>,
    ) -> Result<(), OpError> {
        if check(&cell.index.local()).is_ok() { Ok(()) } else { check(&cell.view(caller).await?) }
    }

    /// The bucket of the same name in `view`.
    ///
    /// # Errors
    /// As [`for_write`].
    pub fn in_view(&self, view: &IndexView, caller: &Caller) -> Result<Bucket, OpError> {
        in_view(view, caller, self.call, self.resource())
    }
}
