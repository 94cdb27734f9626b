//! Reads the body of a request, either completely as an XML document or as a stream of object data. The bytes are
//! counted and rate-limited as they arrive.

use super::{
    body_declaration::{BodyDeclaration, Framing},
    chunked::{ChunkSignatureChain, Decoder, Trailers},
    error::{Code, Error},
    signature::SigningKey,
    vouchers::BodyProofCheck,
};
use bulkhead_cell_admission::rates::Permit;
use bulkhead_cell_limits::{DISCARD_TIMEOUT, DISCARDED_BODY_BYTES_MAX, DOCUMENT_BYTES_MAX, DOCUMENT_TIMEOUT};
use bulkhead_cell_ops::{
    body::{Body, BodyError, BodyStream},
    memory_budget::MemoryBudget,
};
use bulkhead_service::http::{BodyError as ConnectionError, BoxError};
use bytes::Bytes;
use futures::{FutureExt, Stream, StreamExt};
use http::{HeaderMap, header};
use http_body_util::{BodyExt, combinators::BoxBody};
use parking_lot::Mutex;
use std::{
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// A body as it comes from the connection.
pub type IncomingBody = BoxBody<Bytes, BoxError>;

/// How the signatures of a body's chunks are verified.
pub enum ChunkVerification {
    /// With the signing key, starting from the request's signature.
    WithKey(SigningKey, String),
    /// With a proof from the signer's cell, which is at the end of the body.
    WithProof(Box<BodyProofCheck>),
}

/// Counts the bytes of a request and its response, and charges them against the account's bandwidth limits.
pub struct TrafficMeter {
    rate_limit_permit: Permit,
    received_bytes: AtomicU64,
}

impl TrafficMeter {
    pub fn new(rate_limit_permit: Permit) -> Self {
        Self { rate_limit_permit, received_bytes: AtomicU64::new(0) }
    }

    /// Returns the account's scheduling weight, which determines its share of a busy cell relative to other accounts.
    pub fn scheduling_weight(&self) -> u32 {
        u32::try_from(self.rate_limit_permit.scheduling_weight()).unwrap_or(u32::MAX)
    }

    /// Bytes of the body received so far, before decoding.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// Charges the account for the bytes that decompression adds to the body, and waits if the account exceeds its rate
    /// limit.
    pub async fn charge_decompressed_bytes(&self, bytes: u64) {
        let wait = self.rate_limit_permit.record_received(bytes);
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }

    /// Stops counting the request towards the account's concurrency limit while it waits for queue messages.
    pub fn exclude_from_concurrency_limit(&self) {
        self.rate_limit_permit.exclude_from_concurrency_limit();
    }

    /// Counts bytes of the response that were sent.
    pub fn record_sent(&self, bytes: u64) {
        self.rate_limit_permit.record_sent(bytes);
    }
}

/// Whether to read and discard the body of a rejected request so that its connection can be reused. This is done only
/// if the body is short and the client is already sending it.
pub fn is_discardable(headers: &HeaderMap) -> bool {
    let len = headers.get(header::CONTENT_LENGTH).and_then(|len| len.to_str().ok()?.parse::<u64>().ok());
    len.is_some_and(|len| len <= DISCARDED_BODY_BYTES_MAX) && !headers.contains_key(header::EXPECT)
}

/// Reads and discards the rest of a body, since the connection can be used again only after the body's end.
pub async fn discard(mut body: IncomingBody) {
    let mut read_to_end = pin!(async { while let Some(Ok(_)) = body.frame().await {} });
    // The body has usually arrived with the headers, so poll once before setting up a timer.
    if read_to_end.as_mut().now_or_never().is_none() {
        // If the client does not finish within the timeout, its connection is closed.
        let _ = tokio::time::timeout(DISCARD_TIMEOUT, read_to_end).await;
    }
}

/// Returns the next bytes of a body, without metering them, or `None` at its end.
///
/// # Errors
/// Fails if the body is incomplete or too slow.
pub async fn next_frame(body: &mut Option<IncomingBody>) -> Result<Option<Bytes>, BodyError> {
    let Some(body) = body else { return Ok(None) };
    let frame = body.frame().await.transpose().map_err(|error| to_body_error(&error))?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

/// Returns the data frames of a body, metered and paced to the account's rate limit. Read timeouts are enforced by the
/// connection, not here.
fn metered_frames(body: IncomingBody, meter: Arc<TrafficMeter>) -> impl Stream<Item = Result<Bytes, BodyError>> + Send {
    futures::stream::unfold(Some(body), move |body| {
        let meter = Arc::clone(&meter);
        async move {
            let mut body = body?;
            loop {
                let data = match body.frame().await {
                    None => return None,
                    Some(Err(error)) => return Some((Err(to_body_error(&error)), None)),
                    Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
                };

                if !data.is_empty() {
                    let bytes = data.len() as u64;
                    meter.received_bytes.fetch_add(bytes, Ordering::Relaxed);
                    let wait = meter.rate_limit_permit.record_received(bytes);
                    if !wait.is_zero() {
                        // Pausing the reads applies backpressure to the client.
                        tokio::time::sleep(wait).await;
                    }
                    return Some((Ok(data), Some(body)));
                }
            }
        }
    })
}

fn to_body_error(error: &BoxError) -> BodyError {
    match error.downcast_ref::<ConnectionError>() {
        Some(ConnectionError::Stalled(_) | ConnectionError::TooSlow) => BodyError::TooSlow,
        Some(ConnectionError::ReadFailed(_)) | None => BodyError::Incomplete(error.to_string()),
    }
}

/// Reads a whole XML body and verifies it against the headers. The result holds its reservation from `budget` until it
/// is dropped.
///
/// # Errors
/// Fails if the body is too large, incomplete or too slow, or does not match the headers.
pub async fn read_xml_body(
    body: Option<IncomingBody>,
    meter: Arc<TrafficMeter>,
    declaration: &BodyDeclaration,
    budget: &MemoryBudget,
) -> Result<Bytes, Error> {
    if declaration.framing != Framing::NotChunked {
        return Err(Error::new(Code::NotImplemented, "An XML body cannot be sent as aws-chunked."));
    }

    let Some(body) = body else {
        declaration.verify_xml_body(b"")?;
        return Ok(Bytes::new());
    };

    // Only an empty body may omit its length. `mc admin` sends such bodies with chunked transfer encoding.
    let len = declaration.len.unwrap_or(0);
    let Some(len) = u32::try_from(len).ok().filter(|len| *len as usize <= DOCUMENT_BYTES_MAX) else {
        let message = format!("Your request was too large: an XML body must not exceed {DOCUMENT_BYTES_MAX} bytes.");
        return Err(Error::new(Code::MaxMessageLengthExceeded, message));
    };

    let reservation = budget.acquire(len).await?;
    let mut document = Vec::with_capacity(len as usize);
    let read_frames = async {
        let mut frames = pin!(metered_frames(body, meter));
        while let Some(frame) = frames.next().await {
            // The connection enforces a declared content length.
            document.extend_from_slice(&frame?);
            if declaration.len.is_none() && !document.is_empty() {
                return Err(Code::MissingContentLength.into());
            }
        }
        Ok::<(), Error>(())
    };

    tokio::time::timeout(DOCUMENT_TIMEOUT, read_frames).await.map_err(|_| BodyError::TooSlow)??;
    declaration.verify_xml_body(&document)?;
    Ok(reservation.attach_to(document))
}

/// Returns the body as decoded object data, with the length and digests that the headers and the trailer declare.
///
/// # Errors
/// Fails with `InvalidRequest` if the body's `aws-chunked` signatures cannot be verified.
pub fn object_body(
    body: Option<IncomingBody>,
    meter: Arc<TrafficMeter>,
    declaration: BodyDeclaration,
    chunk_verification: Option<ChunkVerification>,
) -> Result<Body, Error> {
    let shared_trailers = SharedTrailers::default();
    let decoder = match (declaration.framing, chunk_verification) {
        (Framing::NotChunked, _) => None,
        (Framing::UnsignedChunks, _) => Some((Decoder::unsigned(), None)),
        (Framing::SignedChunks { is_trailer_signed }, Some(ChunkVerification::WithKey(key, signature))) => {
            Some((Decoder::signed(ChunkSignatureChain::new(key, signature), is_trailer_signed), None))
        }
        (Framing::SignedChunks { is_trailer_signed }, Some(ChunkVerification::WithProof(check))) => {
            Some((Decoder::signed(ChunkSignatureChain::unverified(), is_trailer_signed), Some(check)))
        }
        (Framing::SignedChunks { .. }, None) => {
            return Err(Error::new(Code::InvalidRequest, "Signed chunks require Signature Version 4."));
        }
    };

    let stream: BodyStream = match (body, decoder) {
        (None, None) => Box::pin(futures::stream::empty()),
        (None, Some(decoder)) => {
            decode_stream(futures::stream::empty(), decoder, declaration.declared_trailer(), &shared_trailers)
        }
        (Some(body), None) => Box::pin(metered_frames(body, meter)),
        (Some(body), Some(decoder)) => {
            decode_stream(metered_frames(body, meter), decoder, declaration.declared_trailer(), &shared_trailers)
        }
    };

    Ok(declaration.into_body(stream, shared_trailers))
}

/// A shared location in which the `aws-chunked` decoder stores the trailers once the body is complete.
pub type SharedTrailers = Arc<Mutex<Option<Trailers>>>;

/// Returns the decoded payload of an `aws-chunked` body. Rejects a trailer other than `declared_trailer`, because it
/// would never be verified against the body.
fn decode_stream<S>(
    frames: S,
    (decoder, proof_check): (Decoder, Option<Box<BodyProofCheck>>),
    declared_trailer: Option<String>,
    shared_trailers: &SharedTrailers,
) -> BodyStream
where
    S: Stream<Item = Result<Bytes, BodyError>> + Send + 'static,
{
    struct DecodeState<S> {
        frames: Pin<Box<S>>,
        /// The bytes to decode next, in order.
        inputs: [Bytes; 2],
        decoder: Decoder,
        proof_check: Option<Box<BodyProofCheck>>,
        declared_trailer: Option<String>,
        shared_trailers: SharedTrailers,
    }

    let shared_trailers = Arc::clone(shared_trailers);
    let initial_state = DecodeState {
        frames: Box::pin(frames),
        inputs: Default::default(),
        decoder,
        proof_check,
        declared_trailer,
        shared_trailers,
    };
    let stream = futures::stream::try_unfold(Some(initial_state), |state| async move {
        let Some(mut state) = state else { return Ok(None) };
        loop {
            for index in 0..state.inputs.len() {
                if let Some(payload) = state.decoder.next_payload(&mut state.inputs[index])? {
                    return Ok(Some((payload, Some(state))));
                }
            }

            match (state.frames.next().await, &mut state.proof_check) {
                (Some(frame), None) => state.inputs[0] = frame?,
                (Some(frame), Some(check)) => state.inputs = check.withhold_end(frame?),
                (None, proof_check) => {
                    let (trailers, digest) = state.decoder.finish()?;
                    proof_check.as_ref().map_or(Ok(()), |check| check.verify(digest))?;
                    if let Some((name, _)) =
                        trailers.iter().find(|(name, _)| Some(name) != state.declared_trailer.as_ref())
                    {
                        return Err(BodyError::Malformed(format!(
                            "the trailer {name} is not declared in x-amz-trailer"
                        )));
                    }

                    *state.shared_trailers.lock() = Some(trailers);
                    return Ok(None);
                }
            }
        }
    });

    Box::pin(stream)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_admission::rates::{LimitDimension, RateLimiter};
    use bulkhead_model::{AccountId, EffectiveLimits};
    use bulkhead_service::env::Clock;
    use http_body::Frame;
    use http_body_util::StreamBody;

    #[tokio::test(start_paused = true)]
    async fn large_body_is_paced_to_account_rate_limit() {
        const FRAME_BYTES: usize = 64 << 10;
        const FRAME_COUNT: usize = 128;
        let limits = EffectiveLimits { bytes_in: 4 << 20, ..EffectiveLimits::default() };
        let clock = Clock::system();
        let limiter = RateLimiter::new(Arc::new(move |_| limits), clock.clone());
        let body = (0..FRAME_COUNT).map(|_| Ok::<_, BoxError>(Frame::data(Bytes::from_static(&[0; FRAME_BYTES]))));
        let body = BodyExt::boxed(StreamBody::new(futures::stream::iter(body)));
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let permit = limiter
            .admit(account, LimitDimension::Writes, (FRAME_COUNT * FRAME_BYTES) as u64)
            .expect("the account is within its rate limit");
        let started_at = clock.now();
        let results: Vec<_> = metered_frames(body, Arc::new(TrafficMeter::new(permit))).collect().await;
        assert!(results.len() == FRAME_COUNT && results.iter().all(Result::is_ok));

        let elapsed_ms = started_at.elapsed().as_millis();
        assert!((1_900..2_100).contains(&elapsed_ms), "8 MiB at 4 MiB a second took {elapsed_ms} ms");
    }
}
