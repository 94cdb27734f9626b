//! UploadPart: stores the bytes, then commits the part to the index. It replaces an earlier part of the same number.

use super::{
    Caller, NodeContext, OpError,
    body::{Body, StatedChecksum},
    bucket::{self, Target},
    context::unexpected,
    data_keys::{DataKey, RequestedEncryption, Shown},
    upload_body::Ingested,
    uploads, validate,
    written::{Destination, Shared, Written},
};
use bulkhead_cell_index::{
    command::{Command, Done},
    record::{self, Checksum, Etag, Layout, Upload, UploadId},
    sharing::ShareCommand,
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
    let destination = part.destination(cell, caller, &target);
    commit(destination, &part, destination.store(body).await?).await
}

/// Number, key and upload of a part to be stored.
pub(super) struct Part {
    pub key: String,
    pub upload: UploadId,
    pub number: u16,
    pub record: Upload,
    pub data_key: Option<DataKey>,
}

impl Part {
    pub fn destination<'d>(&'d self, cell: &'d NodeContext, caller: &'d Caller, target: &'d Target) -> Destination<'d> {
        Destination { cell, caller, target, key: self.data_key.as_ref(), part: Some((self.number, self.record.weight)) }
    }
}

/// Commits the bytes as the part. Shared with UploadPartCopy.
pub(super) async fn commit(to: Destination<'_>, part: &Part, written: Written) -> Result<Response, OpError> {
    let Ingested { len, etag, checksum, .. } = written.body.clone();
    let &Part { ref key, upload, number, ref record, .. } = part;
    let encryption = Shown::of(to.cell, to.target.bucket.owner, record.encryption.as_ref());
    let command = |Written { layout, shared, .. }: &Written, bucket| {
        let segments = match layout {
            Layout::Segments(segments) => segments.clone(),
            // Only an empty part is inline.
            Layout::Inline(_) => Vec::new(),
        };
        let key = key.clone();
        let checksum = checksum.clone().filter(|_| record.checksum.is_some());
        let (modified, manifest, origins) = Default::default();
        let part = record::Part { len, etag, modified, checksum, segments, manifest, origins };
        let Some(Shared { manifest, origins, references }) = shared.clone() else {
            return Command::PutPart { bucket, key, upload, number, part };
        };
        let part = Box::new(record::Part { manifest, origins, ..part });
        Command::Share(ShareCommand::PutPart { bucket, key, upload, number, part, references })
    };
    match to.commit(written, command).await? {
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
