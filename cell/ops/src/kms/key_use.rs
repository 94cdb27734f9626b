//! Provides the secret of a named key (a tenant's KMS key) to S3 calls, if the key is enabled and the caller may use
//! it.

use super::{
    KmsError,
    access::{KeyAccessRequest, with_alias_condition_value, with_key_condition_values},
    key_reference::KeyReference,
    missing_key_error, pending_deletion_error, resolve_key_id,
};
use crate::{
    Caller, OpError,
    encryption::{Secret, UnwrappedAccountKey},
};
use bulkhead_cell_index::{
    encryption::{EncryptionContext, NamedKeyId},
    named_key::{KeyState, NamedKey},
    view::IndexView,
};

/// The alias of the account's built-in managed key, which is used when an SSE-KMS request specifies no key.
pub const MANAGED_KEY_ALIAS: &str = "alias/aws/s3";

/// The context in which an S3 call uses a named key.
pub struct KeyUseContext<'u> {
    /// A linearizable view of the index.
    pub view: &'u IndexView,
    /// The caller, which must not be anonymous.
    pub caller: &'u Caller,
    pub region: std::sync::Arc<str>,
    /// The account key of the bucket's owner, who also owns the named key.
    pub account_key: &'u UnwrappedAccountKey,
    /// The encryption context, including `aws:s3:arn`.
    pub encryption_context: EncryptionContext,
}

/// What a KMS key is used to encrypt, which determines the required permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyPurpose {
    /// An object that a client writes. Requires `kms:GenerateDataKey`.
    Object,
    /// An object that S3 replication writes. Requires `kms:Encrypt`, as in S3. Older releases required
    /// `kms:GenerateDataKey` instead, so that permission is also accepted unless `kms:Encrypt` is explicitly denied.
    Replica,
}

/// A version of a named key.
pub struct KeyVersion {
    pub key_id: NamedKeyId,
    pub version: u32,
    pub secret: Secret,
}

/// Returns the account's managed key. It is derived from the account key and is never stored.
pub fn aws_managed_key(account_key: &UnwrappedAccountKey) -> KeyVersion {
    KeyVersion {
        key_id: aws_managed_key_id(account_key),
        version: 0,
        secret: account_key.secret.derive("managed key", &[]),
    }
}

pub(super) fn aws_managed_key_id(account_key: &UnwrappedAccountKey) -> NamedKeyId {
    NamedKeyId(account_key.secret.derive_bytes("id of the managed key", &[]))
}

/// Returns the newest version of a key, for a new object or replica. `name` is an id, an alias or the ARN of either.
///
/// # Errors
/// Fails with [`OpError::Kms`] or [`OpError::AccessDenied`].
pub fn key_for_encryption(cx: &KeyUseContext<'_>, name: &str, purpose: KeyPurpose) -> Result<KeyVersion, OpError> {
    let key_reference = KeyReference::parse(name, &cx.region, cx.account_key.account)?;
    let caller = &with_alias_condition_value(cx.caller, &key_reference);
    let id = resolve_key_id(cx.view, &cx.region, cx.account_key, key_reference)?;
    let (action, alternative_action) = match purpose {
        KeyPurpose::Object => ("kms:GenerateDataKey", None),
        KeyPurpose::Replica => ("kms:Encrypt", Some("kms:GenerateDataKey")),
    };

    let Some(key) = cx.load_usable_key(caller, id, action, alternative_action)? else {
        return Ok(aws_managed_key(cx.account_key));
    };
    let version = u32::try_from(key.wrapped_versions.len().saturating_sub(1)).unwrap_or(u32::MAX);
    Ok(KeyVersion { key_id: id, version, secret: cx.unwrap_version(&key, version)? })
}

/// Returns the secret of the key version that encrypted an object or an upload. Requires `kms:Decrypt`.
///
/// # Errors
/// Fails with [`OpError::Kms`] or [`OpError::AccessDenied`].
pub fn secret_for_decryption(cx: &KeyUseContext<'_>, key_id: NamedKeyId, version: u32) -> Result<Secret, OpError> {
    match cx.load_usable_key(cx.caller, key_id, "kms:Decrypt", None)? {
        Some(key) => cx.unwrap_version(&key, version),
        None => Ok(aws_managed_key(cx.account_key).secret),
    }
}

impl KeyUseContext<'_> {
    /// Loads a key and checks that it is enabled and that the caller may use it for `action`. Returns `None` for the
    /// managed key.
    fn load_usable_key(
        &self,
        caller: &Caller,
        id: NamedKeyId,
        action: &str,
        alternative_action: Option<&str>,
    ) -> Result<Option<NamedKey>, OpError> {
        let owner = self.account_key.account;
        let arn = id.arn(&self.region, owner);
        let request = KeyAccessRequest {
            caller,
            action,
            arn: &arn,
            owner,
            s3_region_and_context: Some((&self.region, &self.encryption_context)),
        };
        if id == aws_managed_key_id(self.account_key) {
            if !caller.belongs_to(owner) {
                let message =
                    format!("Only the bucket's owner and its users can use its managed key {MANAGED_KEY_ALIAS}.");
                return Err(OpError::AccessDenied(Some(message.into())));
            }
            let caller = &with_key_condition_values(self.view, caller, owner, None)?;
            return KeyAccessRequest { caller, ..request }.reject_if_explicitly_denied().map(|()| None);
        }

        let key = self.view.named_key(owner, id)?.ok_or_else(|| missing_key_error(&arn))?;
        let request =
            KeyAccessRequest { caller: &with_key_condition_values(self.view, caller, owner, Some(&key))?, ..request };
        let policy = caller.requester.policy_cache.key_policy(&key.policy)?;
        if !alternative_action
            .is_some_and(|alternative_action| request.is_allowed_by_alternative_action(alternative_action, &policy))
        {
            request.authorise(&policy)?;
        }

        match key.state {
            KeyState::Enabled => Ok(Some(key)),
            KeyState::Disabled => Err(KmsError::Disabled(format!("{arn} is disabled.")).into()),
            KeyState::PendingDeletion(_) => Err(pending_deletion_error(&arn)),
        }
    }

    fn unwrap_version(&self, key: &NamedKey, version: u32) -> Result<Secret, OpError> {
        let result = self.account_key.unwrap_named_key_version(key, version);
        result.map_err(|error| OpError::Internal(format!("version {version} of the key {}: {error}", key.id)))
    }
}
