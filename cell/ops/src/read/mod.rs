//! Shared by GetObject, HeadObject and GetObjectAttributes: an object's metadata, and which bytes of it a request
//! selects.

use super::{
    Caller, NodeContext, OpError,
    authorise::{Resource, authorise},
    conditions::{self, ConditionResult, ReadConditions},
    data_keys::ResponseEncryption,
    range::{self, RangeSpec},
};
use bulkhead_cell_index::{
    command::Rejection,
    lifecycle::{DayLength, FilterInput, Lifecycle},
    record::{Bucket, Checksum, ChecksumKind, ContentHeaders, Etag, Object, PartSummary},
    replication::ReplicationStatus,
    version::{ClientVersionId, VersionAttributes, Versioning},
    version_lookup::StoredVersion,
    view::IndexView,
};
use bulkhead_cell_limits::STEPS_PER_RULE_ITEM;
use bulkhead_model::Timestamp;
use bulkhead_raft_store::StoreError;
use bulkhead_s3::Call;
use std::ops::Range;

/// The metadata of an object, without the location of its bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectMetadata {
    /// The length of the whole object in bytes.
    pub len: u64,
    pub etag: Etag,
    pub modified_at: Timestamp,
    /// The checksum of the whole object or of the requested part. `None` if any other byte range was requested.
    pub checksum: Option<Checksum>,
    pub headers: ContentHeaders,
    /// Number of parts of a multipart object (`x-amz-mp-parts-count`).
    pub part_count: Option<u32>,
    /// Set if the bucket has versioning.
    pub version: Option<ClientVersionId>,
    pub attributes: VersionAttributes,
    /// When a lifecycle rule will delete the object.
    pub expiry: Option<LifecycleExpiry>,
    /// `None` if the object is not encrypted.
    pub encryption: Option<ResponseEncryption>,
    pub replication_status: Option<ReplicationStatus>,
}

/// The date from which a lifecycle rule deletes an object or aborts a multipart upload, and the rule's id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LifecycleExpiry {
    pub expires_at: Timestamp,
    pub rule_id: String,
}

impl LifecycleExpiry {
    /// Returns the expiry of a current object, or `None` if no rule applies to it.
    pub fn for_object(
        view: &IndexView,
        caller: &Caller,
        bucket: &Bucket,
        lifecycle_filter_input: &FilterInput<'_>,
        written_at: Timestamp,
        day_length: DayLength,
    ) -> Result<Option<Self>, StoreError> {
        let lifecycle = load_lifecycle(view, caller, bucket)?;
        let expiry = lifecycle
            .as_ref()
            .and_then(|lifecycle| lifecycle.current_version_expiry(lifecycle_filter_input, written_at, day_length));
        Ok(expiry.map(|(expires_at, rule)| Self { expires_at, rule_id: rule.id.clone() }))
    }
}

/// Reads the lifecycle rules of a bucket, and charges the caller for them.
pub(super) fn load_lifecycle(
    view: &IndexView,
    caller: &Caller,
    bucket: &Bucket,
) -> Result<Option<Lifecycle>, StoreError> {
    if !bucket.mode.has_lifecycle {
        return Ok(None);
    }

    let lifecycle = view.lifecycle(bucket.id)?;
    let rules = lifecycle.iter().flat_map(|lifecycle| &lifecycle.rules);
    let item_count: usize = rules.map(|rule| 1 + rule.filter.tags.len() + rule.transitions.len()).sum();
    caller.charge_steps(item_count as u64 * STEPS_PER_RULE_ITEM);
    Ok(lifecycle)
}

impl ObjectMetadata {
    /// Fills in the fields that depend on the bucket: the version id, the ARN of the encryption key, and the expiry of
    /// a current version.
    pub fn fill_from_bucket(
        &mut self,
        node: &NodeContext,
        view: &IndexView,
        caller: &Caller,
        bucket: &Bucket,
        version: &ObjectVersion<'_>,
    ) -> Result<(), StoreError> {
        self.encryption = ResponseEncryption::from_stored(node, bucket.owner, version.object.encryption.as_ref());
        if bucket.mode.versioning != Versioning::Never {
            self.version = Some(version.object.version().client_version_id());
        }

        if version.is_current {
            let lifecycle_filter_input =
                FilterInput { key: version.key, len: version.object.len, tags: &version.object.attributes.tags };
            self.expiry = LifecycleExpiry::for_object(
                view,
                caller,
                bucket,
                &lifecycle_filter_input,
                version.object.modified_at,
                node.day_length.day_length(),
            )?;
        }

        Ok(())
    }

    /// Removes the tags, retention and legal hold that the caller is not allowed to read.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn hide_unreadable_attributes(
        &mut self,
        view: &IndexView,
        caller: &Caller,
        bucket: &Bucket,
        resource: Resource<'_>,
    ) -> Result<(), OpError> {
        let is_hidden = |call| match authorise(view, caller, call, bucket, resource) {
            Ok(()) => Ok(false),
            Err(OpError::AccessDenied(_)) => Ok(true),
            Err(error) => Err(error),
        };

        let attributes = &mut self.attributes;
        if !attributes.tags.is_empty() && is_hidden(Call::GetObjectTagging)? {
            attributes.tags.clear();
        }
        if attributes.retention.is_some() && is_hidden(Call::GetObjectRetention)? {
            attributes.retention = None;
        }
        if attributes.has_legal_hold && is_hidden(Call::GetObjectLegalHold)? {
            attributes.has_legal_hold = false;
        }
        Ok(())
    }
}

