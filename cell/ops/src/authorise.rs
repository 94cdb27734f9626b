//! Decides whether a caller may make a call on a bucket or an object. No other module makes that decision.
//!
//! The root user of the account that owns the bucket may do everything that the bucket's policy does not deny. All
//! other callers must be allowed explicitly: the account's users by an identity policy, and anyone else by the bucket's
//! policy or an ACL.

mod condition_values;

use super::{
    Caller, OpError, acls,
    denial::{self, Denial},
};
use bulkhead_cell_index::{
    access::{BucketAccess, Grants, ObjectOwnership},
    bucket_import,
    command::Rejection,
    record::{Bucket, UploadId},
    version::{ClientVersionId, VersionAttributes},
    view::IndexView,
};
use bulkhead_model::{AccountId, names::KEY_BYTES_MAX};
use bulkhead_policy::{Decision, DecisionReason, Key, Policies, Policy, StatementRef, decide, may_assume_role};
use bulkhead_raft_store::StateReader;
use bulkhead_s3::Call;
use condition_values::{
    RequestValues, ResourceAttributes, encryption_of_upload, object_tags, selected_version, with_bucket_tags,
};
use std::sync::Arc;

const _: () = assert!(
    "arn:aws:s3:::/".len() + 63 + KEY_BYTES_MAX <= bulkhead_policy::limits::RESOURCE_BYTES_MAX
        && bulkhead_service::limits::REQUEST_HEAD_BYTES_MAX <= bulkhead_policy::limits::REQUEST_VALUE_BYTES_MAX
);

/// The bucket or object on which a call is made.
#[derive(Debug, Clone, Copy)]
pub struct Resource<'r> {
    pub bucket: &'r str,
    /// `None` for a call on the bucket.
    pub key: Option<&'r str>,
    /// The version that the request specifies.
    pub version: Option<ClientVersionId>,
    /// The multipart upload that the call adds a part to, or completes.
    pub upload_id: Option<UploadId>,
    /// Whether the call is on a multipart upload that the caller initiated.
    pub is_own_upload: bool,
}

impl<'r> From<&'r String> for Resource<'r> {
    fn from(bucket: &'r String) -> Self {
        Self { bucket, key: None, version: None, upload_id: None, is_own_upload: false }
    }
}

impl<'r> From<(&'r String, &'r String)> for Resource<'r> {
    fn from((bucket, key): (&'r String, &'r String)) -> Self {
        Self { bucket, key: Some(key), version: None, upload_id: None, is_own_upload: false }
    }
}

