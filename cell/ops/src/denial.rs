//! Explains why access was denied, to callers that request the reason. The wording is the same as that of
//! `bulkhead access explain`.
//!
//! An explanation never depends on the policies of another account, so it cannot reveal them.

use super::{Caller, OpError};
use bulkhead_model::{
    AccountId,
    api::cell::{AccessReason, DecidingStatement, PolicyHolder},
};
use bulkhead_policy::{DecisionReason, Identity, StatementRef};

/// The explanation for every denied request on a resource of another account.
pub const OTHER_ACCOUNT_EXPLANATION: &str =
    "the resource belongs to another account; both accounts must allow the request";
const HIDDEN_OBJECT_EXPLANATION: &str = "the object does not exist or the policies do not allow the request; the exact \
    reason requires s3:ListBucket on the bucket";

/// The details of a denial that the caller may see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Denial {
    /// The error message, as AWS words it.
    pub message: String,
    /// Which policy caused the denial, and why. May be `None` if the caller did not request an explanation.
    pub explanation: Option<String>,
}

impl<T: Into<String>> From<T> for Denial {
    fn from(message: T) -> Self {
        Self { message: message.into(), explanation: None }
    }
}

/// Identifies a policy of a user, group or role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicySource {
    pub name: String,
    pub holder: PolicyHolder,
    pub is_managed: bool,
}

/// Describes the statement that `statement_ref` refers to, which is in one of the caller's policies or in the policy of
/// `resource_policy_holder`.
pub fn describe_statement(
    allows: bool,
    statement_ref: &StatementRef,
    policy_sources: &[PolicySource],
    resource_policy_holder: PolicyHolder,
) -> AccessReason {
    let source = statement_ref.identity_policy_index.and_then(|index| policy_sources.get(index));
    AccessReason::Statement(DecidingStatement {
        allows,
        holder: source.map_or(resource_policy_holder, |source| source.holder.clone()),
        policy: source.map(|source| source.name.clone()),
        managed: source.is_some_and(|source| source.is_managed),
        number: statement_ref.statement_index + 1,
        sid: statement_ref.sid.clone(),
    })
}

/// Explains why policies denied `action` on a resource of `owner`. `None` unless the caller asked for the reason.
pub(crate) fn explain(
    caller: &Caller,
    action: &str,
    arn: &str,
    owner: AccountId,
    reason: &DecisionReason,
) -> Option<String> {
    let identity = identity_if_explanation_requested(caller)?;
    let policy_sources = &caller.requester.caller_policies.policy_sources;
    if identity.account() != owner {
        return Some(OTHER_ACCOUNT_EXPLANATION.into());
    }

    let resource_policy_holder = match arn.strip_prefix("arn:aws:s3:::").and_then(|path| path.split('/').next()) {
        Some(bucket) => PolicyHolder::Bucket(bucket.to_owned()),
        None => PolicyHolder::Resource(arn.to_owned()),
    };

    let describe_missing_allow =
        |holder| AccessReason::NoStatement { holder_lacking_statement: Some(holder) }.to_string();
    let text = match reason {
        DecisionReason::Statement(statement_ref)
            if statement_ref.identity_policy_index.is_none_or(|index| index < policy_sources.len()) =>
        {
            describe_statement(false, statement_ref, policy_sources, resource_policy_holder).to_string()
        }
        // A statement that is not among the caller's policies belongs to the session policy. This happens when the root
        // user creates a federated user, because that session's policy also serves as its identity policy.
        DecisionReason::Statement(_) | DecisionReason::DeniedBySession => {
            "a statement of the session policy denies it".into()
        }
        DecisionReason::NotAllowedBySession => "no statement allows it; add one to the session policy".into(),
        DecisionReason::NotAllowedByResource => describe_missing_allow(resource_policy_holder),
        DecisionReason::NotAllowedByIdentity | DecisionReason::AccountRoot => match identity {
            Identity::User { name, .. } => describe_missing_allow(PolicyHolder::User(name.clone())),
            Identity::Session { role, .. } => describe_missing_allow(PolicyHolder::Role(role.clone())),
            Identity::Root(_) => describe_missing_allow(resource_policy_holder),
            Identity::Federated { .. } => {
                "no statement allows it; add one to a policy of the user who created the session".into()
            }
        },
    };

    Some(format!("{action}: {text}"))
}

/// Explains why a role cannot be assumed, without revealing whether it exists.
pub(crate) fn explain_assume_role_denial(caller: &Caller, action: &str) -> Option<String> {
    identity_if_explanation_requested(caller).map(|_| {
        format!(
            "{action}: the role does not exist, its trust policy does not allow it, or the role trusts the whole \
             account and no policy of the caller allows it"
        )
    })
}

/// Returns the error that is used both for a missing object and for an object to which policies deny access because of
/// its tags, so that the caller cannot tell the two cases apart.
pub(crate) fn hidden_object_error() -> OpError {
    OpError::AccessDenied(Some(Denial {
        message: "Access Denied".into(),
        explanation: Some(HIDDEN_OBJECT_EXPLANATION.into()),
    }))
}

/// Replaces the explanation of a denial with a generic one, so that it does not reveal whether the object exists.
pub(crate) fn hide_object_existence(mut error: OpError) -> OpError {
    if let OpError::AccessDenied(Some(Denial { explanation: Some(explanation), .. })) = &mut error {
        HIDDEN_OBJECT_EXPLANATION.clone_into(explanation);
    }
    error
}

/// The caller's identity, if the caller asked for explanations.
fn identity_if_explanation_requested(caller: &Caller) -> Option<&Identity> {
    let bulkhead_policy::Caller::Authenticated(identity) = &caller.requester.identity else { return None };
    caller.requester.caller_policies.wants_denial_explanations.then_some(identity)
}
