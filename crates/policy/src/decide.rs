//! Whether policies allow a request.
//!
//! An explicit denial always wins. Then somebody must allow: the owner's own policies, the bucket's policy, or both if the caller belongs to
//! another account.

use crate::{
    earlier,
    key::Values,
    policy::{Effect, Policy, Statement},
    principal::{Caller, Identity, Named},
};
use bulkhead_model::AccountId;

/// A request as policies see it.
pub struct Request<'r> {
    pub caller: &'r Caller,
    /// Such as `s3:GetObject`.
    pub action: &'r str,
    /// The ARN of the bucket, the object or the user.
    pub resource: &'r str,
    /// The account that the resource belongs to.
    pub owner: AccountId,
    pub values: &'r dyn Values,
}

/// The policies that count for a request.
#[derive(Debug, Clone, Copy)]
pub struct Policies<'p> {
    /// Policies of the caller, of its groups or of its role.
    pub identity: &'p [&'p Policy],
    /// The policy that a session of a role was begun with. The session may do only what this policy allows too, or a resource of its account allows to
    /// the session by name.
    pub session: Option<&'p Policy>,
    /// The policy of the resource, such as a bucket policy.
    pub resource: Option<&'p Policy>,
}

/// A statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The place in [`Policies::identity`]; `None` is the resource's policy.
    pub policy: Option<usize>,
    /// Its place in the policy, from 0.
    pub statement: usize,
    pub sid: Option<String>,
}

/// What decided.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    Statement(Place),
    /// The account's root user needs no policy for what the account owns.
    Owner,
    /// No policy of the caller allows the action.
    NotAllowedByIdentity,
    /// The policy of the session does not allow the action.
    NotAllowedBySession,
    /// A statement in the policy of the session denies the action.
    DeniedBySession,
    /// The resource is a key or belongs to another account, and its policy does not allow the action.
    NotAllowedByResource,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    pub allowed: bool,
    pub reason: Reason,
}

impl Decision {
    /// Whether a statement denies the request, as opposed to none allowing it.
    pub fn is_explicit_deny(&self) -> bool {
        !self.allowed && matches!(self.reason, Reason::Statement(_) | Reason::DeniedBySession)
    }
}

/// Decides about a request.
pub fn decide(request: &Request<'_>, policies: Policies<'_>) -> Decision {
    earlier::evaluate(request, |request| decide_once(request, policies), stricter)
}

fn stricter(one: Decision, other: Decision) -> Decision {
    if other.is_explicit_deny() || one.allowed && !other.allowed { other } else { one }
}

fn decide_once(request: &Request<'_>, policies: Policies<'_>) -> Decision {
    let numbered = policies.identity.iter().enumerate().map(|(index, policy)| (Some(index), *policy));
    let resource = policies.resource.map(|policy| (None, policy));
    if let Some((place, _)) =
        numbered.clone().chain(resource).find_map(|(at, policy)| find(request, at, policy, Effect::Deny))
    {
        return Decision { allowed: false, reason: Reason::Statement(place) };
    }
    if is_limited(request, policies) {
        let is_denied = policies.session.is_some_and(|session| find(request, None, session, Effect::Deny).is_some());
        return decided(None, if is_denied { Reason::DeniedBySession } else { Reason::NotAllowedBySession });
    }
    let by_resource = resource.and_then(|(at, policy)| find(request, at, policy, Effect::Allow));
    let Caller::Known(identity) = request.caller else {
        return decided(by_resource.map(|(place, _)| Reason::Statement(place)), Reason::NotAllowedByResource);
    };
    let by_identity = match identity {
        Identity::Root(_) => Some(Reason::Owner),
        _ => numbered
            .clone()
            .find_map(|(at, policy)| find(request, at, policy, Effect::Allow))
            .map(|(place, _)| Reason::Statement(place)),
    };
    if identity.account() == request.owner {
        let by_name = by_resource.filter(|(_, named)| *named >= Named::Itself);
        let by_name = by_name.map(|(place, _)| Reason::Statement(place));
        return decided(by_identity.or(by_name), Reason::NotAllowedByIdentity);
    }
    match by_resource {
        None => decided(None, Reason::NotAllowedByResource),
        Some((place, _)) => decided(by_identity.and(Some(Reason::Statement(place))), Reason::NotAllowedByIdentity),
    }
}

/// Decides about a request for a key of KMS. Unlike a bucket, a key is closed to its own account, the root user included, unless its policy allows the
/// request. A key policy that names the account leaves the decision to the account's own policies.
pub fn decide_for_key(request: &Request<'_>, policies: Policies<'_>) -> Decision {
    let decide = |request: &Request<'_>| {
        let decision = decide_once(request, policies);
        let is_granted =
            || policies.resource.is_some_and(|policy| find(request, None, policy, Effect::Allow).is_some());
        let is_denied = decision.is_explicit_deny();
        if is_denied || is_granted() { decision } else { decided(None, Reason::NotAllowedByResource) }
    };
    earlier::evaluate(request, decide, stricter)
}

/// Decides whether the caller may assume a role. `resource` of the policies says whom the role trusts. A caller that it names only by the account
/// needs a policy of its own too.
pub fn may_assume(request: &Request<'_>, policies: Policies<'_>) -> bool {
    earlier::evaluate(request, |request| is_trusted(request, policies), bool::min)
}

fn is_trusted(request: &Request<'_>, policies: Policies<'_>) -> bool {
    let Some(trust) = policies.resource else { return false };
    let own = |effect| policies.identity.iter().any(|policy| find(request, None, policy, effect).is_some());
    let is_denied = own(Effect::Deny) || find(request, None, trust, Effect::Deny).is_some();
    if is_denied || is_limited(request, policies) {
        return false;
    }
    match find(request, None, trust, Effect::Allow) {
        None => false,
        Some((_, named)) => named >= Named::Itself || own(Effect::Allow),
    }
}

/// Whether the policy of the caller's session refuses the request. Callers without one are not limited.
fn is_limited(request: &Request<'_>, policies: Policies<'_>) -> bool {
    let Some(session) = policies.session else { return false };
    let has = |effect| find(request, None, session, effect).is_some();
    has(Effect::Deny) || !(has(Effect::Allow) || allows_by_name(request, policies.resource))
}

/// Whether the policy of a resource in the caller's own account allows the request to this one session by name.
fn allows_by_name(request: &Request<'_>, policy: Option<&Policy>) -> bool {
    let Request { caller, action, resource, owner, values } = request;
    let allows = |statement: &Statement| {
        statement.effect == Effect::Allow && statement.applies(caller, action, resource, *values) == Named::Session
    };
    caller.account() == Some(*owner) && policy.is_some_and(|policy| policy.statements.iter().any(allows))
}

fn decided(allowed: Option<Reason>, otherwise: Reason) -> Decision {
    Decision { allowed: allowed.is_some(), reason: allowed.unwrap_or(otherwise) }
}

/// The statement with this effect that names the caller most closely.
fn find(request: &Request<'_>, at: Option<usize>, policy: &Policy, effect: Effect) -> Option<(Place, Named)> {
    let Request { caller, action, resource, values, .. } = request;
    let mut best = None;
    for (index, statement) in policy.statements.iter().enumerate().filter(|(_, statement)| statement.effect == effect) {
        let named = statement.applies(caller, action, resource, *values);
        if named != Named::No && best.as_ref().is_none_or(|(_, known)| named > *known) {
            best = Some((Place { policy: at, statement: index, sid: statement.sid.clone() }, named));
        }
        if named >= Named::Itself {
            break;
        }
    }
    best
}
