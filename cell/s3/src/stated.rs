//! What a request's headers state about its body: framing, length, digests, checksum. Pure.

use super::{
    body::Trailing,
    error::{Code, Error},
    head::{Head, invalid},
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_cell_index::{hasher::Hasher, record::ChecksumAlgorithm};
use bulkhead_cell_ops::{
    OpError,
    body::{Body, BodyStream, ChecksumValue, Stated as OpsStated, StatedChecksum},
    checksum,
    error::Digest,
};
use md5::{Digest as _, Md5};
use sha2::Sha256;

/// The prefix of checksum headers; the algorithm follows in lower case.
pub const CHECKSUM: &str = "x-amz-checksum-";

/// How the body is framed inside HTTP, as `x-amz-content-sha256` says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    Plain,
    /// `aws-chunked` without signatures on the chunks.
    Unsigned,
    /// `aws-chunked` with a signature on each chunk, and perhaps on the trailer.
    Signed {
        trailer: bool,
    },
}

/// Where the client states a checksum.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Place {
    Nowhere,
    Header(Vec<u8>),
    Trailer(String),
}

/// What the headers state about the body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stated {
    pub framing: Framing,
    /// Bytes after decoding.
    pub len: Option<u64>,
    md5: Option<[u8; 16]>,
    sha256: Option<[u8; 32]>,
    checksum: Option<(ChecksumAlgorithm, Place)>,
}

impl Stated {
    /// Reads the headers.
    ///
    /// # Errors
    /// When one is malformed, or two contradict each other.
    pub fn read(head: &Head) -> Result<Self, Error> {
        let stated = Self::read_but_checksums(head)?;
        let checksum = stated_checksum(head, stated.framing != Framing::Plain)?;
        Ok(Self { checksum, ..stated })
    }

    /// Reads all headers but the checksum. For CompleteMultipartUpload, whose checksum is that of the object and not of the body.
    ///
    /// # Errors
    /// As [`Stated::read`].
    pub fn read_but_checksums(head: &Head) -> Result<Self, Error> {
        let content = head.text("x-amz-content-sha256")?;
        let framing = framing(content)?;
        let length = if framing == Framing::Plain { "content-length" } else { "x-amz-decoded-content-length" };
        let md5 = match head.text("content-md5")? {
            None => None,
            Some(value) => Some(decode(value).and_then(|bytes| bytes.try_into().ok()).ok_or(Code::InvalidDigest)?),
        };
        let sha256 = match content {
            Some(hex) if framing == Framing::Plain && hex != "UNSIGNED-PAYLOAD" => {
                let mut sha256 = [0; 32];
                hex::decode_to_slice(hex, &mut sha256).map_err(|_| {
                    let message = "x-amz-content-sha256 must be UNSIGNED-PAYLOAD, STREAMING-UNSIGNED-PAYLOAD-TRAILER, \
                                   STREAMING-AWS4-HMAC-SHA256-PAYLOAD, STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER or a valid \
                                   sha256 value.";
                    Error::new(Code::InvalidArgument, message)
                })?;
                Some(sha256)
            }
            Some(_) | None => None,
        };
        Ok(Self { framing, len: head.parsed(length)?, md5, sha256, checksum: None })
    }

    /// Without a stated checksum, has CRC64NVME computed and stored, as S3 does. It costs a fiftieth of the MD5 that every ETag needs (14 GB/s
    /// against 0.2 GB/s here).
    pub fn with_default_checksum(mut self) -> Self {
        self.checksum.get_or_insert((ChecksumAlgorithm::Crc64Nvme, Place::Nowhere));
        self
    }

    /// The trailer that `x-amz-trailer` announces.
    pub fn announced(&self) -> Option<String> {
        match &self.checksum {
            Some((_, Place::Trailer(name))) => Some(name.clone()),
            Some(_) | None => None,
        }
    }

    /// Whether the headers state an MD5 or a checksum of the body.
    pub fn has_digest(&self) -> bool {
        self.md5.is_some() || matches!(self.checksum, Some((_, Place::Header(_))))
    }

    /// Compares a whole XML body with the stated length, digests and checksum.
    ///
    /// # Errors
    /// For the first that differs.
    pub fn verify_document(&self, document: &[u8]) -> Result<(), OpError> {
        let received = document.len() as u64;
        if let Some(declared) = self.len.filter(|declared| *declared != received) {
            return Err(OpError::IncompleteBody { declared, received });
        }
        if self.sha256.is_some_and(|stated| stated[..] != Sha256::digest(document)[..]) {
            return Err(OpError::BadDigest(Digest::ContentSha256));
        }
        if self.md5.is_some_and(|stated| stated[..] != Md5::digest(document)[..]) {
            return Err(OpError::BadDigest(Digest::ContentMd5));
        }
        if let Some((algorithm, Place::Header(stated))) = &self.checksum {
            let mut hasher = Hasher::new(*algorithm);
            hasher.update(document);
            if hasher.finish() != *stated {
                return Err(OpError::BadDigest(Digest::Checksum(*algorithm)));
            }
        }
        Ok(())
    }

