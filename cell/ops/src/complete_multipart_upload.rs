//! CompleteMultipartUpload: the listed parts become the object, and the others are freed. This module validates the
//! request, but the index's state machine decides whether the upload is completed.

use super::{
    Caller, NodeContext, OpError,
    bucket::{self, WriteTarget},
    context::unexpected_response_error,
    data_keys::{RequestedEncryption, ResponseEncryption, check_customer_key, check_encryption_matches_upload},
    error::DigestKind,
    read::LifecycleExpiry,
    uploads,
};
use bulkhead_cell_index::{
    command::{Command, CommandResponse, CompleteUpload, ListedPart, Rejection, WriteCondition},
    lifecycle::FilterInput,
    record::{Checksum, ChecksumAlgorithm, ChecksumKind, Etag, Object, UploadId},
    version::{ClientVersionId, Tags, VersionId},
};
use bulkhead_cell_limits::{CLOCK_SKEW_MAX, PART_NUMBER_MAX};
use bulkhead_s3::Call;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    pub key: String,
    pub upload_id: UploadId,
    /// The parts in the order in which the client listed them.
    pub parts: Vec<RequestedPart>,
    pub condition: WriteCondition,
    /// The client's checksum of the whole object, as raw bytes. The `-<part count>` suffix of a composite checksum is
    /// not included.
    pub checksum: Option<(ChecksumAlgorithm, Vec<u8>)>,
    /// The value of `x-amz-checksum-type`. If present, it must match the upload's checksum type.
    pub checksum_kind: Option<ChecksumKind>,
    /// The object's size according to the client, from `x-amz-mp-object-size`.
    pub declared_len: Option<u64>,
    pub encryption: RequestedEncryption,
}

/// A part as the client lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestedPart {
    pub number: u16,
    /// `None` if the client's text cannot be the ETag of a part, which makes the part invalid.
    pub etag: Option<Etag>,
    pub checksum: Option<(ChecksumAlgorithm, Vec<u8>)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub etag: Etag,
    pub len: u64,
    pub checksum: Option<Checksum>,
    /// Set if the bucket has versioning enabled.
    pub version: Option<VersionId>,
    pub expiry: Option<LifecycleExpiry>,
    pub encryption: Option<ResponseEncryption>,
}

/// # Errors
/// Fails with `NoSuchUpload`, `InvalidPart`, `InvalidPartOrder`, `EntityTooSmall`, `EntityTooLarge`, `BadDigest` or
/// `PreconditionFailed`, or with [`OpError::MalformedXml`] if no part is listed.
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    if request.parts.is_empty() || request.parts.len() > usize::from(PART_NUMBER_MAX) {
        return Err(OpError::MalformedXml("the list must have 1 to 10,000 parts"));
    }

    let resource = uploads::resource_for_write((&request.bucket, &request.key), request.upload_id);
    let target = bucket::authorise_write(node, caller, Call::CompleteMultipartUpload, resource).await?;
    let (checked_parts, encryption) = match uploads::find(node, caller, &target, &request.key, request.upload_id).await
    {
        Ok(upload) => {
            let view = node.index.local_view();
            let stored_encryption = upload.encryption.as_ref();
            check_encryption_matches_upload(&request.encryption, stored_encryption)?;

            // As in S3, the customer's key (SSE-C) is required here only if the upload has checksums. Some clients,
            // such as rclone, do not send it with this call.
            let customer_key = request.encryption.customer_key();
            if customer_key.is_some() || upload.checksum.is_some() {
                check_customer_key(node, caller, &view, (target.bucket.owner, stored_encryption), customer_key).await?;
            }

            (
                CheckedParts { tags: upload.attributes.tags, ..check_parts(&request, upload.checksum)? },
                upload.encryption,
            )
        }
        // Either the upload is unknown, or this is a retry of the request that completed it. Submit the command anyway,
        // because the state machine returns the recorded outcome for a retry.
        Err(OpError::Rejected(Rejection::NoSuchUpload)) => {
            let existing = node.index.local_view().object(target.bucket.id, &request.key)?;
            let listed_parts = convert_parts(&request.parts, None)?;
            (
                CheckedParts { listed_parts, checksum: None, tags: Tags::new() },
                existing.and_then(|existing| existing.encryption),
            )
        }
        Err(error) => return Err(error),
    };

    let build_command = |bucket| {
        Command::CompleteUpload(CompleteUpload {
            bucket,
            key: request.key.clone(),
            upload_id: request.upload_id,
            condition: target.effective_condition(&request.condition),
            listed_parts: checked_parts.listed_parts.clone(),
            declared_checksum: checked_parts.checksum.clone(),
            declared_len: request.declared_len,
        })
    };

    let result = target.execute(node, caller, caller.request_id, caller.deadline, build_command).await;
    match result.map(CommandResponse::split_version) {
        // The client declared no checksum, so only the declared size can be wrong.
        Err(OpError::Rejected(Rejection::BadDigest)) if checked_parts.checksum.is_none() => {
            Err(OpError::InvalidRequest(SIZE_MISMATCH_MESSAGE))
        }
        Ok((CommandResponse::UploadCompleted { etag, checksum, len, .. }, version)) => {
            let filter_input = FilterInput { key: &request.key, len, tags: &checked_parts.tags };
            let view = node.index.local_view();
            let now = node.env.clock.wall_time();
            let expiry = LifecycleExpiry::for_object(
                &view,
                caller,
                &target.bucket,
                &filter_input,
                now,
                node.day_length.day_length(),
            )?;
            let encryption = ResponseEncryption::from_stored(node, target.bucket.owner, encryption.as_ref());
            Ok(Response { etag, len, checksum, version, expiry, encryption })
        }
        Ok((other, _)) => Err(unexpected_response_error(&other)),
        Err(OpError::Rejected(Rejection::NoSuchUpload)) => {
            let response = find_completed_object(node, caller, &target, &request, &checked_parts.listed_parts).await?;
            response.ok_or_else(|| Rejection::NoSuchUpload.into())
        }
        Err(error) => Err(error),
    }
}

