//! Decides whether a caller may make a call on a bucket or an object. Nothing else decides that.
//!
//! The root user of the bucket's owner may do everything that the bucket's policy does not deny. Everybody else needs a policy that allows the
//! call: users one of their own, others one of the bucket or its ACL.

use super::{
    Caller, OpError, acls,
    denial::{self, Denial},
    version_id,
};
use bulkhead_cell_index::{
    access::{BucketAccess, Grants, Ownership},
    command::Refusal,
    encryption::{Encryption, KeyKind, Stated},
    history::Found,
    record::{Bucket, UploadId},
    restrictions::{ItemKind, is_paused_in},
    version::{Marks, Tags, VersionName},
    view::IndexView,
};
use bulkhead_model::AccountId;
use bulkhead_policy::{Decision, Key, Place, Policies, Policy, Reason, TagOf, ValueList, Values, decide, may_assume};
use bulkhead_replica::Reader;
use bulkhead_s3::Call;
use std::{borrow::Cow, sync::Arc};

/// What a call is made on.
#[derive(Debug, Clone, Copy)]
pub struct Resource<'r> {
    pub bucket: &'r str,
    /// `None` for a call on the bucket.
    pub key: Option<&'r str>,
    /// The version that the request names.
    pub version: Option<VersionName>,
    /// The multipart upload that the call adds a part to, or completes.
    pub upload: Option<UploadId>,
    /// The call is on a multipart upload that the caller has begun.
    pub is_own_upload: bool,
}

impl<'r> From<&'r String> for Resource<'r> {
    fn from(bucket: &'r String) -> Self {
        Self { bucket, key: None, version: None, upload: None, is_own_upload: false }
    }
}

impl<'r> From<(&'r String, &'r String)> for Resource<'r> {
    fn from((bucket, key): (&'r String, &'r String)) -> Self {
        Self { bucket, key: Some(key), version: None, upload: None, is_own_upload: false }
    }
}

impl<'r> From<(&'r String, &'r String, Option<VersionName>)> for Resource<'r> {
    fn from((bucket, key, version): (&'r String, &'r String, Option<VersionName>)) -> Self {
        Self { bucket, key: Some(key), version, upload: None, is_own_upload: false }
    }
}

impl Resource<'_> {
    fn arn(&self) -> String {
        match self.key {
            Some(key) => format!("arn:aws:s3:::{}/{key}", self.bucket),
            None => format!("arn:aws:s3:::{}", self.bucket),
        }
    }
}

/// The decision about a request, with its reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Allowed: the caller is the root user of the bucket's owner or delivers its logs, and no policy counts for this request.
    Root,
    /// Refused: only the bucket's owner and its users may read and change the bucket's policy.
    OwnersPolicy,
    /// Refused: the bucket is closed to other accounts and to requests without a signature. See [`is_open`].
    Closed,
    /// Allowed by an ACL.
    Acl,
    Policies(Decision),
}

impl Verdict {
    pub fn is_allowed(&self) -> bool {
        match self {
            Self::Root | Self::Acl => true,
            Self::OwnersPolicy | Self::Closed => false,
            Self::Policies(decision) => decision.allowed,
        }
    }
}

/// Whether `caller` may make `call` on `on`, which is `bucket` or in it.
///
/// # Errors
/// [`OpError::AccessDenied`].
pub fn authorise(
    view: &IndexView,
    caller: &Caller,
    call: Call,
    bucket: &Bucket,
    on: Resource<'_>,
) -> Result<(), OpError> {
    // DeleteObjects has one decision for each object.
    if call == Call::DeleteObjects && on.key.is_none() {
        refuse_if_closed(view, caller, bucket)?;
        return if is_open(&view.bucket_access(bucket.id)?, caller, bucket, on.bucket) {
            Ok(())
        } else {
            Err(denied(None))
        };
    }
    // A read of the past is a read of a version, although the request names none.
    if on.key.is_some() && view.past(bucket.id).is_some() {
        refuse_if_denied(view, caller, call.permission_for_version(), bucket, on)?;
    }
    let action = if on.version.is_some() { call.permission_for_version() } else { call.permission() };
    authorise_action(view, caller, action, bucket, on)
}

