//! Decides whether a caller may do something with a named key. Nothing else decides that.

use super::{name::KeyName, usage::MANAGED_ALIAS};
use crate::{
    Caller, OpError,
    denial::{self, Denial},
};
use bulkhead_cell_index::{encryption::EncryptionContext, named_key::NamedKey, view::IndexView};
use bulkhead_model::AccountId;
use bulkhead_policy::{
    Decision, Key, Place, Policy, Reason, Request, TagOf, ValueList, Values, decide, decide_for_key,
};
use std::{borrow::Cow, sync::Arc};

/// The caller, with the tags and aliases of a key of `owner` for conditions. `None` is the managed key.
pub fn on_key(view: &IndexView, caller: &Caller, owner: AccountId, key: Option<&NamedKey>) -> Result<Caller, OpError> {
    let Some(key) = key else {
        return Ok(caller.with_values(ValueList::default().with(&Key::ResourceAliases, [MANAGED_ALIAS])));
    };
    let mut values = ValueList::default().with_tags(TagOf::Resource, &key.tags);
    let policy = caller.requester.policies.of_key(&key.policy)?;
    // Finding the aliases of a key reads all aliases of the account.
    if caller.requester.own.refer_to(Some(&policy), |key| *key == Key::ResourceAliases) {
        let aliases = view.aliases(owner)?.into_iter().filter(|alias| alias.key == key.id);
        values = values.with(&Key::ResourceAliases, aliases.map(|alias| alias.name));
    }
    Ok(caller.with_values(values))
}

/// The caller of a request that refers to a key by this name.
pub fn by_name(caller: &Caller, name: &KeyName<'_>) -> Caller {
    match name {
        KeyName::Alias(alias) => caller.with_values(ValueList::default().with(&Key::RequestAlias, [alias])),
        KeyName::Id(_) => caller.clone(),
    }
}

/// An action that a caller asks to take on a key or an alias.
pub struct Question<'q> {
    pub caller: &'q Caller,
    /// Such as `kms:Decrypt`.
    pub action: &'q str,
    /// The ARN of the key or the alias; `*` for an action on neither.
    pub arn: &'q str,
    pub owner: AccountId,
    /// The region and the encryption context, if S3 uses the key for the caller.
    pub via_s3: Option<(&'q str, &'q EncryptionContext)>,
}

impl Question<'_> {
    /// Decides by the policy of a key and those of the caller.
    ///
    /// # Errors
    /// [`OpError::AccessDenied`].
    pub fn authorise(&self, key_policy: &Policy) -> Result<(), OpError> {
        // The root user can always replace a policy that locks everybody out.
        if self.caller.is_root_of(self.owner) && ["kms:GetKeyPolicy", "kms:PutKeyPolicy"].contains(&self.action) {
            return Ok(());
        }
        self.permit(&self.decide(Some(key_policy)))
    }

    /// Whether the policies allow `substitute`, and no statement denies the action itself.
    pub fn is_covered_by(&self, substitute: &str, key_policy: &Policy) -> bool {
        let is_denied = self.decide(Some(key_policy)).is_explicit_deny();
        !is_denied && Question { action: substitute, ..*self }.decide(Some(key_policy)).allowed
    }

    /// Decides by the caller's own policies, for what has no key policy.
    ///
    /// # Errors
    /// [`OpError::AccessDenied`].
    pub fn authorise_in_account(&self) -> Result<(), OpError> {
        self.permit(&self.decide(None))
    }

    /// For the managed key, which the account's own users need no permission for: only a denial counts.
    ///
    /// # Errors
    /// [`OpError::AccessDenied`].
    pub fn refuse_if_denied(&self) -> Result<(), OpError> {
        let decision = self.decide(None);
        if decision.is_explicit_deny() { self.permit(&decision) } else { Ok(()) }
    }

    fn decide(&self, key_policy: Option<&Policy>) -> Decision {
        let request = self.request();
        let requester = &self.caller.requester;
        let own: Vec<&Policy> = requester.own.identity.iter().map(Arc::as_ref).collect();
        let policies = requester.own.with(&own, key_policy);
        if key_policy.is_some() { decide_for_key(&request, policies) } else { decide(&request, policies) }
    }

    fn permit(&self, decision: &Decision) -> Result<(), OpError> {
        permit(self.caller, &self.request(), decision)
    }

    fn request(&self) -> Request<'_> {
        let Self { caller, action, arn, owner, .. } = *self;
        Request { caller: &caller.requester.identity, action, resource: arn, owner, values: self }
    }
}

