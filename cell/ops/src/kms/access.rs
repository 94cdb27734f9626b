//! Decides whether a caller may perform an action on a named key (a KMS key that a tenant manages). This is the only
//! module that does so.

use super::{key_reference::KeyReference, key_use::MANAGED_KEY_ALIAS};
use crate::{
    Caller, OpError,
    denial::{self, Denial},
};
use bulkhead_cell_index::{encryption::EncryptionContext, named_key::NamedKey, view::IndexView};
use bulkhead_model::AccountId;
use bulkhead_policy::{
    AccessRequest, ConditionValueList, ConditionValueSource, Decision, DecisionReason, Key, Policy, StatementRef,
    TagOwner, decide, decide_for_kms_key,
};
use std::{borrow::Cow, sync::Arc};

/// Returns the caller, with the tags and aliases of `key` added as values that policy conditions can test. The key
/// belongs to `owner`. `None` means the account's built-in managed key, `alias/aws/s3`.
pub fn with_key_condition_values(
    view: &IndexView,
    caller: &Caller,
    owner: AccountId,
    key: Option<&NamedKey>,
) -> Result<Caller, OpError> {
    let Some(key) = key else {
        return Ok(caller
            .with_condition_values(ConditionValueList::default().with(&Key::ResourceAliases, [MANAGED_KEY_ALIAS])));
    };
    let mut values = ConditionValueList::default().with_tags(TagOwner::Resource, &key.tags);
    let policy = caller.requester.policy_cache.key_policy(&key.policy)?;

    // Look up the key's aliases only if a policy tests them, because the lookup reads all aliases of the account.
    if caller.requester.caller_policies.any_policy_uses_condition_key(Some(&policy), |key| *key == Key::ResourceAliases)
    {
        let aliases = view.key_aliases(owner)?.into_iter().filter(|alias| alias.key_id == key.id);
        values = values.with(&Key::ResourceAliases, aliases.map(|alias| alias.name));
    }
    Ok(caller.with_condition_values(values))
}

/// Returns the caller, with the alias added as a condition value if `key_reference` is an alias.
pub fn with_alias_condition_value(caller: &Caller, key_reference: &KeyReference<'_>) -> Caller {
    match key_reference {
        KeyReference::Alias(alias) => {
            caller.with_condition_values(ConditionValueList::default().with(&Key::RequestAlias, [alias]))
        }
        KeyReference::Id(_) => caller.clone(),
    }
}

/// An action that a caller wants to perform on a key or an alias.
pub struct KeyAccessRequest<'q> {
    pub caller: &'q Caller,
    /// The action's name in policies, such as `kms:Decrypt`.
    pub action: &'q str,
    /// The ARN of the key or the alias; `*` for an action on neither.
    pub arn: &'q str,
    pub owner: AccountId,
    /// The region and the encryption context, if S3 uses the key on behalf of the caller. `None` for a direct KMS call.
    pub s3_region_and_context: Option<(&'q str, &'q EncryptionContext)>,
}

impl KeyAccessRequest<'_> {
    /// Authorises the action against the key policy and the caller's policies.
    ///
    /// # Errors
    /// Fails with [`OpError::AccessDenied`] if they do not allow it.
    pub fn authorise(&self, key_policy: &Policy) -> Result<(), OpError> {
        // The root user may always read and replace a key policy, so that a policy that denies everyone cannot lock the
        // account out of its key.
        if self.caller.is_root_of(self.owner) && ["kms:GetKeyPolicy", "kms:PutKeyPolicy"].contains(&self.action) {
            return Ok(());
        }
        self.require_allowed(&self.decide(Some(key_policy)))
    }

    /// Whether permission for `alternative_action` authorises this request: the policies allow that action, and no
    /// statement denies the requested one.
    pub fn is_allowed_by_alternative_action(&self, alternative_action: &str, key_policy: &Policy) -> bool {
        let is_denied = self.decide(Some(key_policy)).is_explicit_deny();
        !is_denied && KeyAccessRequest { action: alternative_action, ..*self }.decide(Some(key_policy)).allowed
    }

    /// Authorises an action on a resource without a key policy, using only the caller's policies.
    ///
    /// # Errors
    /// Fails with [`OpError::AccessDenied`] if they do not allow it.
    pub fn authorise_without_key_policy(&self) -> Result<(), OpError> {
        self.require_allowed(&self.decide(None))
    }

    /// Authorises use of the built-in managed key (`alias/aws/s3`), for which the account's users need no permission.
    ///
    /// # Errors
    /// Fails with [`OpError::AccessDenied`] only if a policy explicitly denies the action.
    pub fn reject_if_explicitly_denied(&self) -> Result<(), OpError> {
        let decision = self.decide(None);
        if decision.is_explicit_deny() { self.require_allowed(&decision) } else { Ok(()) }
    }

    fn decide(&self, key_policy: Option<&Policy>) -> Decision {
        let request = self.request();
        let requester = &self.caller.requester;
        let identity_policies: Vec<&Policy> =
            requester.caller_policies.identity_policies.iter().map(Arc::as_ref).collect();
        let policies = requester.caller_policies.with_resource_policy(&identity_policies, key_policy);
        if key_policy.is_some() { decide_for_kms_key(&request, policies) } else { decide(&request, policies) }
    }

    fn require_allowed(&self, decision: &Decision) -> Result<(), OpError> {
        require_allowed(self.caller, &self.request(), decision)
    }

    fn request(&self) -> AccessRequest<'_> {
        let Self { caller, action, arn, owner, .. } = *self;
        AccessRequest {
            caller: &caller.requester.identity,
            action,
            resource: arn,
            resource_owner: owner,
            condition_values: self,
        }
    }
}

