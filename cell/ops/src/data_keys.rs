//! Finds the key with which a call encrypts or decrypts an object: SSE-S3, SSE-KMS or SSE-C.

use super::{
    Caller, NodeContext, OpError,
    bucket::WriteTarget,
    encryption::{Secret, UnwrappedAccountKey, blocks::BlobCipher},
    kms::key_use::{self, KeyPurpose, KeyUseContext, MANAGED_KEY_ALIAS},
};
use bulkhead_cell_index::{
    encryption::{
        BucketEncryption, DefaultKey, Encryption, EncryptionContext, EncryptionKeyKind, NamedKeyRef,
        UploadEncryptionHeaders,
    },
    record::{BlobId, Etag},
    view::IndexView,
};
use bulkhead_model::AccountId;
use std::fmt;

/// The key of the entry that S3 adds to every encryption context.
pub const ARN_CONTEXT_KEY: &str = "aws:s3:arn";

/// The encryption that a client requests for a new object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestedEncryption {
    /// `None` selects the bucket's default.
    pub method: Option<EncryptionMethod>,
    /// Whether to use an S3 Bucket Key; see [`NamedKeyRef::uses_bucket_key`]. `None` selects the bucket's default.
    pub uses_bucket_key: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EncryptionMethod {
    SseS3,
    /// SSE-KMS. `key` is an id, an alias or an ARN; `None` selects the account's built-in key, `alias/aws/s3`.
    SseKms {
        key: Option<String>,
        context: EncryptionContext,
    },
    SseC(CustomerKey),
}

impl RequestedEncryption {
    /// The customer's key, if the request has one.
    pub fn customer_key(&self) -> Option<&CustomerKey> {
        match &self.method {
            Some(EncryptionMethod::SseC(key)) => Some(key),
            Some(EncryptionMethod::SseS3 | EncryptionMethod::SseKms { .. }) | None => None,
        }
    }

    /// Returns the encryption headers that a multipart upload stores for policy evaluation.
    pub(super) fn upload_encryption_headers(&self) -> UploadEncryptionHeaders {
        match &self.method {
            Some(EncryptionMethod::SseKms { key: Some(key), .. }) => {
                UploadEncryptionHeaders::AlgorithmAndKey(key.clone())
            }
            Some(EncryptionMethod::SseS3 | EncryptionMethod::SseKms { key: None, .. }) => {
                UploadEncryptionHeaders::AlgorithmOnly
            }
            Some(EncryptionMethod::SseC(_)) | None => UploadEncryptionHeaders::Unspecified,
        }
    }
}

/// The key that a client supplies for SSE-C. It is never stored or logged.
#[derive(Clone, PartialEq, Eq)]
pub struct CustomerKey(pub [u8; 32]);

impl fmt::Debug for CustomerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CustomerKey(<redacted>)")
    }
}

/// The encryption of an object, as reported in a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResponseEncryption {
    SseS3,
    SseKms { arn: String, context: EncryptionContext, uses_bucket_key: bool },
    SseC,
}

impl ResponseEncryption {
    /// Returns `None` for an object that is not encrypted.
    pub(super) fn from_stored(node: &NodeContext, owner: AccountId, encryption: Option<&Encryption>) -> Option<Self> {
        Some(match &encryption?.key_kind {
            EncryptionKeyKind::Account => Self::SseS3,
            EncryptionKeyKind::Named(key_ref) => Self::SseKms {
                arn: key_ref.key_id.arn(&node.arn_region(owner), owner),
                context: key_ref.context.clone(),
                uses_bucket_key: key_ref.uses_bucket_key,
            },
            EncryptionKeyKind::Customer { .. } => Self::SseC,
        })
    }
}

/// The secret from which the keys of an object's blobs are derived, together with the encryption metadata that the
/// index stores for the object.
#[derive(Debug, Clone)]
pub struct DataKey {
    pub encryption: Encryption,
    secret: Secret,
}

impl DataKey {
    /// Returns the data key for SSE-S3.
    pub(super) fn from_account_key(key: UnwrappedAccountKey) -> Self {
        Self { encryption: Encryption::new(key.id, EncryptionKeyKind::Account), secret: key.secret }
    }