/// Turns a denial into the error that KMS, SQS and SNS return.
pub(crate) fn permit(caller: &Caller, request: &Request<'_>, decision: &Decision) -> Result<(), OpError> {
    if decision.allowed {
        return Ok(());
    }
    let Request { caller: identity, action, resource: arn, owner, .. } = request;
    tracing::debug!(caller = ?identity, %owner, action, reason = ?decision.reason, "denied");
    let bulkhead_policy::Caller::Known(identity) = identity else { return Err(OpError::AccessDenied(None)) };
    let why = match decision.reason {
        // Other accounts learn which permission they lack, but not what the policies say.
        _ if identity.account() != *owner => String::new(),
        Reason::Statement(Place { policy: None, .. }) => " with an explicit deny in a resource-based policy".into(),
        Reason::Statement(_) => " with an explicit deny in an identity-based policy".into(),
        Reason::DeniedBySession => " with an explicit deny in a session policy".into(),
        Reason::NotAllowedBySession => format!(" because no session policy allows the {action} action"),
        Reason::NotAllowedByResource => format!(" because no resource-based policy allows the {action} action"),
        Reason::Owner | Reason::NotAllowedByIdentity => {
            format!(" because no identity-based policy allows the {action} action")
        }
    };
    let message = format!("User: {} is not authorized to perform: {action} on resource: {arn}{why}", identity.arn());
    let explanation = denial::explain(caller, action, arn, *owner, &decision.reason);
    Err(OpError::AccessDenied(Some(Denial { message, explanation })))
}

impl Values for Question<'_> {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        let requester = &self.caller.requester;
        let context = || self.via_s3.into_iter().flat_map(|(_, context)| context);
        let is_on_key = self.action == "kms:CreateKey" || self.arn.contains(":key/");
        let is_via_s3 = self.via_s3.is_some();
        match key {
            Key::Spec | Key::CustomerMasterKeySpec if is_on_key => vec!["SYMMETRIC_DEFAULT".into()],
            Key::Usage | Key::CustomerMasterKeyUsage if is_on_key => vec!["ENCRYPT_DECRYPT".into()],
            Key::Origin if is_on_key => vec!["AWS_KMS".into()],
            Key::MultiRegion if is_on_key => vec!["false".into()],
            Key::EncryptionAlgorithm if is_via_s3 => vec!["SYMMETRIC_DEFAULT".into()],
            Key::ViaAwsService if is_via_s3 => vec!["true".into()],
            Key::CalledVia | Key::CalledViaFirst | Key::CalledViaLast if is_via_s3 => vec!["s3.amazonaws.com".into()],
            Key::GlobalResourceAccount => vec![self.owner.to_string().into()],
            Key::ViaService => {
                self.via_s3.iter().map(|(region, _)| format!("s3.{region}.amazonaws.com").into()).collect()
            }
            Key::CallerAccount => requester.identity.account().iter().map(|id| id.to_string().into()).collect(),
            Key::EncryptionContextKeys => context().map(|(name, _)| name.into()).collect(),
            // As for tags, case counts: a name in another case must not stand in for the one that S3 adds.
            Key::EncryptionContext(wanted) => {
                context().filter(|(name, _)| *name == wanted).map(|(_, value)| value.into()).collect()
            }
            other => requester.get(other),
        }
    }

    fn is_unknown(&self, key: &Key) -> bool {
        self.caller.requester.is_unknown(key)
    }
}
