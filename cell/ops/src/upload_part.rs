//! UploadPart: stores the bytes, then commits the part to the index. It replaces an earlier part of the same number.

use super::{
    Caller, NodeContext, OpError,
    body::{Body, DeclaredChecksum},
    bucket::{self, WriteTarget},
    context::unexpected_response_error,
    data_keys::{DataKey, RequestedEncryption, ResponseEncryption},
    staged_data::{ObjectWriter, SharedData, StagedData},
    upload_body::VerifiedBody,
    uploads, validate,
};
use bulkhead_cell_index::{
    command::{Command, CommandResponse},
    record::{self, Checksum, Etag, Layout, Upload, UploadId},
    sharing::SharedWriteCommand,
};
use bulkhead_model::Timestamp;
use bulkhead_s3::Call;

pub struct Request {
    pub bucket: String,
    pub key: String,
    pub upload_id: UploadId,
    /// 1 to [`bulkhead_cell_limits::PART_NUMBER_MAX`].
    pub part_number: u16,
    pub encryption: RequestedEncryption,
    pub body: Body,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub etag: Etag,
    pub modified_at: Timestamp,
    pub checksum: Option<Checksum>,
    pub encryption: Option<ResponseEncryption>,
}

/// # Errors
/// Fails with `NoSuchUpload` if the upload does not exist, and with [`OpError::InvalidRequest`] if the checksum
/// algorithm differs from the upload's.
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let Request { bucket, key, upload_id: upload, part_number: number, encryption, mut body } = request;
    validate::check_key(&key)?;
    validate::check_part_number(number)?;

    let target =
        bucket::authorise_write(cell, caller, Call::UploadPart, uploads::resource_for_write((&bucket, &key), upload))
            .await?;
    let record = uploads::find(cell, caller, &target, &key, upload).await?;
    body.declared_digests.checksum = part_checksum(&record, body.declared_digests.checksum)?;

    let data_key = uploads::data_key(cell, caller, &target, &record, &encryption).await?;
    let part = Part { key, upload, number, record, data_key };
    let destination = part.destination(cell, caller, &target);
    commit(destination, &part, destination.store(body).await?).await
}

/// Identifies a part to be stored, and holds its upload's record and data key.
pub(super) struct Part {
    pub key: String,
    pub upload: UploadId,
    pub number: u16,
    pub record: Upload,
    pub data_key: Option<DataKey>,
}

impl Part {
    pub fn destination<'d>(
        &'d self,
        cell: &'d NodeContext,
        caller: &'d Caller,
        target: &'d WriteTarget,
    ) -> ObjectWriter<'d> {
        ObjectWriter {
            cell,
            caller,
            target,
            data_key: self.data_key.as_ref(),
            part_number_and_weight: Some((self.number, self.record.shared_parts_metadata_size)),
        }
    }
}

/// Commits `staged_data` to the index as the content of `part`. UploadPartCopy also uses this function.
pub(super) async fn commit(
    destination: ObjectWriter<'_>,
    part: &Part,
    staged_data: StagedData,
) -> Result<Response, OpError> {
    let VerifiedBody { len, etag, checksum, .. } = staged_data.body.clone();
    let &Part { ref key, upload, number, ref record, .. } = part;
    let encryption =
        ResponseEncryption::from_stored(destination.cell, destination.target.bucket.owner, record.encryption.as_ref());
    let build_command = |StagedData { layout, shared, .. }: &StagedData, bucket| {
        let segments = match layout {
            Layout::Segments(segments) => segments.clone(),
            // Only an empty part is inline.
            Layout::Inline(_) => Vec::new(),
        };

        let key = key.clone();
        let checksum = checksum.clone().filter(|_| record.checksum.is_some());
        let (modified, manifest, origins) = Default::default();
        let part =
            record::Part { len, etag, modified_at: modified, checksum, segments, manifest, origin_blob_ids: origins };
        let Some(SharedData { manifest, origins, references }) = shared.clone() else {
            return Command::PutPart { bucket, key, upload_id: upload, part_number: number, part };
        };
        let part = Box::new(record::Part { manifest, origin_blob_ids: origins, ..part });
        Command::ShareBlobs(SharedWriteCommand::PutPart { bucket, key, upload, number, part, references })
    };

    match destination.commit(staged_data, build_command).await? {
        CommandResponse::PartPut { modified_at: modified } => {
            Ok(Response { etag, modified_at: modified, checksum, encryption })
        }
        other => Err(unexpected_response_error(&other)),
    }
}

/// Returns the checksum to compute for a part. If the upload has a checksum algorithm, the part uses it, and a
/// different declared algorithm is rejected. Otherwise a declared checksum is verified and returned to the client, but
/// not stored.
fn part_checksum(upload: &Upload, declared: Option<DeclaredChecksum>) -> Result<Option<DeclaredChecksum>, OpError> {
    match (upload.checksum, declared) {
        (Some((algorithm, _)), Some(declared)) if declared.algorithm != algorithm => {
            Err(OpError::InvalidRequest("The part's checksum algorithm differs from the upload's."))
        }
        (Some((algorithm, _)), None) => Ok(Some(DeclaredChecksum::without_expected_value(algorithm))),
        (Some(_) | None, declared) => Ok(declared),
    }
}
