//! Policies: their statements, and what each kind of policy may contain.

use crate::{
    action::{Actions, Target},
    condition::Condition,
    document::{self, Document, Principals, Texts},
    ids::id_behind,
    key::{Key, Values},
    principal::{Caller, LOG_DELIVERY, Named, Notifier, Principal, REPLICATION, spares},
    resource::Resource,
};
use bulkhead_s3::messaging::Service;

/// Why a document is no policy of its kind.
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
}

/// Who or what a policy belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Owner<'a> {
    /// A user, a group or a role. Its statements name no principal.
    Identity,
    Bucket(&'a str),
    /// A role, for those who may assume it. Its statements name no resource.
    Trust,
    /// A key of KMS.
    Key,
    /// A queue or a topic.
    Messaging(Service),
}

/// Names, or all others.
#[derive(Debug, Clone, PartialEq)]
struct Among<T> {
    these: Vec<T>,
    inverted: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Statement {
    pub sid: Option<String>,
    pub effect: Effect,
    /// `None` in policies of identities: whoever has the policy.
    principals: Option<Among<Principal>>,
    actions: Actions,
    /// `None` in trust policies: the role itself.
    resources: Option<Among<Resource>>,
    conditions: Vec<Condition>,
}

impl Policy {
    /// Reads the policy of a user, a group or a role.
    ///
    /// # Errors
    /// The first thing that is wrong, and what is allowed.
    pub fn of_identity(document: &str) -> Result<Self, InvalidPolicy> {
        Self::parse(document, Owner::Identity)
    }

    /// Reads the policy of a bucket.
    ///
    /// # Errors
    /// As [`Self::of_identity`], and when it names other buckets.
    pub fn of_bucket(document: &str, bucket: &str) -> Result<Self, InvalidPolicy> {
        Self::parse(document, Owner::Bucket(bucket))
    }

    /// Reads the policy that says who may assume a role.
    ///
    /// # Errors
    /// As [`Self::of_identity`].
    pub fn of_trust(document: &str) -> Result<Self, InvalidPolicy> {
        Self::parse(document, Owner::Trust)
    }

    /// Reads the policy of a key of KMS.
    ///
    /// # Errors
    /// As [`Self::of_identity`], and when it names actions or resources of other services.
    pub fn of_key(document: &str) -> Result<Self, InvalidPolicy> {
        Self::parse(document, Owner::Key)
    }

    /// Reads the policy of a queue or a topic.
    ///
    /// # Errors
    /// As [`Self::of_key`].
    pub fn of_messaging(document: &str, service: Service) -> Result<Self, InvalidPolicy> {
        // Serde also reads a struct from an array, which AddPermission could not edit.
        if !document.trim_start().starts_with('{') {
            return Err(InvalidPolicy("the policy must be a JSON object".into()));
        }
        Self::parse(document, Owner::Messaging(service))
    }

    fn parse(document: &str, owner: Owner<'_>) -> Result<Self, InvalidPolicy> {
        let read: Document = serde_json::from_str(document).map_err(|error| InvalidPolicy(error.to_string()))?;
        let variables = match read.version.as_deref() {
            Some("2012-10-17") => true,
            Some("2008-10-17") | None => false,
            Some(other) => {
                return Err(InvalidPolicy(format!("the Version must be 2012-10-17 or 2008-10-17, not {other:?}")));
            }
        };
        if read.statement.0.is_empty() {
            return Err(InvalidPolicy("the policy has no statement".into()));
        }
        let statements = read.statement.0.into_iter().enumerate().map(|(index, statement)| {
            let name = statement.sid.clone().unwrap_or_else(|| (index + 1).to_string());
            Statement::read(statement, owner, variables)
                .map_err(|why| InvalidPolicy(format!("statement {name}: {why}")))
        });
        Ok(Self { statements: statements.collect::<Result<_, _>>()?, document: document.into() })
    }

    /// The document that the policy was read from.
    pub fn document(&self) -> &str {
        &self.document
    }

