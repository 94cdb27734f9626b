//! Serves one HTTP/2 connection.
//!
//! Requests reach the handler in the same form as over HTTP/1.1, with a `Host` header. This module uses `h2` directly
//! because hyper never sends `100 Continue`, gives all connections the same flow-control window, and waits forever for
//! a client that stops reading one of several responses.

use super::{
    BoxError, ListenerOptions, RequestBody,
    activity::ActivityStream,
    connection::ClientInfo,
    erased_handler::{ErasedHandler, ResponseBody},
    minimum_rate::MinimumRate,
    timeout_stream::IdleTimeout,
};
use crate::{env::Clock, limits};
use bytes::Bytes;
use futures::{
    FutureExt as _,
    stream::{FuturesUnordered, StreamExt as _},
};
use h2::{
    Reason, RecvStream, SendStream,
    server::{Builder, Connection, SendResponse},
};
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_body::{Body, Frame, SizeHint};
use http_body_util::Either;
use parking_lot::Mutex;
use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{Semaphore, SemaphorePermit},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// The ALPN identifier of HTTP/2.
pub const ALPN: &[u8] = b"h2";

/// Connection-specific headers, which HTTP/2 does not allow.
static HTTP1_ONLY_HEADERS: [HeaderName; 5] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// Serves the connection until it closes or, once `stop` is cancelled, until its in-flight requests have finished.
pub(super) async fn serve<IO>(
    io: IO,
    client: ClientInfo,
    handler: ErasedHandler,
    options: &ListenerOptions,
    clock: &Clock,
    stop: &CancellationToken,
) where
    IO: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let listener_name = options.name;
    let peer = client.address.0;
    let handshake = Builder::new()
        // This is the window of each stream. It can be large, because the connection window limits the sum over all
        // streams.
        .initial_window_size(limits::HTTP2_LARGE_WINDOW_BYTES / 2)
        .initial_connection_window_size(limits::HTTP2_WINDOW_BYTES)
        .max_concurrent_streams(limits::HTTP2_REQUESTS_PER_CONNECTION_MAX)
        .max_header_list_size(limits::REQUEST_HEAD_BYTES_MAX as u32)
        .max_send_buffer_size(limits::CONNECTION_BUFFER_BYTES)
        .handshake(ActivityStream { io, activity: client.activity.clone() });

    let mut connection = match timeout(options.header_timeout, handshake).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return tracing::debug!(server = listener_name, %peer, %error, "a connection broke"),
        Err(_) => return tracing::debug!(server = listener_name, %peer, "a client began HTTP/2 and sent no settings"),
    };

    let minimum_rate = MinimumRate::new(clock.clone(), options.slow_client_lag_max, options.bytes_per_second_min);
    let mut responses = FuturesUnordered::new();
    let mut large_window_permit = None;
    let mut is_draining = false;

    // This timer is the idle timeout while no request is in flight, and the drain timeout once the connection is
    // draining.
    let mut timer = pin!(sleep(options.idle_timeout));
    loop {
        let has_drain_timed_out = tokio::select! {
            accepted = connection.accept() => match accepted {
                Some(Ok((request, mut responder))) => {
                    let Ok(permit) = options.buffer_policy.http2_request_permits.try_acquire() else {
                        // `REFUSED_STREAM` tells clients that nothing was executed, so they retry the request.
                        responder.send_reset(Reason::REFUSED_STREAM);
                        continue;
                    };
                    if large_window_permit.is_none() && !request.body().is_end_stream() {
                        large_window_permit = try_enlarge_window(&mut connection, &options.buffer_policy.large_window_permits);
                    }
                    let response_future = handle_request(request, responder, &client, handler.clone(), options, minimum_rate.clone(), clock);
                    let active_request = client.activity.begin_request();
                    responses.push(response_future.inspect(|_| drop((permit, active_request))));
                    continue;
                }
                Some(Err(error)) => return tracing::debug!(server = listener_name, %peer, %error, "a connection broke"),
                None => return,
            },
            Some(result) = responses.next() => {
                if let Err(error) = result {
                    tracing::debug!(server = listener_name, %peer, %error, "an answer was cut off");
                }
                if responses.is_empty() && !is_draining {
                    timer.as_mut().reset(clock.now() + options.idle_timeout);
                }
                continue;
            }
            () = stop.cancelled(), if !is_draining => false,
            () = &mut timer, if is_draining || responses.is_empty() => is_draining,
        };

        if has_drain_timed_out {
            return tracing::debug!(server = listener_name, %peer, "a connection was cut off: it did not end in time");
        }

        is_draining = true;
        connection.graceful_shutdown();
        timer.as_mut().reset(clock.now() + options.drain_timeout);
    }
}

