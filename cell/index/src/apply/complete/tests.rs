//! Tests of assembling an object from parts.

use super::*;
use crate::{
    record::{ChecksumAlgorithm, ChecksumKind, ContentHeaders, UploadId},
    version::VersionAttributes,
};
use bulkhead_cell_limits::PART_BYTES_MAX;
use bulkhead_model::Timestamp;
use crc_fast::CrcAlgorithm;
use md5::{Digest as _, Md5};

const MIB: u64 = 1 << 20;

fn part(md5_byte: u8, len: u64, checksum: Option<(ChecksumAlgorithm, Vec<u8>)>) -> Part {
    let kind = ChecksumKind::FullObject;
    Part {
        len,
        etag: Etag { md5: [md5_byte; 16], part_count: None },
        modified_at: Timestamp(0),
        checksum: checksum.map(|(algorithm, value)| Checksum { algorithm, kind, value }),
        segments: Vec::new(),
        manifest: None,
        origin_blob_ids: Default::default(),
    }
}

fn upload(checksum: Option<(ChecksumAlgorithm, ChecksumKind)>) -> Upload {
    Upload {
        initiated_at: Timestamp(0),
        headers: ContentHeaders::default(),
        checksum,
        attributes: VersionAttributes::default(),
        encryption: None,
        shared_parts_metadata_size: 0,
    }
}

fn complete_command(numbers: impl Iterator<Item = u16>) -> CompleteUpload {
    let listed_part = |number: u16| ListedPart { number, md5: [number.to_be_bytes()[1]; 16], checksum: None };
    CompleteUpload {
        bucket: crate::record::BucketId(1),
        key: "k".into(),
        upload_id: UploadId(1),
        condition: crate::command::WriteCondition::default(),
        listed_parts: numbers.map(listed_part).collect(),
        declared_checksum: None,
        declared_len: None,
    }
}

/// Returns parts with these lengths, numbered from 1.
fn parts(lens: &[u64]) -> BTreeMap<u16, Part> {
    (1u16..).zip(lens).map(|(number, len)| (number, part(number.to_be_bytes()[1], *len, None))).collect()
}

#[test]
fn etag_is_md5_of_part_md5s() {
    let assembled_object = assemble(&upload(None), &mut parts(&[5 * MIB, 1]), &complete_command(1..=2)).expect("valid");
    let expected: [u8; 16] = Md5::digest([[1u8; 16], [2; 16]].concat()).into();
    assert_eq!(assembled_object.etag, Etag { md5: expected, part_count: Some(2) });
}

#[test]
fn every_listed_part_except_the_last_has_a_minimum_size() {
    let expected = Err(Rejection::EntityTooSmall { number: 2, len: 5 * MIB - 1, min: 5 * MIB });
    let lens = [5 * MIB, 5 * MIB - 1, 1];
    assert_eq!(assemble(&upload(None), &mut parts(&lens), &complete_command(1..=3)), expected);
    assert!(assemble(&upload(None), &mut parts(&lens), &complete_command(1..=2)).is_ok());
    assert!(assemble(&upload(None), &mut parts(&[0]), &complete_command(1..=1)).is_ok());
}

#[test]
fn object_over_the_maximum_size_is_rejected() {
    let lens = [PART_BYTES_MAX; 1025];
    let max = OBJECT_BYTES_MAX;
    let expected = Err(Rejection::EntityTooLarge { len: 1025 * PART_BYTES_MAX, max });
    assert_eq!(assemble(&upload(None), &mut parts(&lens), &complete_command(1..=1025)), expected);
    assert!(assemble(&upload(None), &mut parts(&lens), &complete_command(1..=1024)).is_ok());
}

#[test]
fn declared_size_and_checksum_must_match_the_object() {
    let parts_without_checksum = || parts(&[5]);
    for (len, checksum, is_valid) in
        [(Some(5), None, true), (Some(6), None, false), (None, Some(vec![1, 2, 3, 4]), false)]
    {
        let command = CompleteUpload { declared_len: len, declared_checksum: checksum, ..complete_command(1..=1) };
        assert_eq!(assemble(&upload(None), &mut parts_without_checksum(), &command).is_ok(), is_valid, "{command:?}");
    }
}

#[test]
fn listed_checksum_must_match_the_part() {
    let algorithm = ChecksumAlgorithm::Crc32;
    let mut uploaded_parts = BTreeMap::from([(1, part(1, 5, Some((algorithm, vec![1, 2, 3, 4]))))]);
    let mut command = complete_command(1..=1);
    command.listed_parts[0].checksum = Some(vec![1, 2, 3, 5]);
    assert_eq!(
        assemble(&upload(None), &mut uploaded_parts.clone(), &command),
        Err(Rejection::InvalidPart { number: 1 })
    );

    command.listed_parts[0].checksum = Some(vec![1, 2, 3, 4]);
    assert!(assemble(&upload(None), &mut uploaded_parts, &command).is_ok());
}

