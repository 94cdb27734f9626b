//! Delta uploads, which describe an object as literal bytes, zeros and references to pieces (deduplication units) that
//! are already stored. The body of a PutObject or UploadPart with `?bulkhead-delta=LENGTH` has one frame for each
//! [`DeltaStep`].

use crate::{
    Fingerprint,
    frame::{self, Encoding, deserialize_at_most},
    limits::{LITERAL_BYTES_MAX, PIECES_PER_MESSAGE_MAX},
    messages::{ObjectName, Piece},
};
use bytes::BytesMut;
use serde::{Deserialize, Serialize};

/// The query parameter that marks a body as a delta. Its value is the decoded length.
pub const DELTA_QUERY_PARAMETER: &str = "bulkhead-delta";

/// One instruction of a delta, which produces the next bytes of the decoded body.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeltaStep {
    Literal(BytesMut),
    Zeros(u64),
    Reference(PieceReference),
}

/// A reference to consecutive pieces of an object that is already stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PieceReference {
    pub source: ObjectName,
    pub offset: u64,
    /// The length and fingerprint of each piece.
    #[serde(deserialize_with = "deserialize_at_most::<PIECES_PER_MESSAGE_MAX, _, _>")]
    pub pieces: Vec<(u32, Fingerprint)>,
}

impl PieceReference {
    pub fn decoded_len(&self) -> u64 {
        self.pieces.iter().map(|(len, _)| u64::from(*len)).sum()
    }

    /// The offset after the last piece.
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(self.decoded_len())
    }
}

impl DeltaStep {
    pub fn decoded_len(&self) -> u64 {
        match self {
            Self::Literal(bytes) => bytes.len() as u64,
            Self::Zeros(len) => *len,
            Self::Reference(reference) => reference.decoded_len(),
        }
    }
}

/// Builds a delta from the pieces of a body, in order. Merges adjacent pieces of the same kind into one step, and
/// compresses literal bytes.
#[derive(Debug, Default)]
pub struct DeltaWriter {
    frames: Vec<u8>,
    pending_step: Option<DeltaStep>,
}

impl DeltaWriter {
    pub fn push_literal(&mut self, bytes: &[u8]) {
        for bytes in bytes.chunks(LITERAL_BYTES_MAX) {
            match &mut self.pending_step {
                Some(DeltaStep::Literal(last)) if last.len() + bytes.len() <= LITERAL_BYTES_MAX => {
                    last.extend_from_slice(bytes);
                }
                Some(_) | None => self.flush_and_start_step(Some(DeltaStep::Literal(bytes.into()))),
            }
        }
    }

    pub fn push_zeros(&mut self, len: u64) {
        match &mut self.pending_step {
            Some(DeltaStep::Zeros(last)) => *last += len,
            Some(_) | None => self.flush_and_start_step(Some(DeltaStep::Zeros(len))),
        }
    }

    /// Adds a reference to a piece of the object `source`.
    pub fn push_reference(&mut self, source: &ObjectName, Piece { offset, len, fingerprint }: Piece) {
        match &mut self.pending_step {
            Some(DeltaStep::Reference(last))
                if last.source == *source && last.end() == offset && last.pieces.len() < PIECES_PER_MESSAGE_MAX =>
            {
                last.pieces.push((len, fingerprint));
            }
            Some(_) | None => {
                let reference = PieceReference { source: source.clone(), offset, pieces: vec![(len, fingerprint)] };
                self.flush_and_start_step(Some(DeltaStep::Reference(reference)));
            }
        }
    }

    pub fn finish(mut self) -> Vec<u8> {
        self.flush_and_start_step(None);
        self.frames
    }

    fn flush_and_start_step(&mut self, next: Option<DeltaStep>) {
        if let Some(step) = std::mem::replace(&mut self.pending_step, next) {
            let encoding = if matches!(step, DeltaStep::Literal(_)) { Encoding::Zstd } else { Encoding::Plain };
            self.frames.extend(frame::encode(&step, encoding));
        }
    }
}