/// Enlarges the connection's flow-control window, if the memory budget allows it. With the small window, uploads are
/// slow on high-latency networks.
fn try_enlarge_window<'a, IO>(
    connection: &mut Connection<IO, Bytes>,
    permits: &'a Semaphore,
) -> Option<SemaphorePermit<'a>>
where
    IO: AsyncRead + AsyncWrite + Unpin,
{
    let permit = permits.try_acquire().ok()?;
    connection.set_target_window_size(limits::HTTP2_LARGE_WINDOW_BYTES);
    Some(permit)
}

/// The handle for sending the response, or `None` once the response has started. The request body uses it to send
/// `100 Continue`.
type SharedResponder = Arc<Mutex<Option<SendResponse<Bytes>>>>;

/// Handles one request.
///
/// # Errors
/// Fails if the client cancels the request or does not read the response, or if the handler fails.
async fn handle_request(
    request: Request<RecvStream>,
    responder: SendResponse<Bytes>,
    client: &ClientInfo,
    handler: ErasedHandler,
    options: &ListenerOptions,
    minimum_rate: MinimumRate,
    clock: &Clock,
) -> Result<(), BoxError> {
    let is_head_request = request.method() == Method::HEAD;
    let responder = Arc::new(Mutex::new(Some(responder)));
    let request = to_http1_request(request, &responder).map(|body| {
        RequestBody::new(Either::Right(body), options.stall_timeout, minimum_rate.clone())
            .reporting_lag_to(&client.activity)
    });
    let read_progress = request.body().progress();
    let client_reset =
        poll_fn(|cx| responder.lock().as_mut().map_or(Poll::Pending, |responder| responder.poll_reset(cx)));
    let response = tokio::select! {
        response = handler.call(client.attach_to(request)) => response?,
        reason = client_reset => return Err(reason?.description().into()),
    };

    let (mut head, body) = response.into_parts();
    HTTP1_ONLY_HEADERS.iter().for_each(|name| drop(head.headers.remove(name)));
    let date = || HeaderValue::try_from(httpdate::fmt_http_date(clock.wall_time().into()));
    if !head.headers.contains_key(header::DATE) {
        head.headers.insert(header::DATE, date()?);
    }

    let is_end_of_stream = is_head_request || body.is_end_stream();
    if let Some(length) = body.size_hint().exact().filter(|_| !is_head_request && may_have_content_length(head.status))
    {
        head.headers.entry(header::CONTENT_LENGTH).or_insert_with(|| length.into());
    }

    let (timeout, minimum_rate) = match head.extensions.get::<super::AllowReadPauses>() {
        Some(_) => (limits::READ_PAUSE_TIMEOUT, MinimumRate::new(clock.clone(), limits::READ_PAUSE_TIMEOUT, 1)),
        None => (options.stall_timeout, minimum_rate),
    };

    let mut responder = responder.lock().take().ok_or("the response has already started")?;
    let stream = responder.send_response(Response::from_parts(head, ()), is_end_of_stream)?;
    let mut response = ResponseStream { stream, timeout: IdleTimeout::new(timeout), minimum_rate };
    if !is_end_of_stream {
        response.send(body).await?;
    }
    if !read_progress.has_ended() {
        response.wait_for_client_reset().await;
    }
    Ok(())
}

fn may_have_content_length(status: StatusCode) -> bool {
    !status.is_informational() && status != StatusCode::NO_CONTENT
}

/// Converts a request to its HTTP/1.1 form, with a `Host` header and a path instead of an absolute URI.
fn to_http1_request(request: Request<RecvStream>, responder: &SharedResponder) -> Request<Incoming> {
    let (mut head, stream) = request.into_parts();
    let host = head.uri.authority().and_then(|authority| HeaderValue::try_from(authority.as_str()).ok());
    if let Some(host) = host {
        head.headers.insert(header::HOST, host);
    }
    if let Some(target) = head.uri.path_and_query() {
        head.uri = Uri::from(target.clone());
    }

    let expect = head.headers.get(header::EXPECT);
    let expects_continue = expect.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
    let length = head.headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    Request::from_parts(
        head,
        Incoming {
            stream,
            remaining_bytes: length,
            continue_responder: expects_continue.then(|| Arc::clone(responder)),
        },
    )
}