/// The object version that a read has selected.
pub struct ObjectVersion<'k> {
    pub key: &'k str,
    pub object: Object,
    pub is_current: bool,
}

/// Looks up the version that a read requests.
///
/// # Errors
/// Fails with `NoSuchKey`, `NoSuchVersion` or `IsDeleteMarker`.
pub fn find_version<'k>(
    view: &IndexView,
    bucket: &Bucket,
    key: &'k str,
    version_id: Option<ClientVersionId>,
) -> Result<ObjectVersion<'k>, OpError> {
    match view.version(bucket, key, version_id)? {
        Some(StoredVersion::Current(object)) => Ok(ObjectVersion { key, object, is_current: true }),
        Some(StoredVersion::Noncurrent(object)) => Ok(ObjectVersion { key, object, is_current: false }),
        Some(StoredVersion::DeleteMarker(marker)) => {
            Err(Rejection::IsDeleteMarker { version: marker, is_current: version_id.is_none() }.into())
        }
        None if version_id.is_some() => Err(Rejection::NoSuchVersion.into()),
        None => Err(Rejection::NoSuchKey.into()),
    }
}

impl From<&Object> for ObjectMetadata {
    fn from(object: &Object) -> Self {
        Self {
            len: object.len,
            etag: object.etag,
            modified_at: object.modified_at,
            checksum: object.checksum.clone(),
            headers: object.headers.clone(),
            part_count: object.etag.part_count,
            version: None,
            attributes: object.attributes.clone(),
            expiry: None,
            encryption: None,
            replication_status: object.replication_status,
        }
    }
}

/// The metadata and bytes that a read returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadSelection {
    pub metadata: ObjectMetadata,
    /// The range to report in a partial (206) response. `None` if the response is not partial.
    pub partial_range: Option<Range<u64>>,
    /// The range of bytes to return, whether or not the response is partial.
    pub byte_range: Range<u64>,
}

/// Checks the conditions, then selects a part, a range or the whole object. Performs no I/O.
///
/// # Errors
/// Fails with [`OpError::NotModified`], [`OpError::ReadConditionFailed`], [`OpError::InvalidRange`] or
/// [`OpError::InvalidPartNumber`].
pub fn select_bytes(
    object: &Object,
    conditions: &ReadConditions,
    range: Option<RangeSpec>,
    part_number: Option<u16>,
    now: Timestamp,
) -> Result<ReadSelection, OpError> {
    match conditions::evaluate(conditions, &object.etag, object.modified_at, now) {
        ConditionResult::Proceed => {}
        ConditionResult::NotModified(_) => {
            return Err(OpError::NotModified(Box::new(ObjectMetadata::from(object))));
        }
        ConditionResult::Failed(condition) => return Err(OpError::ReadConditionFailed(condition)),
    }

    let metadata = ObjectMetadata::from(object);
    let range = range.filter(|_| conditions.allows_range(&object.etag, object.modified_at));
    match (range, part_number) {
        (None, None) => Ok(ReadSelection { metadata, partial_range: None, byte_range: 0..object.len }),
        (Some(spec), None) => {
            let byte_range = range::resolve(spec, object.len)?;
            let checksum = metadata.checksum.filter(|_| byte_range == (0..object.len));
            Ok(ReadSelection {
                metadata: ObjectMetadata { checksum, ..metadata },
                partial_range: Some(byte_range.clone()),
                byte_range,
            })
        }
        (None, Some(number)) => select_by_part_number(object, metadata, number),
        (Some(_), Some(_)) => {
            Err(OpError::InvalidRequest("Cannot specify both Range header and partNumber query parameter"))
        }
    }
}

/// Selects one part. An object that is not multipart consists of part 1 only.
fn select_by_part_number(object: &Object, metadata: ObjectMetadata, number: u16) -> Result<ReadSelection, OpError> {
    let non_empty_range = |byte_range: Range<u64>| Some(byte_range).filter(|byte_range| !byte_range.is_empty());
    if object.parts.is_empty() {
        let byte_range = 0..object.len;
        let selection = ReadSelection { metadata, partial_range: non_empty_range(byte_range.clone()), byte_range };
        return if number == 1 { Ok(selection) } else { Err(OpError::InvalidPartNumber { number, parts: 1 }) };
    }

    let mut start = 0;
    for PartSummary { number: part_number, len, checksum } in &object.parts {
        if *part_number == number {
            let algorithm = object.checksum.as_ref().map(|checksum| checksum.algorithm);
            let to_part_checksum = |(algorithm, value)| Checksum { algorithm, kind: ChecksumKind::FullObject, value };
            let metadata =
                ObjectMetadata { checksum: algorithm.zip(checksum.clone()).map(to_part_checksum), ..metadata };
            let byte_range = start..start + len;
            return Ok(ReadSelection { metadata, partial_range: non_empty_range(byte_range.clone()), byte_range });
        }
        start += len;
    }

    Err(OpError::InvalidPartNumber { number, parts: u32::try_from(object.parts.len()).unwrap_or(u32::MAX) })
}

#[cfg(test)]
mod tests;
