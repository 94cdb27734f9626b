//! Gives S3's calls the secret of a named key, if the key is enabled and the caller may use it.

use super::{
    KmsError,
    access::{Question, by_name, on_key},
    find_id, missing,
    name::KeyName,
    pending,
};
use crate::{
    Caller, OpError,
    encryption::{OpenKey, Secret},
};
use bulkhead_cell_index::{
    encryption::{EncryptionContext, NamedKeyId},
    named_key::{KeyState, NamedKey},
    view::IndexView,
};

/// The alias of the account's managed key, which encrypts when a request for SSE-KMS names no key.
pub const MANAGED_ALIAS: &str = "alias/aws/s3";

/// A use of a named key by a call of S3.
pub struct Use<'u> {
    /// Linearizable.
    pub view: &'u IndexView,
    /// Has signed its request.
    pub caller: &'u Caller,
    pub region: std::sync::Arc<str>,
    /// The key of the bucket's owner, whose named key it is.
    pub account_key: &'u OpenKey,
    /// With `aws:s3:arn`.
    pub context: EncryptionContext,
}

/// The kind of write that a key encrypts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Requires `kms:GenerateDataKey`.
    Object,
    /// Requires `kms:Encrypt`, as in S3. Roles written for older releases have `kms:GenerateDataKey`, which counts unless `kms:Encrypt` is denied.
    Replica,
}

/// A version of a named key.
pub struct KeyVersion {
    pub key: NamedKeyId,
    pub version: u32,
    pub secret: Secret,
}

/// The account's managed key. It is derived from the account's key, so nothing is stored of it.
pub fn managed(account_key: &OpenKey) -> KeyVersion {
    KeyVersion { key: managed_id(account_key), version: 0, secret: account_key.secret.derive("managed key", &[]) }
}

pub(super) fn managed_id(account_key: &OpenKey) -> NamedKeyId {
    NamedKeyId(account_key.secret.derive_bytes("id of the managed key", &[]))
}

/// The newest version of a key, for a new object or replica. `name` is an id, an alias or the ARN of either.
///
/// # Errors
/// [`OpError::Kms`], [`OpError::AccessDenied`].
pub fn to_encrypt(using: &Use<'_>, name: &str, purpose: Purpose) -> Result<KeyVersion, OpError> {
    let name = KeyName::parse(name, &using.region, using.account_key.account)?;
    let caller = &by_name(using.caller, &name);
    let id = find_id(using.view, &using.region, using.account_key, name)?;
    let (action, substitute) = match purpose {
        Purpose::Object => ("kms:GenerateDataKey", None),
        Purpose::Replica => ("kms:Encrypt", Some("kms:GenerateDataKey")),
    };
    let Some(key) = using.usable(caller, id, action, substitute)? else { return Ok(managed(using.account_key)) };
    let version = u32::try_from(key.versions.len().saturating_sub(1)).unwrap_or(u32::MAX);
    Ok(KeyVersion { key: id, version, secret: using.open(&key, version)? })
}

/// The version of a key that an object or an upload has (`kms:Decrypt`).
///
/// # Errors
/// [`OpError::Kms`], [`OpError::AccessDenied`].
pub fn to_decrypt(using: &Use<'_>, key: NamedKeyId, version: u32) -> Result<Secret, OpError> {
    match using.usable(using.caller, key, "kms:Decrypt", None)? {
        Some(key) => using.open(&key, version),
        None => Ok(managed(using.account_key).secret),
    }
}

impl Use<'_> {
    /// The record of a key that is enabled and that the caller may use for `action`. `None` is the managed key.
    fn usable(
        &self,
        caller: &Caller,
        id: NamedKeyId,
        action: &str,
        substitute: Option<&str>,
    ) -> Result<Option<NamedKey>, OpError> {
        let owner = self.account_key.account;
        let arn = id.arn(&self.region, owner);
        let question = Question { caller, action, arn: &arn, owner, via_s3: Some((&self.region, &self.context)) };
        if id == managed_id(self.account_key) {
            if !caller.is_of(owner) {
                let message = format!("Only the bucket's owner and its users can use its managed key {MANAGED_ALIAS}.");
                return Err(OpError::AccessDenied(Some(message.into())));
            }
            let caller = &on_key(self.view, caller, owner, None)?;
            return Question { caller, ..question }.refuse_if_denied().map(|()| None);
        }
        let key = self.view.named_key(owner, id)?.ok_or_else(|| missing(&arn))?;
        let question = Question { caller: &on_key(self.view, caller, owner, Some(&key))?, ..question };
        let policy = caller.requester.policies.of_key(&key.policy)?;
        if !substitute.is_some_and(|substitute| question.is_covered_by(substitute, &policy)) {
            question.authorise(&policy)?;
        }
        match key.state {
            KeyState::Enabled => Ok(Some(key)),
            KeyState::Disabled => Err(KmsError::Disabled(format!("{arn} is disabled.")).into()),
            KeyState::PendingDeletion(_) => Err(pending(&arn)),
        }
    }

    fn open(&self, key: &NamedKey, version: u32) -> Result<Secret, OpError> {
        let opened = self.account_key.open_version(key, version);
        opened.map_err(|error| OpError::Internal(format!("version {version} of the key {}: {error}", key.id)))
    }
}
