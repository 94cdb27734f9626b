//! What the calls on users, service accounts and policies have in common: parameters, encrypted bodies, and
//! authorisation as the equivalent IAM actions.

use super::{crypto, json_reply};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    query,
    reply::{Reply, ReplyContent},
    signature::RequestSignature,
};
use bulkhead_cell_index::identity::{Identity, IdentityKind};
use bulkhead_cell_ops::{
    Caller, OpError,
    identities::{IdentityEdit, IdentityError, commit_edit},
};
use bulkhead_policy::Policy;
use bulkhead_s3::Query;
use bytes::Bytes;
use http::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::sync::Arc;

pub(super) struct AdminCall<'c> {
    pub cx: &'c RequestContext,
    pub caller: &'c Caller,
    pub query: &'c Query,
    pub body: &'c Bytes,
}

impl AdminCall<'_> {
    pub fn parameter(&self, name: &str) -> Result<&str, OpError> {
        let value = self.query.get(name).filter(|value| !value.is_empty());
        value.ok_or_else(|| invalid(format!("The parameter {name} is missing.")))
    }

    /// Runs [`commit_edit`]. A call that needs several commits gives each its own `step`, which must be the same in
    /// every retry.
    pub async fn commit<T>(
        &self,
        step: usize,
        compute_changes: impl Fn(&mut IdentityEdit<'_>) -> Result<T, OpError>,
    ) -> Result<T, Error> {
        let caller = Caller { request_id: self.caller.nth_request_id(step), ..self.caller.clone() };
        Ok(commit_edit(self.cx.node(), &caller, compute_changes).await?)
    }

    /// Checks that the caller may perform each of these IAM actions with these parameters.
    pub fn authorise(
        &self,
        edit: &IdentityEdit<'_>,
        actions: &[&str],
        parameters: &[(&str, &str)],
    ) -> Result<(), OpError> {
        actions.iter().try_for_each(|action| query::authorise(self.cx, self.caller, edit, action, parameters))
    }

    /// Rejects a caller whose policies allow none of these actions on any resource. This precedes expensive work on the
    /// body, which may contain the resource, and does not replace [`Self::authorise`].
    pub fn require_any_permission(&self, actions: &[&str]) -> Result<(), OpError> {
        let may_allow = |policy: &Arc<Policy>| actions.iter().any(|action| policy.may_allow(action));
        let is_root = self.cx.identity
            == bulkhead_policy::Caller::Authenticated(bulkhead_policy::Identity::Root(self.caller.account));
        let policies = &self.cx.policies;
        if (is_root || policies.identity_policies.iter().any(may_allow))
            && policies.session_policy.iter().all(may_allow)
        {
            return Ok(());
        }
        Err(OpError::AccessDenied(Some(format!("No policy of the caller allows {}.", actions.join(" or ")).into())))
    }

    /// Decrypts and parses the request's body, if the caller has one of the `actions`.
    pub async fn decrypt_request<T: DeserializeOwned>(&self, actions: &[&str]) -> Result<T, Error> {
        self.require_any_permission(actions)?;
        let secret = self.signer_secret().await?;
        let plain = crypto::decrypt(&self.cx.node().env, &secret, self.body.clone()).await?;
        // The parser's message could quote a secret.
        serde_json::from_slice(&plain)
            .map_err(|_| Error::new(Code::InvalidRequest, "The body is not the JSON document that this call requires."))
    }

    pub async fn encrypted_reply(&self, document: &Value) -> Result<Reply, Error> {
        let secret = self.signer_secret().await?;
        let encrypted = crypto::encrypt(&self.cx.node().env, &secret, document.to_string().into_bytes()).await?;
        Ok(Reply { content: ReplyContent::Buffered(encrypted.into()), ..Reply::empty(StatusCode::OK) })
    }

    async fn signer_secret(&self) -> Result<String, Error> {
        let signature = RequestSignature::parse(&self.cx.head.headers, &self.cx.head.query)?;
        let access_key = signature.ok_or(Code::AccessDenied)?.access_key;
        let (_, secret) = self.cx.api.look_up_signer(self.cx, &access_key).await?;
        Ok(secret)
    }
}

pub(super) fn plain_reply(document: &Value) -> Reply {
    json_reply(StatusCode::OK, document)
}

pub(super) fn json_object<const N: usize>(fields: [(&str, Value); N]) -> Value {
    Value::from_iter(fields)
}

pub(super) fn invalid(message: impl Into<String>) -> OpError {
    IdentityError::Invalid(message.into()).into()
}

/// Returns the user or group with exactly this name.
pub(super) fn exact_identity(edit: &IdentityEdit<'_>, kind: IdentityKind, name: &str) -> Result<Identity, OpError> {
    let identity = edit.identity(kind, name)?;
    check_same_case(&identity.name, name)?;
    Ok(identity)
}

/// Rejects a name that differs from an existing one in case. MinIO would see two entities, whereas IAM would apply the
/// call to the existing one.
pub(super) fn check_same_case(existing: &str, requested: &str) -> Result<(), OpError> {
    if existing == requested {
        return Ok(());
    }
    Err(invalid(format!("The name {requested} differs only in case from {existing}. Use that name, or another one.")))
}
