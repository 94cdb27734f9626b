//! Gives S3's calls the secret of a named key, if the key is enabled and the caller may use it.

use super::KmsError;
use crate::{
    encryption::{OpenKey, Secret},
    meta::{
        encryption::{EncryptionContext, NamedKeyId},
        view::IndexView,
    },
    ops::{Caller, OpError},
};

/// The alias of the account's managed key, which encrypts when a request for SSE-KMS names no key.
pub const MANAGED_ALIAS: &str = "alias/aws/s3";

/// A use of a named key by a call of S3.
pub struct Use<'u> {
    /// Linearizable.
    pub view: &'u IndexView,
    pub caller: &'u Caller,
    pub region: &'u str,
    /// The key of the bucket's owner, whose named key it is.
    pub account_key: &'u OpenKey,
    /// With `aws:s3:arn`.
    pub context: EncryptionContext,
}

/// A version of a named key.
pub struct KeyVersion {
    pub key: NamedKeyId,
    pub version: u32,
    pub secret: Secret,
}

/// The account's managed key. It is derived from the account's key, so nothing is stored of it.
pub fn managed(account_key: &OpenKey) -> KeyVersion {
    let key = NamedKeyId(account_key.secret.derive_bytes("id of the managed key", &[]));
    KeyVersion { key, version: 0, secret: account_key.secret.derive("managed key", &[]) }
}

/// The newest version of a key, for a new object (`kms:GenerateDataKey`). `name` is an id, an alias or the ARN of either.
///
/// # Errors
/// [`OpError::Kms`], [`OpError::AccessDenied`].
pub fn to_encrypt(using: &Use<'_>, name: &str) -> Result<KeyVersion, OpError> {
    let managed = managed(using.account_key);
    let (id, arn) = (managed.key.to_string(), managed.key.arn(using.region, using.account_key.account));
    if ![MANAGED_ALIAS, &id, &arn].contains(&name) {
        return Err(KmsError::NotFound(format!("Key '{name}' does not exist")).into());
    }
    authorise_managed(using)?;
    Ok(managed)
}

/// The version of a key that an object or an upload has (`kms:Decrypt`).
///
/// # Errors
/// [`OpError::Kms`], [`OpError::AccessDenied`].
pub fn to_decrypt(using: &Use<'_>, key: NamedKeyId, version: u32) -> Result<Secret, OpError> {
    let managed = managed(using.account_key);
    if (managed.key, managed.version) != (key, version) {
        return Err(KmsError::NotFound(format!("Key '{key}' does not exist")).into());
    }
    authorise_managed(using)?;
    Ok(managed.secret)
}

fn authorise_managed(using: &Use<'_>) -> Result<(), OpError> {
    if using.caller.is_of(using.account_key.account) { Ok(()) } else { Err(OpError::AccessDenied(None)) }
}
