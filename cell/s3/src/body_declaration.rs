//! Parses the headers that describe a request's body: framing, length, digests and checksum.

use super::{
    body::SharedTrailers,
    error::{Code, Error},
    head::{RequestHead, invalid_header},
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_cell_index::{checksum_hasher::ChecksumHasher, record::ChecksumAlgorithm};
use bulkhead_cell_ops::{
    OpError,
    body::{Body, BodyStream, DeclaredChecksum, DeclaredDigests as OpsDeclaredDigests, ExpectedChecksum},
    checksum,
    error::DigestKind,
};
use md5::{Digest as _, Md5};
use sha2::Sha256;

/// The prefix of checksum headers; the algorithm follows in lower case.
pub const CHECKSUM_HEADER_PREFIX: &str = "x-amz-checksum-";

/// The framing of the body inside HTTP, as declared by `x-amz-content-sha256`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    NotChunked,
    /// `aws-chunked` without signatures on the chunks.
    UnsignedChunks,
    /// `aws-chunked` with a signature on each chunk, and perhaps on the trailer.
    SignedChunks {
        is_trailer_signed: bool,
    },
}

/// The source of a checksum's value: a header or trailer from the client, or the server's own computation.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ChecksumSource {
    Computed,
    Header(Vec<u8>),
    Trailer(String),
}

/// The properties of the body that the request headers declare.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BodyDeclaration {
    pub framing: Framing,
    /// The length of the body after decoding.
    pub len: Option<u64>,
    md5: Option<[u8; 16]>,
    sha256: Option<[u8; 32]>,
    checksum: Option<(ChecksumAlgorithm, ChecksumSource)>,
}

impl BodyDeclaration {
    /// Parses the headers.
    ///
    /// # Errors
    /// Fails if a header is malformed, or if two headers contradict each other.
    pub fn from_headers(head: &RequestHead) -> Result<Self, Error> {
        let declaration = Self::from_headers_without_checksum(head)?;
        let checksum = declared_checksum(head, declaration.framing != Framing::NotChunked)?;
        Ok(Self { checksum, ..declaration })
    }

    /// Parses all headers except the checksum. Used for CompleteMultipartUpload, whose checksum covers the object and
    /// not the request body.
    ///
    /// # Errors
    /// Fails in the same cases as [`BodyDeclaration::from_headers`].
    pub fn from_headers_without_checksum(head: &RequestHead) -> Result<Self, Error> {
        let content_sha256 = head.header_text("x-amz-content-sha256")?;
        let framing = parse_framing(content_sha256)?;
        let length_header =
            if framing == Framing::NotChunked { "content-length" } else { "x-amz-decoded-content-length" };
        let md5 = match head.header_text("content-md5")? {
            None => None,
            Some(value) => {
                Some(decode_base64(value).and_then(|bytes| bytes.try_into().ok()).ok_or(Code::InvalidDigest)?)
            }
        };

        let sha256 = match content_sha256 {
            Some(hex_digest) if framing == Framing::NotChunked && hex_digest != "UNSIGNED-PAYLOAD" => {
                let mut sha256 = [0; 32];
                hex::decode_to_slice(hex_digest, &mut sha256).map_err(|_| {
                    let message = "x-amz-content-sha256 must be UNSIGNED-PAYLOAD, STREAMING-UNSIGNED-PAYLOAD-TRAILER, \
                        STREAMING-AWS4-HMAC-SHA256-PAYLOAD, STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER or a valid \
                        sha256 value.";
                    Error::new(Code::InvalidArgument, message)
                })?;
                Some(sha256)
            }
            Some(_) | None => None,
        };

        Ok(Self { framing, len: head.parse_header(length_header)?, md5, sha256, checksum: None })
    }

    /// If the client declared no checksum, requests that a CRC64NVME be computed and stored, as S3 does. This adds
    /// little work, because the CRC is far faster than the MD5 that every ETag needs (measured at 14 GB/s against 0.2
    /// GB/s).
    pub fn with_default_checksum(mut self) -> Self {
        self.checksum.get_or_insert((ChecksumAlgorithm::Crc64Nvme, ChecksumSource::Computed));
        self
    }

