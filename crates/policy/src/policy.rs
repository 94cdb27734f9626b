//! Parses IAM policies into statements, and checks what each kind of policy may contain.

use crate::{
    action::{Action, ActionSet, ActionTarget, READ_UNDO_LOG},
    condition::Condition,
    condition_key::Key,
    document::{self, Document, Principals, StringList},
    limits::{LOCKOUT_STEPS_MAX, POLICY_STEPS_MAX, STEPS_PER_POLICY, STEPS_PER_PRINCIPAL, STEPS_PER_STATEMENT},
    principal::{
        Caller, LOG_DELIVERY_PRINCIPAL, NamedCaller, NotifyingService, Principal, PrincipalMatch,
        REPLICATION_PRINCIPAL, not_principal_exempts,
    },
    principal_ids::id_from_pair,
    request_values::RequestValues,
    resource::Resource,
    wildcard::Text,
};
use bulkhead_s3::messaging::MessagingService;
use std::collections::BTreeSet;

/// The reason why a document is not a valid policy of its kind.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidPolicy(pub String);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    Allow,
    Deny,
}

/// A valid policy.
#[derive(Debug, Clone, PartialEq)]
pub struct Policy {
    pub(crate) statements: Vec<Statement>,
    document: Box<str>,
    /// The keys that conditions and variables refer to, each once.
    condition_keys: Vec<Key>,
    steps_max: u64,
}

/// A request in the form in which statements are matched against it during one decision.
pub(crate) struct PreparedRequest<'r> {
    pub caller: NamedCaller<'r>,
    pub action: Action,
    pub resource: Text<'r>,
    pub values: RequestValues<'r>,
}

/// The kind of entity to which a policy is attached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PolicyKind<'a> {
    /// A user, a group or a role. Its statements have no principal.
    Identity,
    Bucket(&'a str),
    /// A role's trust policy, which specifies who may assume the role. Its statements have no resource.
    Trust,
    /// A KMS key.
    KmsKey,
    /// A queue or a topic.
    Messaging(MessagingService),
}

/// A list of principals or resources. If `inverted` is set, as in `NotResource`, it matches everything except the
/// listed items.
#[derive(Debug, Clone, PartialEq)]
struct InvertibleList<T> {
    items: Vec<T>,
    inverted: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Statement {
    pub sid: Option<String>,
    pub effect: Effect,
    /// `None` in identity policies, which apply to the identity that they are attached to.
    principals: Option<InvertibleList<Principal>>,
    actions: ActionSet,
    /// `None` in trust policies, which apply to the role itself.
    resources: Option<InvertibleList<Resource>>,
    conditions: Vec<Condition>,
}

impl Policy {
    /// Parses the policy of a user, a group or a role.
    ///
    /// # Errors
    /// The first problem found, with a description of the allowed values.
    pub fn for_identity(document: &str) -> Result<Self, InvalidPolicy> {
        Self::parse(document, PolicyKind::Identity)
    }

    /// Parses a bucket policy.
    ///
    /// # Errors
    /// The same as [`Self::for_identity`], and if the policy refers to other buckets.
    pub fn for_bucket(document: &str, bucket: &str) -> Result<Self, InvalidPolicy> {
        Self::parse(document, PolicyKind::Bucket(bucket))
    }

    /// Parses a role's trust policy.
    ///
    /// # Errors
    /// The same as [`Self::for_identity`].
    pub fn for_role_trust(document: &str) -> Result<Self, InvalidPolicy> {
        Self::parse(document, PolicyKind::Trust)
    }

    /// Parses the policy of a KMS key.
    ///
    /// # Errors
    /// The same as [`Self::for_identity`], and if the policy refers to actions or resources of other services.
    pub fn for_kms_key(document: &str) -> Result<Self, InvalidPolicy> {
        Self::parse(document, PolicyKind::KmsKey)
    }

    /// Parses the policy of a queue or a topic.
    ///
    /// # Errors
    /// The same as [`Self::for_kms_key`].
    pub fn for_messaging(document: &str, service: MessagingService) -> Result<Self, InvalidPolicy> {
        // Serde would also accept a JSON array for a struct, but AddPermission could not edit such a policy.
        if !document.trim_start().starts_with('{') {
            return Err(InvalidPolicy("the policy must be a JSON object".into()));
        }
        Self::parse(document, PolicyKind::Messaging(service))
    }

