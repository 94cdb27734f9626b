//! `POST /admin/v1/accounts/{account}/access`: whether a request would be allowed, and what decides that.
//!
//! [`bulkhead_cell_ops::authorise`] decides, as for real requests. [`question`] makes such a request of what is asked.

mod question;

#[cfg(test)]
mod tests;

use super::{
    Admin,
    accounts::{id, json},
    error::AdminError,
};
use axum::{
    Json,
    body::Bytes,
    extract::{Path, State},
};
use bulkhead_cell_index::{
    access::BucketAccess, identity::IdentityKind, record::Bucket, version::Tags, view::IndexView,
};
use bulkhead_cell_ops::{
    Caller, Requester,
    authorise::{Resource, Verdict, judge, judge_in_account},
    caller::OwnPolicies,
    denial::{self, PolicySource},
    identities::{UserPolicy, attributes::Attributes, policies_of},
    policies::ParsedPolicies,
};
use bulkhead_model::{
    AccountId, RequestId, Timestamp,
    api::cell::{self, AccessBlock, AccessExplained, AccessReason, ExplainAccess, PolicyHolder},
};
use bulkhead_policy::{Decision, Identity, Reason};
use bulkhead_replica::Reader;
use question::{Given, On, action_of};
use std::sync::Arc;
use tokio::time::Instant;

pub(super) async fn explain(
    State(admin): State<Admin>,
    Path(account): Path<String>,
    body: Bytes,
) -> Result<Json<AccessExplained>, AdminError> {
    let account = id(&account)?;
    let question = json(&body)?;
    let deadline = admin.deadline();
    let view = admin.index.read(deadline).await?;
    view.account(account)?.ok_or(AdminError::NotFound)?;
    Ok(Json(answer(&view, account, &question, (admin.env.clock.wall(), deadline))?))
}

fn answer<R: Reader>(
    view: &IndexView<R>,
    account: AccountId,
    question: &ExplainAccess,
    (now, deadline): (Timestamp, Instant),
) -> Result<AccessExplained, AdminError> {
    let (given, version) = Given::read(&question.with, now)?;
    let (action, target) = action_of(&question.action, version)?;
    let given = given.of_action(action);
    let on = On::find(view, action, target, question.resource.as_deref())?;
    let (identity, policies, tags) = requester(view, account, &question.requester)?;
    // A request without a signature uses the limits of the bucket's owner.
    let payer = match (&identity, &on) {
        (bulkhead_policy::Caller::Anonymous, On::Bucket { record, .. }) => record.owner,
        (_, _) => account,
    };
    let parsed = ParsedPolicies::default();
    let own = policies.iter().map(|policy| parsed.of_identity(&policy.document)).collect::<Result<_, _>>()?;
    let own = OwnPolicies {
        identity: own,
        sources: policies.into_iter().map(|policy| policy.source).collect(),
        attributes: Arc::new(Attributes { tags, ..Attributes::default() }),
        ..OwnPolicies::default()
    };
    let not_given = Arc::clone(&given.not_given);
    let requester = Arc::new(Requester { identity, own, values: Box::new(given), policies: parsed });
    let caller =
        Caller { account: payer, requester, request: RequestId(0), routed: None, deadline, admitted: None, call: None };

    let mut blocked_by = Vec::new();
    let verdict = match &on {
        On::Account(arn) => judge_in_account(&caller, action, arn),
        On::Bucket { record, name, key } => {
            let on = Resource { bucket: name, key: *key, version, upload: None, is_own_upload: false };
            let (verdict, is_restricted) = judge_in_bucket(view, &caller, action, record, on)?;
            blocked_by.extend(is_restricted.then(|| AccessBlock::RestrictPublicBuckets((*name).to_owned())));
            verdict
        }
    };
    let owner = match &on {
        On::Bucket { record, .. } => Some(record.owner),
        On::Account(_) => None,
    };
    for account in [Some(payer), owner.filter(|owner| *owner != payer)].into_iter().flatten() {
        if view.account_settings(account)?.suspended {
            blocked_by.push(AccessBlock::SuspendedAccount(account));
        }
    }
    let allowed = verdict.is_allowed() && blocked_by.is_empty();
    let decided_by = reason(verdict, &question.requester, &on, &caller.requester.own.sources);
    let not_given = not_given.lock().iter().cloned().collect();
    Ok(AccessExplained { allowed, decided_by, blocked_by, not_given })
}

/// The decision of the policies, and whether the bucket's block of public access refuses the request in any case.
fn judge_in_bucket<R: Reader>(
    view: &IndexView<R>,
    caller: &Caller,
    action: &str,
    bucket: &Bucket,
    on: Resource<'_>,
) -> Result<(Verdict, bool), AdminError> {
    let access = view.bucket_access(bucket.id)?;
    let verdict = judge(view, &access, caller, action, bucket, on)?;
    if verdict != Verdict::Closed || access.policy.is_none() {
        return Ok((verdict, false));
    }
    let open = BucketAccess { block: None, ..access };
    Ok((judge(view, &open, caller, action, bucket, on)?, true))
}

/// The caller of the request, with its policies and tags if it is a user.
fn requester<R: Reader>(
    view: &IndexView<R>,
    account: AccountId,
    named: &cell::Requester,
) -> Result<(bulkhead_policy::Caller, Vec<UserPolicy>, Tags), AdminError> {
    let name = match named {
        cell::Requester::Root => {
            return Ok((bulkhead_policy::Caller::Known(Identity::Root(account)), Vec::new(), Tags::new()));
        }
        cell::Requester::Anonymous => return Ok((bulkhead_policy::Caller::Anonymous, Vec::new(), Tags::new())),
        cell::Requester::User(name) => name,
    };
    let missing = || {
        AdminError::Missing(format!(
            "user {name} not found in account {account}; list users with `bulkhead user list {account}`"
        ))
    };
    let user = view.identity(account, IdentityKind::User, name)?.ok_or_else(missing)?;
    let policies = policies_of(view, account, &user)?;
    let identity = Identity::User { account, path: user.path, name: user.name, id: user.id };
    Ok((bulkhead_policy::Caller::Known(identity), policies, user.tags))
}

/// The reason for a decision, by name.
fn reason(verdict: Verdict, requester: &cell::Requester, on: &On<'_>, sources: &[PolicySource]) -> AccessReason {
    let of_bucket = |name: &str| PolicyHolder::Bucket(name.to_owned());
    let (bucket, resource) = match on {
        On::Account(arn) => (None, arn.as_str()),
        On::Bucket { name, .. } => (Some(of_bucket(name)), *name),
    };
    let user = match requester {
        cell::Requester::User(name) => Some(PolicyHolder::User(name.clone())),
        cell::Requester::Root | cell::Requester::Anonymous => None,
    };
    let Decision { allowed, reason } = match verdict {
        Verdict::Root => return AccessReason::RootUser,
        Verdict::OwnersPolicy => return AccessReason::OwnersPolicy,
        Verdict::Acl => return AccessReason::Acl,
        Verdict::Closed => return AccessReason::NoStatement { missing_in: bucket },
        Verdict::Policies(decision) => decision,
    };
    match reason {
        Reason::Owner => AccessReason::RootUser,
        // Nobody asks about a session.
        Reason::NotAllowedByIdentity | Reason::NotAllowedBySession | Reason::DeniedBySession => {
            AccessReason::NoStatement { missing_in: user }
        }
        Reason::NotAllowedByResource => AccessReason::NoStatement { missing_in: bucket },
        Reason::Statement(place) => denial::statement(allowed, &place, sources, of_bucket(resource)),
    }
}
