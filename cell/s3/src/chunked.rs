//! Decodes the `aws-chunked` content encoding (chunk sizes, chunk signatures and trailers) in bounded memory. The
//! decoder performs no I/O.
//!
//! A chunk's payload is passed on before its signature is verified, so chunks may have any size. The body is valid only
//! if [`Decoder::finish`] succeeds, and nothing is committed before that.
//!
//! ```text
//!  Size ─► Payload ─► PayloadEnd ─► Size …          <hex>[;chunk-signature=<64 hex>] CRLF payload CRLF
//!    └─(size 0)─► Trailer ─(empty line)─► Done      name:value CRLF … CRLF
//! ```

use super::signature::SigningKey;
use bulkhead_cell_limits::{CHUNK_HEADER_BYTES_MAX, TRAILER_BYTES_MAX};
use bulkhead_cell_ops::body::BodyError;
use bytes::{Buf, Bytes};
use sha2::{Digest, Sha256};

/// The chain of chunk signatures of one body. Each signature covers the previous one, starting with the signature of
/// the request.
pub struct ChunkSignatureChain {
    key: Option<SigningKey>,
    previous_signature: String,
    /// Covers everything that the signatures so far cover.
    digest: Sha256,
}

impl ChunkSignatureChain {
    pub fn new(key: SigningKey, request_signature: String) -> Self {
        Self { key: Some(key), previous_signature: request_signature, digest: Sha256::new() }
    }

    /// Creates a chain that accepts any signatures. The caller must verify the result of
    /// [`Decoder::finish`] instead.
    pub fn unverified() -> Self {
        Self { key: None, previous_signature: String::new(), digest: Sha256::new() }
    }

    fn verify(&mut self, algorithm: &str, hashes: &str, signature: &str) -> bool {
        self.digest.update(algorithm);
        self.digest.update(hashes);
        let text = format!("{}\n{hashes}", self.previous_signature);
        let is_valid = self.key.as_ref().is_none_or(|key| key.verify(algorithm, &text, signature));
        signature.clone_into(&mut self.previous_signature);
        is_valid
    }

    fn verify_chunk(&mut self, chunk_hasher: Sha256, signature: &str) -> bool {
        let hashes = format!("{}\n{}", hex::encode(Sha256::digest(b"")), hex::encode(chunk_hasher.finalize()));
        self.verify("AWS4-HMAC-SHA256-PAYLOAD", &hashes, signature)
    }

    /// Verifies the signature of the trailers. `canonical_trailers` consists of `name:value\n` for each trailer, sorted
    /// by name.
    fn verify_trailer(&mut self, canonical_trailers: &str, signature: &str) -> bool {
        self.verify("AWS4-HMAC-SHA256-TRAILER", &hex::encode(Sha256::digest(canonical_trailers)), signature)
    }
}

/// Decodes one body.
pub struct Decoder {
    state: State,
    /// The partial line read so far. Its length is bounded.
    line: Vec<u8>,
    signing: Option<SigningState>,
    trailers: Vec<(String, String)>,
    trailer_bytes: usize,
}

/// The state needed to verify the signature at the end of each chunk.
struct SigningState {
    chain: ChunkSignatureChain,
    chunk_hasher: Sha256,
    /// The signature in the current chunk's header.
    chunk_signature: String,
    /// Whether the trailer is signed too.
    is_trailer_signed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Size,
    Payload { remaining: u64 },
    PayloadEnd,
    Trailer,
    Done,
}

/// The trailers of a body as name and value pairs, sorted by name. The names are in lower case.
pub type Trailers = Vec<(String, String)>;

impl Decoder {
    /// Creates a decoder for `STREAMING-UNSIGNED-PAYLOAD-TRAILER`.
    pub fn unsigned() -> Self {
        Self { state: State::Size, line: Vec::new(), signing: None, trailers: Vec::new(), trailer_bytes: 0 }
    }

    /// Creates a decoder for `STREAMING-AWS4-HMAC-SHA256-PAYLOAD`, or for its `-TRAILER` variant if `is_trailer_signed`
    /// is set.
    pub fn signed(chain: ChunkSignatureChain, is_trailer_signed: bool) -> Self {
        let signing =
            SigningState { chain, chunk_hasher: Sha256::new(), chunk_signature: String::new(), is_trailer_signed };
        Self { signing: Some(signing), ..Self::unsigned() }
    }

