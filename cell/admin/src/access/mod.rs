//! `POST /admin/v1/accounts/{account}/access`: explains whether a request would be allowed, and which policy decides.
//!
//! The body of this call is an *access query*, which describes a hypothetical S3 request. [`query`] converts it into
//! that request. [`bulkhead_cell_ops::authorise`] then makes the decision, as it does for real requests.

mod query;

#[cfg(test)]
mod tests;

use super::{AdminState, error::AdminError};
use bulkhead_cell_index::{
    access::BucketAccess, identity::IdentityKind, record::Bucket, version::Tags, view::IndexView,
};
use bulkhead_cell_ops::{
    AuthorizationContext, Caller,
    authorise::{AccessVerdict, Resource, evaluate, evaluate_in_account},
    caller::CallerPolicies,
    denial::{self, PolicySource},
    identities::{EffectivePolicy, attributes::CallerAttributes, effective_policies},
    policies::PolicyCache,
};
use bulkhead_model::{
    AccountId, RequestId, Timestamp,
    api::cell::{self, AccessExplanation, AccessReason, BlockingSetting, ExplainAccess, PolicyHolder},
};
use bulkhead_policy::{Decision, DecisionReason, Identity};
use bulkhead_raft_store::StateReader;
use query::{QueriedConditionValues, QueriedResource, resolve_action};
use std::sync::Arc;
use tokio::time::Instant;

pub(super) async fn explain(
    admin: AdminState,
    account: AccountId,
    query: ExplainAccess,
) -> Result<AccessExplanation, AdminError> {
    let deadline = admin.deadline();
    let view = admin.index.linearizable_view(deadline).await?;
    view.account(account)?.ok_or(AdminError::NoSuchAccount)?;
    evaluate_access(&view, account, &query, (admin.env.clock.wall_time(), deadline))
}

fn evaluate_access<R: StateReader>(
    view: &IndexView<R>,
    account: AccountId,
    access_query: &ExplainAccess,
    (now, deadline): (Timestamp, Instant),
) -> Result<AccessExplanation, AdminError> {
    let (condition_values, version) = QueriedConditionValues::parse(&access_query.condition_values, now)?;
    let (action, target) = resolve_action(&access_query.action, version)?;
    let condition_values = condition_values.with_action_defaults(action);
    let resource = QueriedResource::find(view, action, target, access_query.resource.as_deref())?;
    let (identity, policies, tags) = resolve_requester(view, account, &access_query.requester)?;

    // An anonymous request counts against the limits of the bucket's owner.
    let charged_account = match (&identity, &resource) {
        (bulkhead_policy::Caller::Anonymous, QueriedResource::Bucket { bucket_record: record, .. }) => record.owner,
        (_, _) => account,
    };

    let policy_cache = PolicyCache::default();
    let identity_policies =
        policies.iter().map(|policy| policy_cache.identity_policy(&policy.document)).collect::<Result<_, _>>()?;
    let caller_policies = CallerPolicies {
        identity_policies,
        policy_sources: policies.into_iter().map(|policy| policy.source).collect(),
        attributes: Arc::new(CallerAttributes { tags, ..CallerAttributes::default() }),
        ..CallerPolicies::default()
    };

    let missing_keys = Arc::clone(&condition_values.missing_keys);
    let condition_values = Box::new(condition_values);
    let requester = AuthorizationContext { identity, caller_policies, condition_values, policy_cache };
    let caller = Caller::internal(charged_account, requester, RequestId(0), deadline);

    let mut blocked_by = Vec::new();
    let verdict = match &resource {
        QueriedResource::Arn(arn) => evaluate_in_account(&caller, action, arn),
        QueriedResource::Bucket { bucket_record: record, name, key } => {
            let resource = Resource { bucket: name, key: *key, version, upload_id: None, is_own_upload: false };
            let (verdict, is_blocked_by_public_access_block) =
                evaluate_in_bucket(view, &caller, action, record, resource)?;
            blocked_by.extend(
                is_blocked_by_public_access_block.then(|| BlockingSetting::RestrictPublicBuckets((*name).to_owned())),
            );
            verdict
        }
    };

    let owner = match &resource {
        QueriedResource::Bucket { bucket_record: record, .. } => Some(record.owner),
        QueriedResource::Arn(_) => None,
    };

    for account in [Some(charged_account), owner.filter(|owner| *owner != charged_account)].into_iter().flatten() {
        if view.account_settings(account)?.is_suspended {
            blocked_by.push(BlockingSetting::SuspendedAccount(account));
        }
    }

    let allowed = verdict.is_allowed() && blocked_by.is_empty();
    let decided_by =
        access_reason(verdict, &access_query.requester, &resource, &caller.requester.caller_policies.policy_sources);
    let missing_keys = missing_keys.lock().iter().cloned().collect();
    Ok(AccessExplanation { allowed, decided_by, blocked_by, missing_condition_keys: missing_keys })
}

