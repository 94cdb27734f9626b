//! Explains denials to callers who ask for the reason, in the words of `bulkhead access explain`.
//!
//! An explanation never depends on the policies of another account.

use super::{Caller, OpError};
use bulkhead_model::{
    AccountId,
    api::cell::{AccessReason, DecidingStatement, PolicyHolder},
};
use bulkhead_policy::{Identity, Place, Reason};

/// The explanation of every denial by another account.
pub const OTHER_ACCOUNT: &str = "the resource belongs to another account; both accounts must allow the request";
const HIDDEN_OBJECT: &str = "the object does not exist or the policies do not allow the request; \
    the exact reason requires s3:ListBucket on the bucket";

/// The details of a denial that the caller may see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Denial {
    /// The error message, as AWS words it.
    pub message: String,
    /// The reason for a denial by policies. May be omitted unless the caller asked for it.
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

/// Describes the statement at `place`, which is in one of the caller's policies or in the policy of `resource`.
pub fn statement(allows: bool, place: &Place, sources: &[PolicySource], resource: PolicyHolder) -> AccessReason {
    let source = place.policy.and_then(|index| sources.get(index));
    AccessReason::Statement(DecidingStatement {
        allows,
        holder: source.map_or(resource, |source| source.holder.clone()),
        policy: source.map(|source| source.name.clone()),
        managed: source.is_some_and(|source| source.is_managed),
        number: place.statement + 1,
        sid: place.sid.clone(),
    })
}

/// Explains why policies denied `action` on a resource of `owner`. `None` unless the caller asked for the reason.
pub(crate) fn explain(caller: &Caller, action: &str, arn: &str, owner: AccountId, reason: &Reason) -> Option<String> {
    let identity = asking(caller)?;
    let sources = &caller.requester.own.sources;
    if identity.account() != owner {
        return Some(OTHER_ACCOUNT.into());
    }
    let resource = match arn.strip_prefix("arn:aws:s3:::").and_then(|path| path.split('/').next()) {
        Some(bucket) => PolicyHolder::Bucket(bucket.to_owned()),
        None => PolicyHolder::Resource(arn.to_owned()),
    };
    let missing_in = |holder| AccessReason::NoStatement { missing_in: Some(holder) }.to_string();
    let text = match reason {
        Reason::Statement(place) if place.policy.is_none_or(|index| index < sources.len()) => {
            statement(false, place, sources, resource).to_string()
        }
        // For a federated user of the root user, the session policy is also the identity policy.
        Reason::Statement(_) | Reason::DeniedBySession => "a statement of the session policy denies it".into(),
        Reason::NotAllowedBySession => "no statement allows it; add one to the session policy".into(),
        Reason::NotAllowedByResource => missing_in(resource),
        Reason::NotAllowedByIdentity | Reason::Owner => match identity {
            Identity::User { name, .. } => missing_in(PolicyHolder::User(name.clone())),
            Identity::Session { role, .. } => missing_in(PolicyHolder::Role(role.clone())),
            Identity::Root(_) => missing_in(resource),
            Identity::Federated { .. } => {
                "no statement allows it; add one to a policy of the user who created the session".into()
            }
        },
    };
    Some(format!("{action}: {text}"))
}

/// Explains why a role cannot be assumed, without revealing whether it exists.
pub(crate) fn explain_trust(caller: &Caller, action: &str) -> Option<String> {
    asking(caller).map(|_| {
        format!(
            "{action}: the role does not exist, its trust policy does not allow it, \
             or the role trusts the whole account and no policy of the caller allows it"
        )
    })
}

/// The denial for both a missing object and one that policies deny because of its tags.
pub(crate) fn of_hidden_object() -> OpError {
    OpError::AccessDenied(Some(Denial { message: "Access Denied".into(), explanation: Some(HIDDEN_OBJECT.into()) }))
}

/// Replaces an explanation that could reveal whether an object exists.
pub(crate) fn hide_object(mut error: OpError) -> OpError {
    if let OpError::AccessDenied(Some(Denial { explanation: Some(explanation), .. })) = &mut error {
        HIDDEN_OBJECT.clone_into(explanation);
    }
    error
}

/// The caller's identity, if the caller asked for explanations.
fn asking(caller: &Caller) -> Option<&Identity> {
    let bulkhead_policy::Caller::Known(identity) = &caller.requester.identity else { return None };
    caller.requester.own.explains_denials.then_some(identity)
}
