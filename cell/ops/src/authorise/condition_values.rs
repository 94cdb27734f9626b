//! Looks up the attributes of a bucket, object or upload that the conditions of a policy can test.

use super::Resource;
use crate::{Caller, OpError, version_id};
use bulkhead_cell_index::{
    encryption::{Encryption, EncryptionKeyKind, UploadEncryptionHeaders},
    record::Bucket,
    restrictions::{ConfigItemKind, is_bucket_config_paused},
    version::{ClientVersionId, Tags},
    version_lookup::StoredVersion,
    view::IndexView,
};
use bulkhead_model::AccountId;
use bulkhead_policy::{ConditionValueList, ConditionValueSource, Key, Policy, TagOwner};
use bulkhead_raft_store::StateReader;
use std::borrow::Cow;

/// The attributes of a resource that policies can test.
#[derive(Clone, Copy)]
pub(super) struct ResourceAttributes<'f> {
    pub owner: AccountId,
    /// `None` if the object's tags are unknown.
    pub tags: Option<&'f [(String, String)]>,
    pub version: Option<ClientVersionId>,
    /// The encryption of the multipart upload that the call adds a part to, or completes.
    pub upload_encryption: Option<&'f Encryption>,
}

impl ResourceAttributes<'_> {
    /// Returns the value of the condition key `key`, if it stands for an encryption header of the request that
    /// initiated the multipart upload. The upload's later calls do not repeat those headers.
    fn encryption_header_value(&self, key: &Key) -> Option<&str> {
        let Encryption { key_kind: kind, request_headers, .. } = self.upload_encryption?;
        match (key, request_headers, kind) {
            (Key::Encryption, UploadEncryptionHeaders::AlgorithmOnly, EncryptionKeyKind::Account) => Some("AES256"),
            (
                Key::Encryption,
                UploadEncryptionHeaders::AlgorithmOnly | UploadEncryptionHeaders::AlgorithmAndKey(_),
                EncryptionKeyKind::Named(_),
            ) => Some("aws:kms"),
            (Key::KmsKeyId, UploadEncryptionHeaders::AlgorithmAndKey(name), _) => Some(name),
            _ => None,
        }
    }
}

/// The latest tags of the object, even in a point-in-time view. `None` if they are unknown.
pub(super) fn object_tags<R: StateReader>(
    view: &IndexView<R>,
    bucket: &Bucket,
    resource: Resource<'_>,
) -> Result<Option<Tags>, OpError> {
    let Some(key) = resource.key else { return Ok(Some(Tags::new())) };
    Ok(
        match (
            view.version(bucket, key, resource.version)?.and_then(StoredVersion::into_object),
            view.point_in_time_bucket(bucket.id),
        ) {
            (Some(_), _) if is_bucket_config_paused(view.reader(), bucket.id, ConfigItemKind::ObjectTags)? => None,
            (Some(past_object), Some(past_bucket)) => {
                past_bucket.latest_tags(view.reader(), bucket, key, &past_object)?
            }
            (Some(object), None) => Some(object.attributes.tags),
            (None, _) => Some(Tags::new()),
        },
    )
}

/// The version that a request selects, by its id or by a past time. An imported version always has its foreign id here,
/// even if the request uses its internal id.
pub(super) fn selected_version<R: StateReader>(
    view: &IndexView<R>,
    bucket: &Bucket,
    resource: Resource<'_>,
) -> Result<Option<ClientVersionId>, OpError> {
    let Some(key) = resource.key else { return Ok(resource.version) };
    if view.point_in_time_bucket(bucket.id).is_none() {
        let Some(version_id) = resource.version else { return Ok(None) };
        let stored_version = view.version(bucket, key, Some(version_id))?;
        return Ok(Some(stored_version.map_or(version_id, |stored| stored.version().client_version_id())));
    }
    Ok(view.object(bucket.id, key)?.map(|past_object| past_object.version().client_version_id()))
}

/// Returns the caller, with the bucket's tags added to its condition values if a policy refers to them.
pub(super) fn with_bucket_tags<'c, R: StateReader>(
    view: &IndexView<R>,
    caller: &'c Caller,
    bucket: &Bucket,
    policy: Option<&Policy>,
) -> Result<Cow<'c, Caller>, OpError> {
    if !caller
        .requester
        .caller_policies
        .any_policy_uses_condition_key(policy, |key| matches!(key, Key::Tag(TagOwner::Resource | TagOwner::Bucket, _)))
    {
        return Ok(Cow::Borrowed(caller));
    }
    Ok(Cow::Owned(caller.with_condition_values(
        ConditionValueList::default().with_tags(TagOwner::Bucket, &view.bucket_tags(bucket.id)?),
    )))
}

/// Returns the encryption of the multipart upload that a call continues. If the upload no longer exists, as for a
/// retried CompleteMultipartUpload, returns that of the object.
pub(super) fn encryption_of_upload<R: StateReader>(
    view: &IndexView<R>,
    bucket: &Bucket,
    resource: Resource<'_>,
) -> Result<Option<Encryption>, OpError> {
    let (Some(key), Some(upload)) = (resource.key, resource.upload_id) else { return Ok(None) };
    Ok(match view.upload(bucket.id, key, upload)? {
        Some(upload) => upload.encryption,
        None => view.object(bucket.id, key)?.and_then(|object| object.encryption),
    })
}

/// The values that policy conditions can test: those of the request, the requester and the object.
pub(super) struct RequestValues<'v> {
    pub caller: &'v Caller,
    pub resource_attributes: ResourceAttributes<'v>,
}

impl ConditionValueSource for RequestValues<'_> {
    fn record_steps(&self, steps: u64) {
        self.caller.charge_steps(steps);
    }

    fn is_unknown(&self, key: &Key) -> bool {
        (self.resource_attributes.tags.is_none() && matches!(key, Key::ExistingObjectTag(_)))
            || self.caller.requester.is_unknown(key)
    }

    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        if let Some(encryption_header_value) = self.resource_attributes.encryption_header_value(key) {
            return vec![encryption_header_value.into()];
        }

        match key {
            Key::ExistingObjectTag(tag) => {
                let entry =
                    self.resource_attributes.tags.unwrap_or_default().iter().find(|(tag_key, _)| tag_key == tag);
                entry.map(|(_, value)| value.as_str().into()).into_iter().collect()
            }
            Key::ResourceAccount | Key::GlobalResourceAccount => {
                vec![self.resource_attributes.owner.to_string().into()]
            }
            // Take the version id from the resource, because DeleteObjects and copies specify it outside the query
            // string.
            Key::VersionId => {
                self.resource_attributes.version.map(|version| version_id::format(version).into()).into_iter().collect()
            }
            other => self.caller.requester.get(other),
        }
    }
}
