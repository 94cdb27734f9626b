//! CopyObject: creates an object that shares the source's data if possible, and otherwise stores the data as a PUT
//! does.

use super::{
    Caller, NodeContext, OpError, bucket,
    conditions::{self, ConditionResult, ReadConditions},
    context::{recorded_outcome, unexpected_response_error},
    data_keys::{self, CustomerKey, ObjectLocation, RequestedEncryption, ResponseEncryption},
    put_object::{self, NewObject},
    read::{self, LifecycleExpiry},
    retention,
    staged_data::{CopySource, ObjectWriter},
    validate,
};
use bulkhead_cell_index::{
    command::{Command, CommandResponse, Rejection, WriteCondition},
    record::{Bucket, Checksum, ChecksumAlgorithm, ContentHeaders, Etag},
    restrictions::{RestrictionCommand, may_have_unsent_writes, must_record_object_copy},
    version::{ClientVersionId, Tags, VersionAttributes, VersionId, Versioning},
    version_lookup::StoredVersion,
    view::IndexView,
};
use bulkhead_cell_limits::PART_BYTES_MAX;
use bulkhead_model::Timestamp;
use bulkhead_s3::Call;

const SELF_COPY_MESSAGE: &str = "This copy request is illegal because it is trying to copy an object to itself without \
    changing the object's metadata, storage class, website redirect location or encryption attributes.";
const DELETE_MARKER_SOURCE_MESSAGE: &str =
    "The source of a copy request may not specifically refer to a delete marker by version id.";
pub(super) const SOURCE_TOO_LARGE_MESSAGE: &str =
    "The specified copy source is larger than the maximum allowable size for a copy source: 5368709120";

/// The object to copy, and the conditions on it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceObject {
    pub bucket: String,
    pub key: String,
    /// `None` selects the current version.
    pub version: Option<ClientVersionId>,
    pub conditions: ReadConditions,
    pub customer_key: Option<CustomerKey>,
}

/// Whether the new object gets the source's metadata or the request's (`x-amz-metadata-directive`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MetadataDirective {
    #[default]
    Copy,
    Replace,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Request {
    pub source: SourceObject,
    pub bucket: String,
    pub key: String,
    pub metadata_directive: MetadataDirective,
    /// The request's headers. With [`MetadataDirective::Copy`], only the website redirect and the storage class are
    /// used.
    pub headers: ContentHeaders,
    /// Whether the request specifies a storage class, which makes it legal to copy an object onto itself.
    pub has_storage_class: bool,
    /// The checksum algorithm of the new object. `None` selects the source's algorithm.
    pub checksum_algorithm: Option<ChecksumAlgorithm>,
    /// Write condition on the destination.
    pub condition: WriteCondition,
    /// The new object's tags; `None` copies those of the source.
    pub tags: Option<Tags>,
    /// The retention, legal hold and ACL of the new object, which are never copied from the source. Any tags in this
    /// value are ignored in favour of `tags`.
    pub locks_and_acl: VersionAttributes,
    /// The encryption of the new object. The source's encryption settings are never copied.
    pub encryption: RequestedEncryption,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub etag: Etag,
    pub modified_at: Timestamp,
    pub checksum: Option<Checksum>,
    pub version: Option<VersionId>,
    /// The version that was copied, if its bucket has versioning.
    pub source_version: Option<ClientVersionId>,
    pub expiry: Option<LifecycleExpiry>,
    pub encryption: Option<ResponseEncryption>,
}