impl<'r> From<(&'r String, &'r String, Option<ClientVersionId>)> for Resource<'r> {
    fn from((bucket, key, version): (&'r String, &'r String, Option<ClientVersionId>)) -> Self {
        Self { bucket, key: Some(key), version, upload_id: None, is_own_upload: false }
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
pub enum AccessVerdict {
    /// Allowed without an Allow statement, because the caller is the root user of the bucket's owner or is the service
    /// that delivers its access logs.
    AllowedByDefault,
    /// Denied: only the bucket's owner and its users may read and change the bucket's policy.
    DeniedOwnerOnly,
    /// Denied: the bucket is closed to other accounts and to unsigned requests. See [`is_open_to_caller`].
    DeniedAsPrivateBucket,
    /// Allowed by an ACL.
    AllowedByAcl,
    DecidedByPolicies(Decision),
}

impl AccessVerdict {
    pub fn is_allowed(&self) -> bool {
        match self {
            Self::AllowedByDefault | Self::AllowedByAcl => true,
            Self::DeniedOwnerOnly | Self::DeniedAsPrivateBucket => false,
            Self::DecidedByPolicies(decision) => decision.allowed,
        }
    }
}

/// Checks that `caller` may make `call` on `resource`, which is `bucket` or an object in it.
///
/// # Errors
/// Returns [`OpError::AccessDenied`] if the call is not allowed.
pub fn authorise(
    view: &IndexView,
    caller: &Caller,
    call: Call,
    bucket: &Bucket,
    resource: Resource<'_>,
) -> Result<(), OpError> {
    // DeleteObjects is authorised separately for each object. For the request as a whole, check only that the bucket is
    // accessible to the caller at all.
    if call == Call::DeleteObjects && resource.key.is_none() {
        reject_if_owner_unavailable(view, caller, bucket)?;
        return if is_open_to_caller(&view.bucket_access(bucket.id)?, caller, bucket, resource.bucket) {
            Ok(())
        } else {
            Err(access_denied(None))
        };
    }

    // A point-in-time read is a read of a version, although the request does not specify one.
    if resource.key.is_some() && view.point_in_time_bucket(bucket.id).is_some() {
        reject_if_explicitly_denied(view, caller, call.permission_for_version(), bucket, resource)?;
    }

    let action = if resource.version.is_some() { call.permission_for_version() } else { call.permission() };
    authorise_action(view, caller, action, bucket, resource)
}

/// Like [`authorise`], for a policy action that does not correspond to an S3 call.
///
/// # Errors
/// Returns [`OpError::AccessDenied`] if the action is not allowed.
pub fn authorise_action(
    view: &IndexView,
    caller: &Caller,
    action: &'static str,
    bucket: &Bucket,
    resource: Resource<'_>,
) -> Result<(), OpError> {
    reject_if_owner_unavailable(view, caller, bucket)?;
    match evaluate(view, &view.bucket_access(bucket.id)?, caller, action, bucket, resource)? {
        AccessVerdict::AllowedByDefault | AccessVerdict::AllowedByAcl => Ok(()),
        // The caller who initiated an upload needs no permission for it. Only an explicit Deny applies.
        AccessVerdict::DecidedByPolicies(decision) if resource.is_own_upload && !decision.is_explicit_deny() => Ok(()),
        AccessVerdict::DecidedByPolicies(decision) => {
            bucket_decision_to_result(view, &decision, caller, action, bucket, resource)
        }
        verdict @ (AccessVerdict::DeniedOwnerOnly | AccessVerdict::DeniedAsPrivateBucket) => {
            let identity = &caller.requester.identity;
            tracing::debug!(caller = ?identity, owner = %bucket.owner, action, ?verdict, "denied");
            Err(access_denied(None))
        }
    }
}

/// Fails only if a policy explicitly denies the action. Used for an action that is implied by another permission, and
/// so needs no Allow of its own.
pub(super) fn reject_if_explicitly_denied(
    view: &IndexView,
    caller: &Caller,
    action: &str,
    bucket: &Bucket,
    resource: Resource<'_>,
) -> Result<(), OpError> {
    match evaluate(view, &view.bucket_access(bucket.id)?, caller, action, bucket, resource)? {
        AccessVerdict::DecidedByPolicies(decision) if decision.is_explicit_deny() => {
            bucket_decision_to_result(view, &decision, caller, action, bucket, resource)
        }
        AccessVerdict::AllowedByDefault | AccessVerdict::AllowedByAcl | AccessVerdict::DecidedByPolicies(_) => Ok(()),
        AccessVerdict::DeniedOwnerOnly | AccessVerdict::DeniedAsPrivateBucket => Err(access_denied(None)),
    }
}

/// Rejects requests from other accounts to a suspended account's bucket. The account's own users are rejected when
/// their signature is verified.
///
/// Also rejects requests to a bucket whose owner is fenced for a move, or is stored in this cell only as a copy.
/// Opening the view has verified only that this cell serves the account to which the request was routed, and the bucket
/// may belong to another account.
fn reject_if_owner_unavailable(view: &IndexView, caller: &Caller, bucket: &Bucket) -> Result<(), OpError> {
    let routed_account = caller.routed_account_and_epoch.map_or(caller.account, |(account, _)| account);
    if bucket.owner != routed_account && view.is_fenced_or_copy(bucket.owner)? {
        return Err(OpError::Overloaded(bulkhead_model::rejection::Reason::AccountMoving));
    }
    if !caller.belongs_to(bucket.owner) && view.account_settings(bucket.owner)?.is_suspended {
        return Err(access_denied(None));
    }
    Ok(())
}

/// Evaluates a request on a bucket with these access settings, and returns the decision with its reason.
///
/// # Errors
/// Fails if the index or a policy cannot be read.
pub fn evaluate<R: StateReader>(
    view: &IndexView<R>,
    access: &BucketAccess,
    caller: &Caller,
    action: &str,
    bucket: &Bucket,
    resource: Resource<'_>,
) -> Result<AccessVerdict, OpError> {
    // The owner's root user may always read and change the bucket policy, so that it can replace one that denies access
    // to everyone.
    let is_policy_action = ["s3:GetBucketPolicy", "s3:PutBucketPolicy", "s3:DeleteBucketPolicy"].contains(&action);
    if caller.is_root_of(bucket.owner) && (access.policy.is_none() || is_policy_action) {
        return Ok(AccessVerdict::AllowedByDefault);
    }

    // An import stores the bucket's policy before the objects, and must not be stopped by it.
    if caller.import_key().is_some()
        && caller.belongs_to(bucket.owner)
        && bucket_import::is_open(view.reader(), bucket.id)?
    {
        return Ok(AccessVerdict::AllowedByDefault);
    }

    // Access to the bucket's policy cannot be granted to another account.
    if is_policy_action && !caller.belongs_to(bucket.owner) {
        return Ok(AccessVerdict::DeniedOwnerOnly);
    }
    if !is_open_to_caller(access, caller, bucket, resource.bucket) {
        return Ok(AccessVerdict::DeniedAsPrivateBucket);
    }

    // The bound on the work of policies assumes a valid key.
    if let Some(len) = resource.key.map(str::len).filter(|len| *len > KEY_BYTES_MAX) {
        return Err(OpError::KeyTooLong { len, max: KEY_BYTES_MAX });
    }

    let load_policy = |text| caller.requester.policy_cache.bucket_policy_and_steps(text, resource.bucket);
    let (policy, loading_steps) = access.policy.as_deref().map(load_policy).transpose()?.unzip();
    caller.charge_steps(loading_steps.unwrap_or(0));
    let identity_policies: Vec<&Policy> =
        caller.requester.caller_policies.identity_policies.iter().map(Arc::as_ref).collect();
    let policies = caller.requester.caller_policies.with_resource_policy(&identity_policies, policy.as_deref());
    let applicable_policies = identity_policies.iter().copied().chain(policies.session).chain(policies.resource);
    let needs_tags = applicable_policies.into_iter().any(Policy::needs_object_tags);
    let tags = if needs_tags { object_tags(view, bucket, resource)? } else { None };
    let tests_version_id = caller
        .requester
        .caller_policies
        .any_policy_uses_condition_key(policies.resource, |key| matches!(key, Key::VersionId));
    let version = if tests_version_id { selected_version(view, bucket, resource)? } else { None };
    let upload_encryption = encryption_of_upload(view, bucket, resource)?;
    let caller = &*with_bucket_tags(view, caller, bucket, policies.resource)?;
    let arn = resource.arn();
    let resource_attributes = ResourceAttributes {
        owner: bucket.owner,
        tags: tags.as_deref(),
        version,
        upload_encryption: upload_encryption.as_ref(),
    };
    let decision = evaluate_policies(caller, action, &arn, bucket.owner, resource_attributes, policies);

    // The caller is the service that delivers access logs. PutBucketLogging has already checked the permission to write
    // to this bucket, so only an explicit Deny stops the delivery.
    if decision.reason == DecisionReason::NotAllowedByResource
        && matches!(caller.requester.identity, bulkhead_policy::Caller::Service(_))
    {
        return Ok(AccessVerdict::AllowedByDefault);
    }

    if decision.reason != DecisionReason::NotAllowedByResource
        || !acls::allows(view, access, caller, action, bucket, resource)?
    {
        return Ok(AccessVerdict::DecidedByPolicies(decision));
    }

    let bulkhead_policy::Caller::Authenticated(identity) = &caller.requester.identity else {
        return Ok(AccessVerdict::AllowedByAcl);
    };

    // Users of another account also need an identity policy that allows the action, as they would for a resource of
    // their own account.
    let identity_decision = evaluate_policies(
        caller,
        action,
        &arn,
        identity.account(),
        resource_attributes,
        caller.requester.caller_policies.with_resource_policy(&identity_policies, None),
    );

    Ok(if identity_decision.allowed {
        AccessVerdict::AllowedByAcl
    } else {
        AccessVerdict::DecidedByPolicies(identity_decision)
    })
}

/// Checks that `caller` may perform an action in its own account that does not concern one of its buckets.
///
/// # Errors
/// Returns [`OpError::AccessDenied`] if the action is not allowed.
pub fn authorise_in_account(caller: &Caller, action: &str, arn: &str) -> Result<(), OpError> {
    match evaluate_in_account(caller, action, arn) {
        AccessVerdict::DecidedByPolicies(decision) => {
            decision_to_result(&decision, caller, action, caller.account, || arn.to_owned())
        }
        AccessVerdict::AllowedByDefault | AccessVerdict::AllowedByAcl => Ok(()),
        AccessVerdict::DeniedOwnerOnly | AccessVerdict::DeniedAsPrivateBucket => Err(access_denied(None)),
    }
}

/// Like [`authorise_in_account`], but returns the decision with its reason.
pub fn evaluate_in_account(caller: &Caller, action: &str, arn: &str) -> AccessVerdict {
    if caller.is_root_of(caller.account) {
        return AccessVerdict::AllowedByDefault;
    }

    let identity_policies: Vec<&Policy> =
        caller.requester.caller_policies.identity_policies.iter().map(Arc::as_ref).collect();
    let resource_attributes =
        ResourceAttributes { owner: caller.account, tags: Some(&[]), version: None, upload_encryption: None };
    AccessVerdict::DecidedByPolicies(evaluate_policies(
        caller,
        action,
        arn,
        caller.account,
        resource_attributes,
        caller.requester.caller_policies.with_resource_policy(&identity_policies, None),
    ))
}

/// Checks that `caller` may assume the role `arn` in its own account through `action`. `trust_policy` is the role's
/// trust policy, or `None` if there is no such role.
///
/// # Errors
/// Returns [`OpError::AccessDenied`] if the caller may not assume the role.
pub fn authorise_assume_role(
    caller: &Caller,
    action: &str,
    arn: &str,
    trust_policy: Option<&str>,
) -> Result<(), OpError> {
    let invalid_policy =
        |error: bulkhead_policy::InvalidPolicy| OpError::Internal(format!("the policy of {arn}: {error}"));
    let trust_policy = trust_policy.map(Policy::for_role_trust).transpose().map_err(invalid_policy)?;
    let identity_policies: Vec<&Policy> =
        caller.requester.caller_policies.identity_policies.iter().map(Arc::as_ref).collect();
    let identity = &caller.requester.identity;
    let owner = caller.account;
    let values = RequestValues {
        caller,
        resource_attributes: ResourceAttributes { owner, tags: Some(&[]), version: None, upload_encryption: None },
    };
    let request = bulkhead_policy::AccessRequest {
        caller: identity,
        action,
        resource: arn,
        resource_owner: owner,
        condition_values: &values,
    };
    if may_assume_role(
        &request,
        caller.requester.caller_policies.with_resource_policy(&identity_policies, trust_policy.as_ref()),
    ) {
        return Ok(());
    }

    let bulkhead_policy::Caller::Authenticated(identity) = identity else {
        return Err(access_denied(Some(format!("Not authorized to perform {action}").into())));
    };
    let principal_arn = identity.arn();
    let message = format!("User: {principal_arn} is not authorized to perform: {action} on resource: {arn}");
    let identity_decision =
        decide(&request, caller.requester.caller_policies.with_resource_policy(&identity_policies, None));

    let explanation =
        if identity_decision.is_explicit_deny() || identity_decision.reason == DecisionReason::NotAllowedBySession {
            denial::explain(caller, action, arn, owner, &identity_decision.reason)
        } else {
            denial::explain_assume_role_denial(caller, action)
        };

    Err(access_denied(Some(Denial { message, explanation })))
}

/// Evaluates the policies for a resource of `owner`.
fn evaluate_policies(
    caller: &Caller,
    action: &str,
    arn: &str,
    owner: AccountId,
    resource_attributes: ResourceAttributes<'_>,
    policies: Policies<'_>,
) -> Decision {
    let identity = &caller.requester.identity;
    let values = RequestValues { caller, resource_attributes };
    let request = bulkhead_policy::AccessRequest {
        caller: identity,
        action,
        resource: arn,
        resource_owner: owner,
        condition_values: &values,
    };
    decide(&request, policies)
}

/// Converts a policy decision into the result of a request.
fn decision_to_result(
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
    // Only the account's own users may learn the contents of its policies.
    let bulkhead_policy::Caller::Authenticated(identity) = identity else { return Err(access_denied(None)) };
    let reason = match decision.reason {
        _ if identity.account() != owner => return Err(access_denied(None)),
        DecisionReason::Statement(StatementRef { identity_policy_index: None, .. }) => {
            "with an explicit deny in a resource-based policy".to_owned()
        }
        DecisionReason::Statement(_) => "with an explicit deny in an identity-based policy".to_owned(),
        DecisionReason::DeniedBySession => "with an explicit deny in a session policy".to_owned(),
        DecisionReason::NotAllowedBySession => format!("because no session policy allows the {action} action"),
        DecisionReason::AccountRoot | DecisionReason::NotAllowedByIdentity | DecisionReason::NotAllowedByResource => {
            format!("because no identity-based policy allows the {action} action")
        }
    };

    let principal_arn = identity.arn();
    let arn = arn();
    let message =
        format!("User: {principal_arn} is not authorized to perform: {action} on resource: \"{arn}\" {reason}");
    let explanation = denial::explain(caller, action, &arn, owner, &decision.reason);
    Err(access_denied(Some(Denial { message, explanation })))
}

/// Like [`decision_to_result`], for a bucket or object. If the policies have conditions on the stored object, only
/// callers who may list the bucket get the exact reason for a denial.
fn bucket_decision_to_result(
    view: &IndexView,
    decision: &Decision,
    caller: &Caller,
    action: &str,
    bucket: &Bucket,
    resource: Resource<'_>,
) -> Result<(), OpError> {
    let outcome = decision_to_result(decision, caller, action, bucket.owner, || resource.arn());
    let has_details = matches!(outcome, Err(OpError::AccessDenied(Some(_))));
    if !has_details || resource.key.is_none() || !policies_depend_on_object(view, caller, bucket, resource)? {
        return outcome;
    }

    let list_action = Call::ListObjectsV2.permission();
    let bucket_resource = Resource { key: None, version: None, ..resource };
    if evaluate(view, &view.bucket_access(bucket.id)?, caller, list_action, bucket, bucket_resource)?.is_allowed() {
        return outcome;
    }
    Err(denial::hidden_object_error())
}

/// Whether a decision can depend on the stored object or upload, so that its reason could reveal that one exists.
fn policies_depend_on_object(
    view: &IndexView,
    caller: &Caller,
    bucket: &Bucket,
    resource: Resource<'_>,
) -> Result<bool, OpError> {
    let access = view.bucket_access(bucket.id)?;
    let requester = &caller.requester;
    let policy =
        access.policy.as_deref().map(|text| requester.policy_cache.bucket_policy(text, resource.bucket)).transpose()?;
    let any_policy_refers_to = |predicate: fn(&Key) -> bool| {
        requester.caller_policies.any_policy_uses_condition_key(policy.as_deref(), predicate)
    };
    Ok(any_policy_refers_to(|key| matches!(key, Key::ExistingObjectTag(_)))
        || (resource.upload_id.is_some() && any_policy_refers_to(|key| matches!(key, Key::Encryption | Key::KmsKeyId))))
}

/// Returns whether a bucket's policy or ACLs could allow the caller any action. A bucket with a public policy is closed
/// to other accounts while its public access block restricts public policies.
pub fn is_open_to_caller(access: &BucketAccess, caller: &Caller, bucket: &Bucket, name: &str) -> bool {
    if let bulkhead_policy::Caller::Service(account) = caller.requester.identity {
        return account == bucket.owner;
    }
    if caller.belongs_to(bucket.owner) {
        return true;
    }

    let Some(text) = &access.policy else { return access.ownership != ObjectOwnership::BucketOwnerEnforced };
    let is_restricted = access.public_access_block.is_some_and(|block| block.restrict_public_buckets);
    !is_restricted || caller.requester.policy_cache.bucket_policy(text, name).is_ok_and(|policy| !policy.is_public())
}

/// Checks that `caller` may put objects with these tags, locks and grants.
///
/// # Errors
/// Returns [`OpError::AccessDenied`] if a permission is missing, or [`OpError::AclsDisabled`] if ACLs are disabled.
pub fn authorise_attributes(
    view: &IndexView,
    caller: &Caller,
    attributes: &VersionAttributes,
    bucket: &Bucket,
    resource: Resource<'_>,
) -> Result<(), OpError> {
    for (is_requested, call) in [
        (!attributes.tags.is_empty(), Call::PutObjectTagging),
        (attributes.retention.is_some(), Call::PutObjectRetention),
        (attributes.has_legal_hold, Call::PutObjectLegalHold),
        (!attributes.acl.is_empty(), Call::PutObjectAcl),
    ] {
        if is_requested {
            authorise(view, caller, call, bucket, resource)?;
        }
    }

    authorise_acl(view, &attributes.acl, bucket)
}

/// Checks that an ACL with these grants may be set in a bucket.
///
/// # Errors
/// Returns [`OpError::AclsDisabled`] if ACLs are disabled, or [`OpError::AccessDenied`] if a public grant is blocked.
pub fn authorise_acl(view: &IndexView, grants: &Grants, bucket: &Bucket) -> Result<(), OpError> {
    if grants.is_empty() { Ok(()) } else { acls::check_grants(&view.bucket_access(bucket.id)?, grants) }
}

/// Replaces a not-found error with `AccessDenied` if the caller may not list the bucket, so that the caller cannot
/// learn which objects exist.
pub fn mask_not_found(view: &IndexView, caller: &Caller, bucket: &Bucket, name: &String, error: OpError) -> OpError {
    let reveals_absence = matches!(
        error,
        OpError::Rejected(Rejection::NoSuchKey | Rejection::NoSuchVersion | Rejection::IsDeleteMarker { .. })
    );

    if !reveals_absence {
        return error;
    }

    match authorise(view, caller, Call::ListObjectsV2, bucket, name.into()) {
        Ok(()) => error,
        Err(rejection @ OpError::AccessDenied(Some(_))) => {
            match policies_depend_on_object(view, caller, bucket, name.into()) {
                Ok(true) => denial::hidden_object_error(),
                Ok(false) => denial::hide_object_existence(rejection),
                Err(failure) => failure,
            }
        }
        Err(other) => other,
    }
}

fn access_denied(reason: Option<Denial>) -> OpError {
    OpError::AccessDenied(reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{caller::AuthorizationContext, policies::PolicyCache};
    use bulkhead_cell_index::{access::PublicAccessBlock, record::BucketId, version::BucketMode};
    use bulkhead_model::{ClaimId, RequestId, Timestamp};
    use bulkhead_policy::{Identity, NoConditionValues};

    fn account(n: u64) -> AccountId {
        AccountId::new(AccountId::FIRST + n).expect("in range")
    }

    fn caller(identity: bulkhead_policy::Caller) -> Caller {
        let requester = AuthorizationContext {
            identity,
            caller_policies: Default::default(),
            condition_values: Box::new(NoConditionValues),
            policy_cache: PolicyCache::default(),
        };

        let deadline = bulkhead_service::env::Clock::system().now();
        let account = account(0);
        let request_id = RequestId(1);
        Caller::internal(account, requester, request_id, deadline)
    }

    fn root(n: u64) -> bulkhead_policy::Caller {
        bulkhead_policy::Caller::Authenticated(Identity::Root(account(n)))
    }

    #[test]
    fn public_policy_opens_a_bucket_only_if_public_access_is_unrestricted() {
        let bucket = Bucket {
            id: BucketId(1),
            owner: account(0),
            created_at: Timestamp(1),
            claim_id: ClaimId(1),
            location: None,
            mode: BucketMode::default(),
            encryption: Default::default(),
        };

        let policy = |principal: &str| {
            Some(format!(
                r#"{{"Statement":{{"Effect":"Allow","Principal":{principal},"Action":"s3:GetObject","Resource":"arn:aws:s3:::b/*"}}}}"#
            ))
        };

        let unrestricted = Some(PublicAccessBlock { restrict_public_buckets: false, ..PublicAccessBlock::BLOCK_ALL });
        let public_policy = policy("\"*\"");
        let single_account_policy = policy(r#"{"AWS":"100000000001"}"#);
        let blocked = Some(PublicAccessBlock::BLOCK_ALL);
        for (policy, block, is_open_to_others) in [
            (None, None, false),
            (public_policy.clone(), blocked, false),
            (public_policy.clone(), unrestricted, true),
            (public_policy, None, true),
            (single_account_policy, blocked, true),
        ] {
            let access = BucketAccess { policy, public_access_block: block, ..BucketAccess::default() };
            assert!(is_open_to_caller(&access, &caller(root(0)), &bucket, "b"), "the owner: {access:?}");
            for outsider in [root(1), bulkhead_policy::Caller::Anonymous] {
                assert_eq!(
                    is_open_to_caller(&access, &caller(outsider), &bucket, "b"),
                    is_open_to_others,
                    "{access:?}"
                );
            }
        }
    }
}
