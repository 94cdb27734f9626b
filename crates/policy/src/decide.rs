//! Evaluates IAM policies to decide whether a request is allowed.
//!
//! An explicit denial always wins. Otherwise the request must be allowed by the caller's identity policies or by the
//! resource's policy, and by both if the caller belongs to another account.

use crate::{
    action::Action,
    condition_key::{ConditionValueSource, Key},
    limits::STEPS_PER_POLICY,
    policy::{Effect, Policy, PreparedRequest, Statement},
    principal::{Caller, Identity, NamedCaller, PrincipalMatch},
    request_values::RequestValues,
    restore_point_tags,
    wildcard::Text,
};
use bulkhead_model::AccountId;

/// The properties of a request that policies are evaluated against.
pub struct AccessRequest<'r> {
    pub caller: &'r Caller,
    /// The IAM action, such as `s3:GetObject`.
    pub action: &'r str,
    /// The ARN of the bucket, the object or the user.
    pub resource: &'r str,
    /// The account that the resource belongs to.
    pub resource_owner: AccountId,
    pub condition_values: &'r dyn ConditionValueSource,
}

/// One decision in progress.
struct Evaluation<'r> {
    caller: &'r Caller,
    resource_owner: AccountId,
    condition_values: &'r dyn ConditionValueSource,
    prepared: PreparedRequest<'r>,
}

impl<'r> Evaluation<'r> {
    fn new(request: &AccessRequest<'r>) -> Self {
        let AccessRequest { caller, action, resource, resource_owner, condition_values } = *request;
        let prepared = PreparedRequest {
            caller: NamedCaller::new(caller),
            action: Action::named(action),
            resource: Text::new(resource),
            values: RequestValues::new(condition_values),
        };
        Self { caller, resource_owner, condition_values, prepared }
    }
}

/// The policies that apply to a request.
#[derive(Debug, Clone, Copy)]
pub struct Policies<'p> {
    /// Policies of the caller, of its groups or of its role.
    pub identity: &'p [&'p Policy],
    /// The session policy of an assumed role. The session may do only what this policy also allows, or what a resource
    /// policy in its account explicitly grants to the session.
    pub session: Option<&'p Policy>,
    /// The policy of the resource, such as a bucket policy.
    pub resource: Option<&'p Policy>,
}

/// Identifies a statement among the evaluated policies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatementRef {
    /// The index in [`Policies::identity`], or `None` for the resource's policy.
    pub identity_policy_index: Option<usize>,
    /// The index of the statement in the policy, from 0.
    pub statement_index: usize,
    pub sid: Option<String>,
}

/// The reason for a decision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DecisionReason {
    Statement(StatementRef),
    /// The account's root user needs no policy to access the account's own resources.
    AccountRoot,
    /// No policy of the caller allows the action.
    NotAllowedByIdentity,
    /// The policy of the session does not allow the action.
    NotAllowedBySession,
    /// A statement in the policy of the session denies the action.
    DeniedBySession,
    /// The resource is a KMS key or belongs to another account, and its policy does not allow the action.
    NotAllowedByResource,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    pub allowed: bool,
    pub reason: DecisionReason,
}

impl Decision {
    /// Whether a statement denies the request, as opposed to none allowing it.
    pub fn is_explicit_deny(&self) -> bool {
        !self.allowed && matches!(self.reason, DecisionReason::Statement(_) | DecisionReason::DeniedBySession)
    }
}

/// Decides whether a request is allowed. If the account was restored to an earlier time, and tags that the policies
/// refer to had other values then, the request must be allowed with both the current and the earlier values.
pub fn decide(request: &AccessRequest<'_>, policies: Policies<'_>) -> Decision {
    restore_point_tags::decide_for_all_tag_sets(
        request,
        |request| decide_for_one_tag_set(&Evaluation::new(request), policies),
        stricter_decision,
    )
}

fn stricter_decision(a: Decision, b: Decision) -> Decision {
    if b.is_explicit_deny() || a.allowed && !b.allowed { b } else { a }
}

fn decide_for_one_tag_set(request: &Evaluation<'_>, policies: Policies<'_>) -> Decision {
    let identity_policies = policies.identity.iter().enumerate().map(|(index, policy)| (Some(index), *policy));
    let resource_policy = policies.resource.map(|policy| (None, policy));
    if let Some((statement_ref, _)) = identity_policies
        .clone()
        .chain(resource_policy)
        .find_map(|(policy_index, policy)| find_statement(request, policy_index, policy, Effect::Deny))
    {
        return Decision { allowed: false, reason: DecisionReason::Statement(statement_ref) };
    }

    if let Some(reason) = session_rejection(request, policies) {
        return Decision { allowed: false, reason };
    }

    let resource_grant =
        resource_policy.and_then(|(policy_index, policy)| find_statement(request, policy_index, policy, Effect::Allow));
    let Caller::Authenticated(identity) = request.caller else {
        return make_decision(
            resource_grant.map(|(statement_ref, _)| DecisionReason::Statement(statement_ref)),
            DecisionReason::NotAllowedByResource,
        );
    };

    let identity_grant = match identity {
        Identity::Root(_) => Some(DecisionReason::AccountRoot),
        _ => identity_policies
            .clone()
            .find_map(|(policy_index, policy)| find_statement(request, policy_index, policy, Effect::Allow))
            .map(|(statement_ref, _)| DecisionReason::Statement(statement_ref)),
    };

    if identity.account() == request.resource_owner {
        let direct_grant = resource_grant.filter(|(_, principal_match)| *principal_match >= PrincipalMatch::Direct);
        let direct_grant = direct_grant.map(|(statement_ref, _)| DecisionReason::Statement(statement_ref));
        return make_decision(identity_grant.or(direct_grant), DecisionReason::NotAllowedByIdentity);
    }

    match resource_grant {
        None => make_decision(None, DecisionReason::NotAllowedByResource),
        Some((statement_ref, _)) => make_decision(
            identity_grant.and(Some(DecisionReason::Statement(statement_ref))),
            DecisionReason::NotAllowedByIdentity,
        ),
    }
}