    /// The name of the trailer that `x-amz-trailer` declares.
    pub fn declared_trailer(&self) -> Option<String> {
        match &self.checksum {
            Some((_, ChecksumSource::Trailer(name))) => Some(name.clone()),
            Some(_) | None => None,
        }
    }

    /// Whether the headers declare an MD5 or a checksum of the body.
    pub fn has_md5_or_checksum_header(&self) -> bool {
        self.md5.is_some() || matches!(self.checksum, Some((_, ChecksumSource::Header(_))))
    }

    /// Verifies a complete XML body against the declared length, digests and checksum.
    ///
    /// # Errors
    /// Fails with the error for the first mismatch.
    pub fn verify_xml_body(&self, document: &[u8]) -> Result<(), OpError> {
        let received_len = document.len() as u64;
        if let Some(declared_len) = self.len.filter(|declared_len| *declared_len != received_len) {
            return Err(OpError::IncompleteBody { declared: declared_len, received: received_len });
        }
        if self.sha256.is_some_and(|expected| expected[..] != Sha256::digest(document)[..]) {
            return Err(OpError::BadDigest(DigestKind::ContentSha256));
        }
        if self.md5.is_some_and(|expected| expected[..] != Md5::digest(document)[..]) {
            return Err(OpError::BadDigest(DigestKind::ContentMd5));
        }

        if let Some((algorithm, ChecksumSource::Header(expected))) = &self.checksum {
            let mut hasher = ChecksumHasher::new(*algorithm);
            hasher.update(document);
            if hasher.finish() != *expected {
                return Err(OpError::BadDigest(DigestKind::Checksum(*algorithm)));
            }
        }

        Ok(())
    }

    /// Builds the body for [`bulkhead_cell_ops`] with its declared properties. The stream stores its trailers in
    /// `shared_trailers`.
    pub fn into_body(self, stream: BodyStream, shared_trailers: SharedTrailers) -> Body {
        let checksum = self.checksum.map(|(algorithm, source)| DeclaredChecksum {
            algorithm,
            expected: match source {
                ChecksumSource::Computed => ExpectedChecksum::Undeclared,
                ChecksumSource::Header(value) => ExpectedChecksum::Header(value),
                ChecksumSource::Trailer(name) => ExpectedChecksum::Trailer(Box::new(move || {
                    let trailers = shared_trailers.lock().take()?;
                    let (_, value) = trailers.into_iter().find(|(trailer, _)| *trailer == name)?;
                    decode_base64(&value)
                })),
            },
        });

        Body {
            stream,
            len: self.len,
            declared_digests: OpsDeclaredDigests { md5: self.md5, sha256: self.sha256, checksum },
        }
    }
}

fn parse_framing(content_sha256: Option<&str>) -> Result<Framing, Error> {
    Ok(match content_sha256 {
        Some("STREAMING-UNSIGNED-PAYLOAD-TRAILER") => Framing::UnsignedChunks,
        Some("STREAMING-AWS4-HMAC-SHA256-PAYLOAD") => Framing::SignedChunks { is_trailer_signed: false },
        Some("STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER") => Framing::SignedChunks { is_trailer_signed: true },
        Some(unsupported) if unsupported.starts_with("STREAMING-") => {
            let message = format!("x-amz-content-sha256: {unsupported} is not implemented.");
            return Err(Error::new(Code::NotImplemented, message));
        }
        Some(_) | None => Framing::NotChunked,
    })
}