/// The same for an action that is no call of its own.
///
/// # Errors
/// [`OpError::AccessDenied`].
pub fn authorise_action(
    view: &IndexView,
    caller: &Caller,
    action: &'static str,
    bucket: &Bucket,
    on: Resource<'_>,
) -> Result<(), OpError> {
    refuse_if_closed(view, caller, bucket)?;
    match judge(view, &view.bucket_access(bucket.id)?, caller, action, bucket, on)? {
        Verdict::Root | Verdict::Acl => Ok(()),
        // The caller who began an upload needs no permission for it. Only a denial counts.
        Verdict::Policies(decision) if on.is_own_upload && !decision.is_explicit_deny() => Ok(()),
        Verdict::Policies(decision) => permit_in_bucket(view, &decision, caller, action, bucket, on),
        verdict @ (Verdict::OwnersPolicy | Verdict::Closed) => {
            let identity = &caller.requester.identity;
            tracing::debug!(caller = ?identity, owner = %bucket.owner, action, ?verdict, "denied");
            Err(denied(None))
        }
    }
}

/// Checks an action that another permission includes, so that only an explicit Deny counts.
pub(super) fn refuse_if_denied(
    view: &IndexView,
    caller: &Caller,
    action: &str,
    bucket: &Bucket,
    on: Resource<'_>,
) -> Result<(), OpError> {
    match judge(view, &view.bucket_access(bucket.id)?, caller, action, bucket, on)? {
        Verdict::Policies(decision) if decision.is_explicit_deny() => {
            permit_in_bucket(view, &decision, caller, action, bucket, on)
        }
        Verdict::Root | Verdict::Acl | Verdict::Policies(_) => Ok(()),
        Verdict::OwnersPolicy | Verdict::Closed => Err(denied(None)),
    }
}

/// A suspended account is closed to others too. Its own users are refused with their signature.
///
/// So is a copy. The view has checked the epoch of the account that the request was sent to, but the bucket may be another one's.
fn refuse_if_closed(view: &IndexView, caller: &Caller, bucket: &Bucket) -> Result<(), OpError> {
    let checked = caller.routed.map_or(caller.account, |(account, _)| account);
    if bucket.owner != checked && view.is_withheld(bucket.owner)? {
        return Err(OpError::Overloaded(bulkhead_model::refusal::Reason::AccountMoves));
    }
    if !caller.is_of(bucket.owner) && view.account_settings(bucket.owner)?.suspended {
        return Err(denied(None));
    }
    Ok(())
}

/// Decides about a request on a bucket with these access settings, and says what decided.
///
/// # Errors
/// When the index or a policy cannot be read.
pub fn judge<R: Reader>(
    view: &IndexView<R>,
    access: &BucketAccess,
    caller: &Caller,
    action: &str,
    bucket: &Bucket,
    on: Resource<'_>,
) -> Result<Verdict, OpError> {
    // The root user can always replace a policy that locks everybody out.
    let is_about_policy = ["s3:GetBucketPolicy", "s3:PutBucketPolicy", "s3:DeleteBucketPolicy"].contains(&action);
    if caller.is_root_of(bucket.owner) && (access.policy.is_none() || is_about_policy) {
        return Ok(Verdict::Root);
    }
    // Nobody can give the bucket's policy away.
    if is_about_policy && !caller.is_of(bucket.owner) {
        return Ok(Verdict::OwnersPolicy);
    }
    if !is_open(access, caller, bucket, on.bucket) {
        return Ok(Verdict::Closed);
    }
    let policy = access.policy.as_deref().map(|text| caller.requester.policies.of_bucket(text, on.bucket));
    let policy = policy.transpose()?;
    let own: Vec<&Policy> = caller.requester.own.identity.iter().map(Arc::as_ref).collect();
    let policies = caller.requester.own.with(&own, policy.as_deref());
    let all = own.iter().copied().chain(policies.session).chain(policies.resource);
    let needs_tags = all.into_iter().any(Policy::needs_object_tags);
    let tags = if needs_tags { object_tags(view, bucket, on)? } else { None };
    let version = version_of(view, bucket, on)?;
    let upload = encryption_of_upload(view, bucket, on)?;
    let caller = &*with_bucket_tags(view, caller, bucket, policies.resource)?;
    let arn = on.arn();
    let facts = Facts { owner: bucket.owner, tags: tags.as_deref(), version, upload: upload.as_ref() };
    let decision = decide_for(caller, action, &arn, bucket.owner, facts, policies);
    // PutBucketLogging has checked the permission to write here, so only a denial stops the delivery.
    if decision.reason == Reason::NotAllowedByResource
        && matches!(caller.requester.identity, bulkhead_policy::Caller::Service(_))
    {
        return Ok(Verdict::Root);
    }
    if decision.reason != Reason::NotAllowedByResource || !acls::allow(view, access, caller, action, bucket, on)? {
        return Ok(Verdict::Policies(decision));
    }
    let bulkhead_policy::Caller::Known(identity) = &caller.requester.identity else { return Ok(Verdict::Acl) };
    // Users of another account need a policy of their own too, as for what belongs to their account.
    let own = decide_for(caller, action, &arn, identity.account(), facts, caller.requester.own.with(&own, None));
    Ok(if own.allowed { Verdict::Acl } else { Verdict::Policies(own) })
}