    /// Checks a new policy for what is only carried out where older versions have stored it: `NotPrincipal`, except to deny in a bucket or for a key.
    ///
    /// # Errors
    /// The first statement that has it.
    pub fn check_new(&self) -> Result<(), InvalidPolicy> {
        let is_open = |statement: &Statement| {
            let is_inverted = statement.principals.as_ref().is_some_and(|principals| principals.inverted);
            is_inverted && (statement.effect == Effect::Allow || statement.resources.is_none())
        };
        let Some((index, statement)) = self.statements.iter().enumerate().find(|(_, statement)| is_open(statement))
        else {
            return Ok(());
        };
        let name = statement.sid.clone().unwrap_or_else(|| (index + 1).to_string());
        let why = "NotPrincipal is allowed only with the Effect Deny in a bucket or key policy; use Principal instead";
        Err(InvalidPolicy(format!("statement {name}: {why}")))
    }

    /// Whether a condition or a variable asks for tags that the object has.
    pub fn needs_object_tags(&self) -> bool {
        self.keys().any(|key| matches!(key, Key::ExistingObjectTag(_)))
    }

    /// The keys that conditions and variables refer to.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.statements.iter().flat_map(Statement::keys)
    }

    /// Whether the policy allows something to everyone. Conditions that name fixed callers or addresses make it private.
    pub fn is_public(&self) -> bool {
        self.statements.iter().any(Statement::is_public)
    }

    /// Whether it names the service that delivers access logs, or its condition keys.
    pub fn names_log_delivery(&self) -> bool {
        self.statements.iter().any(|statement| {
            statement.principals.iter().any(|among| among.these.contains(&Principal::LogDelivery))
                || statement.conditions.iter().any(|one| matches!(one.key(), Key::SourceArn | Key::SourceAccount))
        })
    }

    /// Whether it names the service that replicates buckets, or an action that only this has.
    pub fn names_replication(&self) -> bool {
        self.statements.iter().any(|statement| {
            statement.actions.names_replication
                || statement.principals.iter().any(|among| among.these.contains(&Principal::Replication))
        })
    }

    /// Whether the policy names an action or a resource that came with queues or deduplication.
    pub fn needs_format_14(&self) -> bool {
        self.statements.iter().any(|statement| {
            statement.actions.needs_format_14
                || statement.resources.iter().flat_map(|resources| &resources.these).any(Resource::is_of_messaging)
        })
    }

    /// Whether it names `sts:RevokeSession`, which older builds do not know.
    pub fn needs_format_15(&self) -> bool {
        self.statements.iter().any(|statement| statement.actions.needs_format_15)
    }

    /// Whether it names an action, a resource or a condition key of KMS. A wildcard that also matches actions of other services does not count.
    pub fn names_kms(&self) -> bool {
        self.statements.iter().any(|statement| {
            statement.actions.names_kms
                || statement.resources.iter().flat_map(|resources| &resources.these).any(Resource::is_of_kms)
                || statement.keys().any(Key::is_of_kms)
        })
    }
}

impl Statement {
    fn read(from: document::Statement, owner: Owner<'_>, variables: bool) -> Result<Self, String> {
        let effect = match from.effect.as_str() {
            "Allow" => Effect::Allow,
            "Deny" => Effect::Deny,
            other => return Err(format!("the Effect must be Allow or Deny, not {other:?}")),
        };
        let (Texts(names), inverted) =
            one_of("Action", from.action, from.not_action)?.ok_or("Action or NotAction is required")?;
        let listed = Actions::parse(&names)?;
        let actions = if inverted { listed.inverted() } else { listed };
        let principals = match (one_of("Principal", from.principal, from.not_principal)?, owner) {
            (None, Owner::Identity) => None,
            (Some(_), Owner::Identity) => return Err("Principal is not allowed in a user, group or role policy".into()),
            (None, _) => return Err("Principal is required".into()),
            (Some((principals, inverted)), _) => {
                let these = read_principals(principals, owner)?;
                Some(Among { these, inverted })
            }
        };
        let resources = match (one_of("Resource", from.resource, from.not_resource)?, owner) {
            (None, Owner::Trust) => None,
            (Some(_), Owner::Trust) => return Err("Resource is not allowed in a trust policy".into()),
            (None, _) => return Err("Resource or NotResource is required".into()),
            (Some((Texts(names), inverted)), _) => {
                let these: Vec<_> =
                    names.iter().map(|name| Resource::parse(name, variables)).collect::<Result<_, _>>()?;
                if these.is_empty() {
                    return Err("Resource is empty".into());
                }
                Some(Among { these, inverted })
            }
        };
        let named = if inverted { &[][..] } else { &names };
        match (owner, &resources) {
            (Owner::Bucket(bucket), Some(resources)) => check_for_bucket(bucket, named, resources)?,
            (Owner::Key, Some(resources)) => {
                check_for(Target::Key, named, resources, ["key", "a KMS action, such as kms:Decrypt"])?
            }
            (Owner::Messaging(service), Some(resources)) => {
                let words = match service {
                    Service::Sqs => ["queue", "an SQS action, such as sqs:SendMessage"],
                    Service::Sns => ["topic", "an SNS action, such as sns:Publish"],
                };
                check_for(Target::Messaging(service), named, resources, words)?;
            }
            (Owner::Identity | Owner::Trust, _) | (_, None) => {}
        }
        let mut conditions = Vec::new();
        for (operator, keys) in from.condition.map_or(Vec::new(), |condition| condition.0) {
            for (key, Texts(values)) in keys.0 {
                conditions.push(Condition::parse(&operator, &key, &values, variables)?);
            }
        }
        Ok(Self { sid: from.sid, effect, principals, actions, resources, conditions })
    }

