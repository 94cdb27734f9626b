//! Forwards an upload with signed chunks when the signer is in another cell.
//!
//! Only the signer's cell can verify the chunks, so it gets a copy of the body and returns a proof. The router appends
//! the proof to the body, and the bucket's cell commits nothing without it. The copy advances only as fast as the
//! bucket's cell reads.

use super::{
    RequestContext, forward,
    voucher::{SignerCellRequest, SignerCellResponse},
};
use crate::{Router, error::RouterError, limits::STREAM_STALL_TIMEOUT, upstream::attempt::NodeResponse};
use bulkhead_s3::vouched_request::{BODY_PROOF_BYTES, has_signed_chunks};
use bulkhead_service::http::{BoxError, RequestBody};
use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    channel::{mpsc, oneshot},
    future::{Either, select},
};
use http::{header, request::Parts};
use http_body::{Body, Frame, SizeHint};
use std::{
    pin::{Pin, pin},
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
};

pub(super) fn is_needed(head: &Parts, body: &RequestBody, cx: &RequestContext) -> bool {
    cx.voucher.is_some() && has_signed_chunks(&head.headers) && !body.is_end_stream() && cx.copy_source.is_none()
}

/// Forwards the request, and appends the proof to its body.
///
/// # Errors
/// Fails like [`forward::run`], or if the signer's cell does not respond.
pub(super) async fn forward(
    router: &Router,
    mut head: Parts,
    body: RequestBody,
    cx: &mut RequestContext,
) -> Result<NodeResponse, RouterError> {
    let request = SignerCellRequest::new(&head, cx)?.ok_or(RouterError::MissingCredentials)?;
    let len = body.size_hint().exact();
    let (frame_sender, frames) = mpsc::channel(1);
    let (proof_sender, proof) = oneshot::channel();
    let interruption = Arc::new(OnceLock::new());
    let body = BodyWithProof {
        client_body: body,
        frame_sender: Some(frame_sender),
        proof: Some(proof),
        interruption: Arc::clone(&interruption),
    };

    head.headers.remove(header::CONTENT_LENGTH);
    let body = RequestBody::from_http_body(body, STREAM_STALL_TIMEOUT, router.env.clock.clone());
    let forwarding = pin!(forward::run(router, head, body, cx));
    let verification = pin!(fetch_proof(router, request, frames, len, proof_sender));
    let (outcome, rejection) = match select(forwarding, verification).await {
        Either::Left((outcome, _)) => (outcome, None),
        Either::Right((rejection, forwarding)) => (forwarding.await, rejection),
    };

    // The bucket's cell has received no proof if the body was interrupted, so report the cause of the interruption.
    let is_success = outcome.as_ref().is_ok_and(|response| response.response.status().is_success());
    match (interruption.get().filter(|_| !is_success), rejection) {
        (Some(Interruption::Client(error)), _) => Err(*error),
        (Some(Interruption::SignerCell), Some(rejection)) => rejection,
        (Some(Interruption::SignerCell), None) => Err(RouterError::Unreachable),
        (None, _) => outcome,
    }
}

/// Sends the copy to the signer's cell, and passes the proof to `proof_sender`. If there is no proof, returns the
/// outcome for the client.
async fn fetch_proof(
    router: &Router,
    request: SignerCellRequest,
    mut frames: mpsc::Receiver<Option<Bytes>>,
    len: Option<u64>,
    proof_sender: oneshot::Sender<Bytes>,
) -> Option<Result<NodeResponse, RouterError>> {
    // Wait for the body, because the bucket's cell may reject the request without asking for it.
    let first_frame = frames.next().await?;
    let is_complete = first_frame.is_none();
    let start = Bytes::from([request.encoded_head.clone(), first_frame.unwrap_or_default()].concat());
    let remaining = len.map(|len| len + request.encoded_head.len() as u64);
    let copy = BodyCopy { start: Some(start), frames, is_complete, remaining };

    match request.fetch_body_proof(router, copy).await {
        Ok(SignerCellResponse::Granted(proof, _)) if proof.len() == BODY_PROOF_BYTES => {
            // This fails only if the request to the bucket's cell has already ended.
            let _ = proof_sender.send(proof);
            None
        }
        Ok(SignerCellResponse::Granted(..)) => Some(Err(RouterError::InvalidResponse)),
        Ok(SignerCellResponse::Denied(response)) => Some(Ok(*response)),
        Err(error) => Some(Err(error)),
    }
}

