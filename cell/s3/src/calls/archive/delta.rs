//! Decodes the body of a delta upload, so that PutObject and UploadPart receive ordinary bytes.

use super::{blocking, caller, number};
use crate::{
    body::Meter,
    context::Context,
    error::{Code, Error},
    stated::Stated,
};
use bulkhead_cell_ops::{
    Caller, NodeContext, OpError,
    archive::{ArchiveError, delta::expand},
    body::{Body, BodyError, BodyStream},
    error::Digest,
};
use bulkhead_pieces::{
    delta::{PARAMETER, Step},
    frame::{FrameError, HEADER_BYTES, Header},
    limits::{BYTES_PER_STEP, LITERAL_BYTES_MAX, STEP_OVERHEAD_BYTES_MAX, STEPS_FREE},
};
use bytes::Bytes;
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

/// The reason why a delta could not be decoded. The upload itself only sees a body that ends early.
#[derive(Default)]
pub struct DecodeError(Option<Arc<Mutex<Option<Error>>>>);

impl DecodeError {
    pub fn or(&self, error: OpError) -> Error {
        self.0.as_ref().and_then(|own| own.lock().take()).unwrap_or_else(|| error.into())
    }
}

/// Like [`Context::object_bytes`], but decodes a delta.
pub fn object_bytes(cx: &mut Context, stated: Stated) -> Result<(Body, DecodeError), Error> {
    let Some(len) = number(cx, PARAMETER)? else { return Ok((cx.object_bytes(stated)?, DecodeError::default())) };
    let caller = caller(cx)?;
    if !stated.has_digest() {
        let message = "A delta upload requires Content-MD5 or an x-amz-checksum- header for the decoded bytes.";
        return Err(Error::new(Code::InvalidRequest, message));
    }
    let Body { stream: input, mut stated, .. } = cx.object_bytes(stated)?;
    let decoder = Decoder {
        cell: cx.cell().clone(),
        caller,
        meter: cx.meter()?,
        input: input.fuse().boxed(),
        rest: Bytes::new(),
        sha256: stated.sha256.take().map(|stated| (stated, Sha256::new())),
        bytes_left: len,
        steps_left: STEPS_FREE + len / BYTES_PER_STEP,
        step: stream::empty().boxed(),
        failed: Arc::default(),
    };
    let reason = DecodeError(Some(Arc::clone(&decoder.failed)));
    Ok((Body { stream: stream::try_unfold(decoder, Decoder::next).boxed(), len: Some(len), stated }, reason))
}

struct Decoder {
    cell: NodeContext,
    caller: Caller,
    meter: Arc<Meter>,
    input: BodyStream,
    /// Received, but not yet decoded.
    rest: Bytes,
    /// The signed hash of the encoded body, and the hash so far.
    sha256: Option<([u8; 32], Sha256)>,
    bytes_left: u64,
    steps_left: u64,
    /// The remaining bytes of the current step.
    step: BoxStream<'static, Result<Bytes, ArchiveError>>,
    failed: Arc<Mutex<Option<Error>>>,
}

impl Decoder {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, BodyError> {
        let error = match self.next_bytes().await {
            Ok(bytes) => return Ok(bytes.map(|bytes| (bytes, self))),
            Err(error) => error,
        };
        let is_of_reference = matches!(error.code, Code::InvalidPiece | Code::DamagedPiece | Code::AccessDenied);
        *self.failed.lock() = Some(error);
        // A client that is still sending would only see a closed connection, and would retry with the same reference.
        while is_of_reference && self.input.try_next().await?.is_some() {}
        Err(BodyError::Incomplete("the delta cannot be decoded".into()))
    }

    async fn next_bytes(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            if let Some(bytes) = self.step.try_next().await? {
                return Ok(Some(bytes));
            }
            let Some(step) = self.next_step().await? else { return Ok(None) };
            self.step = expand(&self.cell, &self.caller, step).await?;
        }
    }

    async fn next_step(&mut self) -> Result<Option<Step>, Error> {
        let start = self.read(HEADER_BYTES).await?;
        if start.is_empty() {
            let differs = self.sha256.take().is_some_and(|(stated, actual)| stated[..] != actual.finalize()[..]);
            return if differs { Err(OpError::BadDigest(Digest::ContentSha256).into()) } else { Ok(None) };
        }
        let too_many = OpError::InvalidRequest("The delta has too many steps for its length. Use larger pieces.");
        self.steps_left = self.steps_left.checked_sub(1).ok_or(too_many)?;
        // The upload's share of memory depends on its decoded length, so a short upload must not have large frames.
        let literal_max = usize::try_from(self.bytes_left).unwrap_or(usize::MAX).min(LITERAL_BYTES_MAX);
        let header = Header::read(&start, literal_max + STEP_OVERHEAD_BYTES_MAX)?;
        let payload = self.read(header.payload_len).await?;
        let mut sha256 = self.sha256.take();
        self.meter.inflated(header.message_len.saturating_sub(header.payload_len) as u64).await;
        let decode = move || {
            if let Some((_, hash)) = &mut sha256 {
                hash.update(&start);
                hash.update(&payload);
            }
            Ok::<_, FrameError>((header.decode::<Step>(&payload)?, sha256))
        };
        let (step, sha256) = blocking(&self.cell, decode).await??;
        let too_long = OpError::InvalidRequest("The delta decodes to more bytes than bulkhead-delta states.");
        self.bytes_left = self.bytes_left.checked_sub(step.decoded_len()).ok_or(too_long)?;
        self.sha256 = sha256;
        Ok(Some(step))
    }

    /// Returns fewer than `len` bytes only at the end of the body.
    async fn read(&mut self, len: usize) -> Result<Vec<u8>, BodyError> {
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            if self.rest.is_empty() {
                let Some(next) = self.input.try_next().await? else { break };
                self.rest = next;
            }
            bytes.extend_from_slice(&self.rest.split_to(self.rest.len().min(len - bytes.len())));
        }
        Ok(bytes)
    }
}
