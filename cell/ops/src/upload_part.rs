//! UploadPart: stores the bytes, then commits the part to the index. It replaces an earlier part of the same number.

use super::{
    Caller, NodeContext, OpError,
    body::{Body, StatedChecksum},
    bucket::{self, Target},
    context::unexpected,
    data_keys::{DataKey, RequestedEncryption, Shown},
    store::{self, StoredBody},
    upload_body::{ChunkingPolicy, Ingested},
    uploads, validate,
};
use bulkhead_cell_index::{
    command::{Command, Done},
    record::{self, Checksum, Etag, Upload, UploadId},
};
use bulkhead_model::Timestamp;
use bulkhead_s3::Call;

pub struct Request {
    pub bucket: String,
    pub key: String,
    pub upload: UploadId,
    /// 1 to [`bulkhead_cell_limits::PART_NUMBER_MAX`].
    pub number: u16,
    pub encryption: RequestedEncryption,
    pub body: Body,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub etag: Etag,
    pub modified: Timestamp,
    pub checksum: Option<Checksum>,
    pub encryption: Option<Shown>,
}

/// # Errors
/// `NoSuchUpload`; [`OpError::InvalidRequest`] when the checksum algorithm differs from the upload's.
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let Request { bucket, key, upload, number, encryption, mut body } = request;
    validate::key(&key)?;
    validate::part_number(number)?;
    let target = bucket::for_write(cell, caller, Call::UploadPart, uploads::continued((&bucket, &key), upload)).await?;
    let record = uploads::find(cell, caller, &target, &key, upload).await?;
    body.stated.checksum = checksum_of_part(&record, body.stated.checksum)?;
    let data_key = uploads::key(cell, caller, &target, &record, &encryption).await?;
    let part = Part { key, upload, number, record, data_key };
    store_part(cell, caller, &target, part, body).await
}

/// Number, key and upload of a part to be stored.
pub(super) struct Part {
    pub key: String,
    pub upload: UploadId,
    pub number: u16,
    pub record: Upload,
    pub data_key: Option<DataKey>,
}

/// Stores the body and commits it as the part. Shared with UploadPartCopy.
pub(super) async fn store_part(
    cell: &NodeContext,
    caller: &Caller,
    target: &Target,
    part: Part,
    body: Body,
) -> Result<Response, OpError> {
    let cut = ChunkingPolicy { inline_bytes_max: None, ..cell.cut };
    let taken = store::take(cell, caller, target.bucket.owner, cut, part.data_key.as_ref(), body).await?;
    let segments = if taken.body.len == 0 { vec![] } else { vec![taken.segment()] };
    let StoredBody { lease: _held_until_named, body, .. } = taken;
    let Ingested { len, etag, checksum, .. } = body;
    let Part { key, upload, number, record, .. } = part;
    let encryption = Shown::of(cell, target.bucket.owner, record.encryption.as_ref());
    let stored = record::Part {
        len,
        etag,
        modified: Timestamp::default(),
        checksum: checksum.clone().filter(|_| record.checksum.is_some()),
        segments,
    };
    let command = |bucket| Command::PutPart { bucket, key: key.clone(), upload, number, part: stored.clone() };
    match target.execute(cell, caller, caller.request, cell.commit_deadline(), command).await? {
        Done::PartPut { modified } => Ok(Response { etag, modified, checksum, encryption }),
        other => Err(unexpected(&other)),
    }
}

/// The checksum to compute for a part: the upload's algorithm, which the client may not contradict. If the upload has none, the part's
/// checksum is verified and returned, but not stored.
fn checksum_of_part(upload: &Upload, stated: Option<StatedChecksum>) -> Result<Option<StatedChecksum>, OpError> {
    match (upload.checksum, stated) {
        (Some((algorithm, _)), Some(stated)) if stated.algorithm != algorithm => {
            Err(OpError::InvalidRequest("The part's checksum algorithm differs from the upload's."))
        }
        (Some((algorithm, _)), None) => Ok(Some(StatedChecksum::unstated(algorithm))),
        (Some(_) | None, stated) => Ok(stated),
    }
}
