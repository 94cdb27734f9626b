//! Turns the steps of a delta upload into bytes. Like a copy, a reference reads a few slices ahead outside the memory budgets.

use super::{ArchiveError, OwnBucket, not_own, stage, without_budgets};
use crate::{
    Caller, NodeContext, OpError,
    context::off_thread,
    dedup::fingerprint_key,
    download_body::ReadStream,
    store::{self, Content},
    validate,
};
use bulkhead_cell_admission::cost::Cost;
use bulkhead_cell_index::command::Refusal;
use bulkhead_cell_limits::{COST_VIEW, READ_SLICE_BYTES};
use bulkhead_pieces::{
    Fingerprint, FingerprintKey, PIECE_BYTES_MAX,
    delta::{Reference, Step},
    messages::ObjectName,
};
use bytes::{Bytes, BytesMut};
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use std::collections::VecDeque;

/// The bytes of a step. No byte of a piece is returned before its fingerprint is verified.
///
/// # Errors
/// When the caller may not read the source of a reference, or the source lacks the bytes.
pub async fn expand(
    cell: &NodeContext,
    caller: &Caller,
    step: Step,
) -> Result<BoxStream<'static, Result<Bytes, ArchiveError>>, ArchiveError> {
    Ok(match step {
        Step::Literal(bytes) => stream::iter([Ok(bytes.freeze())]).boxed(),
        Step::Zeros(len) => {
            let zeros = move |at| vec![0; usize::try_from(len - at).unwrap_or(usize::MAX).min(PIECE_BYTES_MAX)];
            stream::iter((0..len).step_by(PIECE_BYTES_MAX).map(move |at: u64| Ok(zeros(at).into()))).boxed()
        }
        Step::Reference(reference) => {
            // The client decides when a step arrives.
            let caller = Caller { deadline: cell.commit_deadline(), ..caller.clone() };
            stream::try_unfold(Verifier::open(cell, &caller, reference).await?, Verifier::next).boxed()
        }
    })
}

/// Reads the pieces of a reference.
struct Verifier {
    cell: NodeContext,
    key: FingerprintKey,
    /// The source and the offset of the next piece, for errors.
    object: String,
    offset: u64,
    pieces: VecDeque<(u32, Fingerprint)>,
    slices: ReadStream,
    /// The unused bytes of the last slice.
    rest: Bytes,
}

impl Verifier {
    async fn open(cell: &NodeContext, caller: &Caller, reference: Reference) -> Result<Self, ArchiveError> {
        let end = reference.end();
        let Reference { source: ObjectName { bucket, key }, offset, pieces } = reference;
        validate::key(&key)?;
        let object = format!("{bucket}/{key}");
        let invalid = |why| ArchiveError::InvalidPiece { object: object.clone(), offset, why };
        if pieces.iter().any(|(len, _)| *len as usize > PIECE_BYTES_MAX) {
            return Err(invalid("a piece is larger than 256 KiB"));
        }
        let held = stage(caller, Cost::units_of(COST_VIEW)).await?;
        let bucket = match OwnBucket::open(cell, caller, &bucket).await {
            Err(OpError::Refused(Refusal::NoSuchBucket)) => Err(not_own(&bucket)),
            opened => opened,
        }?;
        let source = match bucket.readable(caller, &key) {
            Err(OpError::Refused(Refusal::NoSuchKey | Refusal::IsMarker { .. })) => {
                return Err(invalid("the object does not exist"));
            }
            Ok(source) if source.len < end => return Err(invalid("the object is too short")),
            found => found?,
        };
        drop(held);
        let data_key = bucket.data_key(cell, caller, &key, &source).await?;
        let key = fingerprint_key(&cell.account_key(caller, bucket.record.owner).await?.secret);
        let cell = without_budgets(cell);
        let slices = store::read(&cell, caller, &bucket.view, Content::of(source, data_key), offset..end).await;
        let slices = slices.map_err(|error| unreadable(&object, offset, error))?;
        Ok(Self { cell, key, object, offset, pieces: pieces.into(), slices, rest: Bytes::new() })
    }

    /// The next pieces, about one slice of them.
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, ArchiveError> {
        let mut expected = Vec::new();
        let mut len = 0;
        while len < READ_SLICE_BYTES as usize
            && let Some((piece, fingerprint)) = self.pieces.pop_front()
        {
            expected.push((len..len + piece as usize, fingerprint));
            len += piece as usize;
        }
        if expected.is_empty() {
            return Ok(None);
        }
        let bytes = self.read(len).await.map_err(|error| unreadable(&self.object, self.offset, error))?;
        let key = self.key.clone();
        let read = bytes.clone();
        let compare =
            move || Ok(expected.into_iter().find(|(at, stated)| key.fingerprint(&read[at.clone()]) != *stated));
        if let Some((at, _)) = off_thread(&self.cell, compare).await? {
            let object = self.object;
            let offset = self.offset + at.start as u64;
            return Err(ArchiveError::InvalidPiece { object, offset, why: "it has another fingerprint" });
        }
        self.offset += len as u64;
        Ok(Some((bytes, self)))
    }

    async fn read(&mut self, len: usize) -> Result<Bytes, OpError> {
        let mut bytes = BytesMut::with_capacity(len);
        while bytes.len() < len {
            if self.rest.is_empty() {
                let slice = self.slices.try_next().await.map_err(|fault| fault.0)?;
                self.rest = slice.ok_or_else(|| OpError::Internal("an object is shorter than its record".into()))?;
            }
            bytes.extend_from_slice(&self.rest.split_to(self.rest.len().min(len - bytes.len())));
        }
        Ok(bytes.freeze())
    }
}

/// A retry helps if nodes are busy or unreachable, but not if no copy is intact.
fn unreadable(object: &str, offset: u64, error: OpError) -> ArchiveError {
    let OpError::Internal(why) = error else { return error.into() };
    tracing::warn!(%why, "cannot read a piece that a delta references");
    ArchiveError::DamagedPiece { object: object.to_owned(), offset }
}