/// Whether `caller` may do something in its own account that concerns no bucket of it.
///
/// # Errors
/// [`OpError::AccessDenied`].
pub fn authorise_in_account(caller: &Caller, action: &str, arn: &str) -> Result<(), OpError> {
    match judge_in_account(caller, action, arn) {
        Verdict::Policies(decision) => permit(&decision, caller, action, caller.account, || arn.to_owned()),
        Verdict::Root | Verdict::Acl => Ok(()),
        Verdict::OwnersPolicy | Verdict::Closed => Err(denied(None)),
    }
}

/// The same decision, with what decided.
pub fn judge_in_account(caller: &Caller, action: &str, arn: &str) -> Verdict {
    if caller.is_root_of(caller.account) {
        return Verdict::Root;
    }
    let own: Vec<&Policy> = caller.requester.own.identity.iter().map(Arc::as_ref).collect();
    let facts = Facts { owner: caller.account, tags: Some(&[]), version: None, upload: None };
    Verdict::Policies(decide_for(caller, action, arn, caller.account, facts, caller.requester.own.with(&own, None)))
}

/// Whether `caller` may assume the role of this ARN in its own account by `action`. `trust` is the role's policy that says who may; `None` if there is no such
/// role.
///
/// # Errors
/// [`OpError::AccessDenied`].
pub fn authorise_role(caller: &Caller, action: &str, arn: &str, trust: Option<&str>) -> Result<(), OpError> {
    let wrong = |error: bulkhead_policy::InvalidPolicy| OpError::Internal(format!("the policy of {arn}: {error}"));
    let trust = trust.map(Policy::of_trust).transpose().map_err(wrong)?;
    let own: Vec<&Policy> = caller.requester.own.identity.iter().map(Arc::as_ref).collect();
    let identity = &caller.requester.identity;
    let owner = caller.account;
    let values = RequestValues { caller, facts: Facts { owner, tags: Some(&[]), version: None, upload: None } };
    let request = bulkhead_policy::Request { caller: identity, action, resource: arn, owner, values: &values };
    if may_assume(&request, caller.requester.own.with(&own, trust.as_ref())) {
        return Ok(());
    }
    let bulkhead_policy::Caller::Known(identity) = identity else {
        return Err(denied(Some(format!("Not authorized to perform {action}").into())));
    };
    let who = identity.arn();
    let message = format!("User: {who} is not authorized to perform: {action} on resource: {arn}");
    let own = decide(&request, caller.requester.own.with(&own, None));
    let explanation = if own.is_explicit_deny() || own.reason == Reason::NotAllowedBySession {
        denial::explain(caller, action, arn, owner, &own.reason)
    } else {
        denial::explain_trust(caller, action)
    };
    Err(denied(Some(Denial { message, explanation })))
}

/// What is known of a resource.
#[derive(Clone, Copy)]
struct Facts<'f> {
    owner: AccountId,
    /// `None` if the object's tags are unknown.
    tags: Option<&'f [(String, String)]>,
    version: Option<VersionName>,
    /// The encryption of the upload that the call continues.
    upload: Option<&'f Encryption>,
}