    /// Consumes `input` and returns the next non-empty fragment of the payload, or `None` when the input is exhausted.
    ///
    /// # Errors
    /// Fails if the framing is malformed or a signature does not match.
    pub fn next_payload(&mut self, input: &mut Bytes) -> Result<Option<Bytes>, BodyError> {
        while !input.is_empty() {
            match self.state {
                State::Payload { remaining } => {
                    let payload_len = usize::try_from(remaining).unwrap_or(usize::MAX).min(input.len());
                    let payload = input.split_to(payload_len);
                    let remaining = remaining - payload.len() as u64;
                    self.state = if remaining == 0 { State::PayloadEnd } else { State::Payload { remaining } };
                    if let Some(signing) = &mut self.signing {
                        signing.chunk_hasher.update(&payload);
                    }
                    return Ok(Some(payload));
                }
                State::Size | State::PayloadEnd | State::Trailer => {
                    if let Some(line) = self.take_line(input)? {
                        self.process_line(&line)?;
                    }
                }
                // Some clients send an extra line break.
                State::Done => {
                    if !matches!(input[0], b'\r' | b'\n') {
                        return Err(malformed("unexpected data after the last chunk"));
                    }
                    input.advance(1);
                }
            }
        }

        Ok(None)
    }

    /// Finishes decoding at the end of the input. Returns the trailers, and a digest of what the signatures cover.
    ///
    /// # Errors
    /// Fails if the body is incomplete, or if the trailer's signature is missing or does not match.
    pub fn finish(mut self) -> Result<(Trailers, [u8; 32]), BodyError> {
        let is_complete = match self.state {
            State::Done => true,
            // The empty line after the last chunk is often left out.
            State::Trailer => self.line.is_empty(),
            State::Size | State::Payload { .. } | State::PayloadEnd => false,
        };

        if !is_complete {
            return Err(BodyError::Incomplete("the last chunk is missing".to_owned()));
        }

        self.trailers.sort();
        // Reject duplicate trailers, because only one of the values would be verified.
        if let Some(duplicate) = self.trailers.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            return Err(malformed(&format!("the trailer {} is repeated", duplicate[0].0)));
        }

        let signature_index = self.trailers.iter().position(|(name, _)| name == "x-amz-trailer-signature");
        let signature = signature_index.map(|index| self.trailers.remove(index).1);
        if let Some(SigningState { chain, is_trailer_signed: true, .. }) = &mut self.signing {
            let canonical_trailers: String =
                self.trailers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
            let Some(signature) = signature else { return Err(malformed("the trailer has no signature")) };
            if !chain.verify_trailer(&canonical_trailers, &signature) {
                return Err(BodyError::SignatureMismatch);
            }
        }