    /// The body for [`bulkhead_cell_ops`], with what is stated about it. The stream leaves its trailers in `trailing`.
    pub fn into_body(self, stream: BodyStream, trailing: Trailing) -> Body {
        let checksum = self.checksum.map(|(algorithm, place)| StatedChecksum {
            algorithm,
            value: match place {
                Place::Nowhere => ChecksumValue::Unstated,
                Place::Header(value) => ChecksumValue::Header(value),
                Place::Trailer(name) => ChecksumValue::Trailer(Box::new(move || {
                    let trailers = trailing.lock().take()?;
                    let (_, value) = trailers.into_iter().find(|(trailer, _)| *trailer == name)?;
                    decode(&value)
                })),
            },
        });
        Body { stream, len: self.len, stated: OpsStated { md5: self.md5, sha256: self.sha256, checksum } }
    }
}

fn framing(content: Option<&str>) -> Result<Framing, Error> {
    Ok(match content {
        Some("STREAMING-UNSIGNED-PAYLOAD-TRAILER") => Framing::Unsigned,
        Some("STREAMING-AWS4-HMAC-SHA256-PAYLOAD") => Framing::Signed { trailer: false },
        Some("STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER") => Framing::Signed { trailer: true },
        Some(other) if other.starts_with("STREAMING-") => {
            let message = format!("x-amz-content-sha256: {other} is not implemented.");
            return Err(Error::new(Code::NotImplemented, message));
        }
        Some(_) | None => Framing::Plain,
    })
}

/// The one checksum that the headers state or announce.
fn stated_checksum(head: &Head, chunked: bool) -> Result<Option<(ChecksumAlgorithm, Place)>, Error> {
    let mut found = checksum_header(head)?.map(|(algorithm, value)| (algorithm, Place::Header(value)));
    for name in head.text("x-amz-trailer")?.into_iter().flat_map(|names| names.split(',')) {
        let name = name.trim().to_ascii_lowercase();
        let refused = |message| Error::new(Code::InvalidRequest, message);
        let Some(algorithm) = name.strip_prefix(CHECKSUM).and_then(algorithm) else {
            return Err(refused("The value specified in the x-amz-trailer header is not supported"));
        };
        if !chunked {
            return Err(refused("x-amz-trailer needs a streaming x-amz-content-sha256."));
        }
        if found.replace((algorithm, Place::Trailer(name))).is_some() {
            return Err(refused(ONE_CHECKSUM));
        }
    }
    const ASKED: &str = "x-amz-sdk-checksum-algorithm";
    let Some(asked) = head.text(ASKED)? else { return Ok(found) };
    let asked = algorithm(asked).ok_or_else(|| invalid(ASKED))?;
    match found {
        None => Ok(Some((asked, Place::Nowhere))),
        Some((stated, _)) if stated != asked => Err(invalid(ASKED)),
        Some(_) => Ok(found),
    }
}

const ONE_CHECKSUM: &str = "Expecting a single x-amz-checksum- header. Multiple checksum Types are not allowed.";

/// The checksum in a header, without the `-<parts>` of a composite one.
///
/// # Errors
/// `InvalidRequest` when it is malformed or of an unknown algorithm, or there are several.
pub fn checksum_header(head: &Head) -> Result<Option<(ChecksumAlgorithm, Vec<u8>)>, Error> {
    let mut found = None;
    for (name, value) in &head.headers {
        let Some(kind) = name.as_str().strip_prefix(CHECKSUM) else { continue };
        if ["algorithm", "mode", "type"].contains(&kind) {
            continue;
        }
        let Some(algorithm) = algorithm(kind) else {
            let message = "The algorithm type you specified in x-amz-checksum- header is invalid.";
            return Err(Error::new(Code::InvalidRequest, message));
        };
        let value = value.to_str().ok().and_then(|text| value_of(algorithm, text));
        if found.replace((algorithm, value.ok_or_else(|| invalid(name.as_str()))?)).is_some() {
            return Err(Error::new(Code::InvalidRequest, ONE_CHECKSUM));
        }
    }
    Ok(found)
}

