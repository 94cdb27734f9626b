//! Computes the checksum of a multipart object from the checksums of its parts. Pure.

use crate::{
    command::Refusal,
    hasher::Hasher,
    record::{Checksum, ChecksumAlgorithm, ChecksumKind, Part},
};
use crc_fast::CrcAlgorithm;

/// The checksum of the object that `parts` make, in order. `None` when the upload has no algorithm, or when a checksum of the whole object
/// cannot be computed from those of the parts. Every part must have a checksum of the upload's algorithm.
pub(super) fn of_parts(
    wanted: Option<(ChecksumAlgorithm, ChecksumKind)>,
    parts: &[(u16, Part)],
) -> Result<Option<Checksum>, Refusal> {
    let Some((algorithm, kind)) = wanted else { return Ok(None) };
    let mut values = Vec::with_capacity(parts.len());
    for (number, part) in parts {
        let own = part.checksum.as_ref().filter(|own| own.algorithm == algorithm);
        let own = own.ok_or(Refusal::InvalidPart { number: *number })?;
        values.push((own.value.as_slice(), part.len));
    }
    let value = match kind {
        ChecksumKind::Composite => Some(composite(algorithm, &values)),
        ChecksumKind::FullObject => full_object(algorithm, &values),
    };
    Ok(value.map(|value| Checksum { algorithm, kind, value }))
}

/// Hashes the parts' checksums, one after the other.
fn composite(algorithm: ChecksumAlgorithm, parts: &[(&[u8], u64)]) -> Vec<u8> {
    let mut hasher = Hasher::new(algorithm);
    parts.iter().for_each(|(value, _)| hasher.update(value));
    hasher.finish()
}

/// Combines the CRCs of the parts into that of the whole object; `None` for hashes, which do not combine.
pub fn full_object(algorithm: ChecksumAlgorithm, parts: &[(&[u8], u64)]) -> Option<Vec<u8>> {
    let (crc, width) = crc(algorithm)?;
    let mut whole: Option<u64> = None;
    for (value, len) in parts {
        let own = value.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte));
        whole = Some(match whole {
            None => own,
            Some(front) if *len == 0 => front,
            Some(front) => crc_fast::checksum_combine(crc, front, own, *len),
        });
    }
    whole.map(|whole| big_endian(whole, width))
}

/// The CRC and its width in bytes; `None` for a hash.
fn crc(algorithm: ChecksumAlgorithm) -> Option<(CrcAlgorithm, usize)> {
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

fn big_endian(value: u64, width: usize) -> Vec<u8> {
    value.to_be_bytes()[8 - width..].to_vec()
}
