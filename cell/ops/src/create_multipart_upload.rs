//! CreateMultipartUpload: creates the upload id under which parts are stored.

use super::{
    Caller, NodeContext, OpError, bucket, checksum,
    context::unexpected,
    data_keys::{self, RequestedEncryption, Shown},
    read::Expiry,
    retention, upgrade, validate,
};
use bulkhead_cell_index::{
    command::{Command, Done},
    encryption::Encryption,
    record::{ChecksumAlgorithm, ChecksumKind, ContentHeaders, UploadId},
    version::Marks,
};
use bulkhead_s3::Call;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    pub key: String,
    pub headers: ContentHeaders,
    pub algorithm: Option<ChecksumAlgorithm>,
    /// Only together with `algorithm`.
    pub kind: Option<ChecksumKind>,
    /// Tags, retention and legal hold of the object that the upload becomes.
    pub marks: Marks,
    pub encryption: RequestedEncryption,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub upload: UploadId,
    pub checksum: Option<(ChecksumAlgorithm, ChecksumKind)>,
    /// When a lifecycle rule aborts the upload.
    pub expiry: Option<Expiry>,
    pub encryption: Option<Shown>,
}

/// # Errors
/// `NoSuchBucket`; [`OpError::InvalidRequest`] when the algorithm does not allow that kind.
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let Request { bucket, key, headers, algorithm, kind, marks, encryption: wanted } = request;
    validate::key(&key)?;
    validate::headers(&headers)?;
    upgrade::require_class(cell, caller, headers.class()).await?;
    let checksum = checksum_of_parts(algorithm, kind)?;
    let target = bucket::for_write(cell, caller, Call::CreateMultipartUpload, (&bucket, &key)).await?;
    target.check_marks(cell, caller, &marks).await?;
    retention::check(cell, caller, marks.retention).await?;
    let chosen = data_keys::choose(cell, caller, &target, &wanted, true).await?;
    let encryption = chosen.key.map(|key| Encryption { stated: wanted.stated(), ..key.encryption });
    let upload = cell.new_upload(target.bucket.owner, &caller.requester.identity)?;
    let command = |bucket| {
        let key = key.clone();
        let headers = headers.clone();
        let marks = marks.clone();
        Command::CreateUpload { bucket, key, upload, headers, checksum, marks, encryption: encryption.clone() }
    };
    match target.execute(cell, caller, caller.request, caller.deadline, command).await? {
        Done::UploadCreated { upload } => {
            let rules = match target.bucket.mode.has_lifecycle {
                true => cell.index.local().lifecycle(target.bucket.id)?,
                false => None,
            };
            let expiry =
                rules.as_ref().and_then(|rules| rules.upload_expiry(&key, upload.initiated(), cell.days.day()));
            let expiry = expiry.map(|(at, rule)| Expiry { at, rule: rule.id.clone() });
            let encryption = Shown::of(cell, target.bucket.owner, encryption.as_ref());
            Ok(Response { upload, checksum, expiry, encryption })
        }
        other => Err(unexpected(&other)),
    }
}

/// The algorithm and kind of the object's checksum. Pure.
fn checksum_of_parts(
    algorithm: Option<ChecksumAlgorithm>,
    kind: Option<ChecksumKind>,
) -> Result<Option<(ChecksumAlgorithm, ChecksumKind)>, OpError> {
    match (algorithm, kind) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(OpError::InvalidRequest(
            "The x-amz-checksum-type header can only be used with the x-amz-checksum-algorithm header.",
        )),
        (Some(algorithm), None) => Ok(Some((algorithm, checksum::default_kind(algorithm)))),
        (Some(algorithm), Some(kind)) if checksum::allows(algorithm, kind) => Ok(Some((algorithm, kind))),
        (Some(_), Some(ChecksumKind::FullObject)) => Err(OpError::InvalidRequest(
            "The FULL_OBJECT checksum type can be used with the CRC checksum algorithms only.",
        )),
        (Some(_), Some(ChecksumKind::Composite)) => Err(OpError::InvalidRequest(
            "The COMPOSITE checksum type cannot be used with the crc64nvme checksum algorithm.",
        )),
    }
}