impl Facts<'_> {
    /// The value of the header that `key` asks for, in the request that began the upload. Its later calls do not repeat the header.
    fn stated(&self, key: &Key) -> Option<&str> {
        let Encryption { kind, stated, .. } = self.upload?;
        match (key, stated, kind) {
            (Key::Encryption, Stated::Algorithm, KeyKind::Account) => Some("AES256"),
            (Key::Encryption, Stated::Algorithm | Stated::Key(_), KeyKind::Named(_)) => Some("aws:kms"),
            (Key::KmsKeyId, Stated::Key(name), _) => Some(name),
            _ => None,
        }
    }
}

/// Decides by policies as for a resource of `owner`.
fn decide_for(
    caller: &Caller,
    action: &str,
    arn: &str,
    owner: AccountId,
    facts: Facts<'_>,
    policies: Policies<'_>,
) -> Decision {
    let identity = &caller.requester.identity;
    let values = RequestValues { caller, facts };
    let request = bulkhead_policy::Request { caller: identity, action, resource: arn, owner, values: &values };
    decide(&request, policies)
}

/// The answer to a request by what policies have decided.
fn permit(
    decision: &Decision,
    caller: &Caller,
    action: &str,
    owner: AccountId,
    arn: impl FnOnce() -> String,
) -> Result<(), OpError> {
    if decision.allowed {
        return Ok(());
    }
    let identity = &caller.requester.identity;
    tracing::debug!(caller = ?identity, %owner, action, reason = ?decision.reason, "denied");
    // Others than the account's own users do not learn what its policies say.
    let bulkhead_policy::Caller::Known(identity) = identity else { return Err(denied(None)) };
    let why = match decision.reason {
        _ if identity.account() != owner => return Err(denied(None)),
        Reason::Statement(Place { policy: None, .. }) => "with an explicit deny in a resource-based policy".to_owned(),
        Reason::Statement(_) => "with an explicit deny in an identity-based policy".to_owned(),
        Reason::DeniedBySession => "with an explicit deny in a session policy".to_owned(),
        Reason::NotAllowedBySession => format!("because no session policy allows the {action} action"),
        Reason::Owner | Reason::NotAllowedByIdentity | Reason::NotAllowedByResource => {
            format!("because no identity-based policy allows the {action} action")
        }
    };
    let who = identity.arn();
    let arn = arn();
    let message = format!("User: {who} is not authorized to perform: {action} on resource: \"{arn}\" {why}");
    let explanation = denial::explain(caller, action, &arn, owner, &decision.reason);
    Err(denied(Some(Denial { message, explanation })))
}

/// Like [`permit`]. If the policies test the stored object, only callers who may list the bucket get the exact reason.
fn permit_in_bucket(
    view: &IndexView,
    decision: &Decision,
    caller: &Caller,
    action: &str,
    bucket: &Bucket,
    on: Resource<'_>,
) -> Result<(), OpError> {
    let outcome = permit(decision, caller, action, bucket.owner, || on.arn());
    let has_details = matches!(outcome, Err(OpError::AccessDenied(Some(_))));
    if !has_details || on.key.is_none() || !policies_test_object(view, caller, bucket, on)? {
        return outcome;
    }
    let list = Call::ListObjectsV2.permission();
    let whole = Resource { key: None, version: None, ..on };
    if judge(view, &view.bucket_access(bucket.id)?, caller, list, bucket, whole)?.is_allowed() {
        return outcome;
    }
    Err(denial::of_hidden_object())
}

/// Whether a decision can depend on the stored object or upload, so that its reason could reveal that one exists.
fn policies_test_object(view: &IndexView, caller: &Caller, bucket: &Bucket, on: Resource<'_>) -> Result<bool, OpError> {
    let access = view.bucket_access(bucket.id)?;
    let requester = &caller.requester;
    let policy = access.policy.as_deref().map(|text| requester.policies.of_bucket(text, on.bucket)).transpose()?;
    let refer_to = |is_wanted: fn(&Key) -> bool| requester.own.refer_to(policy.as_deref(), is_wanted);
    Ok(refer_to(|key| matches!(key, Key::ExistingObjectTag(_)))
        || (on.upload.is_some() && refer_to(|key| matches!(key, Key::Encryption | Key::KmsKeyId))))
}