    /// How the statement names the caller, if it is about this request at all.
    pub fn applies(&self, caller: &Caller, action: &str, resource: &str, values: &dyn Values) -> Named {
        if !self.actions.contains(action) {
            return Named::No;
        }
        let is_notifier = |principal: &Principal| match (principal, caller) {
            (Principal::Notifier(service), Caller::Service(_)) => {
                values.get(&Key::PrincipalServiceName) == [service.name()]
            }
            _ => false,
        };
        let named = match &self.principals {
            None => Named::Itself,
            Some(Among { these, inverted }) if these.iter().any(is_notifier) => {
                if *inverted {
                    Named::No
                } else {
                    Named::Itself
                }
            }
            Some(Among { these, inverted: false }) => {
                these.iter().map(|principal| principal.names(caller)).max().unwrap_or(Named::No)
            }
            Some(Among { these, inverted: true }) if spares(these, caller) => Named::No,
            // In a role's policy this trusts nobody by name. Older versions have stored such policies.
            Some(Among { inverted: true, .. }) if self.resources.is_none() && self.effect == Effect::Allow => {
                caller.account().map_or(Named::No, |account| Principal::Account(account).names(caller))
            }
            Some(Among { inverted: true, .. }) => Named::Itself,
        };
        // A variable without a value neither allows anything nor keeps a denial from applying.
        let unresolved = self.effect == Effect::Deny;
        let holds = named != Named::No
            && self.resources.as_ref().is_none_or(|resources| resources.match_arn(resource, values, unresolved))
            && self.conditions.iter().all(|condition| condition.holds(values, unresolved));
        if holds { named } else { Named::No }
    }

    /// The keys that conditions and variables ask for.
    fn keys(&self) -> impl Iterator<Item = &Key> {
        let resources = self.resources.iter().flat_map(|resources| &resources.these).flat_map(Resource::keys);
        self.conditions.iter().flat_map(Condition::keys).chain(resources)
    }

    fn is_public(&self) -> bool {
        let everyone = self
            .principals
            .as_ref()
            .is_some_and(|principals| principals.inverted || principals.these.contains(&Principal::Everyone));
        let limits = |condition: &Condition| {
            let of_caller = matches!(
                condition.key(),
                Key::SourceIp | Key::PrincipalArn | Key::PrincipalAccount | Key::UserId | Key::KmsKeyId
            );
            of_caller && condition.is_positive() && condition.is_narrow()
        };
        self.effect == Effect::Allow && everyone && !self.conditions.iter().any(limits)
    }
}

impl Among<Resource> {
    /// Whether the ARN is meant. `unresolved` is the answer where a variable without a value would decide.
    fn match_arn(&self, arn: &str, values: &dyn Values, unresolved: bool) -> bool {
        let mut verdict = Some(false);
        for resource in &self.these {
            // An unknown value is assumed to be the one that is worse for the caller.
            let is_unknown = resource.keys().any(|key| values.is_unknown(key));
            let matches = if is_unknown {
                Some(unresolved != self.inverted && resource.may_match(arn))
            } else {
                resource.matches(arn, values)
            };
            match matches {
                Some(true) => return !self.inverted,
                Some(false) => {}
                None => verdict = None,
            }
        }
        match verdict {
            Some(_) => self.inverted,
            None => self.inverted && unresolved,
        }
    }
}