const SIZE_MISMATCH_MESSAGE: &str = "The provided 'x-amz-mp-object-size' header does not match what was computed";

/// Returns the existing object, if it consists of the listed parts and is no older than the upload. This handles a
/// client that lost the response and retries the request after its upload has been completed.
async fn find_completed_object(
    node: &NodeContext,
    caller: &Caller,
    target: &WriteTarget,
    request: &Request,
    listed_parts: &[ListedPart],
) -> Result<Option<Response>, OpError> {
    let view = node.linearizable_view(caller).await?;
    let bucket = target.find_bucket_and_authorise(&view, caller)?;
    let object = view.object(bucket.id, &request.key)?;
    let expected_etag = Etag::from_parts(listed_parts.iter().map(|part| part.md5));
    let is_same_object = |object: &Object| {
        let matches_checksum = |(algorithm, value): &(ChecksumAlgorithm, Vec<u8>)| {
            object.checksum.as_ref().is_none_or(|stored| stored.algorithm != *algorithm || stored.value == *value)
        };
        object.etag == expected_etag
            && object.modified_at.plus(CLOCK_SKEW_MAX) >= request.upload_id.initiated_at()
            && request.declared_len.is_none_or(|len| len == object.len)
            && request.checksum.as_ref().is_none_or(matches_checksum)
    };

    Ok(object.filter(is_same_object).map(|object| {
        let version = match object.version().client_version_id() {
            ClientVersionId::Id(version) => Some(version),
            ClientVersionId::Null | ClientVersionId::Foreign(_) => None,
        };
        let encryption = ResponseEncryption::from_stored(node, bucket.owner, object.encryption.as_ref());
        let Object { etag, len, checksum, .. } = object;
        Response { etag, len, checksum, version, expiry: None, encryption }
    }))
}

/// The validated part list and object checksum, in the form that the command needs. Checksums are raw bytes in the
/// upload's algorithm. If the upload has no algorithm, the checksums of the listed parts are dropped, because they were
/// verified when the parts were uploaded.
#[derive(Debug)]
struct CheckedParts {
    listed_parts: Vec<ListedPart>,
    checksum: Option<Vec<u8>>,
    /// The tags of the object.
    tags: Tags,
}

/// Checks that the request's checksum algorithms, checksum type and parts are consistent with the upload's.
fn check_parts(
    request: &Request,
    upload_checksum: Option<(ChecksumAlgorithm, ChecksumKind)>,
) -> Result<CheckedParts, OpError> {
    let (algorithm, kind) = upload_checksum.unzip();
    if request.checksum_kind.is_some() && request.checksum_kind != kind {
        return Err(OpError::InvalidRequest(match kind {
            None => {
                "The upload was created using the null checksum mode. The complete request must use the same checksum \
                 mode."
            }
            Some(ChecksumKind::FullObject) => {
                "The upload was created using the FULL_OBJECT checksum mode. The complete request must use the same \
                 checksum mode."
            }
            Some(ChecksumKind::Composite) => {
                "The upload was created using the COMPOSITE checksum mode. The complete request must use the same \
                 checksum mode."
            }
        }));
    }

    let checksum = match (&request.checksum, algorithm) {
        (None, _) => None,
        (Some((declared, value)), Some(algorithm)) if *declared == algorithm => Some(value.clone()),
        (Some(_), Some(algorithm)) => return Err(OpError::BadDigest(DigestKind::Checksum(algorithm))),
        // Reject the checksum instead of ignoring it, which could hide corruption. It cannot be verified, because the
        // parts have no checksums.
        (Some(_), None) => return Err(OpError::InvalidRequest("The upload was created without a checksum algorithm.")),
    };

    let listed_parts = convert_parts(&request.parts, algorithm)?;
    let is_consecutive = || (1..).zip(&listed_parts).all(|(number, part)| number == part.number);
    if kind == Some(ChecksumKind::Composite) && !is_consecutive() {
        return Err(Rejection::InvalidPartOrder.into());
    }
    Ok(CheckedParts { listed_parts, checksum, tags: Tags::new() })
}

