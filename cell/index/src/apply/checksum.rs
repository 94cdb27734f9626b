//! Computes the checksum of a multipart object from the checksums of its parts.

use crate::{
    checksum_hasher::ChecksumHasher,
    command::Rejection,
    record::{Checksum, ChecksumAlgorithm, ChecksumKind, Part},
};
use crc_fast::CrcAlgorithm;

/// Returns the checksum of the object that consists of `parts`, in order. Returns `None` if the upload has no
/// algorithm, or if a checksum of the whole object cannot be computed from those of the parts. Every part must have a
/// checksum of the upload's algorithm.
pub(super) fn from_parts(
    upload_checksum: Option<(ChecksumAlgorithm, ChecksumKind)>,
    parts: &[(u16, Part)],
) -> Result<Option<Checksum>, Rejection> {
    let Some((algorithm, kind)) = upload_checksum else { return Ok(None) };
    let mut values = Vec::with_capacity(parts.len());
    for (number, part) in parts {
        let part_checksum = part.checksum.as_ref().filter(|part_checksum| part_checksum.algorithm == algorithm);
        let part_checksum = part_checksum.ok_or(Rejection::InvalidPart { number: *number })?;
        values.push((part_checksum.value.as_slice(), part.len));
    }

    let value = match kind {
        ChecksumKind::Composite => Some(composite_checksum(algorithm, &values)),
        ChecksumKind::FullObject => full_object_checksum(algorithm, &values),
    };
    Ok(value.map(|value| Checksum { algorithm, kind, value }))
}

/// Computes the composite checksum, which is the hash of the concatenated checksums of the parts.
fn composite_checksum(algorithm: ChecksumAlgorithm, parts: &[(&[u8], u64)]) -> Vec<u8> {
    let mut hasher = ChecksumHasher::new(algorithm);
    parts.iter().for_each(|(value, _)| hasher.update(value));
    hasher.finish()
}

/// Combines the CRCs of the parts into the CRC of the whole object. Returns `None` for algorithms other than CRCs,
/// whose values cannot be combined.
pub fn full_object_checksum(algorithm: ChecksumAlgorithm, parts: &[(&[u8], u64)]) -> Option<Vec<u8>> {
    let (crc_algorithm, width_bytes) = crc_parameters(algorithm)?;
    let mut combined_crc: Option<u64> = None;
    for (value, len) in parts {
        let part_crc = value.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte));
        combined_crc = Some(match combined_crc {
            None => part_crc,
            Some(prefix_crc) if *len == 0 => prefix_crc,
            Some(prefix_crc) => crc_fast::checksum_combine(crc_algorithm, prefix_crc, part_crc, *len),
        });
    }

    combined_crc.map(|combined_crc| big_endian(combined_crc, width_bytes))
}

/// Returns the CRC algorithm and its width in bytes, or `None` if `algorithm` is not a CRC.
fn crc_parameters(algorithm: ChecksumAlgorithm) -> Option<(CrcAlgorithm, usize)> {
    match algorithm {
        ChecksumAlgorithm::Crc32 => Some((CrcAlgorithm::Crc32IsoHdlc, 4)),
        ChecksumAlgorithm::Crc32c => Some((CrcAlgorithm::Crc32Iscsi, 4)),
        ChecksumAlgorithm::Crc64Nvme => Some((CrcAlgorithm::Crc64Nvme, 8)),
        ChecksumAlgorithm::Sha1
        | ChecksumAlgorithm::Sha256
        | ChecksumAlgorithm::Sha512
        | ChecksumAlgorithm::Md5
        | ChecksumAlgorithm::XxHash64
        | ChecksumAlgorithm::XxHash3
        | ChecksumAlgorithm::XxHash128 => None,
    }
}

fn big_endian(value: u64, width_bytes: usize) -> Vec<u8> {
    value.to_be_bytes()[8 - width_bytes..].to_vec()
}