        let digest = self.signing.map(|signing| signing.chain.digest).unwrap_or_default();
        Ok((self.trailers, digest.finalize().into()))
    }

    /// Returns the next complete line without its line ending, or `None` if the input ends first.
    fn take_line(&mut self, input: &mut Bytes) -> Result<Option<Vec<u8>>, BodyError> {
        let newline_index = input.iter().position(|&byte| byte == b'\n');
        let line_fragment = input.split_to(newline_index.map_or(input.len(), |index| index + 1));
        if self.line.len() + line_fragment.len() > CHUNK_HEADER_BYTES_MAX {
            return Err(malformed("a line is too long"));
        }

        self.line.extend_from_slice(&line_fragment);
        if newline_index.is_none() {
            return Ok(None);
        }

        let mut line = std::mem::take(&mut self.line);
        line.pop();
        if line.last() == Some(&b'\r') {
            line.pop();
        }
        Ok(Some(line))
    }

    fn process_line(&mut self, line: &[u8]) -> Result<(), BodyError> {
        let text = std::str::from_utf8(line).map_err(|_| malformed("a line is not UTF-8"))?;
        match self.state {
            State::Size => {
                let size = self.parse_chunk_header(text)?;
                if size == 0 {
                    self.verify_completed_chunk()?;
                    self.state = State::Trailer;
                } else {
                    self.state = State::Payload { remaining: size };
                }
            }
            State::PayloadEnd if text.is_empty() => {
                self.verify_completed_chunk()?;
                self.state = State::Size;
            }
            State::PayloadEnd => return Err(malformed("a chunk is longer than its declared size")),
            // minio-go sends an empty line before the trailer's signature.
            State::Trailer if text.is_empty() && self.awaits_trailer_signature() => {}
            State::Trailer if text.is_empty() => self.state = State::Done,
            State::Trailer => {
                self.trailer_bytes += line.len();
                if self.trailer_bytes > TRAILER_BYTES_MAX {
                    return Err(malformed("the trailer is too long"));
                }
                let (name, value) = text.split_once(':').ok_or_else(|| malformed("a trailer has no colon"))?;
                self.trailers.push((name.trim().to_ascii_lowercase(), value.trim().to_owned()));
            }
            State::Payload { .. } | State::Done => {}
        }

        Ok(())
    }

    /// Whether the trailer's signature is still to come. A body that ends without one fails in [`Decoder::finish`].
    fn awaits_trailer_signature(&self) -> bool {
        let is_signed = self.signing.as_ref().is_some_and(|signing| signing.is_trailer_signed);
        is_signed && !self.trailers.iter().any(|(name, _)| name == "x-amz-trailer-signature")
    }

    fn parse_chunk_header(&mut self, text: &str) -> Result<u64, BodyError> {
        let (size, extension) = text.split_once(';').map_or((text, None), |(size, rest)| (size, Some(rest)));
        if size.is_empty() || !size.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(malformed("a chunk's size is not hexadecimal"));
        }

        let size = u64::from_str_radix(size, 16).map_err(|_| malformed("a chunk's size is too large"))?;
        if let Some(signing) = &mut self.signing {
            let signature = extension.and_then(|extension| extension.trim().strip_prefix("chunk-signature="));
            signing.chunk_signature = signature.ok_or_else(|| malformed("a chunk has no signature"))?.to_owned();
        }
        Ok(size)
    }

    fn verify_completed_chunk(&mut self) -> Result<(), BodyError> {
        if let Some(signing) = &mut self.signing {
            let chunk_hasher = std::mem::take(&mut signing.chunk_hasher);
            if !signing.chain.verify_chunk(chunk_hasher, &signing.chunk_signature) {
                return Err(BodyError::SignatureMismatch);
            }
        }
        Ok(())
    }
}

