//! UploadPart: stores the bytes, then commits the part to the index. The part replaces any earlier part of the same
//! number.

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
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let Request { bucket, key, upload_id, part_number: number, encryption, mut body } = request;
    validate::check_key(&key)?;
    validate::check_part_number(number)?;

    let target = bucket::authorise_write(
        node,
        caller,
        Call::UploadPart,
        uploads::resource_for_write((&bucket, &key), upload_id),
    )
    .await?;
    let upload_record = uploads::find(node, caller, &target, &key, upload_id).await?;
    body.declared_digests.checksum = part_checksum(&upload_record, body.declared_digests.checksum)?;

    let data_key = uploads::data_key(node, caller, &target, &upload_record, &encryption).await?;
    let part = PendingPart { key, upload_id, number, upload_record, data_key };
    let writer = part.writer(node, caller, &target);
    commit(writer, &part, writer.store(body).await?).await
}

/// Identifies a part to be stored, and holds its upload's record and data key.
pub(super) struct PendingPart {
    pub key: String,
    pub upload_id: UploadId,
    pub number: u16,
    pub upload_record: Upload,
    pub data_key: Option<DataKey>,
}

impl PendingPart {
    pub fn writer<'d>(
        &'d self,
        node: &'d NodeContext,
        caller: &'d Caller,
        target: &'d WriteTarget,
    ) -> ObjectWriter<'d> {
        ObjectWriter {
            node,
            caller,
            target,
            data_key: self.data_key.as_ref(),
            part_number_and_used_manifest_bytes: Some((self.number, self.upload_record.shared_parts_metadata_size)),
        }
    }
}

/// Commits `staged_data` to the index as the content of `part`. UploadPartCopy also uses this function.
pub(super) async fn commit(
    writer: ObjectWriter<'_>,
    part: &PendingPart,
    staged_data: StagedData,
) -> Result<Response, OpError> {
    let VerifiedBody { len, etag, checksum, .. } = staged_data.body.clone();
    let &PendingPart { ref key, upload_id, number, ref upload_record, .. } = part;
    let encryption =
        ResponseEncryption::from_stored(writer.node, writer.target.bucket.owner, upload_record.encryption.as_ref());
    let build_command = |StagedData { layout, shared_data, .. }: &StagedData, bucket| {
        let segments = match layout {
            Layout::Segments(segments) => segments.clone(),
            // Only an empty part is inline.
            Layout::Inline(_) => Vec::new(),
        };

        let key = key.clone();
        let checksum = checksum.clone().filter(|_| upload_record.checksum.is_some());
        let (modified_at, manifest, origin_blob_ids) = Default::default();
        let part = record::Part { len, etag, modified_at, checksum, segments, manifest, origin_blob_ids };
        let Some(SharedData { manifest, origin_blob_ids, references }) = shared_data.clone() else {
            return Command::PutPart { bucket, key, upload_id, part_number: number, part };
        };
        let part = Box::new(record::Part { manifest, origin_blob_ids, ..part });
        Command::WriteWithSharedBlobs(SharedWriteCommand::PutPart {
            bucket,
            key,
            upload: upload_id,
            number,
            part,
            references,
        })
    };

    match writer.commit(staged_data, build_command).await? {
        CommandResponse::PartPut { modified_at } => Ok(Response { etag, modified_at, checksum, encryption }),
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