/// Returns the decision of the policies, and whether the bucket's public access block denies the request regardless of
/// that decision.
fn evaluate_in_bucket<R: StateReader>(
    view: &IndexView<R>,
    caller: &Caller,
    action: &str,
    bucket: &Bucket,
    resource: Resource<'_>,
) -> Result<(AccessVerdict, bool), AdminError> {
    let access = view.bucket_access(bucket.id)?;
    let verdict = evaluate(view, &access, caller, action, bucket, resource)?;
    if verdict != AccessVerdict::DeniedAsPrivateBucket || access.policy.is_none() {
        return Ok((verdict, false));
    }
    let access_without_public_block = BucketAccess { public_access_block: None, ..access };
    Ok((evaluate(view, &access_without_public_block, caller, action, bucket, resource)?, true))
}

/// Returns the caller of the request, with its policies and tags if it is a user.
fn resolve_requester<R: StateReader>(
    view: &IndexView<R>,
    account: AccountId,
    queried_requester: &cell::Requester,
) -> Result<(bulkhead_policy::Caller, Vec<EffectivePolicy>, Tags), AdminError> {
    let name = match queried_requester {
        cell::Requester::Root => {
            return Ok((bulkhead_policy::Caller::Authenticated(Identity::Root(account)), Vec::new(), Tags::new()));
        }
        cell::Requester::Anonymous => return Ok((bulkhead_policy::Caller::Anonymous, Vec::new(), Tags::new())),
        cell::Requester::User(name) => name,
    };

    let not_found = || {
        AdminError::NoSuchResource(format!(
            "user {name} not found in account {account}; list users with `bulkhead user list {account}`"
        ))
    };

    let user = view.identity(account, IdentityKind::User, name)?.ok_or_else(not_found)?;
    let policies = effective_policies(view, account, &user)?;
    let identity = Identity::User { account, path: user.path, name: user.name, id: user.id };
    Ok((bulkhead_policy::Caller::Authenticated(identity), policies, user.tags))
}

/// Converts a verdict into a reason that identifies the deciding policy and statement by name.
fn access_reason(
    verdict: AccessVerdict,
    requester: &cell::Requester,
    resource: &QueriedResource<'_>,
    policy_sources: &[PolicySource],
) -> AccessReason {
    let bucket_policy_holder = |name: &str| PolicyHolder::Bucket(name.to_owned());
    let (bucket_holder, resource_name) = match resource {
        QueriedResource::Arn(arn) => (None, arn.as_str()),
        QueriedResource::Bucket { name, .. } => (Some(bucket_policy_holder(name)), *name),
    };

    let user_holder = match requester {
        cell::Requester::User(name) => Some(PolicyHolder::User(name.clone())),
        cell::Requester::Root | cell::Requester::Anonymous => None,
    };

    let Decision { allowed, reason } = match verdict {
        AccessVerdict::AllowedByDefault => return AccessReason::RootUser,
        AccessVerdict::DeniedOwnerOnly => return AccessReason::OwnerOnlyAction,
        AccessVerdict::AllowedByAcl => return AccessReason::Acl,
        AccessVerdict::DeniedAsPrivateBucket => {
            return AccessReason::NoStatement { holder_lacking_statement: bucket_holder };
        }
        AccessVerdict::DecidedByPolicies(decision) => decision,
    };

    match reason {
        DecisionReason::AccountRoot => AccessReason::RootUser,
        // The session reasons cannot occur, because an access query never uses session credentials.
        DecisionReason::NotAllowedByIdentity
        | DecisionReason::NotAllowedBySession
        | DecisionReason::DeniedBySession => AccessReason::NoStatement { holder_lacking_statement: user_holder },
        DecisionReason::NotAllowedByResource => AccessReason::NoStatement { holder_lacking_statement: bucket_holder },
        DecisionReason::Statement(location) => {
            denial::describe_statement(allowed, &location, policy_sources, bucket_policy_holder(resource_name))
        }
    }
}