/// Returns `Ok` if the decision allows the request, and otherwise the access denied error that KMS, SQS and SNS use.
pub(crate) fn require_allowed(
    caller: &Caller,
    request: &AccessRequest<'_>,
    decision: &Decision,
) -> Result<(), OpError> {
    if decision.allowed {
        return Ok(());
    }

    let AccessRequest { caller: identity, action, resource: arn, resource_owner: owner, .. } = request;
    tracing::debug!(caller = ?identity, %owner, action, reason = ?decision.reason, "denied");
    let bulkhead_policy::Caller::Authenticated(identity) = identity else { return Err(OpError::AccessDenied(None)) };
    let reason_suffix = match decision.reason {
        // Tell a caller from another account only which permission it lacks, so that the message does not reveal this
        // account's policies.
        _ if identity.account() != *owner => String::new(),
        DecisionReason::Statement(StatementRef { identity_policy_index: None, .. }) => {
            " with an explicit deny in a resource-based policy".into()
        }
        DecisionReason::Statement(_) => " with an explicit deny in an identity-based policy".into(),
        DecisionReason::DeniedBySession => " with an explicit deny in a session policy".into(),
        DecisionReason::NotAllowedBySession => format!(" because no session policy allows the {action} action"),
        DecisionReason::NotAllowedByResource => format!(" because no resource-based policy allows the {action} action"),
        DecisionReason::AccountRoot | DecisionReason::NotAllowedByIdentity => {
            format!(" because no identity-based policy allows the {action} action")
        }
    };

    let message =
        format!("User: {} is not authorized to perform: {action} on resource: {arn}{reason_suffix}", identity.arn());
    let explanation = denial::explain(caller, action, arn, *owner, &decision.reason);
    Err(OpError::AccessDenied(Some(Denial { message, explanation })))
}

impl ConditionValueSource for KeyAccessRequest<'_> {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        let requester = &self.caller.requester;
        let encryption_context =
            || self.s3_region_and_context.into_iter().flat_map(|(_, encryption_context)| encryption_context);
        let is_action_on_key = self.action == "kms:CreateKey" || self.arn.contains(":key/");
        let is_via_s3 = self.s3_region_and_context.is_some();
        match key {
            Key::Spec | Key::CustomerMasterKeySpec if is_action_on_key => vec!["SYMMETRIC_DEFAULT".into()],
            Key::Usage | Key::CustomerMasterKeyUsage if is_action_on_key => vec!["ENCRYPT_DECRYPT".into()],
            Key::Origin if is_action_on_key => vec!["AWS_KMS".into()],
            Key::MultiRegion if is_action_on_key => vec!["false".into()],
            Key::EncryptionAlgorithm if is_via_s3 => vec!["SYMMETRIC_DEFAULT".into()],
            Key::ViaAwsService if is_via_s3 => vec!["true".into()],
            Key::CalledVia | Key::CalledViaFirst | Key::CalledViaLast if is_via_s3 => vec!["s3.amazonaws.com".into()],
            Key::GlobalResourceAccount => vec![self.owner.to_string().into()],
            Key::ViaService => self
                .s3_region_and_context
                .iter()
                .map(|(region, _)| format!("s3.{region}.amazonaws.com").into())
                .collect(),
            Key::CallerAccount => requester.identity.account().iter().map(|id| id.to_string().into()).collect(),
            Key::EncryptionContextKeys => encryption_context().map(|(name, _)| name.into()).collect(),
            // Compare names case-sensitively, as for tags. Otherwise a client could supply a name that differs only in
            // case and have it mistaken for `aws:s3:arn`, which S3 adds.
            Key::EncryptionContext(requested_name) => encryption_context()
                .filter(|(name, _)| *name == requested_name)
                .map(|(_, value)| value.into())
                .collect(),
            other => requester.get(other),
        }
    }

    fn record_steps(&self, steps: u64) {
        self.caller.charge_steps(steps);
    }

    fn is_unknown(&self, key: &Key) -> bool {
        self.caller.requester.is_unknown(key)
    }
}