/// Returns the single checksum that the headers contain or announce as a trailer.
fn declared_checksum(
    head: &RequestHead,
    is_chunked: bool,
) -> Result<Option<(ChecksumAlgorithm, ChecksumSource)>, Error> {
    let mut checksum = checksum_header(head)?.map(|(algorithm, value)| (algorithm, ChecksumSource::Header(value)));
    for name in head.header_text("x-amz-trailer")?.into_iter().flat_map(|names| names.split(',')) {
        let name = name.trim().to_ascii_lowercase();
        let invalid_request = |message| Error::new(Code::InvalidRequest, message);
        let Some(algorithm) = name.strip_prefix(CHECKSUM_HEADER_PREFIX).and_then(parse_algorithm) else {
            return Err(invalid_request("The value specified in the x-amz-trailer header is not supported"));
        };
        if !is_chunked {
            return Err(invalid_request("x-amz-trailer needs a streaming x-amz-content-sha256."));
        }
        if checksum.replace((algorithm, ChecksumSource::Trailer(name))).is_some() {
            return Err(invalid_request(MULTIPLE_CHECKSUMS_MESSAGE));
        }
    }

    const ALGORITHM_HEADER: &str = "x-amz-sdk-checksum-algorithm";
    let Some(requested_algorithm) = head.header_text(ALGORITHM_HEADER)? else { return Ok(checksum) };
    let requested_algorithm = parse_algorithm(requested_algorithm).ok_or_else(|| invalid_header(ALGORITHM_HEADER))?;
    match checksum {
        None => Ok(Some((requested_algorithm, ChecksumSource::Computed))),
        Some((declared_algorithm, _)) if declared_algorithm != requested_algorithm => {
            Err(invalid_header(ALGORITHM_HEADER))
        }
        Some(_) => Ok(checksum),
    }
}

const MULTIPLE_CHECKSUMS_MESSAGE: &str =
    "Expecting a single x-amz-checksum- header. Multiple checksum Types are not allowed.";

/// Returns the checksum in the headers, without the `-<parts>` suffix of a composite checksum.
///
/// # Errors
/// Fails with `InvalidRequest` if the checksum is malformed or uses an unknown algorithm, or if there are several.
pub fn checksum_header(head: &RequestHead) -> Result<Option<(ChecksumAlgorithm, Vec<u8>)>, Error> {
    let mut checksum = None;
    for (name, value) in &head.headers {
        let Some(header_suffix) = name.as_str().strip_prefix(CHECKSUM_HEADER_PREFIX) else { continue };
        if ["algorithm", "mode", "type"].contains(&header_suffix) {
            continue;
        }

        let Some(algorithm) = parse_algorithm(header_suffix) else {
            let message = "The algorithm type you specified in x-amz-checksum- header is invalid.";
            return Err(Error::new(Code::InvalidRequest, message));
        };

        let value = value.to_str().ok().and_then(|text| decode_checksum(algorithm, text));
        if checksum.replace((algorithm, value.ok_or_else(|| invalid_header(name.as_str()))?)).is_some() {
            return Err(Error::new(Code::InvalidRequest, MULTIPLE_CHECKSUMS_MESSAGE));
        }
    }

    Ok(checksum)
}

/// Parses the name of a checksum algorithm, ignoring case.
pub fn parse_algorithm(name: &str) -> Option<ChecksumAlgorithm> {
    checksum::ALGORITHMS.into_iter().find(|candidate| checksum::algorithm_name(*candidate).eq_ignore_ascii_case(name))
}

/// Decodes a checksum from base64, without the `-<parts>` of a composite one. `None` if it is malformed or has the
/// wrong length.
pub fn decode_checksum(algorithm: ChecksumAlgorithm, text: &str) -> Option<Vec<u8>> {
    let text = text.split_once('-').map_or(text, |(value, _)| value);
    decode_base64(text).filter(|value| value.len() == checksum::value_len(algorithm))
}