/// Copies the object.
///
/// # Errors
/// Fails like a GET of the source or a PUT of the destination, except that a failed condition on the source always
/// returns `412`.
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let Request {
        mut source,
        bucket,
        key,
        metadata_directive: directive,
        headers,
        has_storage_class,
        checksum_algorithm: checksum,
        condition,
        tags,
        locks_and_acl,
        encryption,
    } = request;

    validate::check_key(&key)?;
    validate::check_headers(&headers)?;

    let is_self_copy = source.bucket == bucket && source.key == key;
    let changes_object = directive == MetadataDirective::Replace
        || has_storage_class
        || encryption.method.is_some()
        || source.customer_key.is_some()
        || headers.website_redirect_location.is_some()
        || source.version.is_some();

    if is_self_copy && !changes_object {
        return Err(OpError::InvalidRequest(SELF_COPY_MESSAGE));
    }

    let target = bucket::authorise_write(node, caller, Call::CopyObject, (&bucket, &key)).await?;
    let view = node.linearizable_view(caller).await?;
    let outcome = recorded_outcome(&view, caller)?;
    if let Some(outcome) = outcome.filter(|outcome| !matches!(outcome, Err(Rejection::NoSuchBucket))) {
        let command_response = outcome.map_err(|rejection| target.translate_condition_error(rejection.into()))?;
        return response_for_retry(
            node,
            &view,
            &target.find_bucket_and_authorise(&view, caller)?,
            &key,
            command_response,
        );
    }

    retention::check_date_in_future(node, caller, locks_and_acl.retention).await?;
    let view = super::point_in_time::resolve_alias(
        node,
        view,
        caller,
        &mut source.bucket,
        Some((&source.key, source.version)),
    )?;
    let (copy_source, source_version) = open_source(node, &view, caller, &source).await?;
    let object = &copy_source.object;
    if object.len > PART_BYTES_MAX {
        return Err(OpError::InvalidRequest(SOURCE_TOO_LARGE_MESSAGE));
    }

    let headers = match directive {
        MetadataDirective::Copy => copied_headers(&object.headers, headers),
        MetadataDirective::Replace => headers,
    };

    let algorithm = checksum.or(object.checksum.as_ref().map(|checksum| checksum.algorithm));
    if tags.is_none() && !object.attributes.tags.is_empty() {
        bucket::find_and_authorise(
            &view,
            caller,
            Call::GetObjectTagging,
            (&source.bucket, &source.key, source.version),
        )?;
    }

    if tags.is_none() {
        record_copy_if_tags_may_be_stale(node, caller, &view, &source, &target).await?;
    } else if is_self_copy {
        record_tag_replacement(node, caller, &view, &target).await?;
    }

    let attributes =
        VersionAttributes { tags: tags.unwrap_or_else(|| object.attributes.tags.clone()), ..locks_and_acl };
    target.authorise_version_attributes(node, caller, &attributes).await?;
    let len = object.len;
    let selected_key = data_keys::select_key_for_write(node, caller, &target, &encryption, true).await?;
    let object_writer = ObjectWriter {
        node,
        caller,
        target: &target,
        data_key: Some(&selected_key.key),
        part_number_and_used_manifest_bytes: None,
    };
    let staged_data = object_writer.copy(view, copy_source, 0..len, algorithm).await?;

    let put_object::Response { etag, modified_at, checksum, version, expiry, encryption, .. } =
        put_object::commit_object(
            node,
            caller,
            &target,
            staged_data,
            NewObject { key, headers, condition, attributes, selected_key },
        )
        .await?;

    Ok(Response { etag, modified_at, checksum, version, source_version, expiry, encryption })
}

/// Records a copy between two buckets if the source's tags may be outdated, which can happen after a recovery from data
/// loss. The record prevents the copied tags from granting access through the destination bucket's policy.
pub(super) async fn record_copy_if_tags_may_be_stale(
    node: &NodeContext,
    caller: &Caller,
    view: &IndexView,
    source: &SourceObject,
    target: &bucket::WriteTarget,
) -> Result<(), OpError> {
    let owner = target.bucket.owner;
    let destination = target.resource().bucket;
    if source.bucket != destination && must_record_object_copy(view.reader(), owner, &source.bucket, destination)? {
        let command =
            RestrictionCommand::RecordObjectCopy { source: source.bucket.clone(), destination: destination.into() };
        node.execute(caller, caller.nth_request_id(1), Command::Restriction(owner, command), caller.deadline).await?;
    }
    Ok(())
}

