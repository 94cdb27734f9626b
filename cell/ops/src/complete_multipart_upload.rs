//! CompleteMultipartUpload: the listed parts become the object, and the others are freed. `apply` decides.

use super::{
    Caller, NodeContext, OpError,
    bucket::{self, Target},
    context::unexpected,
    data_keys::{RequestedEncryption, Shown, check_customer_key, check_repeated},
    error::Digest,
    read::Expiry,
    uploads,
};
use bulkhead_cell_index::{
    command::{Command, CompleteUpload, Condition, Done, ListedPart, Refusal},
    lifecycle::Subject,
    record::{Checksum, ChecksumAlgorithm, ChecksumKind, Etag, Object, UploadId},
    version::{Tags, VersionId, VersionName},
};
use bulkhead_cell_limits::{CLOCKS_AGREE, PART_NUMBER_MAX};
use bulkhead_s3::Call;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    pub key: String,
    pub upload: UploadId,
    /// As listed by the client, in its order.
    pub parts: Vec<Listed>,
    pub condition: Condition,
    /// The client's checksum of the whole object: raw bytes, without the `-<parts>` of a composite one.
    pub checksum: Option<(ChecksumAlgorithm, Vec<u8>)>,
    /// `x-amz-checksum-type`. If stated, it must be the upload's.
    pub kind: Option<ChecksumKind>,
    /// `x-amz-mp-object-size`.
    pub len: Option<u64>,
    pub encryption: RequestedEncryption,
}

/// A part as the client lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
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
    pub expiry: Option<Expiry>,
    pub encryption: Option<Shown>,
}

/// # Errors
/// `NoSuchUpload`, `InvalidPart`, `InvalidPartOrder`, `EntityTooSmall`, `EntityTooLarge`, `BadDigest`, `PreconditionFailed`;
/// [`OpError::MalformedXml`] when no part is listed.
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    if request.parts.is_empty() || request.parts.len() > usize::from(PART_NUMBER_MAX) {
        return Err(OpError::MalformedXml("the list must have 1 to 10,000 parts"));
    }
    let on = uploads::continued((&request.bucket, &request.key), request.upload);
    let target = bucket::for_write(cell, caller, Call::CompleteMultipartUpload, on).await?;
    let (agreed, encryption) = match uploads::find(cell, caller, &target, &request.key, request.upload).await {
        Ok(upload) => {
            let view = cell.index.local();
            let stored = upload.encryption.as_ref();
            check_repeated(&request.encryption, stored)?;
            // As in S3, only an upload with checksums needs the customer's key here. rclone sends none.
            let key = request.encryption.customer_key();
            if key.is_some() || upload.checksum.is_some() {
                check_customer_key(cell, caller, &view, (target.bucket.owner, stored), key).await?;
            }
            (CheckedParts { tags: upload.marks.tags, ..check_parts(&request, upload.checksum)? }, upload.encryption)
        }
        // A retry of the request that completed the upload, or an unknown upload: `apply` tells them apart.
        Err(OpError::Refused(Refusal::NoSuchUpload)) => {
            let made = cell.index.local().object(target.bucket.id, &request.key)?;
            let listed = list(&request.parts, None)?;
            (CheckedParts { listed, checksum: None, tags: Tags::new() }, made.and_then(|made| made.encryption))
        }
        Err(error) => return Err(error),
    };
    let command = |bucket| {
        Command::CompleteUpload(CompleteUpload {
            bucket,
            key: request.key.clone(),
            upload: request.upload,
            condition: target.condition(&request.condition),
            listed: agreed.listed.clone(),
            checksum: agreed.checksum.clone(),
            len: request.len,
        })
    };
    let done = target.execute(cell, caller, caller.request, caller.deadline, command).await;
    match done.map(Done::and_version) {
        // No checksum was stated, so only the stated size can be wrong.
        Err(OpError::Refused(Refusal::BadDigest)) if agreed.checksum.is_none() => {
            Err(OpError::InvalidRequest(WRONG_SIZE))
        }
        Ok((Done::UploadCompleted { etag, checksum, len, .. }, version)) => {
            let subject = Subject { key: &request.key, len, tags: &agreed.tags };
            let view = cell.index.local();
            let now = cell.env.clock.wall();
            let expiry = Expiry::of(&view, &target.bucket, &subject, now, cell.days.day())?;
            let encryption = Shown::of(cell, target.bucket.owner, encryption.as_ref());
            Ok(Response { etag, len, checksum, version, expiry, encryption })
        }
        Ok((other, _)) => Err(unexpected(&other)),
        Err(OpError::Refused(Refusal::NoSuchUpload)) => {
            let found = completed(cell, caller, &target, &request, &agreed.listed).await?;
            found.ok_or_else(|| Refusal::NoSuchUpload.into())
        }
        Err(error) => Err(error),
    }
}