fn decode_base64(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text.trim()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::test_head;

    fn parse_declaration(headers: &[(&str, &str)]) -> Result<BodyDeclaration, Error> {
        BodyDeclaration::from_headers(&test_head("PUT", "/b/k", headers))
    }

    #[test]
    fn plain_body_is_verified_against_length_and_digests() {
        let declaration = parse_declaration(&[
            ("content-length", "3"),
            ("content-md5", "kAFQmDzST7DWlj99KOF/cg=="),
            ("x-amz-checksum-crc32", "NSRBwg=="),
            ("x-amz-sdk-checksum-algorithm", "crc32"),
            ("x-amz-content-sha256", "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"),
        ])
        .expect("well formed");

        assert_eq!((declaration.framing, declaration.len), (Framing::NotChunked, Some(3)));
        assert!(declaration.verify_xml_body(b"abc").is_ok());
        assert!(matches!(
            declaration.verify_xml_body(b"abcd"),
            Err(OpError::IncompleteBody { declared: 3, received: 4 })
        ));
        assert!(matches!(declaration.verify_xml_body(b"abd"), Err(OpError::BadDigest(DigestKind::ContentSha256))));
    }

    #[test]
    fn each_digest_is_verified_independently() {
        let checksum_header_name =
            |algorithm| format!("{CHECKSUM_HEADER_PREFIX}{}", checksum::algorithm_name(algorithm).to_lowercase());
        let mut cases = vec![("content-md5".to_owned(), "kAFQmDzST7DWlj99KOF/cg==".to_owned(), DigestKind::ContentMd5)];
        for algorithm in checksum::ALGORITHMS {
            let mut hasher = ChecksumHasher::new(algorithm);
            hasher.update(b"abc");
            cases.push((
                checksum_header_name(algorithm),
                BASE64.encode(hasher.finish()),
                DigestKind::Checksum(algorithm),
            ));
        }

        for (name, value, expected_digest_kind) in cases {
            let declaration = parse_declaration(&[(&name, &value)]).expect("well formed");
            assert!(declaration.has_md5_or_checksum_header() && declaration.verify_xml_body(b"abc").is_ok(), "{name}");
            assert!(
                matches!(declaration.verify_xml_body(b"abd"), Err(OpError::BadDigest(actual)) if actual == expected_digest_kind)
            );
        }
    }

    #[test]
    fn chunked_body_uses_decoded_content_length() {
        let declaration = parse_declaration(&[
            ("content-length", "99"),
            ("x-amz-decoded-content-length", "5"),
            ("x-amz-content-sha256", "STREAMING-UNSIGNED-PAYLOAD-TRAILER"),
            ("x-amz-trailer", "x-amz-checksum-crc64nvme"),
        ])
        .expect("well formed");

        assert_eq!((declaration.framing, declaration.len), (Framing::UnsignedChunks, Some(5)));
        let trailer = ChecksumSource::Trailer("x-amz-checksum-crc64nvme".into());
        assert_eq!(declaration.checksum, Some((ChecksumAlgorithm::Crc64Nvme, trailer)));
    }

    #[test]
    fn malformed_or_conflicting_headers_are_rejected() {
        let two_checksums = [("x-amz-checksum-crc32", "NSRBwg=="), ("x-amz-checksum-crc32c", "NSRBwg==")];
        let mismatched_algorithm = [("x-amz-checksum-crc32", "NSRBwg=="), ("x-amz-sdk-checksum-algorithm", "SHA1")];
        for (headers, code) in [
            (&[("content-md5", "nonsense")][..], Code::InvalidDigest),
            (&[("content-md5", "YWJj")], Code::InvalidDigest),
            (&[("x-amz-checksum-crc32", "YWJj")], Code::InvalidRequest),
            (&[("x-amz-checksum-foo", "YWJj")], Code::InvalidRequest),
            (&[("content-length", "-1")], Code::InvalidRequest),
            (&two_checksums, Code::InvalidRequest),
            (&mismatched_algorithm, Code::InvalidRequest),
            (&[("x-amz-trailer", "x-amz-checksum-crc32")], Code::InvalidRequest),
            (&[("x-amz-trailer", "x-amz-meta-a")], Code::InvalidRequest),
            (&[("x-amz-content-sha256", "abc")], Code::InvalidArgument),
            (&[("x-amz-content-sha256", "STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD")], Code::NotImplemented),
        ] {
            assert_eq!(parse_declaration(headers).expect_err("refused").code, code, "{headers:?}");
        }
    }
}
