//! PutObject: stores the bytes, then commits the object to the index.

use super::{
    Caller, NodeContext, OpError,
    body::Body,
    bucket::{self, WriteTarget},
    context::{recorded_outcome, unexpected_response_error},
    data_keys::{self, RequestedEncryption, ResponseEncryption, SelectedKey},
    read::LifecycleExpiry,
    retention,
    staged_data::{ObjectWriter, SharedData, StagedData},
    upload_body::VerifiedBody,
    validate,
};
use bulkhead_cell_index::{
    apply::condition,
    command::{self, Command, CommandResponse, WriteCondition},
    encryption::Encryption,
    lifecycle::FilterInput,
    record::{Checksum, ContentHeaders, Etag},
    sharing::SharedWriteCommand,
    version::{VersionAttributes, VersionId},
};
use bulkhead_cell_limits::EARLY_CHECK_BYTES_MIN;
use bulkhead_model::Timestamp;
use bulkhead_s3::Call;

pub struct Request {
    pub bucket: String,
    pub key: String,
    pub headers: ContentHeaders,
    pub condition: WriteCondition,
    pub attributes: VersionAttributes,
    pub encryption: RequestedEncryption,
    pub body: Body,
}

impl Request {
    /// An unconditional PUT without optional headers.
    pub fn new(bucket: String, key: String, body: Body) -> Self {
        let (headers, condition, attributes, encryption) = Default::default();
        Self { bucket, key, headers, condition, attributes, encryption, body }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub etag: Etag,
    pub modified_at: Timestamp,
    pub len: u64,
    pub checksum: Option<Checksum>,
    /// Set if the bucket has versioning enabled.
    pub version: Option<VersionId>,
    pub expiry: Option<LifecycleExpiry>,
    pub encryption: Option<ResponseEncryption>,
}

/// # Errors
/// After an error the object has not been stored, unless the error is [`OpError::OutcomeUnknown`].
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let Request { bucket, key, headers, condition, attributes, encryption, body } = request;
    validate::check_key(&key)?;
    validate::check_headers(&headers)?;

    let target = bucket::authorise_write(node, caller, Call::PutObject, (&bucket, &key)).await?;
    target.authorise_version_attributes(node, caller, &attributes).await?;
    retention::check_date_in_future(node, caller, attributes.retention).await?;

    let is_large_body = body.len.is_none_or(|len| len >= EARLY_CHECK_BYTES_MIN);
    if is_large_body {
        check_condition_early(node, caller, &target, &condition).await?;
    }

    let selected_key = data_keys::select_key_for_write(node, caller, &target, &encryption, is_large_body).await?;
    let staged_data = ObjectWriter {
        node,
        caller,
        target: &target,
        data_key: Some(&selected_key.key),
        part_number_and_used_manifest_bytes: None,
    }
    .store(body)
    .await?;
    let new_object = NewObject { key, headers, condition, attributes, selected_key };
    commit_object(node, caller, &target, staged_data, new_object).await
}

/// The metadata of a new object, and the condition under which it is written.
pub(super) struct NewObject {
    pub key: String,
    pub headers: ContentHeaders,
    pub condition: WriteCondition,
    pub attributes: VersionAttributes,
    /// The key that encrypted the object's data.
    pub selected_key: SelectedKey,
}

/// Commits the stored bytes as an object. Shared with CopyObject.
pub(super) async fn commit_object(
    node: &NodeContext,
    caller: &Caller,
    target: &WriteTarget,
    staged_data: StagedData,
    new_object: NewObject,
) -> Result<Response, OpError> {
    let encryption = Some(&new_object.selected_key.key.encryption);
    let VerifiedBody { len, etag, checksum, .. } = staged_data.body.clone();
    let build_command = |StagedData { body, layout, shared_data, .. }: &StagedData, bucket| {
        let put = command::PutObject {
            bucket,
            key: new_object.key.clone(),
            condition: target.effective_condition(&new_object.condition),
            len,
            etag,
            checksum: checksum.clone(),
            headers: new_object.headers.clone(),
            layout: layout.clone(),
            body: body.inline_data.clone(),
            attributes: new_object.attributes.clone(),
            encryption: encryption.cloned(),
            assumes_no_default_kms_key: new_object.selected_key.assumes_no_default_kms_key,
        };

        let Some(SharedData { manifest, origin_blob_ids, references }) = shared_data.clone() else {
            return Command::PutObject(put);
        };
        let encryption = put.encryption.map(|encryption| Encryption { origin_blob_ids, ..encryption });
        let put = Box::new(command::PutObject { body: None, encryption, ..put });
        Command::WriteWithSharedBlobs(SharedWriteCommand::PutObject { put, manifest, references })
    };

    let writer = ObjectWriter {
        node,
        caller,
        target,
        data_key: Some(&new_object.selected_key.key),
        part_number_and_used_manifest_bytes: None,
    };
    match writer.commit(staged_data, build_command).await?.split_version() {
        (CommandResponse::ObjectPut { etag, modified_at }, version) => {
            let lifecycle_filter_input = FilterInput { key: &new_object.key, len, tags: &new_object.attributes.tags };
            let expiry = LifecycleExpiry::for_object(
                &node.index.local_view(),
                caller,
                &target.bucket,
                &lifecycle_filter_input,
                modified_at,
                node.day_length.day_length(),
            )?;

            let encryption = ResponseEncryption::from_stored(node, target.bucket.owner, encryption);
            Ok(Response { etag, modified_at, len, checksum, version, expiry, encryption })
        }
        (other, _) => Err(unexpected_response_error(&other)),
    }
}

/// Checks the write condition before a large body is read, to avoid storing a body that would be rejected. The view is
/// linearizable, so a failure here is equivalent to a rejection at commit time. For small bodies the check is not worth
/// the extra round trip. A retry of an executed request skips the check, so that the commit can return the recorded
/// outcome.
async fn check_condition_early(
    node: &NodeContext,
    caller: &Caller,
    target: &WriteTarget,
    condition: &WriteCondition,
) -> Result<(), OpError> {
    let condition = target.effective_condition(condition);
    if condition == WriteCondition::default() {
        return Ok(());
    }

    let view = node.linearizable_view(caller).await?;
    if recorded_outcome(&view, caller)?.is_some() {
        return Ok(());
    }

    let bucket = target.find_bucket_and_authorise(&view, caller)?;
    let current_object = view.object(bucket.id, target.resource().key.unwrap_or_default())?;
    let result = condition::check(&condition, current_object.map(|object| object.etag));
    result.map_err(|rejection| target.translate_condition_error(rejection.into()))
}