    fn from_customer_key(account_key: &UnwrappedAccountKey, key: &CustomerKey) -> Self {
        let secret = account_key.secret.derive("customer key", &key.0);
        let kind = EncryptionKeyKind::Customer { key_check_value: secret.derive_bytes("check", &[]) };
        Self { encryption: Encryption::new(account_key.id, kind), secret }
    }

    pub fn secret(&self) -> &Secret {
        &self.secret
    }

    /// Whether both keys have the same secret, so that each can decrypt the blobs that the other encrypted.
    pub(super) fn has_same_secret(&self, other: &Self) -> bool {
        self.secret.derive_bytes::<32>("comparison", &[]) == other.secret.derive_bytes::<32>("comparison", &[])
    }

    pub(super) fn cipher(&self, blob: BlobId) -> BlobCipher {
        BlobCipher::new(&self.secret, self.encryption.origin_blob_id(blob))
    }

    /// Returns the ETag of a body with this MD5. As in S3, the ETag equals the MD5 only with SSE-S3, because a listing
    /// must not reveal the content of an object whose key the caller lacks.
    pub(super) fn etag(&self, md5_etag: Etag) -> Etag {
        match self.encryption.key_kind {
            EncryptionKeyKind::Account => md5_etag,
            EncryptionKeyKind::Named(_) | EncryptionKeyKind::Customer { .. } => {
                Etag { md5: self.secret.derive_bytes("etag", &md5_etag.md5), ..md5_etag }
            }
        }
    }
}

/// Identifies an object, or the multipart upload that will create it.
#[derive(Debug, Clone, Copy)]
pub struct ObjectLocation<'p> {
    pub owner: AccountId,
    pub bucket: &'p str,
    pub key: &'p str,
}

impl ObjectLocation<'_> {
    /// Returns the value of [`ARN_CONTEXT_KEY`]: the bucket's ARN if an S3 Bucket Key is used, and otherwise the
    /// object's ARN.
    pub(super) fn arn(self, uses_bucket_key: bool) -> String {
        let Self { bucket, key, .. } = self;
        if uses_bucket_key { format!("arn:aws:s3:::{bucket}") } else { format!("arn:aws:s3:::{bucket}/{key}") }
    }
}

/// The encryption key that was selected for a new object.
pub(super) struct SelectedKey {
    pub key: DataKey,
    /// Whether SSE-S3 was selected because a possibly stale view showed no default KMS key for the bucket. The index
    /// must then confirm at commit time that the bucket still has none.
    pub assumes_no_default_kms_key: bool,
}

/// Selects the key for a new object.
///
/// If the request specifies no encryption and this node sees no default KMS key for the bucket, SSE-S3 is selected
/// without a round trip to the leader. The commit fails if that information was stale. A call that is costly to retry
/// should set `must_reload_default_encryption` to read the bucket's current settings instead.
///
/// # Errors
/// Fails with [`OpError::Kms`], [`OpError::AccessDenied`] or [`OpError::AccountKeyUnavailable`].
pub(super) async fn select_key_for_write(
    node: &NodeContext,
    caller: &Caller,
    target: &WriteTarget,
    requested: &RequestedEncryption,
    must_reload_default_encryption: bool,
) -> Result<SelectedKey, OpError> {
    // As in S3, access logs use SSE-S3 regardless of the bucket's default.
    let is_access_log = matches!(caller.requester.identity, bulkhead_policy::Caller::Service(_));
    let uses_sse_s3 = match requested.method {
        Some(EncryptionMethod::SseS3) => true,
        None => is_access_log || !(target.bucket.encryption.has_default_kms_key() || must_reload_default_encryption),
        Some(EncryptionMethod::SseKms { .. } | EncryptionMethod::SseC(_)) => false,
    };

    if uses_sse_s3 {
        let key = DataKey::from_account_key(node.get_or_create_account_key(caller, target.bucket.owner).await?);
        return Ok(SelectedKey { key, assumes_no_default_kms_key: requested.method.is_none() && !is_access_log });
    }

    let view = node.linearizable_view(caller).await?;
    let bucket_encryption = target.find_bucket_and_authorise(&view, caller)?.encryption;
    let account_key = node.get_or_create_account_key(caller, target.bucket.owner).await?;
    let key = match effective_method(requested, &bucket_encryption) {
        EncryptionMethod::SseS3 => DataKey::from_account_key(account_key),
        EncryptionMethod::SseC(key) if bucket_encryption.allows_customer_keys => {
            DataKey::from_customer_key(&account_key, &key)
        }
        EncryptionMethod::SseC(_) => return Err(OpError::AccessDenied(Some(SSE_C_BLOCKED_MESSAGE.into()))),
        EncryptionMethod::SseKms { key, context } => {
            let uses_bucket_key =
                requested.uses_bucket_key.unwrap_or(bucket_encryption.default_encryption.uses_bucket_key);
            let key = key.as_deref().unwrap_or(MANAGED_KEY_ALIAS);
            data_key_from_named_key(
                node,
                caller,
                (&view, &account_key),
                (target.location(), KeyPurpose::Object),
                (key, context, uses_bucket_key),
            )?
        }
    };

    Ok(SelectedKey { key, assumes_no_default_kms_key: false })
}