/// The reason why the body for the bucket's cell ended early.
#[derive(Debug, Clone, Copy, thiserror::Error)]
enum Interruption {
    #[error(transparent)]
    Client(RouterError),
    #[error("the signer's cell has not verified the body")]
    SignerCell,
}

/// The body for the bucket's cell: the client's body, followed by the proof.
struct BodyWithProof {
    client_body: RequestBody,
    /// Gets a copy of each frame, and `None` after the last one.
    frame_sender: Option<mpsc::Sender<Option<Bytes>>>,
    proof: Option<oneshot::Receiver<Bytes>>,
    interruption: Arc<OnceLock<Interruption>>,
}

impl BodyWithProof {
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Interruption>> {
        if let Some(sender) = &mut self.frame_sender {
            // The channel closes once the copy has its declared length. That is a failure only if data follows.
            let is_open = ready!(sender.poll_ready(cx)).is_ok();
            let frame = ready!(Pin::new(&mut self.client_body).poll_frame(cx)).transpose();
            let frame = frame.map_err(|error| Interruption::Client(forward::client_body_error(&error)))?;

            // HTTP trailers end the body, and are not forwarded.
            let data = frame.and_then(|frame| frame.into_data().ok());
            let is_copied = is_open && sender.start_send(data.clone()).is_ok();
            match data {
                Some(data) if is_copied || data.is_empty() => return Poll::Ready(Ok(Some(data))),
                Some(_) => return Poll::Ready(Err(Interruption::SignerCell)),
                None => self.frame_sender = None,
            }
        }

        let Some(proof) = &mut self.proof else { return Poll::Ready(Ok(None)) };
        let proof = ready!(proof.poll_unpin(cx));
        self.proof = None;
        Poll::Ready(proof.map(Some).map_err(|_| Interruption::SignerCell))
    }
}

impl Body for BodyWithProof {
    type Data = Bytes;
    type Error = Interruption;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Interruption>>> {
        let result = ready!(self.poll_data(cx)).map_err(|error| *self.interruption.get_or_init(|| error));
        Poll::Ready(result.map(|data| data.map(Frame::data)).transpose())
    }

    fn size_hint(&self) -> SizeHint {
        let proof_len = if self.proof.is_some() { BODY_PROOF_BYTES as u64 } else { 0 };
        self.client_body.size_hint().exact().map_or_else(SizeHint::new, |len| SizeHint::with_exact(len + proof_len))
    }
}

/// The body for the signer's cell. It fails if the original ends early, so that the failure is not blamed on a node.
struct BodyCopy {
    /// The encoded head and the first frame.
    start: Option<Bytes>,
    frames: mpsc::Receiver<Option<Bytes>>,
    is_complete: bool,
    remaining: Option<u64>,
}

impl Body for BodyCopy {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let data = match self.start.take() {
            None if !self.is_complete => ready!(self.frames.poll_next_unpin(cx)).ok_or("the upload was interrupted")?,
            start => start,
        };

        let len = data.as_ref().map_or(0, |data| data.len() as u64);
        self.remaining = self.remaining.map(|remaining| remaining.saturating_sub(len));
        self.is_complete |= data.is_none();
        Poll::Ready(data.map(|data| Ok(Frame::data(data))))
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining.map_or_else(SizeHint::new, SizeHint::with_exact)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;
    use http_body_util::{BodyExt as _, Full};

    #[tokio::test]
    async fn proof_is_appended_even_if_the_copy_ends_before_the_end_of_the_body_is_read() {
        let client_body = Full::new(Bytes::from_static(b"body"));
        let (frame_sender, frames) = mpsc::channel(1);
        let (proof_sender, proof) = oneshot::channel();
        let mut body = BodyWithProof {
            client_body: RequestBody::from_http_body(client_body, STREAM_STALL_TIMEOUT, Clock::system()),
            frame_sender: Some(frame_sender),
            proof: Some(proof),
            interruption: Arc::default(),
        };
        body.frame().await.expect("a frame").expect("the copy is open");

        drop(frames);
        proof_sender.send(Bytes::from_static(b"proof")).expect("the body waits for it");

        assert_eq!(body.collect().await.expect("the body is complete").to_bytes(), "proof");
    }
}
