//! Decodes the body of a delta upload, so that PutObject and UploadPart receive ordinary bytes. A delta is a sequence
//! of steps, each of which holds new bytes or refers to data that is already stored. Each step is encoded as one frame,
//! which may be compressed.

use super::{byte_count_parameter, run_blocking, signed_caller};
use crate::{
    body::TrafficMeter,
    body_declaration::BodyDeclaration,
    context::RequestContext,
    error::{Code, Error},
};
use bulkhead_cell_ops::{
    Caller, NodeContext, OpError,
    archive::{ArchiveError, delta::expand_step},
    body::{Body, BodyError, BodyStream},
    error::DigestKind,
};
use bulkhead_pieces::{
    delta::{DELTA_QUERY_PARAMETER, DeltaStep},
    frame::{FrameError, FrameHeader, HEADER_BYTES},
    limits::{BASE_DELTA_STEPS_MAX, BYTES_PER_DELTA_STEP, DELTA_STEP_OVERHEAD_BYTES_MAX, LITERAL_BYTES_MAX},
};
use bytes::Bytes;
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

/// Stores the reason why a delta could not be decoded, so that the handler can report it. The upload operation sees
/// only an incomplete body.
#[derive(Default)]
pub struct SharedDecodeError(Option<Arc<Mutex<Option<Error>>>>);

impl SharedDecodeError {
    pub fn take_or_convert(&self, error: OpError) -> Error {
        self.0.as_ref().and_then(|slot| slot.lock().take()).unwrap_or_else(|| error.into())
    }
}

/// Like [`RequestContext::take_object_body`], but decodes a delta.
pub fn decoded_object_body(
    cx: &mut RequestContext,
    declaration: BodyDeclaration,
) -> Result<(Body, SharedDecodeError), Error> {
    let Some(len) = byte_count_parameter(cx, DELTA_QUERY_PARAMETER)? else {
        return Ok((cx.take_object_body(declaration)?, SharedDecodeError::default()));
    };
    let caller = signed_caller(cx)?;
    if !declaration.has_md5_or_checksum_header() {
        let message = "A delta upload requires Content-MD5 or an x-amz-checksum- header for the decoded bytes.";
        return Err(Error::new(Code::InvalidRequest, message));
    }

    let Body { stream: input, mut declared_digests, .. } = cx.take_object_body(declaration)?;
    let decoder = Decoder {
        node: cx.node().clone(),
        caller,
        meter: cx.traffic_meter()?,
        input: input.fuse().boxed(),
        buffered: Bytes::new(),
        sha256: declared_digests.sha256.take().map(|expected_hash| (expected_hash, Sha256::new())),
        remaining_bytes: len,
        remaining_steps: BASE_DELTA_STEPS_MAX + len / BYTES_PER_DELTA_STEP,
        current_step_stream: stream::empty().boxed(),
        shared_error: Arc::default(),
    };

    let shared_error = SharedDecodeError(Some(Arc::clone(&decoder.shared_error)));
    Ok((
        Body { stream: stream::try_unfold(decoder, Decoder::next).boxed(), len: Some(len), declared_digests },
        shared_error,
    ))
}

struct Decoder {
    node: NodeContext,
    caller: Caller,
    meter: Arc<TrafficMeter>,
    input: BodyStream,
    /// Input bytes that have been received but not yet decoded.
    buffered: Bytes,
    /// The SHA-256 that the client signed for the encoded body, and a hasher of the input that has been read so far.
    sha256: Option<([u8; 32], Sha256)>,
    remaining_bytes: u64,
    remaining_steps: u64,
    /// The stream of the current step's remaining bytes.
    current_step_stream: BoxStream<'static, Result<Bytes, ArchiveError>>,
    shared_error: Arc<Mutex<Option<Error>>>,
}

impl Decoder {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, BodyError> {
        let error = match self.next_bytes().await {
            Ok(bytes) => return Ok(bytes.map(|bytes| (bytes, self))),
            Err(error) => error,
        };

        let is_reference_error = matches!(error.code, Code::InvalidPiece | Code::DamagedPiece | Code::AccessDenied);
        *self.shared_error.lock() = Some(error);
        // If a reference to stored data is invalid, read the rest of the body so that the client receives the error. A
        // client that is still sending would otherwise see only a closed connection, and retry with the same reference.
        while is_reference_error && self.input.try_next().await?.is_some() {}
        Err(BodyError::Incomplete("the delta cannot be decoded".into()))
    }

    async fn next_bytes(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            if let Some(bytes) = self.current_step_stream.try_next().await? {
                return Ok(Some(bytes));
            }
            let Some(step) = self.next_step().await? else { return Ok(None) };
            self.current_step_stream = expand_step(&self.node, &self.caller, step).await?;
        }
    }

    async fn next_step(&mut self) -> Result<Option<DeltaStep>, Error> {
        let header_bytes = self.read(HEADER_BYTES).await?;
        if header_bytes.is_empty() {
            let is_mismatch =
                self.sha256.take().is_some_and(|(expected_hash, hasher)| expected_hash[..] != hasher.finalize()[..]);
            return if is_mismatch { Err(OpError::BadDigest(DigestKind::ContentSha256).into()) } else { Ok(None) };
        }

        let too_many_steps_error =
            OpError::InvalidRequest("The delta has too many steps for its length. Use larger pieces.");
        self.remaining_steps = self.remaining_steps.checked_sub(1).ok_or(too_many_steps_error)?;

        // Limit the size of a step's frame to the remaining decoded length, because the memory that is reserved for the
        // upload depends on that length.
        let literal_bytes_max = usize::try_from(self.remaining_bytes).unwrap_or(usize::MAX).min(LITERAL_BYTES_MAX);
        let header = FrameHeader::read(&header_bytes, literal_bytes_max + DELTA_STEP_OVERHEAD_BYTES_MAX)?;
        let payload = self.read(header.payload_len).await?;
        let mut sha256 = self.sha256.take();
        self.meter.charge_decompressed_bytes(header.message_len.saturating_sub(header.payload_len) as u64).await;

        let decode = move || {
            if let Some((_, hasher)) = &mut sha256 {
                hasher.update(&header_bytes);
                hasher.update(&payload);
            }
            Ok::<_, FrameError>((header.decode::<DeltaStep>(&payload)?, sha256))
        };

        let (step, sha256) = run_blocking(&self.node, decode).await??;
        let too_long_error = OpError::InvalidRequest("The delta decodes to more bytes than bulkhead-delta states.");
        self.remaining_bytes = self.remaining_bytes.checked_sub(step.decoded_len()).ok_or(too_long_error)?;
        self.sha256 = sha256;
        Ok(Some(step))
    }

    /// Reads `len` bytes. Returns fewer only at the end of the body.
    async fn read(&mut self, len: usize) -> Result<Vec<u8>, BodyError> {
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            if self.buffered.is_empty() {
                let Some(frame) = self.input.try_next().await? else { break };
                self.buffered = frame;
            }
            bytes.extend_from_slice(&self.buffered.split_to(self.buffered.len().min(len - bytes.len())));
        }

        Ok(bytes)
    }
}