/// Whether a caller may be allowed anything in a bucket, by its policy or by ACLs. A bucket whose policy allows something to everyone is closed to
/// other accounts while its block of public access says so.
pub fn is_open(access: &BucketAccess, caller: &Caller, bucket: &Bucket, name: &str) -> bool {
    if let bulkhead_policy::Caller::Service(account) = caller.requester.identity {
        return account == bucket.owner;
    }
    if caller.is_of(bucket.owner) {
        return true;
    }
    let Some(text) = &access.policy else { return access.ownership != Ownership::Enforced };
    let is_restricted = access.block.is_some_and(|block| block.policies);
    !is_restricted || caller.requester.policies.of_bucket(text, name).is_ok_and(|policy| !policy.is_public())
}

/// Whether `caller` may put objects with these tags, locks and grants.
///
/// # Errors
/// [`OpError::AccessDenied`], [`OpError::AclsOff`].
pub fn authorise_marks(
    view: &IndexView,
    caller: &Caller,
    marks: &Marks,
    bucket: &Bucket,
    on: Resource<'_>,
) -> Result<(), OpError> {
    for (is_asked, call) in [
        (!marks.tags.is_empty(), Call::PutObjectTagging),
        (marks.retention.is_some(), Call::PutObjectRetention),
        (marks.legal_hold, Call::PutObjectLegalHold),
        (!marks.acl.is_empty(), Call::PutObjectAcl),
    ] {
        if is_asked {
            authorise(view, caller, call, bucket, on)?;
        }
    }
    authorise_acl(view, &marks.acl, bucket)
}

/// Whether ACLs with these grants may be set in a bucket.
///
/// # Errors
/// [`OpError::AclsOff`], [`OpError::AccessDenied`].
pub fn authorise_acl(view: &IndexView, grants: &Grants, bucket: &Bucket) -> Result<(), OpError> {
    if grants.is_empty() { Ok(()) } else { acls::check(&view.bucket_access(bucket.id)?, grants) }
}

/// Hides from callers who may not list a bucket that it lacks an object.
pub fn hide_absence(view: &IndexView, caller: &Caller, bucket: &Bucket, name: &String, error: OpError) -> OpError {
    let tells =
        matches!(error, OpError::Refused(Refusal::NoSuchKey | Refusal::NoSuchVersion | Refusal::IsMarker { .. }));
    if !tells {
        return error;
    }
    match authorise(view, caller, Call::ListObjectsV2, bucket, name.into()) {
        Ok(()) => error,
        Err(refusal @ OpError::AccessDenied(Some(_))) => {
            match policies_test_object(view, caller, bucket, name.into()) {
                Ok(true) => denial::of_hidden_object(),
                Ok(false) => denial::hide_object(refusal),
                Err(failure) => failure,
            }
        }
        Err(other) => other,
    }
}

fn denied(why: Option<Denial>) -> OpError {
    OpError::AccessDenied(why)
}

/// The latest tags of the object, even in a view of the past. `None` if they are unknown.
fn object_tags<R: Reader>(view: &IndexView<R>, bucket: &Bucket, on: Resource<'_>) -> Result<Option<Tags>, OpError> {
    let Some(key) = on.key else { return Ok(Some(Tags::new())) };
    Ok(match (view.version(bucket, key, on.version)?.and_then(Found::object), view.past(bucket.id)) {
        (Some(_), _) if is_paused_in(view.reader(), bucket.id, ItemKind::ObjectTags)? => None,
        (Some(then), Some(past)) => past.latest_tags(view.reader(), bucket, key, &then)?,
        (Some(object), None) => Some(object.marks.tags),
        (None, _) => Some(Tags::new()),
    })
}

/// The version that a request selects, by its id or by a moment.
fn version_of<R: Reader>(
    view: &IndexView<R>,
    bucket: &Bucket,
    on: Resource<'_>,
) -> Result<Option<VersionName>, OpError> {
    let Some(key) = on.key.filter(|_| view.past(bucket.id).is_some()) else { return Ok(on.version) };
    Ok(view.object(bucket.id, key)?.map(|then| then.version().name()))
}

/// The caller, with the tags of the bucket if a policy refers to them.
fn with_bucket_tags<'c, R: Reader>(
    view: &IndexView<R>,
    caller: &'c Caller,
    bucket: &Bucket,
    policy: Option<&Policy>,
) -> Result<Cow<'c, Caller>, OpError> {
    if !caller.requester.own.refer_to(policy, |key| matches!(key, Key::Tag(TagOf::Resource | TagOf::Bucket, _))) {
        return Ok(Cow::Borrowed(caller));
    }
    Ok(Cow::Owned(caller.with_values(ValueList::default().with_tags(TagOf::Bucket, &view.bucket_tags(bucket.id)?))))
}