/// Decides a request for a KMS key. Unlike a bucket, a key is inaccessible even to its own account, including the root
/// user, unless its key policy allows the request. A key policy that specifies the account as principal delegates the
/// decision to the account's identity policies.
pub fn decide_for_kms_key(request: &AccessRequest<'_>, policies: Policies<'_>) -> Decision {
    let decide_with_key_policy = |request: &AccessRequest<'_>| {
        let request = &Evaluation::new(request);
        let decision = decide_for_one_tag_set(request, policies);
        let key_policy_allows =
            || policies.resource.is_some_and(|policy| find_statement(request, None, policy, Effect::Allow).is_some());
        let is_denied = decision.is_explicit_deny();
        if is_denied || key_policy_allows() {
            decision
        } else {
            make_decision(None, DecisionReason::NotAllowedByResource)
        }
    };
    restore_point_tags::decide_for_all_tag_sets(request, decide_with_key_policy, stricter_decision)
}

/// Decides whether the caller may assume a role. `policies.resource` is the role's trust policy. If it specifies only
/// the caller's account, the caller's identity policies must also allow the action.
pub fn may_assume_role(request: &AccessRequest<'_>, policies: Policies<'_>) -> bool {
    restore_point_tags::decide_for_all_tag_sets(
        request,
        |request| may_assume_for_one_tag_set(&Evaluation::new(request), policies),
        bool::min,
    )
}

fn may_assume_for_one_tag_set(request: &Evaluation<'_>, policies: Policies<'_>) -> bool {
    let Some(trust_policy) = policies.resource else { return false };
    let identity_policy_matches =
        |effect| policies.identity.iter().any(|policy| find_statement(request, None, policy, effect).is_some());
    let is_denied =
        identity_policy_matches(Effect::Deny) || find_statement(request, None, trust_policy, Effect::Deny).is_some();
    if is_denied || session_rejection(request, policies).is_some() {
        return false;
    }

    match find_statement(request, None, trust_policy, Effect::Allow) {
        None => false,
        Some((_, principal_match)) => {
            principal_match >= PrincipalMatch::Direct || identity_policy_matches(Effect::Allow)
        }
    }
}

/// Why the caller's session policy rejects the request. `None` if it does not, or if there is no session policy.
fn session_rejection(request: &Evaluation<'_>, policies: Policies<'_>) -> Option<DecisionReason> {
    let session = policies.session?;
    let session_policy_matches = |effect| find_statement(request, None, session, effect).is_some();
    if session_policy_matches(Effect::Deny) {
        return Some(DecisionReason::DeniedBySession);
    }

    let is_allowed = session_policy_matches(Effect::Allow) || grants_to_session(request, policies.resource);
    (!is_allowed).then_some(DecisionReason::NotAllowedBySession)
}

/// Whether the policy of a resource in the caller's own account explicitly grants the request to this session.
fn grants_to_session(request: &Evaluation<'_>, policy: Option<&Policy>) -> bool {
    let is_unknown = |key: &Key| request.condition_values.is_unknown(key);
    let allows = |statement: &Statement| {
        statement.effect == Effect::Allow
            && statement.match_request(&request.prepared, &is_unknown) == PrincipalMatch::Session
    };
    request.caller.account() == Some(request.resource_owner)
        && policy.is_some_and(|policy| policy.statements.iter().any(allows))
}

fn make_decision(allow_reason: Option<DecisionReason>, deny_reason: DecisionReason) -> Decision {
    Decision { allowed: allow_reason.is_some(), reason: allow_reason.unwrap_or(deny_reason) }
}

/// Whether the thief of a node in another cell could be the caller, and could get access by stating a false address.
/// The thief can be anonymous, or have the keys of that cell's accounts. A policy that names one of those accounts has
/// chosen to trust it.
fn may_have_forged_source_ip(request: &Evaluation<'_>, policy: &Policy) -> bool {
    request.caller.account() != Some(request.resource_owner)
        && !request.condition_values.get(&Key::IsSourceIpUnverified).is_empty()
        && policy.statements.iter().any(Statement::has_principals)
        && !policy.statements.iter().any(|statement| statement.allows_by_name(&request.prepared.caller))
}

/// Finds the applicable statement with this effect whose principal matches the caller most specifically.
fn find_statement(
    request: &Evaluation<'_>,
    policy_index: Option<usize>,
    policy: &Policy,
    effect: Effect,
) -> Option<(StatementRef, PrincipalMatch)> {
    let is_source_ip_unknown = may_have_forged_source_ip(request, policy);
    let is_unknown =
        |key: &Key| is_source_ip_unknown && *key == Key::SourceIp || request.condition_values.is_unknown(key);

    // Each policy is searched once for each effect.
    request.prepared.values.steps.add(STEPS_PER_POLICY / 2);

    let mut best = None;
    for (index, statement) in policy.statements.iter().enumerate().filter(|(_, statement)| statement.effect == effect) {
        let principal_match = statement.match_request(&request.prepared, &is_unknown);
        if principal_match != PrincipalMatch::NoMatch
            && best.as_ref().is_none_or(|(_, best_match)| principal_match > *best_match)
        {
            best = Some((
                StatementRef {
                    identity_policy_index: policy_index,
                    statement_index: index,
                    sid: statement.sid.clone(),
                },
                principal_match,
            ));
        }

        if principal_match >= PrincipalMatch::Direct {
            break;
        }
    }

    best
}