    fn parse(document: &str, policy_kind: PolicyKind<'_>) -> Result<Self, InvalidPolicy> {
        let parsed: Document = serde_json::from_str(document).map_err(|error| InvalidPolicy(error.to_string()))?;
        let allow_variables = match parsed.version.as_deref() {
            Some("2012-10-17") => true,
            Some("2008-10-17") | None => false,
            Some(other) => {
                return Err(InvalidPolicy(format!("the Version must be 2012-10-17 or 2008-10-17, not {other:?}")));
            }
        };

        if parsed.statement.0.is_empty() {
            return Err(InvalidPolicy("the policy has no statement".into()));
        }

        let statements = parsed.statement.0.into_iter().enumerate().map(|(index, statement)| {
            let name = statement.sid.clone().unwrap_or_else(|| (index + 1).to_string());
            Statement::from_document(statement, policy_kind, allow_variables)
                .map_err(|reason| InvalidPolicy(format!("statement {name}: {reason}")))
        });

        let statements: Vec<_> = statements.collect::<Result<_, _>>()?;
        let distinct_keys: BTreeSet<_> = statements.iter().flat_map(Statement::condition_keys).collect();
        let condition_keys: Vec<_> = distinct_keys.into_iter().cloned().collect();

        let statement_steps: Vec<_> = statements.iter().map(Statement::steps_max).collect();
        let steps_for_action = |action| -> u64 {
            let pairs = statements.iter().zip(&statement_steps);
            pairs.filter(|(statement, _)| statement.applies_to(action)).map(|(_, steps)| steps).sum()
        };
        let steps_max = STEPS_PER_POLICY
            + statements.len() as u64 * STEPS_PER_STATEMENT
            + condition_keys.iter().map(Key::first_use_steps).sum::<u64>()
            + Action::all().map(steps_for_action).max().unwrap_or(0);

        Ok(Self { statements, document: document.into(), condition_keys, steps_max })
    }

    /// The most [steps](crate::limits) that evaluating the policy takes, for its most expensive action and the longest
    /// keys, headers and tags. Reading the request's values is not included, because all policies share that work.
    pub fn steps_max(&self) -> u64 {
        self.steps_max
    }

    /// Whether the policy is one short denial of all actions, which disables a user or revokes sessions.
    pub fn is_lockout(&self) -> bool {
        let denies_all = |statement: &Statement| statement.effect == Effect::Deny && statement.actions.contains_all();
        self.steps_max <= LOCKOUT_STEPS_MAX && matches!(&self.statements[..], [statement] if denies_all(statement))
    }

    /// The document that the policy was read from.
    pub fn document(&self) -> &str {
        &self.document
    }

    /// Applies the stricter rules for new policies: they may need at most [`POLICY_STEPS_MAX`], and `NotPrincipal` is
    /// allowed only with `Deny` in a bucket or key policy. Policies that older builds have stored are still evaluated.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn check_rules_for_new_policy(&self) -> Result<(), InvalidPolicy> {
        if self.steps_max > POLICY_STEPS_MAX {
            return Err(InvalidPolicy(format!(
                "checking a request could take {} steps, and at most {POLICY_STEPS_MAX} are allowed; use fewer \
                 patterns with text between two *, or fewer conditions on tags",
                self.steps_max
            )));
        }

        let misuses_not_principal = |statement: &Statement| {
            let is_inverted = statement.principals.as_ref().is_some_and(|principals| principals.inverted);
            is_inverted && (statement.effect == Effect::Allow || statement.resources.is_none())
        };

        let Some((index, statement)) =
            self.statements.iter().enumerate().find(|(_, statement)| misuses_not_principal(statement))
        else {
            return Ok(());
        };

        let name = statement.sid.clone().unwrap_or_else(|| (index + 1).to_string());
        let reason =
            "NotPrincipal is allowed only with the Effect Deny in a bucket or key policy; use Principal instead";
        Err(InvalidPolicy(format!("statement {name}: {reason}")))
    }

