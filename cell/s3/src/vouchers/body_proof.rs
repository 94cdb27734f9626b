//! The proof that the chunk signatures of a streamed body are valid.
//!
//! Only the signer's cell can verify these signatures, so the router sends it a copy of the body. That cell signs a
//! digest of the chunks, and the router appends the signature to the body that it sends to the bucket's cell.

use bulkhead_cell_ops::body::BodyError;
use bulkhead_s3::vouched_request::BODY_PROOF_BYTES;
use bulkhead_service::delegation::{self, KeyPair, StatementKind};
use bytes::Bytes;

pub(super) fn sign(key_pair: &KeyPair, request_digest: [u8; 32], chunks_digest: [u8; 32]) -> Vec<u8> {
    key_pair.sign(StatementKind::BodyProof, &[request_digest, chunks_digest].concat())
}

/// Separates the proof from the end of a body, and verifies it.
pub struct BodyProofCheck {
    /// The public key of the signer's cell.
    cell_key: String,
    request_digest: [u8; 32],
    /// The last bytes that have arrived.
    withheld: Vec<u8>,
}

impl BodyProofCheck {
    pub(super) fn new(cell_key: String, request_digest: [u8; 32]) -> Self {
        Self { cell_key, request_digest, withheld: Vec::new() }
    }

    /// Takes the next bytes of the body, and returns those that cannot be part of the proof, in two pieces.
    pub fn withhold_end(&mut self, mut frame: Bytes) -> [Bytes; 2] {
        let end = frame.split_off(frame.len().saturating_sub(BODY_PROOF_BYTES));
        let released_len = (self.withheld.len() + end.len()).saturating_sub(BODY_PROOF_BYTES);
        let released = self.withheld.drain(..released_len).collect();
        self.withheld.extend_from_slice(&end);
        [released, frame]
    }

    /// Verifies the proof after the end of the body.
    ///
    /// # Errors
    /// Fails unless the signer's cell has verified the same chunks for the same request.
    pub fn verify(&self, chunks_digest: [u8; 32]) -> Result<(), BodyError> {
        let statement = [self.request_digest, chunks_digest].concat();
        let is_valid = delegation::is_signed_by(&self.cell_key, StatementKind::BodyProof, &statement, &self.withheld);
        if is_valid { Ok(()) } else { Err(BodyError::SignatureMismatch) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::auth::Token;

    #[test]
    fn proof_is_found_in_frames_of_any_size_and_is_valid_for_one_request_and_body() {
        let key_pair = KeyPair::for_cell(&Token::new(&"a".repeat(32)).expect("long enough"));
        let body: Vec<u8> = (0..=255).collect();
        let received = [body.clone(), sign(&key_pair, [1; 32], [2; 32])].concat();

        for frame_len in [1, 63, 64, 65, 300, 1000] {
            for (request_digest, chunks_digest, expected) in [(1, 2, true), (3, 2, false), (1, 3, false)] {
                let mut check = BodyProofCheck::new(key_pair.public_key(), [request_digest; 32]);
                let frames = received.chunks(frame_len).map(Bytes::copy_from_slice);
                let released: Vec<u8> = frames.flat_map(|frame| check.withhold_end(frame).concat()).collect();

                assert_eq!(released, body, "frames of {frame_len} bytes");
                assert_eq!(check.verify([chunks_digest; 32]).is_ok(), expected, "frames of {frame_len} bytes");
            }
        }
    }
}