/// The encryption of the upload that a call continues. A repeated CompleteMultipartUpload finds it in the object.
fn encryption_of_upload<R: Reader>(
    view: &IndexView<R>,
    bucket: &Bucket,
    on: Resource<'_>,
) -> Result<Option<Encryption>, OpError> {
    let (Some(key), Some(upload)) = (on.key, on.upload) else { return Ok(None) };
    Ok(match view.upload(bucket.id, key, upload)? {
        Some(upload) => upload.encryption,
        None => view.object(bucket.id, key)?.and_then(|object| object.encryption),
    })
}

/// What conditions may ask about: the request, who makes it, and the object.
struct RequestValues<'v> {
    caller: &'v Caller,
    facts: Facts<'v>,
}

impl Values for RequestValues<'_> {
    fn is_unknown(&self, key: &Key) -> bool {
        (self.facts.tags.is_none() && matches!(key, Key::ExistingObjectTag(_))) || self.caller.requester.is_unknown(key)
    }

    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        if let Some(stated) = self.facts.stated(key) {
            return vec![stated.into()];
        }
        match key {
            Key::ExistingObjectTag(tag) => {
                let found = self.facts.tags.unwrap_or_default().iter().find(|(known, _)| known == tag);
                found.map(|(_, value)| value.as_str().into()).into_iter().collect()
            }
            Key::ResourceAccount | Key::GlobalResourceAccount => vec![self.facts.owner.to_string().into()],
            // DeleteObjects and copies name versions elsewhere than in the query.
            Key::VersionId => self.facts.version.map(|version| version_id::show(version).into()).into_iter().collect(),
            other => self.caller.requester.get(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{caller::Requester, policies::ParsedPolicies};
    use bulkhead_cell_index::{access::PublicAccessBlock, record::BucketId, version::BucketMode};
    use bulkhead_model::{ClaimId, RequestId, Timestamp};
    use bulkhead_policy::{Identity, NoValues};

    fn account(n: u64) -> AccountId {
        AccountId::new(AccountId::FIRST + n).expect("in range")
    }

    fn caller(identity: bulkhead_policy::Caller) -> Caller {
        let requester = Requester {
            identity,
            own: Default::default(),
            values: Box::new(NoValues),
            policies: ParsedPolicies::default(),
        };
        let deadline = bulkhead_service::env::Clock::system().now();
        let account = account(0);
        let request = RequestId(1);
        Caller { account, requester: Arc::new(requester), request, routed: None, deadline, admitted: None, call: None }
    }

    fn root(n: u64) -> bulkhead_policy::Caller {
        bulkhead_policy::Caller::Known(Identity::Root(account(n)))
    }

    #[test]
    fn a_public_policy_opens_a_bucket_only_when_its_block_is_lifted() {
        let bucket = Bucket {
            id: BucketId(1),
            owner: account(0),
            created: Timestamp(1),
            claim: ClaimId(1),
            location: None,
            mode: BucketMode::default(),
            encryption: Default::default(),
        };
        let policy = |principal: &str| {
            Some(format!(
                r#"{{"Statement":{{"Effect":"Allow","Principal":{principal},"Action":"s3:GetObject","Resource":"arn:aws:s3:::b/*"}}}}"#
            ))
        };
        let lifted = Some(PublicAccessBlock { policies: false, ..PublicAccessBlock::ALL });
        let public = policy("\"*\"");
        let named = policy(r#"{"AWS":"100000000001"}"#);
        let blocked = Some(PublicAccessBlock::ALL);
        for (policy, block, strangers) in [
            (None, None, false),
            (public.clone(), blocked, false),
            (public.clone(), lifted, true),
            (public, None, true),
            (named, blocked, true),
        ] {
            let access = BucketAccess { policy, block, ..BucketAccess::default() };
            assert!(is_open(&access, &caller(root(0)), &bucket, "b"), "the owner: {access:?}");
            for stranger in [root(1), bulkhead_policy::Caller::Anonymous] {
                assert_eq!(is_open(&access, &caller(stranger), &bucket, "b"), strangers, "{access:?}");
            }
        }
    }
}