/// The body of an HTTP/2 request.
pub(super) struct Incoming {
    stream: RecvStream,
    /// The number of body bytes still to come, according to `Content-Length`. `h2` rejects a body of another length.
    remaining_bytes: Option<u64>,
    /// Set while the client is waiting for `100 Continue`.
    continue_responder: Option<SharedResponder>,
}

impl Body for Incoming {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if let Some(responder) = self.continue_responder.take()
            && let Some(responder) = responder.lock().as_mut()
        {
            let mut continue_response = Response::new(());
            *continue_response.status_mut() = StatusCode::CONTINUE;
            responder.send_informational(continue_response)?;
        }

        let Some(data) = ready!(self.stream.poll_data(cx)?) else {
            // Trailers are discarded, as they are over HTTP/1.1.
            return Poll::Ready(None);
        };

        self.stream.flow_control().release_capacity(data.len())?;
        self.remaining_bytes = self.remaining_bytes.map(|length| length.saturating_sub(data.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match self.remaining_bytes {
            _ if self.is_end_stream() => SizeHint::with_exact(0),
            Some(length) => SizeHint::with_exact(length),
            None => SizeHint::default(),
        }
    }
}

/// A response whose headers have been sent.
struct ResponseStream {
    stream: SendStream<Bytes>,
    timeout: IdleTimeout,
    /// The minimum rate at which the client must read.
    minimum_rate: MinimumRate,
}

impl ResponseStream {
    async fn send(&mut self, body: ResponseBody) -> Result<(), BoxError> {
        let mut body = pin!(body);
        while let Some(frame) = poll_fn(|cx| self.poll_frame(body.as_mut(), cx)).await {
            let frame = frame.inspect_err(|_| self.stream.send_reset(Reason::INTERNAL_ERROR))?;
            // Responses have no trailers.
            let Ok(mut data) = frame.into_data() else { break };
            while !data.is_empty() {
                self.stream.reserve_capacity(data.len());
                let capacity = poll_fn(|cx| self.poll_send_capacity(cx)).await?;
                let slice = data.split_to(capacity.min(data.len()));
                self.stream.send_data(slice, false)?;
            }
        }

        Ok(self.stream.send_data(Bytes::new(), true)?)
    }

    /// Waits briefly for a client that is still sending its body to reset the stream. Otherwise the server resets it
    /// when the request ends, and curl discards a response that arrives together with a reset.
    async fn wait_for_client_reset(mut self) {
        // A timeout is expected here and is not an error.
        let _ = timeout(limits::LINGER_TIMEOUT, poll_fn(|cx| self.stream.poll_reset(cx))).await;
    }

    /// Returns the next frame of the body, or an error as soon as the client cancels the request.
    fn poll_frame(
        &mut self,
        body: Pin<&mut ResponseBody>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Poll::Ready(reason) = self.stream.poll_reset(cx)? {
            return Poll::Ready(Some(Err(reason.description().into())));
        }
        body.poll_frame(cx)
    }

    /// Returns the number of bytes that flow control allows to be sent, which is at least one. Resets the stream if the
    /// client does not read, or reads too slowly.
    fn poll_send_capacity(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, BoxError>> {
        while self.stream.capacity() == 0 {
            match self.stream.poll_capacity(cx) {
                Poll::Ready(Some(capacity)) => drop(capacity?),
                Poll::Ready(None) => return Poll::Ready(Err("the client cancelled the request".into())),
                Poll::Pending => {
                    self.minimum_rate.start_waiting();
                    ready!(self.timeout.poll_expired(cx));
                    self.stream.send_reset(Reason::CANCEL);
                    return Poll::Ready(Err("the client did not read the response in time".into()));
                }
            }
        }

        self.timeout.reset();
        let capacity = self.stream.capacity();
        if self.minimum_rate.record_and_check_too_slow(capacity) {
            self.stream.send_reset(Reason::CANCEL);
            return Poll::Ready(Err("the client reads too slowly".into()));
        }
        Poll::Ready(Ok(capacity))
    }
}

#[cfg(test)]
mod tests;
