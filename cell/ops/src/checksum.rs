//! S3's checksum algorithms: their names, their lengths, and the kinds of multipart checksum that each allows.

use bulkhead_cell_index::record::{ChecksumAlgorithm, ChecksumKind};

pub const ALGORITHMS: [ChecksumAlgorithm; 10] = [
    ChecksumAlgorithm::Crc32,
    ChecksumAlgorithm::Crc32c,
    ChecksumAlgorithm::Crc64Nvme,
    ChecksumAlgorithm::Sha1,
    ChecksumAlgorithm::Sha256,
    ChecksumAlgorithm::Sha512,
    ChecksumAlgorithm::Md5,
    ChecksumAlgorithm::XxHash64,
    ChecksumAlgorithm::XxHash3,
    ChecksumAlgorithm::XxHash128,
];

/// The algorithm's name in S3's headers and documents.
pub fn algorithm_name(algorithm: ChecksumAlgorithm) -> &'static str {
    match algorithm {
        ChecksumAlgorithm::Crc32 => "CRC32",
        ChecksumAlgorithm::Crc32c => "CRC32C",
        ChecksumAlgorithm::Crc64Nvme => "CRC64NVME",
        ChecksumAlgorithm::Sha1 => "SHA1",
        ChecksumAlgorithm::Sha256 => "SHA256",
        ChecksumAlgorithm::Sha512 => "SHA512",
        ChecksumAlgorithm::Md5 => "MD5",
        ChecksumAlgorithm::XxHash64 => "XXHASH64",
        ChecksumAlgorithm::XxHash3 => "XXHASH3",
        ChecksumAlgorithm::XxHash128 => "XXHASH128",
    }
}

/// Returns the length of the algorithm's checksum in bytes.
pub fn value_len(algorithm: ChecksumAlgorithm) -> usize {
    match algorithm {
        ChecksumAlgorithm::Crc32 | ChecksumAlgorithm::Crc32c => 4,
        ChecksumAlgorithm::Crc64Nvme | ChecksumAlgorithm::XxHash64 | ChecksumAlgorithm::XxHash3 => 8,
        ChecksumAlgorithm::Md5 | ChecksumAlgorithm::XxHash128 => 16,
        ChecksumAlgorithm::Sha1 => 20,
        ChecksumAlgorithm::Sha256 => 32,
        ChecksumAlgorithm::Sha512 => 64,
    }
}

/// The kind of a multipart upload's checksum if the client does not specify one.
pub fn default_kind(algorithm: ChecksumAlgorithm) -> ChecksumKind {
    if algorithm == ChecksumAlgorithm::Crc64Nvme { ChecksumKind::FullObject } else { ChecksumKind::Composite }
}

/// Whether a multipart object's checksum of this algorithm can be of this kind. A full-object checksum must be a CRC,
/// since only CRCs can be combined from those of the parts. CRC64NVME is never composite.
pub fn supports_kind(algorithm: ChecksumAlgorithm, kind: ChecksumKind) -> bool {
    match kind {
        ChecksumKind::Composite => algorithm != ChecksumAlgorithm::Crc64Nvme,
        ChecksumKind::FullObject => {
            matches!(algorithm, ChecksumAlgorithm::Crc32 | ChecksumAlgorithm::Crc32c | ChecksumAlgorithm::Crc64Nvme)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::checksum_hasher::ChecksumHasher;

    /// Check values from the catalogue of CRC algorithms, the FIPS and RFC that define the hashes, and xxHash's
    /// documentation.
    #[test]
    fn checksums_match_published_check_values() {
        for (algorithm, text, expected) in [
            (ChecksumAlgorithm::Crc32, "123456789", "cbf43926"),
            (ChecksumAlgorithm::Crc32c, "123456789", "e3069283"),
            (ChecksumAlgorithm::Crc64Nvme, "123456789", "ae8b14860a799888"),
            (ChecksumAlgorithm::Sha1, "abc", "a9993e364706816aba3e25717850c26c9cd0d89d"),
            (ChecksumAlgorithm::Sha256, "abc", "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"),
            (ChecksumAlgorithm::Md5, "abc", "900150983cd24fb0d6963f7d28e17f72"),
            (ChecksumAlgorithm::XxHash64, "abc", "44bc2cf5ad770999"),
            (ChecksumAlgorithm::XxHash3, "abc", "78af5f94892f3950"),
            (ChecksumAlgorithm::XxHash128, "abc", "06b05ab6733a618578af5f94892f3950"),
        ] {
            let mut hasher = ChecksumHasher::new(algorithm);
            let (head, tail) = text.split_at(2);
            hasher.update(head.as_bytes());
            hasher.update(tail.as_bytes());
            assert_eq!(hex::encode(hasher.finish()), expected, "{}", algorithm_name(algorithm));
        }
    }

    #[test]
    fn every_algorithm_has_a_default_kind_and_its_declared_length() {
        for algorithm in ALGORITHMS {
            assert!(supports_kind(algorithm, default_kind(algorithm)));
            assert_eq!(
                ChecksumHasher::new(algorithm).finish().len(),
                value_len(algorithm),
                "{}",
                algorithm_name(algorithm)
            );
        }
    }
}