fn malformed(reason: &str) -> BodyError {
    BodyError::Malformed(reason.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        fuzz::decode,
        signature::{CredentialScope, SigningKeyCache},
    };
    use bulkhead_cell_index::date::parse_amz_date;
    use proptest::prelude::*;

    fn decode_unsigned(encoded: &[u8]) -> Result<(Vec<u8>, Trailers), BodyError> {
        decode(Decoder::unsigned(), encoded, 3)
    }

    #[test]
    fn decodes_payload_and_trailers() {
        let encoded = b"5\r\nhello\r\n6\r\n world\r\n0\r\nX-Amz-Checksum-Crc32: AAAA== \r\n\r\n";
        let trailers = vec![("x-amz-checksum-crc32".to_owned(), "AAAA==".to_owned())];
        assert_eq!(decode_unsigned(encoded), Ok((b"hello world".to_vec(), trailers)));
    }

    #[test]
    fn empty_body_and_missing_final_line_are_accepted() {
        assert_eq!(decode_unsigned(b"0\r\n\r\n"), Ok((Vec::new(), Vec::new())));
        assert_eq!(decode_unsigned(b"1\r\na\r\n0\r\n"), Ok((b"a".to_vec(), Vec::new())));
    }

    #[test]
    fn truncated_body_is_incomplete() {
        for encoded in
            [&b""[..], b"5", b"5\r\nhel", b"5\r\nhello", b"5\r\nhello\r\n", b"5\r\nhello\r\n0\r\nx-amz-checksum"]
        {
            assert!(
                matches!(decode_unsigned(encoded), Err(BodyError::Incomplete(_))),
                "{}",
                String::from_utf8_lossy(encoded)
            );
        }
    }

    #[test]
    fn malformed_framing_is_rejected() {
        let long_line = [b'0'; CHUNK_HEADER_BYTES_MAX + 1];
        for encoded in [
            &b"x\r\n"[..],
            b"\r\n",
            b"+5\r\nhello\r\n",
            b"-1\r\n",
            b"ffffffffffffffffff\r\n",
            b"5\r\nhello!\r\n",
            b"0\r\nno colon\r\n\r\n",
            b"0\r\na:1\r\nb:2\r\nA:1\r\n\r\n",
            b"0\r\nx-amz-trailer-signature:1\r\na:1\r\nx-amz-trailer-signature:2\r\n\r\n",
            b"0\r\n\r\nmore",
            &long_line,
        ] {
            assert!(
                matches!(decode_unsigned(encoded), Err(BodyError::Malformed(_))),
                "{}",
                String::from_utf8_lossy(encoded)
            );
        }
    }

    /// Returns the signature chain of the example in S3's documentation, "Signature calculations for the Authorization
    /// header: multiple chunks".
    fn aws_example_signature_chain() -> ChunkSignatureChain {
        let scope =
            CredentialScope::parse("AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request").expect("well formed");
        let date = parse_amz_date("20130524T000000Z").expect("a date");
        let key = SigningKey::new(
            SigningKeyCache::default().get_or_derive("wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", &scope),
            &scope,
            date,
        );

        ChunkSignatureChain::new(key, "4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9".to_owned())
    }

    fn aws_example_body() -> Vec<u8> {
        let mut encoded = Vec::new();
        for (len, signature) in [
            (65536, "ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648"),
            (1024, "0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497"),
            (0, "b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9"),
        ] {
            encoded.extend_from_slice(format!("{len:x};chunk-signature={signature}\r\n").as_bytes());
            encoded.extend_from_slice(&vec![b'a'; len]);
            encoded.extend_from_slice(b"\r\n");
        }

        encoded
    }

    #[test]
    fn aws_example_body_verifies_unless_modified() {
        let mut encoded = aws_example_body();
        let (payload, _) = decode(Decoder::signed(aws_example_signature_chain(), false), &encoded, 1000)
            .expect("the signatures are valid");
        assert_eq!(payload, vec![b'a'; 66560]);
        encoded[100] ^= 1;
        let corrupted_result = decode(Decoder::signed(aws_example_signature_chain(), false), &encoded, 1000);
        assert_eq!(corrupted_result, Err(BodyError::SignatureMismatch));
    }

    #[test]
    fn signed_body_requires_chunk_and_trailer_signatures() {
        let unsigned_chunk = decode(Decoder::signed(aws_example_signature_chain(), false), b"1\r\na\r\n0\r\n\r\n", 5);
        assert!(matches!(unsigned_chunk, Err(BodyError::Malformed(_))));
        let unsigned_trailer = decode(Decoder::signed(aws_example_signature_chain(), true), &aws_example_body(), 5);
        assert!(matches!(unsigned_trailer, Err(BodyError::Malformed(_))));
    }

    proptest! {
        /// On any input, the decoder neither panics nor returns more than it was given.
        #[test]
        fn arbitrary_input_does_not_panic(encoded in proptest::collection::vec(any::<u8>(), 0..400), step in 1_usize..50) {
            if let Ok((payload, _)) = decode(Decoder::unsigned(), &encoded, step) {
                prop_assert!(payload.len() < encoded.len());
            }
        }

        /// The result is the same for every `chunk` (the size of the encoded chunks) and `step` (the number of bytes
        /// passed to the decoder at a time).
        #[test]
        fn result_is_independent_of_input_splits(body in proptest::collection::vec(any::<u8>(), 1..300), chunk in 1_usize..100, step in 1_usize..50) {
            let mut encoded = Vec::new();
            for piece in body.chunks(chunk) {
                encoded.extend_from_slice(format!("{:x}\r\n", piece.len()).as_bytes());
                encoded.extend_from_slice(piece);
                encoded.extend_from_slice(b"\r\n");
            }
            encoded.extend_from_slice(b"0\r\n\r\n");
            prop_assert_eq!(decode(Decoder::unsigned(), &encoded, step), Ok((body, Vec::new())));
        }
    }
}