    /// Whether a condition or a variable refers to the object's existing tags.
    pub fn needs_object_tags(&self) -> bool {
        self.condition_keys().any(|key| matches!(key, Key::ExistingObjectTag(_)))
    }

    /// The keys that conditions and variables refer to.
    pub fn condition_keys(&self) -> impl Iterator<Item = &Key> {
        self.condition_keys.iter()
    }

    /// Whether a statement allows the action, on any resource and under any conditions.
    pub fn may_allow(&self, action: &str) -> bool {
        let action = Action::named(action);
        self.statements.iter().any(|statement| statement.effect == Effect::Allow && statement.applies_to(action))
    }

    /// Whether one statement denies every action on every resource, without conditions.
    pub fn denies_everything(&self) -> bool {
        let is_everything =
            |list: &InvertibleList<Resource>| !list.inverted && list.items.iter().any(|resource| resource.text == "*");
        self.statements.iter().any(|statement| {
            statement.effect == Effect::Deny
                && statement.conditions.is_empty()
                && statement.actions.contains_all()
                && statement.resources.as_ref().is_some_and(is_everything)
        })
    }

    /// Whether the policy grants any access to everyone. A statement whose conditions restrict it to specific callers
    /// or addresses is not public.
    pub fn is_public(&self) -> bool {
        self.statements.iter().any(Statement::is_public)
    }

    /// Whether the policy refers to the access log delivery service, or has a condition on `aws:SourceArn` or
    /// `aws:SourceAccount`.
    pub fn uses_log_delivery_or_source_keys(&self) -> bool {
        self.statements.iter().any(|statement| {
            statement.principals.iter().any(|list| list.items.contains(&Principal::LogDelivery))
                || statement
                    .conditions
                    .iter()
                    .any(|condition| matches!(condition.key(), Key::SourceArn | Key::SourceAccount))
        })
    }

    /// Whether the policy refers to the bucket replication service.
    pub fn uses_replication(&self) -> bool {
        self.statements
            .iter()
            .any(|statement| statement.principals.iter().any(|list| list.items.contains(&Principal::Replication)))
    }

    /// Whether the policy refers to [`READ_UNDO_LOG`], which requires index format 16.
    pub fn needs_index_format_16(&self) -> bool {
        self.statements.iter().any(|statement| statement.actions.names_undo_log)
    }
}

impl Statement {
    fn from_document(
        raw: document::Statement,
        policy_kind: PolicyKind<'_>,
        allow_variables: bool,
    ) -> Result<Self, String> {
        let effect = match raw.effect.as_str() {
            "Allow" => Effect::Allow,
            "Deny" => Effect::Deny,
            other => return Err(format!("the Effect must be Allow or Deny, not {other:?}")),
        };

        let (StringList(names), inverted) =
            positive_or_negated("Action", raw.action, raw.not_action)?.ok_or("Action or NotAction is required")?;
        let listed_actions = ActionSet::parse(&names)?;
        if listed_actions.names_undo_log && policy_kind != PolicyKind::Identity {
            return Err(format!("{READ_UNDO_LOG} is allowed only in the policy of a user, group, role or session"));
        }

        let actions = if inverted { listed_actions.inverted() } else { listed_actions };
        let principals = match (positive_or_negated("Principal", raw.principal, raw.not_principal)?, policy_kind) {
            (None, PolicyKind::Identity) => None,
            (Some(_), PolicyKind::Identity) => {
                return Err("Principal is not allowed in a user, group or role policy".into());
            }
            (None, _) => return Err("Principal is required".into()),
            (Some((principals, inverted)), _) => {
                let items = parse_principals(principals, policy_kind)?;
                Some(InvertibleList { items, inverted })
            }
        };

        let resources = match (positive_or_negated("Resource", raw.resource, raw.not_resource)?, policy_kind) {
            (None, PolicyKind::Trust) => None,
            (Some(_), PolicyKind::Trust) => return Err("Resource is not allowed in a trust policy".into()),
            (None, _) => return Err("Resource or NotResource is required".into()),
            (Some((StringList(names), inverted)), _) => {
                let items: Vec<_> =
                    names.iter().map(|name| Resource::parse(name, allow_variables)).collect::<Result<_, _>>()?;
                if items.is_empty() {
                    return Err("Resource is empty".into());
                }
                Some(InvertibleList { items, inverted })
            }
        };

        let action_names = if inverted { &[][..] } else { &names };
        match (policy_kind, &resources) {
            (PolicyKind::Bucket(bucket), Some(resources)) => check_bucket_statement(bucket, action_names, resources)?,
            (PolicyKind::KmsKey, Some(resources)) => check_statement_resource_kind(
                ActionTarget::KmsKey,
                action_names,
                resources,
                ["key", "a KMS action, such as kms:Decrypt"],
            )?,
            (PolicyKind::Messaging(service), Some(resources)) => {
                let error_terms = match service {
                    MessagingService::Sqs => ["queue", "an SQS action, such as sqs:SendMessage"],
                    MessagingService::Sns => ["topic", "an SNS action, such as sns:Publish"],
                };
                check_statement_resource_kind(ActionTarget::Messaging(service), action_names, resources, error_terms)?;
            }
            (PolicyKind::Identity | PolicyKind::Trust, _) | (_, None) => {}
        }

        let mut conditions = Vec::new();
        for (operator, keys) in raw.condition.map_or(Vec::new(), |condition| condition.0) {
            for (key, StringList(values)) in keys.0 {
                conditions.push(Condition::parse(&operator, &key, &values, allow_variables)?);
            }
        }

        Ok(Self { sid: raw.sid, effect, principals, actions, resources, conditions })
    }