/// Records that copying an object onto itself replaced its tags. After a failover, the account's previous cell may hold
/// tag changes that never reached this cell. The record lets this copy take precedence over those changes, even if the
/// tags in this cell stay the same.
async fn record_tag_replacement(
    node: &NodeContext,
    caller: &Caller,
    view: &IndexView,
    target: &bucket::WriteTarget,
) -> Result<(), OpError> {
    let owner = target.bucket.owner;
    if may_have_unsent_writes(view.reader(), owner)? {
        let command = RestrictionCommand::RecordRetagging { bucket: target.resource().bucket.into() };
        node.execute(caller, caller.nth_request_id(1), Command::Restriction(owner, command), caller.deadline).await?;
    }
    Ok(())
}

/// Builds the response to a retry of a completed copy. The source may have changed since then, even through the copy
/// itself if it overwrote its source.
fn response_for_retry(
    node: &NodeContext,
    view: &IndexView,
    bucket: &Bucket,
    key: &str,
    command_response: CommandResponse,
) -> Result<Response, OpError> {
    let (command_response, version) = command_response.split_version();
    let CommandResponse::ObjectPut { etag, modified_at } = command_response else {
        return Err(unexpected_response_error(&command_response));
    };
    let object = view.version(bucket, key, version.map(ClientVersionId::Id))?.and_then(StoredVersion::into_object);
    let object = object.filter(|object| object.etag == etag);
    let encryption = ResponseEncryption::from_stored(
        node,
        bucket.owner,
        object.as_ref().and_then(|object| object.encryption.as_ref()),
    );

    let checksum = object.and_then(|object| object.checksum);
    Ok(Response { etag, modified_at, checksum, version, source_version: None, expiry: None, encryption })
}

/// Looks up the source in `view` and checks its conditions. Returns the source with its data key, and its version if
/// the bucket has versioning. UploadPartCopy uses this too.
pub(super) async fn open_source(
    node: &NodeContext,
    view: &IndexView,
    caller: &Caller,
    source: &SourceObject,
) -> Result<(CopySource, Option<ClientVersionId>), OpError> {
    let bucket =
        bucket::find_and_authorise(view, caller, Call::GetObject, (&source.bucket, &source.key, source.version))?;
    let object = match read::find_version(view, &bucket, &source.key, source.version) {
        Err(OpError::Rejected(Rejection::IsDeleteMarker { is_current: false, .. })) => {
            return Err(OpError::InvalidRequest(DELETE_MARKER_SOURCE_MESSAGE));
        }
        result => result?.object,
    };

    let version = (bucket.mode.versioning != Versioning::Never).then(|| object.version().client_version_id());
    let location_and_encryption =
        (ObjectLocation { owner: bucket.owner, bucket: &source.bucket, key: &source.key }, object.encryption.as_ref());
    let data_key =
        data_keys::load_object_data_key(node, caller, view, location_and_encryption, source.customer_key.as_ref())
            .await?;

    match conditions::evaluate(&source.conditions, &object.etag, object.modified_at, node.env.clock.wall_time()) {
        ConditionResult::Proceed => Ok((CopySource { bucket, object, data_key }, version)),
        ConditionResult::NotModified(condition) | ConditionResult::Failed(condition) => {
            Err(OpError::ReadConditionFailed(condition))
        }
    }
}

/// Returns the headers for the COPY directive: the source's headers, except that the website redirect and the storage
/// class come from the request.
pub fn copied_headers(source: &ContentHeaders, requested: ContentHeaders) -> ContentHeaders {
    let source = source.clone().with_storage_class(requested.storage_class());
    ContentHeaders { website_redirect_location: requested.website_redirect_location, ..source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn website_redirect_is_not_copied() {
        let headers = |text: &str| ContentHeaders {
            content_type: Some(text.into()),
            website_redirect_location: Some(text.into()),
            ..ContentHeaders::default()
        };

        let copied = copied_headers(&headers("old"), ContentHeaders::default());
        assert_eq!((copied.content_type.as_deref(), copied.website_redirect_location), (Some("old"), None));
        let copied = copied_headers(&headers("old"), headers("new"));
        assert_eq!(copied.content_type.as_deref(), Some("old"));
        assert_eq!(copied.website_redirect_location.as_deref(), Some("new"));
    }
}