const WRONG_SIZE: &str = "The provided 'x-amz-mp-object-size' header does not match what was computed";

/// The existing object, if it consists of the listed parts and is no older than the upload. A client that lost the answer sends the request
/// again, but its upload no longer exists because it was completed.
async fn completed(
    cell: &NodeContext,
    caller: &Caller,
    target: &Target,
    request: &Request,
    listed: &[ListedPart],
) -> Result<Option<Response>, OpError> {
    let view = cell.view(caller).await?;
    let bucket = target.in_view(&view, caller)?;
    let object = view.object(bucket.id, &request.key)?;
    let made = Etag::of_parts(listed.iter().map(|part| part.md5));
    let is_it = |object: &Object| {
        let is_as_stated = |(algorithm, value): &(ChecksumAlgorithm, Vec<u8>)| {
            object.checksum.as_ref().is_none_or(|own| own.algorithm != *algorithm || own.value == *value)
        };
        object.etag == made
            && object.modified.plus(CLOCKS_AGREE) >= request.upload.initiated()
            && request.len.is_none_or(|len| len == object.len)
            && request.checksum.as_ref().is_none_or(is_as_stated)
    };
    Ok(object.filter(is_it).map(|object| {
        let version = match object.version().name() {
            VersionName::Id(version) => Some(version),
            VersionName::Null => None,
        };
        let encryption = Shown::of(cell, bucket.owner, object.encryption.as_ref());
        let Object { etag, len, checksum, .. } = object;
        Response { etag, len, checksum, version, expiry: None, encryption }
    }))
}

/// The listed parts and the object's checksum for the command, as raw values of the upload's algorithm. If the upload has none, the checksums
/// of the listed parts are dropped: they were verified when the parts were uploaded.
#[derive(Debug)]
struct CheckedParts {
    listed: Vec<ListedPart>,
    checksum: Option<Vec<u8>>,
    /// The tags of the object.
    tags: Tags,
}

/// Checks the request's algorithms, kind and parts against the upload's. Pure.
fn check_parts(request: &Request, upload: Option<(ChecksumAlgorithm, ChecksumKind)>) -> Result<CheckedParts, OpError> {
    let (algorithm, kind) = upload.unzip();
    if request.kind.is_some() && request.kind != kind {
        return Err(OpError::InvalidRequest(match kind {
            None => {
                "The upload was created using the null checksum mode. The complete request must use the same checksum mode."
            }
            Some(ChecksumKind::FullObject) => {
                "The upload was created using the FULL_OBJECT checksum mode. The complete request must use the same checksum mode."
            }
            Some(ChecksumKind::Composite) => {
                "The upload was created using the COMPOSITE checksum mode. The complete request must use the same checksum mode."
            }
        }));
    }
    let checksum = match (&request.checksum, algorithm) {
        (None, _) => None,
        (Some((stated, value)), Some(algorithm)) if *stated == algorithm => Some(value.clone()),
        (Some(_), Some(algorithm)) => return Err(OpError::BadDigest(Digest::Checksum(algorithm))),
        // The parts have no checksums with which the object's could be verified, and ignoring it could hide damage.
        (Some(_), None) => return Err(OpError::InvalidRequest("The upload was created without a checksum algorithm.")),
    };
    let listed = list(&request.parts, algorithm)?;
    let is_consecutive = || (1..).zip(&listed).all(|(number, part)| number == part.number);
    if kind == Some(ChecksumKind::Composite) && !is_consecutive() {
        return Err(Refusal::InvalidPartOrder.into());
    }
    Ok(CheckedParts { listed, checksum, tags: Tags::new() })
}