    fn applies_to(&self, action: Action) -> bool {
        self.actions.applies_to(action, self.effect == Effect::Deny)
    }

    fn principal_steps(&self) -> u64 {
        self.principals.as_ref().map_or(0, |principals| principals.items.len() as u64 * STEPS_PER_PRINCIPAL)
    }

    /// The most steps that [`Self::match_request`] takes for an action of this statement.
    fn steps_max(&self) -> u64 {
        let resources = self.resources.iter().flat_map(|resources| &resources.items).map(Resource::steps_max);
        self.principal_steps() + resources.chain(self.conditions.iter().map(Condition::steps_max)).sum::<u64>()
    }

    /// How specifically the statement's principal matches the caller, or `NoMatch` if the statement does not apply to
    /// this request. `is_unknown` tells whether a key may have a value that cannot be determined.
    pub fn match_request(&self, request: &PreparedRequest<'_>, is_unknown: &dyn Fn(&Key) -> bool) -> PrincipalMatch {
        let PreparedRequest { caller, action, resource, values } = request;
        let is_deny = self.effect == Effect::Deny;
        values.steps.add(STEPS_PER_STATEMENT);
        if !self.applies_to(*action) {
            return PrincipalMatch::NoMatch;
        }

        values.steps.add(self.principal_steps());
        let is_calling_service = |principal: &Principal| match (principal, caller.caller) {
            (Principal::NotifyingService(service), Caller::Service(_)) => {
                matches!(&*values.get(&Key::PrincipalServiceName), [name] if name.as_str() == service.principal_name())
            }
            _ => false,
        };

        let principal_match = match &self.principals {
            None => PrincipalMatch::Direct,
            Some(InvertibleList { items, inverted }) if items.iter().any(is_calling_service) => {
                if *inverted {
                    PrincipalMatch::NoMatch
                } else {
                    PrincipalMatch::Direct
                }
            }
            Some(InvertibleList { items, inverted: false }) => {
                items.iter().map(|principal| principal.match_caller(caller)).max().unwrap_or(PrincipalMatch::NoMatch)
            }
            Some(InvertibleList { items, inverted: true }) if not_principal_exempts(items, caller) => {
                PrincipalMatch::NoMatch
            }
            // In a trust policy, `NotPrincipal` matches only the caller's account, so the caller's identity policies
            // must also allow the action. Older builds have stored such policies.
            Some(InvertibleList { inverted: true, .. }) if self.resources.is_none() && self.effect == Effect::Allow => {
                caller
                    .caller
                    .account()
                    .map_or(PrincipalMatch::NoMatch, |account| Principal::Account(account).match_caller(caller))
            }
            Some(InvertibleList { inverted: true, .. }) => PrincipalMatch::Direct,
        };

        let holds = |condition: &Condition| {
            if condition.keys().any(is_unknown) { is_deny } else { condition.holds(values, is_deny) }
        };

        // If a policy variable has no value, an `Allow` statement must not apply, and a `Deny` must not be bypassed.
        let applies = principal_match != PrincipalMatch::NoMatch
            && self
                .resources
                .as_ref()
                .is_none_or(|resources| resources.matches_arn(resource, values, is_unknown, is_deny))
            && self.conditions.iter().all(holds);
        if applies { principal_match } else { PrincipalMatch::NoMatch }
    }

