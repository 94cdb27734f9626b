//! CreateMultipartUpload: creates the upload id under which parts are stored.

use super::{
    Caller, NodeContext, OpError, bucket, checksum,
    context::unexpected_response_error,
    data_keys::{self, RequestedEncryption, ResponseEncryption},
    read::{LifecycleExpiry, load_lifecycle},
    retention, validate,
};
use bulkhead_cell_index::{
    command::{Command, CommandResponse},
    encryption::Encryption,
    record::{ChecksumAlgorithm, ChecksumKind, ContentHeaders, UploadId},
    version::VersionAttributes,
};
use bulkhead_s3::Call;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    pub key: String,
    pub headers: ContentHeaders,
    pub checksum_algorithm: Option<ChecksumAlgorithm>,
    /// The checksum type (`x-amz-checksum-type`). Valid only together with `checksum_algorithm`.
    pub checksum_kind: Option<ChecksumKind>,
    /// The tags, retention and legal hold of the completed object.
    pub attributes: VersionAttributes,
    pub encryption: RequestedEncryption,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub upload_id: UploadId,
    pub checksum: Option<(ChecksumAlgorithm, ChecksumKind)>,
    /// When a lifecycle rule will abort the upload.
    pub expiry: Option<LifecycleExpiry>,
    pub encryption: Option<ResponseEncryption>,
}

/// # Errors
/// Returns `NoSuchBucket` if the bucket does not exist, and [`OpError::InvalidRequest`] if the algorithm does not
/// support the checksum kind.
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let Request {
        bucket,
        key,
        headers,
        checksum_algorithm: algorithm,
        checksum_kind: kind,
        attributes,
        encryption: requested_encryption,
    } = request;
    validate::check_key(&key)?;
    validate::check_headers(&headers)?;

    let checksum = resolve_checksum_type(algorithm, kind)?;
    let target = bucket::authorise_write(node, caller, Call::CreateMultipartUpload, (&bucket, &key)).await?;
    target.authorise_version_attributes(node, caller, &attributes).await?;
    retention::check_date_in_future(node, caller, attributes.retention).await?;

    let selected_key = data_keys::select_key_for_write(node, caller, &target, &requested_encryption, true).await?;
    let request_headers = requested_encryption.upload_encryption_headers();
    let encryption = Some(Encryption { request_headers, ..selected_key.key.encryption });
    let upload_id = node.new_upload_id(target.bucket.owner, &caller.requester.identity)?;
    let build_command = |bucket| {
        let key = key.clone();
        let headers = headers.clone();
        let attributes = attributes.clone();
        Command::CreateUpload { bucket, key, upload_id, headers, checksum, attributes, encryption: encryption.clone() }
    };

    match target.execute(node, caller, caller.request_id, caller.deadline, build_command).await? {
        CommandResponse::UploadCreated { upload_id } => {
            let lifecycle = load_lifecycle(&node.index.local_view(), caller, &target.bucket)?;
            let expiry = lifecycle.as_ref().and_then(|lifecycle| {
                lifecycle.upload_expiry(&key, upload_id.initiated_at(), node.day_length.day_length())
            });
            let expiry = expiry.map(|(expires_at, rule)| LifecycleExpiry { expires_at, rule_id: rule.id.clone() });
            let encryption = ResponseEncryption::from_stored(node, target.bucket.owner, encryption.as_ref());
            Ok(Response { upload_id, checksum, expiry, encryption })
        }
        other => Err(unexpected_response_error(&other)),
    }
}

/// Returns the algorithm and kind of the object's checksum.
fn resolve_checksum_type(
    algorithm: Option<ChecksumAlgorithm>,
    kind: Option<ChecksumKind>,
) -> Result<Option<(ChecksumAlgorithm, ChecksumKind)>, OpError> {
    match (algorithm, kind) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(OpError::InvalidRequest(
            "The x-amz-checksum-type header can only be used with the x-amz-checksum-algorithm header.",
        )),
        (Some(algorithm), None) => Ok(Some((algorithm, checksum::default_kind(algorithm)))),
        (Some(algorithm), Some(kind)) if checksum::supports_kind(algorithm, kind) => Ok(Some((algorithm, kind))),
        (Some(_), Some(ChecksumKind::FullObject)) => Err(OpError::InvalidRequest(
            "The FULL_OBJECT checksum type can be used with the CRC checksum algorithms only.",
        )),
        (Some(_), Some(ChecksumKind::Composite)) => Err(OpError::InvalidRequest(
            "The COMPOSITE checksum type cannot be used with the crc64nvme checksum algorithm.",
        )),
    }
}
