//! Decides whether a caller may do something with a named key. Nothing else decides that.

use crate::{Caller, OpError};
use bulkhead_cell_index::encryption::EncryptionContext;
use bulkhead_model::AccountId;
use bulkhead_policy::{Decision, Key, Place, Policy, Reason, Request, Values, decide, decide_for_key};
use std::{borrow::Cow, sync::Arc};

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
        if matches!(decision.reason, Reason::Statement(_)) { self.permit(&decision) } else { Ok(()) }
    }

    fn decide(&self, key_policy: Option<&Policy>) -> Decision {
        let Self { caller, action, arn, owner, .. } = *self;
        let requester = &caller.requester;
        let own: Vec<&Policy> = requester.own.identity.iter().map(Arc::as_ref).collect();
        let request = Request { caller: &requester.identity, action, resource: arn, owner, values: self };
        let policies = requester.own.with(&own, key_policy);
        if key_policy.is_some() { decide_for_key(&request, policies) } else { decide(&request, policies) }
    }

    fn permit(&self, decision: &Decision) -> Result<(), OpError> {
        if decision.allowed {
            return Ok(());
        }
        let (Self { action, arn, owner, .. }, identity) = (self, &self.caller.requester.identity);
        tracing::debug!(caller = ?identity, %owner, action, reason = ?decision.reason, "denied");
        let bulkhead_policy::Caller::Known(identity) = identity else { return Err(OpError::AccessDenied(None)) };
        let why = match decision.reason {
            // Other accounts learn which permission they lack, but not what the policies say.
            _ if identity.account() != *owner => String::new(),
            Reason::Statement(Place { policy: None, .. }) => " with an explicit deny in a resource-based policy".into(),
            Reason::Statement(_) => " with an explicit deny in an identity-based policy".into(),
            Reason::NotAllowedBySession => format!(" because no session policy allows the {action} action"),
            Reason::NotAllowedByResource => format!(" because no resource-based policy allows the {action} action"),
            Reason::Owner | Reason::NotAllowedByIdentity => {
                format!(" because no identity-based policy allows the {action} action")
            }
        };
        let message =
            format!("User: {} is not authorized to perform: {action} on resource: {arn}{why}", identity.arn());
        Err(OpError::AccessDenied(Some(message)))
    }
}

impl Values for Question<'_> {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        let requester = &self.caller.requester;
        let context = || self.via_s3.into_iter().flat_map(|(_, context)| context);
        match key {
            Key::ViaService => {
                self.via_s3.iter().map(|(region, _)| format!("s3.{region}.amazonaws.com").into()).collect()
            }
            Key::CallerAccount => requester.identity.account().iter().map(|id| id.to_string().into()).collect(),
            Key::EncryptionContextKeys => context().map(|(name, _)| name.into()).collect(),
            // As for tags, case counts: a name in another case must not stand in for the one that S3 adds.
            Key::EncryptionContext(wanted) => {
                context().filter(|(name, _)| *name == wanted).map(|(_, value)| value.into()).collect()
            }
            other => {
                requester.identity.value(other).map_or_else(|| requester.values.get(other), |value| vec![value.into()])
            }
        }
    }
}