    /// Whether the statement belongs to the policy of a resource, and not to that of an identity or a session.
    pub(crate) fn has_principals(&self) -> bool {
        self.principals.is_some()
    }

    /// Whether this is an `Allow` statement that lists the caller or its account, and not just everyone.
    pub(crate) fn allows_by_name(&self, caller: &NamedCaller<'_>) -> bool {
        let mut principals = self.principals.iter().filter(|list| !list.inverted).flat_map(|list| &list.items);
        self.effect == Effect::Allow
            && principals
                .any(|named| *named != Principal::Everyone && named.match_caller(caller) != PrincipalMatch::NoMatch)
    }

    /// The keys that conditions and variables refer to.
    fn condition_keys(&self) -> impl Iterator<Item = &Key> {
        let resources = self.resources.iter().flat_map(|resources| &resources.items).flat_map(Resource::condition_keys);
        self.conditions.iter().flat_map(Condition::keys).chain(resources)
    }

    fn is_public(&self) -> bool {
        let applies_to_everyone = self
            .principals
            .as_ref()
            .is_some_and(|principals| principals.inverted || principals.items.contains(&Principal::Everyone));

        let restricts_callers = |condition: &Condition| {
            let identifies_caller = matches!(
                condition.key(),
                Key::SourceIp | Key::PrincipalArn | Key::PrincipalAccount | Key::UserId | Key::KmsKeyId
            );
            identifies_caller && condition.requires_listed_value() && condition.has_only_specific_values()
        };

        self.effect == Effect::Allow && applies_to_everyone && !self.conditions.iter().any(restricts_callers)
    }
}

impl InvertibleList<Resource> {
    /// Whether the list matches the ARN. If the result depends on a variable without a value, only an inverted list in
    /// a `Deny` statement (`is_deny`) matches.
    fn matches_arn(
        &self,
        arn: &Text<'_>,
        values: &RequestValues<'_>,
        is_unknown: &dyn Fn(&Key) -> bool,
        is_deny: bool,
    ) -> bool {
        let mut result = Some(false);
        for resource in &self.items {
            // If a variable's value is unknown, assume the value that gives the caller less access.
            let matches = if resource.condition_keys().any(is_unknown) {
                Some(is_deny != self.inverted && resource.matches_literal_prefix(arn.as_str()))
            } else {
                resource.matches(arn, values)
            };

            match matches {
                Some(true) => return !self.inverted,
                Some(false) => {}
                None => result = None,
            }
        }

        match result {
            Some(_) => self.inverted,
            None => self.inverted && is_deny,
        }
    }
}

/// Returns the value of `X` or `NotX`, and whether it was `NotX`. Specifying both is an error.
fn positive_or_negated<T>(name: &str, positive: Option<T>, negative: Option<T>) -> Result<Option<(T, bool)>, String> {
    match (positive, negative) {
        (Some(_), Some(_)) => Err(format!("cannot specify both {name} and Not{name}")),
        (Some(positive), None) => Ok(Some((positive, false))),
        (None, Some(negative)) => Ok(Some((negative, true))),
        (None, None) => Ok(None),
    }
}