#[test]
fn part_crcs_combine_into_the_object_crc() {
    let bytes: Vec<u8> = (0..5 * MIB + 77).map(|n| n.to_le_bytes()[0] ^ n.to_le_bytes()[1]).collect();
    let (first_part, second_part) = bytes.split_at(5 * MIB as usize);
    for (algorithm, crc, width) in [
        (ChecksumAlgorithm::Crc32, CrcAlgorithm::Crc32IsoHdlc, 4),
        (ChecksumAlgorithm::Crc32c, CrcAlgorithm::Crc32Iscsi, 4),
        (ChecksumAlgorithm::Crc64Nvme, CrcAlgorithm::Crc64Nvme, 8),
    ] {
        let checksum_of = |bytes: &[u8]| crc_fast::checksum(crc, bytes).to_be_bytes()[8 - width..].to_vec();
        let mut uploaded_parts = BTreeMap::from([
            (1, part(1, first_part.len() as u64, Some((algorithm, checksum_of(first_part))))),
            (2, part(2, second_part.len() as u64, Some((algorithm, checksum_of(second_part))))),
        ]);

        let full_object_upload = upload(Some((algorithm, ChecksumKind::FullObject)));
        let command = CompleteUpload { declared_checksum: Some(checksum_of(&bytes)), ..complete_command(1..=2) };
        let assembled_object = assemble(&full_object_upload, &mut uploaded_parts.clone(), &command)
            .expect("the declared checksum is correct");
        assert_eq!(assembled_object.checksum.map(|checksum| checksum.value), Some(checksum_of(&bytes)));

        let composite_upload = upload(Some((algorithm, ChecksumKind::Composite)));
        let assembled_object =
            assemble(&composite_upload, &mut uploaded_parts, &complete_command(1..=2)).expect("valid");
        assert_eq!(
            assembled_object.checksum.map(|checksum| checksum.value),
            Some(checksum_of(&[checksum_of(first_part), checksum_of(second_part)].concat()))
        );
    }
}

#[test]
fn empty_last_part_does_not_change_the_crc() {
    let algorithm = ChecksumAlgorithm::Crc32;
    let crc = |bytes: &[u8]| crc_fast::checksum(CrcAlgorithm::Crc32IsoHdlc, bytes).to_be_bytes()[4..].to_vec();
    let mut uploaded_parts = BTreeMap::from([
        (1, part(1, 5 * MIB, Some((algorithm, crc(b"front"))))),
        (2, part(2, 0, Some((algorithm, crc(b""))))),
    ]);

    let full_object_upload = upload(Some((algorithm, ChecksumKind::FullObject)));
    let assembled_object = assemble(&full_object_upload, &mut uploaded_parts, &complete_command(1..=2)).expect("valid");
    assert_eq!(assembled_object.checksum.map(|checksum| checksum.value), Some(crc(b"front")));
}

#[test]
fn part_without_the_upload_checksum_algorithm_is_rejected() {
    let sha256_upload = upload(Some((ChecksumAlgorithm::Sha256, ChecksumKind::Composite)));
    assert_eq!(
        assemble(&sha256_upload, &mut parts(&[5]), &complete_command(1..=1)),
        Err(Rejection::InvalidPart { number: 1 })
    );

    let crc32_checksum = (ChecksumAlgorithm::Crc32, vec![0; 4]);
    let mut uploaded_parts = BTreeMap::from([(1, part(1, 5, Some(crc32_checksum)))]);
    assert_eq!(
        assemble(&sha256_upload, &mut uploaded_parts, &complete_command(1..=1)),
        Err(Rejection::InvalidPart { number: 1 })
    );
}

#[test]
fn composite_sha256_is_hash_of_part_digests() {
    let digest = |byte: u8| sha2::Sha256::digest([byte]).to_vec();
    let algorithm = ChecksumAlgorithm::Sha256;
    let mut uploaded_parts = BTreeMap::from([
        (1, part(1, 5 * MIB, Some((algorithm, digest(1))))),
        (2, part(2, 5, Some((algorithm, digest(2))))),
    ]);

    let sha256_upload = upload(Some((algorithm, ChecksumKind::Composite)));
    let assembled_object = assemble(&sha256_upload, &mut uploaded_parts, &complete_command(1..=2)).expect("valid");
    let expected = sha2::Sha256::digest([digest(1), digest(2)].concat()).to_vec();
    assert_eq!(assembled_object.checksum, Some(Checksum { algorithm, kind: ChecksumKind::Composite, value: expected }));
}