fn list(parts: &[Listed], algorithm: Option<ChecksumAlgorithm>) -> Result<Vec<ListedPart>, OpError> {
    parts.iter().map(|part| listed(part, algorithm)).collect()
}

fn listed(part: &Listed, algorithm: Option<ChecksumAlgorithm>) -> Result<ListedPart, OpError> {
    let number = part.number;
    let invalid = || OpError::from(Refusal::InvalidPart { number });
    let etag = part.etag.filter(|etag| etag.parts.is_none()).ok_or_else(invalid)?;
    let checksum = match (&part.checksum, algorithm) {
        (Some((stated, value)), Some(algorithm)) if *stated == algorithm => Some(value.clone()),
        (Some(_), Some(_)) => return Err(invalid()),
        (Some(_), None) | (None, _) => None,
    };
    Ok(ListedPart { number, md5: etag.md5, checksum })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CRC32: ChecksumAlgorithm = ChecksumAlgorithm::Crc32;

    fn request(part: Listed) -> Request {
        Request {
            bucket: "b".into(),
            key: "k".into(),
            upload: UploadId(1),
            parts: vec![part],
            condition: Condition::default(),
            checksum: None,
            kind: None,
            len: None,
            encryption: RequestedEncryption::default(),
        }
    }

    fn part(checksum: Option<(ChecksumAlgorithm, Vec<u8>)>) -> Listed {
        Listed { number: 1, etag: Some(Etag { md5: [1; 16], parts: None }), checksum }
    }

    #[test]
    fn a_part_of_the_uploads_algorithm_is_listed_with_its_value() {
        let agreed = check_parts(&request(part(Some((CRC32, vec![9])))), Some((CRC32, ChecksumKind::Composite)))
            .expect("agrees");
        assert_eq!(agreed.listed, [ListedPart { number: 1, md5: [1; 16], checksum: Some(vec![9]) }]);
    }

    #[test]
    fn a_part_of_another_algorithm_or_without_an_etag_is_invalid() {
        let other = request(part(Some((ChecksumAlgorithm::Sha1, vec![9]))));
        let no_etag = request(Listed { etag: None, ..part(None) });
        for request in [other, no_etag] {
            let refused = check_parts(&request, Some((CRC32, ChecksumKind::Composite)));
            assert!(matches!(refused, Err(OpError::Refused(Refusal::InvalidPart { number: 1 }))), "{refused:?}");
        }
    }

    #[test]
    fn what_is_stated_of_the_whole_is_compared_or_refused() {
        let stated = |algorithm, kind, upload| {
            let checksum = Some((algorithm, vec![8]));
            check_parts(&Request { checksum, kind, ..request(part(Some((CRC32, vec![9])))) }, upload)
        };
        let whole = Some((CRC32, ChecksumKind::FullObject));
        let agreed = stated(CRC32, Some(ChecksumKind::FullObject), whole).expect("agrees");
        assert_eq!(agreed.checksum, Some(vec![8]));
        let other = stated(ChecksumAlgorithm::Sha1, None, whole);
        assert!(matches!(other, Err(OpError::BadDigest(Digest::Checksum(CRC32)))), "{other:?}");
        for upload in [whole, None] {
            let refused = stated(CRC32, Some(ChecksumKind::Composite), upload);
            assert!(matches!(refused, Err(OpError::InvalidRequest(_))), "{refused:?}");
        }
        assert!(matches!(stated(CRC32, None, None), Err(OpError::InvalidRequest(_))));
    }

    #[test]
    fn a_composite_checksum_needs_the_parts_from_one_on() {
        let gap = request(Listed { number: 3, ..part(None) });
        let refused = check_parts(&gap, Some((CRC32, ChecksumKind::Composite)));
        assert!(matches!(refused, Err(OpError::Refused(Refusal::InvalidPartOrder))), "{refused:?}");
        for upload in [None, Some((CRC32, ChecksumKind::FullObject))] {
            assert!(check_parts(&gap, upload).is_ok());
        }
    }
}