/// Parses the principals of a statement. Only a trust policy may specify identity providers.
fn parse_principals(principals: Principals, policy_kind: PolicyKind<'_>) -> Result<Vec<Principal>, String> {
    let is_trust = policy_kind == PolicyKind::Trust;
    let Principals::ByKind(kinds) = principals else { return Ok(vec![Principal::Everyone]) };
    let mut parsed = Vec::new();
    for (kind, StringList(names)) in kinds.0 {
        match kind.as_str() {
            "AWS" => {
                for (i, name) in names.iter().enumerate() {
                    // A stored policy has the pair `["ARN","ARN ID"]` for a user or role. Skip the first entry, so that
                    // only the id is matched.
                    let has_id = names.get(i + 1).is_some_and(|next| id_from_pair(name, next).is_some());
                    if !has_id {
                        parsed.push(Principal::parse(name)?);
                    }
                }
            }
            "CanonicalUser" => parsed.extend(names.into_iter().map(Principal::CanonicalUser)),
            "Service" if matches!(policy_kind, PolicyKind::Messaging(_)) => {
                let notifying_services = [NotifyingService::S3, NotifyingService::Sns];
                let supported = notifying_services.map(NotifyingService::principal_name).join(" and ");
                for name in names {
                    let service = notifying_services
                        .into_iter()
                        .find(|service| service.principal_name() == name)
                        .map(Principal::NotifyingService);
                    parsed.push(service.ok_or_else(|| {
                        format!("unsupported service {name:?}; this policy supports only {supported}")
                    })?);
                }
            }
            "Service" if !is_trust => match names.iter().find(|name| *name != LOG_DELIVERY_PRINCIPAL) {
                Some(other) => {
                    return Err(format!(
                        "unsupported service {other:?}; this policy supports only {LOG_DELIVERY_PRINCIPAL}"
                    ));
                }
                None => parsed.extend(names.first().map(|_| Principal::LogDelivery)),
            },
            "Service" => match names.iter().find(|name| *name != REPLICATION_PRINCIPAL) {
                Some(other) => {
                    return Err(format!(
                        "unsupported service {other:?}; this policy supports only {REPLICATION_PRINCIPAL}"
                    ));
                }
                None => parsed.extend(names.first().map(|_| Principal::Replication)),
            },
            "Federated" if is_trust => {
                let is_provider =
                    |name: &&String| name.starts_with("arn:aws:iam::") && name.contains(":oidc-provider/");
                if let Some(other) = names.iter().find(|name| !is_provider(name)) {
                    return Err(format!(
                        "{other:?} is not an identity provider ARN, such as arn:aws:iam::ACCOUNT:oidc-provider/HOST"
                    ));
                }
                parsed.extend(names.into_iter().map(Principal::IdentityProvider));
            }
            other => {
                return Err(format!(
                    "unsupported principal type {other}; use AWS, CanonicalUser, Service or, in a trust policy, \
                     Federated"
                ));
            }
        }
    }

    if parsed.is_empty() { Err("Principal is empty".into()) } else { Ok(parsed) }
}

/// Checks that a bucket policy refers only to its own bucket, and that each action applies to one of the resources.
fn check_bucket_statement(
    bucket: &str,
    actions: &[String],
    resources: &InvertibleList<Resource>,
) -> Result<(), String> {
    if let Some(other) = resources.items.iter().find(|resource| !resource.is_in_bucket(bucket)) {
        let bucket_arn = format!("arn:aws:s3:::{bucket}");
        return Err(format!("Resource must be {bucket_arn} or begin with {bucket_arn}/, but is {}", other.text));
    }

    let has_resource_for =
        |target| resources.inverted || resources.items.iter().any(|resource| resource.supports_target(target));
    for action in actions {
        if !ActionSet::parse(std::slice::from_ref(action))?.iter().any(|(_, target)| has_resource_for(target)) {
            return Err(format!(
                "{action} does not apply to any Resource in the statement; object actions require \
                 arn:aws:s3:::{bucket}/*"
            ));
        }
    }

    Ok(())
}

/// Checks that the policy of a key, queue or topic refers only to that kind of resource.
fn check_statement_resource_kind(
    expected_target: ActionTarget,
    actions: &[String],
    resources: &InvertibleList<Resource>,
    [resource_noun, action_description]: [&str; 2],
) -> Result<(), String> {
    if let Some(other) = resources.items.iter().find(|resource| !resource.supports_target(expected_target)) {
        return Err(format!("Resource must be * or the ARN of the {resource_noun}, but is {}", other.text));
    }

    for action in actions {
        if !ActionSet::parse(std::slice::from_ref(action))?.iter().any(|(_, target)| target == expected_target) {
            return Err(format!("{action} is not {action_description}"));
        }
    }

    Ok(())
}