/// The algorithm of this name, in any case.
pub fn algorithm(name: &str) -> Option<ChecksumAlgorithm> {
    checksum::ALL.into_iter().find(|known| checksum::name(*known).eq_ignore_ascii_case(name))
}

/// Decodes a checksum from base64, without the `-<parts>` of a composite one. `None` if it is malformed or has the wrong length.
pub fn value_of(algorithm: ChecksumAlgorithm, text: &str) -> Option<Vec<u8>> {
    let text = text.split_once('-').map_or(text, |(value, _)| value);
    decode(text).filter(|value| value.len() == checksum::value_len(algorithm))
}

fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text.trim()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::head;

    fn read(headers: &[(&str, &str)]) -> Result<Stated, Error> {
        Stated::read(&head("PUT", "/b/k", headers))
    }

    #[test]
    fn a_plain_body_states_its_length_and_digests() {
        let stated = read(&[
            ("content-length", "3"),
            ("content-md5", "kAFQmDzST7DWlj99KOF/cg=="),
            ("x-amz-checksum-crc32", "NSRBwg=="),
            ("x-amz-sdk-checksum-algorithm", "crc32"),
            ("x-amz-content-sha256", "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"),
        ])
        .expect("well formed");
        assert_eq!((stated.framing, stated.len), (Framing::Plain, Some(3)));
        assert!(stated.verify_document(b"abc").is_ok());
        assert!(matches!(stated.verify_document(b"abcd"), Err(OpError::IncompleteBody { declared: 3, received: 4 })));
        assert!(matches!(stated.verify_document(b"abd"), Err(OpError::BadDigest(Digest::ContentSha256))));
    }

    #[test]
    fn each_digest_is_compared_on_its_own() {
        let header = |algorithm| format!("{CHECKSUM}{}", checksum::name(algorithm).to_lowercase());
        let mut cases = vec![("content-md5".to_owned(), "kAFQmDzST7DWlj99KOF/cg==".to_owned(), Digest::ContentMd5)];
        for algorithm in checksum::ALL {
            let mut hasher = Hasher::new(algorithm);
            hasher.update(b"abc");
            cases.push((header(algorithm), BASE64.encode(hasher.finish()), Digest::Checksum(algorithm)));
        }
        for (name, value, digest) in cases {
            let stated = read(&[(&name, &value)]).expect("well formed");
            assert!(stated.has_digest() && stated.verify_document(b"abc").is_ok(), "{name}");
            assert!(matches!(stated.verify_document(b"abd"), Err(OpError::BadDigest(found)) if found == digest));
        }
    }

    #[test]
    fn a_chunked_body_has_the_decoded_length() {
        let stated = read(&[
            ("content-length", "99"),
            ("x-amz-decoded-content-length", "5"),
            ("x-amz-content-sha256", "STREAMING-UNSIGNED-PAYLOAD-TRAILER"),
            ("x-amz-trailer", "x-amz-checksum-crc64nvme"),
        ])
        .expect("well formed");
        assert_eq!((stated.framing, stated.len), (Framing::Unsigned, Some(5)));
        let trailer = Place::Trailer("x-amz-checksum-crc64nvme".into());
        assert_eq!(stated.checksum, Some((ChecksumAlgorithm::Crc64Nvme, trailer)));
    }

    #[test]
    fn contradictions_and_nonsense_are_refused() {
        let two = [("x-amz-checksum-crc32", "NSRBwg=="), ("x-amz-checksum-crc32c", "NSRBwg==")];
        let other = [("x-amz-checksum-crc32", "NSRBwg=="), ("x-amz-sdk-checksum-algorithm", "SHA1")];
        for (headers, code) in [
            (&[("content-md5", "nonsense")][..], Code::InvalidDigest),
            (&[("content-md5", "YWJj")], Code::InvalidDigest),
            (&[("x-amz-checksum-crc32", "YWJj")], Code::InvalidRequest),
            (&[("x-amz-checksum-foo", "YWJj")], Code::InvalidRequest),
            (&[("content-length", "-1")], Code::InvalidRequest),
            (&two, Code::InvalidRequest),
            (&other, Code::InvalidRequest),
            (&[("x-amz-trailer", "x-amz-checksum-crc32")], Code::InvalidRequest),
            (&[("x-amz-trailer", "x-amz-meta-a")], Code::InvalidRequest),
            (&[("x-amz-content-sha256", "abc")], Code::InvalidArgument),
            (&[("x-amz-content-sha256", "STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD")], Code::NotImplemented),
        ] {
            assert_eq!(read(headers).expect_err("refused").code, code, "{headers:?}");
        }
    }
}