fn convert_parts(parts: &[RequestedPart], algorithm: Option<ChecksumAlgorithm>) -> Result<Vec<ListedPart>, OpError> {
    parts.iter().map(|part| convert_part(part, algorithm)).collect()
}

fn convert_part(part: &RequestedPart, algorithm: Option<ChecksumAlgorithm>) -> Result<ListedPart, OpError> {
    let number = part.number;
    let invalid_part_error = || OpError::from(Rejection::InvalidPart { number });
    let etag = part.etag.filter(|etag| etag.part_count.is_none()).ok_or_else(invalid_part_error)?;
    let checksum = match (&part.checksum, algorithm) {
        (Some((declared, value)), Some(algorithm)) if *declared == algorithm => Some(value.clone()),
        (Some(_), Some(_)) => return Err(invalid_part_error()),
        (Some(_), None) | (None, _) => None,
    };

    Ok(ListedPart { number, md5: etag.md5, checksum })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CRC32: ChecksumAlgorithm = ChecksumAlgorithm::Crc32;

    fn request(part: RequestedPart) -> Request {
        Request {
            bucket: "b".into(),
            key: "k".into(),
            upload_id: UploadId(1),
            parts: vec![part],
            condition: WriteCondition::default(),
            checksum: None,
            checksum_kind: None,
            declared_len: None,
            encryption: RequestedEncryption::default(),
        }
    }

    fn part(checksum: Option<(ChecksumAlgorithm, Vec<u8>)>) -> RequestedPart {
        RequestedPart { number: 1, etag: Some(Etag { md5: [1; 16], part_count: None }), checksum }
    }

    #[test]
    fn part_with_the_upload_algorithm_keeps_its_checksum() {
        let checked = check_parts(&request(part(Some((CRC32, vec![9])))), Some((CRC32, ChecksumKind::Composite)))
            .expect("the checksums match the upload");
        assert_eq!(checked.listed_parts, [ListedPart { number: 1, md5: [1; 16], checksum: Some(vec![9]) }]);
    }

    #[test]
    fn part_with_another_algorithm_or_no_etag_is_invalid() {
        let other_algorithm = request(part(Some((ChecksumAlgorithm::Sha1, vec![9]))));
        let no_etag = request(RequestedPart { etag: None, ..part(None) });
        for request in [other_algorithm, no_etag] {
            let result = check_parts(&request, Some((CRC32, ChecksumKind::Composite)));
            assert!(matches!(result, Err(OpError::Rejected(Rejection::InvalidPart { number: 1 }))), "{result:?}");
        }
    }

    #[test]
    fn object_checksum_must_match_the_upload_algorithm_and_kind() {
        let check = |algorithm, kind, upload_checksum| {
            let checksum = Some((algorithm, vec![8]));
            check_parts(
                &Request { checksum, checksum_kind: kind, ..request(part(Some((CRC32, vec![9])))) },
                upload_checksum,
            )
        };

        let full_object = Some((CRC32, ChecksumKind::FullObject));
        let checked =
            check(CRC32, Some(ChecksumKind::FullObject), full_object).expect("the checksums match the upload");
        assert_eq!(checked.checksum, Some(vec![8]));

        let other_algorithm_result = check(ChecksumAlgorithm::Sha1, None, full_object);
        assert!(
            matches!(other_algorithm_result, Err(OpError::BadDigest(DigestKind::Checksum(CRC32)))),
            "{other_algorithm_result:?}"
        );

        for upload_checksum in [full_object, None] {
            let result = check(CRC32, Some(ChecksumKind::Composite), upload_checksum);
            assert!(matches!(result, Err(OpError::InvalidRequest(_))), "{result:?}");
        }
        assert!(matches!(check(CRC32, None, None), Err(OpError::InvalidRequest(_))));
    }

    #[test]
    fn composite_checksum_requires_consecutive_parts_from_one() {
        let request_with_gap = request(RequestedPart { number: 3, ..part(None) });
        let result = check_parts(&request_with_gap, Some((CRC32, ChecksumKind::Composite)));
        assert!(matches!(result, Err(OpError::Rejected(Rejection::InvalidPartOrder))), "{result:?}");
        for upload_checksum in [None, Some((CRC32, ChecksumKind::FullObject))] {
            assert!(check_parts(&request_with_gap, upload_checksum).is_ok());
        }
    }
}