/// Returns an SSE-KMS data key that uses the newest version of the named key.
pub(super) fn data_key_from_named_key(
    node: &NodeContext,
    caller: &Caller,
    (view, account_key): (&IndexView, &UnwrappedAccountKey),
    (location, purpose): (ObjectLocation<'_>, KeyPurpose),
    (key_name, context, uses_bucket_key): (&str, EncryptionContext, bool),
) -> Result<DataKey, OpError> {
    if let Some(arn) = context
        .get(ARN_CONTEXT_KEY)
        .filter(|arn| **arn != location.arn(false) && **arn != location.arn(uses_bucket_key))
    {
        let reason = "the value in the encryption context must be the ARN of the object; correct it or leave it out";
        return Err(OpError::InvalidArgument { name: ARN_CONTEXT_KEY, value: arn.clone(), reason });
    }

    let key_use_context =
        key_use_context(node, caller, view, account_key, context_with_arn(&context, location, uses_bucket_key))?;
    let key_version = key_use::key_for_encryption(&key_use_context, key_name, purpose)?;
    let secret = derive_secret_for_context(&key_version.secret, &context);
    let key_ref = NamedKeyRef { key_id: key_version.key_id, version: key_version.version, context, uses_bucket_key };
    Ok(DataKey { encryption: Encryption::new(account_key.id, EncryptionKeyKind::Named(Box::new(key_ref))), secret })
}

/// Returns the secret of a stored object without checking policies, for internal work such as a backup or a restore.
/// Returns `None` if only the client has the key, or if the named key was destroyed.
///
/// # Errors
/// Fails if the index cannot be read.
pub fn object_secret_for_internal_use(
    view: &IndexView,
    account_key: &UnwrappedAccountKey,
    kind: &EncryptionKeyKind,
) -> Result<Option<Secret>, OpError> {
    let key_ref = match kind {
        EncryptionKeyKind::Account => return Ok(Some(account_key.secret.clone())),
        EncryptionKeyKind::Customer { .. } => return Ok(None),
        EncryptionKeyKind::Named(key_ref) => key_ref,
    };

    let managed_key = key_use::aws_managed_key(account_key);
    let secret = match view.named_key(account_key.account, key_ref.key_id)? {
        Some(key) => account_key.unwrap_named_key_version(&key, key_ref.version).ok(),
        None => (managed_key.key_id == key_ref.key_id).then_some(managed_key.secret),
    };
    Ok(secret.map(|secret| derive_secret_for_context(&secret, &key_ref.context)))
}

/// Returns a key with which to re-encrypt an object whose secret this cell lacks. The object was encrypted under
/// `deposed_account_key`, the account key in the cell that lost the account in a failover. The new key is the newest
/// version of the same KMS key if the account has that key, and SSE-S3 otherwise.
///
/// # Errors
/// Fails if the index cannot be read.
pub fn reencryption_key(
    view: &IndexView,
    (deposed_account_key, current_account_key): (&UnwrappedAccountKey, &UnwrappedAccountKey),
    kind: &EncryptionKeyKind,
) -> Result<DataKey, OpError> {
    let EncryptionKeyKind::Named(key_ref) = kind else {
        return Ok(DataKey::from_account_key(current_account_key.clone()));
    };
    let key_id = if key_ref.key_id == key_use::aws_managed_key(deposed_account_key).key_id {
        key_use::aws_managed_key(current_account_key).key_id
    } else {
        key_ref.key_id
    };

    let version_count =
        view.named_key(current_account_key.account, key_id)?.map_or(1, |named_key| named_key.wrapped_versions.len());
    let version = u32::try_from(version_count.saturating_sub(1)).unwrap_or(u32::MAX);
    let kind = EncryptionKeyKind::Named(Box::new(NamedKeyRef { key_id, version, ..NamedKeyRef::clone(key_ref) }));
    Ok(match object_secret_for_internal_use(view, current_account_key, &kind)? {
        Some(secret) => DataKey { encryption: Encryption::new(current_account_key.id, kind), secret },
        None => DataKey::from_account_key(current_account_key.clone()),
    })
}

const SSE_C_BLOCKED_MESSAGE: &str = "This bucket has blocked upload requests that specify Server Side Encryption with \
    Customer provided keys (SSE-C). Use another encryption type, or call PutBucketEncryption with \
    BlockedEncryptionTypes set to NONE.";

fn effective_method(requested: &RequestedEncryption, bucket_encryption: &BucketEncryption) -> EncryptionMethod {
    requested.method.clone().unwrap_or_else(|| match &bucket_encryption.default_encryption.key {
        DefaultKey::Account => EncryptionMethod::SseS3,
        DefaultKey::Named(key) => EncryptionMethod::SseKms { key: key.clone(), context: EncryptionContext::new() },
    })
}

/// Returns the key of a stored object or upload, or `None` if it is not encrypted. `view` must be linearizable.
///
/// # Errors
/// Fails like [`check_customer_key`], or with [`OpError::Kms`] or [`OpError::AccessDenied`].
pub(super) async fn load_object_data_key(
    node: &NodeContext,
    caller: &Caller,
    view: &IndexView,
    (location, encryption): (ObjectLocation<'_>, Option<&Encryption>),
    customer_key: Option<&CustomerKey>,
) -> Result<Option<DataKey>, OpError> {
    let customer_secret = check_customer_key(node, caller, view, (location.owner, encryption), customer_key).await?;
    let Some(encryption) = encryption else { return Ok(None) };
    let account_key = node.account_key_by_id(caller, view, location.owner, encryption.account_key_id).await?;
    let secret = match (&encryption.key_kind, customer_secret) {
        (EncryptionKeyKind::Named(key_ref), _) => {
            let key_use_context = key_use_context(
                node,
                caller,
                view,
                &account_key,
                context_with_arn(&key_ref.context, location, key_ref.uses_bucket_key),
            )?;

            derive_secret_for_context(
                &key_use::secret_for_decryption(&key_use_context, key_ref.key_id, key_ref.version)?,
                &key_ref.context,
            )
        }
        (EncryptionKeyKind::Account | EncryptionKeyKind::Customer { .. }, Some(customer_secret)) => customer_secret,
        (EncryptionKeyKind::Account | EncryptionKeyKind::Customer { .. }, None) => account_key.secret,
    };

    Ok(Some(DataKey { encryption: encryption.clone(), secret }))
}

/// Checks that the request has a customer key if and only if the object uses SSE-C, and that the key is correct.
/// Returns the object's secret for SSE-C.
///
/// # Errors
/// Fails with [`OpError::InvalidRequest`] or [`OpError::AccountKeyUnavailable`].
pub(super) async fn check_customer_key(
    node: &NodeContext,
    caller: &Caller,
    view: &IndexView,
    (owner, encryption): (AccountId, Option<&Encryption>),
    customer_key: Option<&CustomerKey>,
) -> Result<Option<Secret>, OpError> {
    let customer_encryption =
        encryption.filter(|encryption| matches!(encryption.key_kind, EncryptionKeyKind::Customer { .. }));
    let (encryption, customer_key) = match (customer_encryption, customer_key) {
        (None, None) => return Ok(None),
        (None, Some(_)) => return Err(OpError::InvalidRequest(UNEXPECTED_CUSTOMER_KEY_MESSAGE)),
        (Some(_), None) => return Err(OpError::InvalidRequest(MISSING_CUSTOMER_KEY_MESSAGE)),
        (Some(encryption), Some(customer_key)) => (encryption, customer_key),
    };

    let key = DataKey::from_customer_key(
        &node.account_key_by_id(caller, view, owner, encryption.account_key_id).await?,
        customer_key,
    );
    if key.encryption.key_kind == encryption.key_kind {
        Ok(Some(key.secret))
    } else {
        Err(OpError::InvalidRequest(ENCRYPTION_MISMATCH_MESSAGE))
    }
}

const UNEXPECTED_CUSTOMER_KEY_MESSAGE: &str = "The encryption parameters are not applicable to this object.";
const MISSING_CUSTOMER_KEY_MESSAGE: &str = "The object was stored using a form of Server Side Encryption. The correct \
    parameters must be provided to retrieve the object.";
const ENCRYPTION_MISMATCH_MESSAGE: &str = "The provided encryption parameters did not match the ones used originally.";

/// Checks the encryption parameters of a later call in a multipart upload. Only a customer key has to be repeated, and
/// the call cannot change the encryption.
///
/// # Errors
/// Returns [`OpError::InvalidRequest`] if the call specifies a different method than the upload uses.
pub(super) fn check_encryption_matches_upload(
    requested: &RequestedEncryption,
    upload_encryption: Option<&Encryption>,
) -> Result<(), OpError> {
    match (&requested.method, upload_encryption.map(|upload| &upload.key_kind)) {
        (None | Some(EncryptionMethod::SseC(_)), _)
        | (Some(EncryptionMethod::SseS3), Some(EncryptionKeyKind::Account)) => Ok(()),
        (Some(EncryptionMethod::SseKms { key, context }), Some(EncryptionKeyKind::Named(key_ref)))
            if (context.is_empty() || *context == key_ref.context)
                && key.as_ref().is_none_or(|key| {
                    key.ends_with(&key_ref.key_id.to_string())
                        || upload_encryption
                            .is_some_and(|upload| upload.request_headers == requested.upload_encryption_headers())
                }) =>
        {
            Ok(())
        }
        (Some(EncryptionMethod::SseS3 | EncryptionMethod::SseKms { .. }), _) => {
            Err(OpError::InvalidRequest(ENCRYPTION_MISMATCH_MESSAGE))
        }
    }
}

fn key_use_context<'u>(
    node: &'u NodeContext,
    caller: &'u Caller,
    view: &'u IndexView,
    account_key: &'u UnwrappedAccountKey,
    context: EncryptionContext,
) -> Result<KeyUseContext<'u>, OpError> {
    if caller.requester.identity == bulkhead_policy::Caller::Anonymous {
        return Err(OpError::InvalidRequest(
            "Requests specifying Server Side Encryption with AWS KMS managed keys require AWS Signature Version 4.",
        ));
    }
    Ok(KeyUseContext {
        view,
        caller,
        region: node.arn_region(account_key.account),
        account_key,
        encryption_context: context,
    })
}

/// Returns the encryption context for policy evaluation. The object's actual ARN replaces any ARN that the client
/// supplied.
fn context_with_arn(
    client_context: &EncryptionContext,
    location: ObjectLocation<'_>,
    uses_bucket_key: bool,
) -> EncryptionContext {
    let mut context = client_context.clone();
    context.insert(ARN_CONTEXT_KEY.to_owned(), location.arn(uses_bucket_key));
    context
}

/// Derives a secret that depends on the client's encryption context, so that decryption requires the same context. The
/// ARN is not added to the context, so that an object can be copied to another name without being re-encrypted.
fn derive_secret_for_context(secret: &Secret, context: &EncryptionContext) -> Secret {
    secret.derive("context", &postcard::to_vec(context).expect("an encryption context is serializable"))
}