/// `X` or `NotX`, and whether it is the second. Both together are an error.
fn one_of<T>(name: &str, these: Option<T>, others: Option<T>) -> Result<Option<(T, bool)>, String> {
    match (these, others) {
        (Some(_), Some(_)) => Err(format!("cannot specify both {name} and Not{name}")),
        (Some(these), None) => Ok(Some((these, false))),
        (None, Some(others)) => Ok(Some((others, true))),
        (None, None) => Ok(None),
    }
}

/// Only the policy that says who may assume a role can name identity providers.
fn read_principals(principals: Principals, owner: Owner<'_>) -> Result<Vec<Principal>, String> {
    let is_trust = owner == Owner::Trust;
    let Principals::ByKind(kinds) = principals else { return Ok(vec![Principal::Everyone]) };
    let mut all = Vec::new();
    for (kind, Texts(names)) in kinds.0 {
        match kind.as_str() {
            "AWS" => {
                for (at, name) in names.iter().enumerate() {
                    // The id behind the name counts.
                    let has_id = names.get(at + 1).is_some_and(|next| id_behind(name, next).is_some());
                    if !has_id {
                        all.push(Principal::parse(name)?);
                    }
                }
            }
            "CanonicalUser" => all.extend(names.into_iter().map(Principal::Canonical)),
            "Service" if matches!(owner, Owner::Messaging(_)) => {
                let known = [Notifier::S3, Notifier::Sns];
                let supported = known.map(Notifier::name).join(" and ");
                for name in names {
                    let service = known.into_iter().find(|service| service.name() == name).map(Principal::Notifier);
                    all.push(service.ok_or_else(|| {
                        format!("unsupported service {name:?}; this policy supports only {supported}")
                    })?);
                }
            }
            "Service" if !is_trust => match names.iter().find(|name| *name != LOG_DELIVERY) {
                Some(other) => {
                    return Err(format!("unsupported service {other:?}; this policy supports only {LOG_DELIVERY}"));
                }
                None => all.extend(names.first().map(|_| Principal::LogDelivery)),
            },
            "Service" => match names.iter().find(|name| *name != REPLICATION) {
                Some(other) => {
                    return Err(format!("unsupported service {other:?}; this policy supports only {REPLICATION}"));
                }
                None => all.extend(names.first().map(|_| Principal::Replication)),
            },
            "Federated" if is_trust => {
                let is_provider =
                    |name: &&String| name.starts_with("arn:aws:iam::") && name.contains(":oidc-provider/");
                if let Some(other) = names.iter().find(|name| !is_provider(name)) {
                    return Err(format!(
                        "{other:?} is not an identity provider ARN, such as arn:aws:iam::ACCOUNT:oidc-provider/HOST"
                    ));
                }
                all.extend(names.into_iter().map(Principal::Provider));
            }
            other => {
                return Err(format!(
                    "unsupported principal type {other}; use AWS, CanonicalUser, Service or, in a trust policy, Federated"
                ));
            }
        }
    }
    if all.is_empty() { Err("Principal is empty".into()) } else { Ok(all) }
}

/// The policy of a bucket is about that bucket only, and each action must fit one of the resources.
fn check_for_bucket(bucket: &str, actions: &[String], resources: &Among<Resource>) -> Result<(), String> {
    if let Some(other) = resources.these.iter().find(|resource| !resource.is_in(bucket)) {
        let own = format!("arn:aws:s3:::{bucket}");
        return Err(format!("Resource must be {own} or begin with {own}/, but is {}", other.text));
    }
    let fits = |target| resources.inverted || resources.these.iter().any(|resource| resource.suits(target));
    for action in actions {
        if !Actions::parse(std::slice::from_ref(action))?.iter().any(|(_, target)| fits(target)) {
            return Err(format!(
                "{action} does not apply to any Resource in the statement; object actions require arn:aws:s3:::{bucket}/*"
            ));
        }
    }
    Ok(())
}

/// The policy of a key, queue or topic is about that kind of resource only.
fn check_for(
    own: Target,
    actions: &[String],
    resources: &Among<Resource>,
    [noun, expected]: [&str; 2],
) -> Result<(), String> {
    if let Some(other) = resources.these.iter().find(|resource| !resource.suits(own)) {
        return Err(format!("Resource must be * or the ARN of the {noun}, but is {}", other.text));
    }
    for action in actions {
        if !Actions::parse(std::slice::from_ref(action))?.iter().any(|(_, target)| target == own) {
            return Err(format!("{action} is not {expected}"));
        }
    }
    Ok(())
}
