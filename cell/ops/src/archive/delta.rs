//! Expands a delta upload, in which the client describes an object as a list of steps instead of sending all its bytes.
//! A step is a literal, a run of zeros, or a reference to pieces (byte ranges identified by fingerprints) of a stored
//! object. As in CopyObject, the source of a reference is read a few slices ahead, and those slices are not charged to
//! the node's memory budgets.

use super::{ArchiveError, CallerBucket, admit_stage, foreign_bucket_error};
use crate::{
    Caller, NodeContext, OpError,
    blob_io::{self, ObjectData},
    context::run_blocking,
    dedup::fingerprint_key,
    download_body::ReadStream,
    validate,
};
use bulkhead_cell_admission::cost::Cost;
use bulkhead_cell_index::command::Rejection;
use bulkhead_cell_limits::{COST_INDEX_READ, READ_SLICE_BYTES};
use bulkhead_pieces::{
    Fingerprint, FingerprintKey, PIECE_BYTES_MAX,
    delta::{DeltaStep, PieceReference},
    messages::ObjectName,
};
use bytes::{Bytes, BytesMut};
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use std::collections::VecDeque;

/// Returns the bytes of a step. No byte of a piece is returned before its fingerprint is verified.
///
/// # Errors
/// Fails if the caller may not read the source of a reference, or the source lacks the bytes.
pub async fn expand_step(
    node: &NodeContext,
    caller: &Caller,
    step: DeltaStep,
) -> Result<BoxStream<'static, Result<Bytes, ArchiveError>>, ArchiveError> {
    Ok(match step {
        DeltaStep::Literal(bytes) => stream::iter([Ok(bytes.freeze())]).boxed(),
        DeltaStep::Zeros(len) => {
            let zeros = move |offset| vec![0; usize::try_from(len - offset).unwrap_or(usize::MAX).min(PIECE_BYTES_MAX)];
            stream::iter((0..len).step_by(PIECE_BYTES_MAX).map(move |offset: u64| Ok(zeros(offset).into()))).boxed()
        }
        DeltaStep::Reference(reference) => {
            // The client decides when a step arrives, so each reference gets a new deadline.
            let caller = Caller { deadline: node.commit_deadline(), ..caller.clone() };
            stream::try_unfold(PieceReader::open(node, &caller, reference).await?, PieceReader::next).boxed()
        }
    })
}

/// Reads the pieces of a reference from the source object, and verifies their fingerprints.
struct PieceReader {
    node: NodeContext,
    fingerprint_key: FingerprintKey,
    /// The name of the source object and the offset of the next piece, for error messages.
    object_name: String,
    offset: u64,
    pieces: VecDeque<(u32, Fingerprint)>,
    slices: ReadStream,
    /// The unused bytes of the last slice.
    unread_bytes: Bytes,
}

impl PieceReader {
    async fn open(node: &NodeContext, caller: &Caller, reference: PieceReference) -> Result<Self, ArchiveError> {
        let end = reference.end();
        let PieceReference { source: ObjectName { bucket, key }, offset, pieces } = reference;
        validate::check_key(&key)?;

        let object_name = format!("{bucket}/{key}");
        let invalid = |reason| ArchiveError::InvalidPiece { object: object_name.clone(), offset, reason };
        if pieces.iter().any(|(len, _)| *len as usize > PIECE_BYTES_MAX) {
            return Err(invalid("a piece is larger than 256 KiB"));
        }

        let permit = admit_stage(caller, Cost::from_units(COST_INDEX_READ)).await?;
        let bucket = match CallerBucket::open(node, caller, &bucket).await {
            Err(OpError::Rejected(Rejection::NoSuchBucket)) => Err(foreign_bucket_error(&bucket)),
            result => result,
        }?;

        let source = match bucket.readable_object(caller, &key) {
            Err(OpError::Rejected(Rejection::NoSuchKey | Rejection::IsDeleteMarker { .. })) => {
                return Err(invalid("the object does not exist"));
            }
            Ok(source) if source.len < end => return Err(invalid("the object is too short")),
            result => result?,
        };

        drop(permit);
        let data_key = bucket.data_key(node, caller, &key, &source).await?;
        let account_fingerprint_key =
            fingerprint_key(&node.get_or_create_account_key(caller, bucket.record.owner).await?.secret);
        let slices = blob_io::read_internally(
            node,
            caller,
            &bucket.view,
            ObjectData::from_object(source, data_key),
            offset..end,
        )
        .await;
        let slices = slices.map_err(|error| read_error(&object_name, offset, error))?;
        Ok(Self {
            node: node.clone(),
            fingerprint_key: account_fingerprint_key,
            object_name,
            offset,
            pieces: pieces.into(),
            slices,
            unread_bytes: Bytes::new(),
        })
    }

    /// Reads and verifies the next pieces, about [`READ_SLICE_BYTES`] in total. Returns `None` after the last piece.
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, ArchiveError> {
        let mut expected_pieces = Vec::new();
        let mut len = 0;
        while len < READ_SLICE_BYTES as usize
            && let Some((piece_len, fingerprint)) = self.pieces.pop_front()
        {
            expected_pieces.push((len..len + piece_len as usize, fingerprint));
            len += piece_len as usize;
        }

        if expected_pieces.is_empty() {
            return Ok(None);
        }

        let bytes = self.read(len).await.map_err(|error| read_error(&self.object_name, self.offset, error))?;
        let fingerprint_key = self.fingerprint_key.clone();
        let bytes_to_verify = bytes.clone();
        let find_mismatch = move || {
            Ok(expected_pieces.into_iter().find(|(range, expected_fingerprint)| {
                fingerprint_key.fingerprint(&bytes_to_verify[range.clone()]) != *expected_fingerprint
            }))
        };

        if let Some((range, _)) = run_blocking(&self.node, find_mismatch).await? {
            let object_name = self.object_name;
            let offset = self.offset + range.start as u64;
            return Err(ArchiveError::InvalidPiece {
                object: object_name,
                offset,
                reason: "it has another fingerprint",
            });
        }

        self.offset += len as u64;
        Ok(Some((bytes, self)))
    }

    async fn read(&mut self, len: usize) -> Result<Bytes, OpError> {
        let mut bytes = BytesMut::with_capacity(len);
        while bytes.len() < len {
            if self.unread_bytes.is_empty() {
                let slice = self.slices.try_next().await.map_err(|error| error.0)?;
                self.unread_bytes =
                    slice.ok_or_else(|| OpError::Internal("an object is shorter than its record".into()))?;
            }
            bytes.extend_from_slice(&self.unread_bytes.split_to(self.unread_bytes.len().min(len - bytes.len())));
        }

        Ok(bytes.freeze())
    }
}

/// Converts an error from reading the source object. An internal error means that no stored copy of the data is intact,
/// so the client is told to send the bytes instead. Other errors, such as busy or unreachable nodes, are passed on so
/// that the client retries.
fn read_error(object_name: &str, offset: u64, error: OpError) -> ArchiveError {
    let OpError::Internal(reason) = error else { return error.into() };
    tracing::warn!(why = %reason, "cannot read a piece that a delta references");
    ArchiveError::DamagedPiece { object: object_name.to_owned(), offset }
}
