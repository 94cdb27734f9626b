//! One connection with a client that chose HTTP/2.
//!
//! Requests reach the handler as over HTTP/1.1, with a `Host` header. This uses `h2` and not hyper, which never sends `100 Continue`, gives
//! all connections the same window, and waits forever for a client that stops reading one of several answers.

use super::{
    Boxed, Options, RequestBody,
    connection::Client,
    erased::{ErasedHandler, ResponseBody},
    guard::IdleTimeout,
    pace::MinimumRate,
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

/// The protocol's name in a TLS handshake.
pub const ALPN: &[u8] = b"h2";

/// One permit for each connection that may upload fast.
static WIDE_WINDOWS: Semaphore = Semaphore::const_new(limits::HTTP2_WIDE_WINDOWS_MAX);

/// One permit for each request in flight. Over HTTP/1.1 the number of connections limits them.
static REQUESTS: Semaphore = Semaphore::const_new(limits::HTTP2_REQUESTS_IN_ALL_MAX);

/// Headers that HTTP/2 does not allow.
static OF_HTTP1: [HeaderName; 5] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// Serves the connection until it ends or, after `stop`, until its requests in flight have ended.
pub(super) async fn serve<IO>(
    io: IO,
    client: Client,
    handler: ErasedHandler,
    options: &Options,
    clock: &Clock,
    stop: &CancellationToken,
) where
    IO: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let name = options.name;
    let peer = client.peer.0;
    let handshake = Builder::new()
        // The window of the connection limits all its requests together.
        .initial_window_size(limits::HTTP2_WIDE_WINDOW_BYTES / 2)
        .initial_connection_window_size(limits::HTTP2_WINDOW_BYTES)
        .max_concurrent_streams(limits::HTTP2_REQUESTS_MAX)
        .max_header_list_size(limits::HEAD_BYTES_MAX as u32)
        .max_send_buffer_size(limits::CONNECTION_BUFFER_BYTES)
        .handshake(io);
    let mut connection = match timeout(options.head_patience, handshake).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return tracing::debug!(server = name, %peer, %error, "a connection broke"),
        Err(_) => return tracing::debug!(server = name, %peer, "a client began HTTP/2 and sent no settings"),
    };
    let pace = MinimumRate::new(clock.clone(), options.slow_grace, options.bytes_per_second_min);
    let mut answers = FuturesUnordered::new();
    let mut wide = None;
    let mut ending = false;
    // While no request is in flight: when to end the connection. Once it is ending: when to cut it off.
    let mut limit = pin!(sleep(options.idle_patience));
    loop {
        let too_late = tokio::select! {
            accepted = connection.accept() => match accepted {
                Some(Ok((request, mut respond))) => {
                    let Ok(slot) = REQUESTS.try_acquire() else {
                        // With this reason, clients know that nothing was executed, and send the request again.
                        respond.send_reset(Reason::REFUSED_STREAM);
                        continue;
                    };
                    if wide.is_none() && !request.body().is_end_stream() {
                        wide = widen(&mut connection);
                    }
                    let answered = answer(request, respond, client, handler.clone(), options, pace.clone(), clock);
                    answers.push(answered.inspect(|_| drop(slot)));
                    continue;
                }
                Some(Err(error)) => return tracing::debug!(server = name, %peer, %error, "a connection broke"),
                None => return,
            },
            Some(answered) = answers.next() => {
                if let Err(error) = answered {
                    tracing::debug!(server = name, %peer, %error, "an answer was cut off");
                }
                if answers.is_empty() && !ending {
                    limit.as_mut().reset(clock.now() + options.idle_patience);
                }
                continue;
            }
            () = stop.cancelled(), if !ending => false,
            () = &mut limit, if ending || answers.is_empty() => ending,
        };
        if too_late {
            return tracing::debug!(server = name, %peer, "a connection was cut off: it did not end in time");
        }
        ending = true;
        connection.graceful_shutdown();
        limit.as_mut().reset(clock.now() + options.drain_patience);
    }
}

/// Lets the client send more at once, if there is memory for it. Otherwise uploads are slow where the network has a long delay.
fn widen<IO>(connection: &mut Connection<IO, Bytes>) -> Option<SemaphorePermit<'static>>
where
    IO: AsyncRead + AsyncWrite + Unpin,
{
    let permit = WIDE_WINDOWS.try_acquire().ok()?;
    connection.set_target_window_size(limits::HTTP2_WIDE_WINDOW_BYTES);
    Some(permit)
}

/// Where the answer goes, until it has begun. The request's body sends `100 Continue` there.
type Respond = Arc<Mutex<Option<SendResponse<Bytes>>>>;

/// Answers one request.
///
/// # Errors
/// When the client gave the request up or does not read the answer, or the handler failed.
async fn answer(
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
    client: Client,
    handler: ErasedHandler,
    options: &Options,
    pace: MinimumRate,
    clock: &Clock,
) -> Result<(), Boxed> {
    let asks_for_head = request.method() == Method::HEAD;
    let respond = Arc::new(Mutex::new(Some(respond)));
    let request = as_http1(request, &respond)
        .map(|body| RequestBody::new(Either::Right(body), options.stall_patience, pace.clone()));
    let mark = request.body().mark();
    let given_up = poll_fn(|cx| respond.lock().as_mut().map_or(Poll::Pending, |respond| respond.poll_reset(cx)));
    let response = tokio::select! {
        response = handler.call(client.named_in(request)) => response?,
        reason = given_up => return Err(reason?.description().into()),
    };
    let (mut head, body) = response.into_parts();
    OF_HTTP1.iter().for_each(|name| drop(head.headers.remove(name)));
    let date = || HeaderValue::try_from(httpdate::fmt_http_date(clock.wall().into()));
    if !head.headers.contains_key(header::DATE) {
        head.headers.insert(header::DATE, date()?);
    }
    let ends = asks_for_head || body.is_end_stream();
    if let Some(length) = body.size_hint().exact().filter(|_| !asks_for_head && may_have_length(head.status)) {
        head.headers.entry(header::CONTENT_LENGTH).or_insert_with(|| length.into());
    }
    let (patience, pace) = match head.extensions.get::<super::Pausable>() {
        Some(_) => (limits::PAUSE_TIMEOUT, MinimumRate::new(clock.clone(), limits::PAUSE_TIMEOUT, 1)),
        None => (options.stall_patience, pace),
    };
    let mut respond = respond.lock().take().ok_or("the response has already started")?;
    let stream = respond.send_response(Response::from_parts(head, ()), ends)?;
    let mut answer = Answer { stream, patience: IdleTimeout::new(patience), pace };
    if !ends {
        answer.send(body).await?;
    }
    if !mark.has_ended() {
        answer.linger().await;
    }
    Ok(())
}

fn may_have_length(status: StatusCode) -> bool {
    !status.is_informational() && status != StatusCode::NO_CONTENT
}

/// The request as a client of HTTP/1.1 sends it: with a `Host` header, and a path instead of a URI.
fn as_http1(request: Request<RecvStream>, respond: &Respond) -> Request<Incoming> {
    let (mut head, stream) = request.into_parts();
    let host = head.uri.authority().and_then(|authority| HeaderValue::try_from(authority.as_str()).ok());
    if let Some(host) = host {
        head.headers.insert(header::HOST, host);
    }
    if let Some(target) = head.uri.path_and_query() {
        head.uri = Uri::from(target.clone());
    }
    let expect = head.headers.get(header::EXPECT);
    let asks_first = expect.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
    let length = head.headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    Request::from_parts(head, Incoming { stream, length, asks: asks_first.then(|| Arc::clone(respond)) })
}

/// The body of a request as it arrives.
pub(super) struct Incoming {
    stream: RecvStream,
    /// Bytes of the body still to come, by its `Content-Length`. `h2` refuses a body of another length.
    length: Option<u64>,
    /// The client waits for `100 Continue`.
    asks: Option<Respond>,
}

impl Body for Incoming {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if let Some(respond) = self.asks.take()
            && let Some(respond) = respond.lock().as_mut()
        {
            let mut go_on = Response::new(());
            *go_on.status_mut() = StatusCode::CONTINUE;
            respond.send_informational(go_on)?;
        }
        let Some(data) = ready!(self.stream.poll_data(cx)?) else {
            // Trailers end here, as those of HTTP/1.1 do.
            return Poll::Ready(None);
        };
        self.stream.flow_control().release_capacity(data.len())?;
        self.length = self.length.map(|length| length.saturating_sub(data.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match self.length {
            _ if self.is_end_stream() => SizeHint::with_exact(0),
            Some(length) => SizeHint::with_exact(length),
            None => SizeHint::default(),
        }
    }
}

/// An answer whose head was sent.
struct Answer {
    stream: SendStream<Bytes>,
    patience: IdleTimeout,
    /// The pace at which the client reads.
    pace: MinimumRate,
}

impl Answer {
    async fn send(&mut self, body: ResponseBody) -> Result<(), Boxed> {
        let mut body = pin!(body);
        while let Some(frame) = poll_fn(|cx| self.poll_frame(body.as_mut(), cx)).await {
            let frame = frame.inspect_err(|_| self.stream.send_reset(Reason::INTERNAL_ERROR))?;
            // Answers have no trailers.
            let Ok(mut data) = frame.into_data() else { break };
            while !data.is_empty() {
                self.stream.reserve_capacity(data.len());
                let room = poll_fn(|cx| self.poll_room(cx)).await?;
                let piece = data.split_to(room.min(data.len()));
                self.stream.send_data(piece, false)?;
            }
        }
        Ok(self.stream.send_data(Bytes::new(), true)?)
    }

    /// Waits a while for a client that is still sending. The end of this request resets it, and curl forgets an answer that comes with a reset.
    async fn linger(mut self) {
        // A timeout is the expected end here, not a fault.
        let _ = timeout(limits::LINGER_TIMEOUT, poll_fn(|cx| self.stream.poll_reset(cx))).await;
    }

    /// The next piece of the body, or an error as soon as the client gives the request up.
    fn poll_frame(
        &mut self,
        body: Pin<&mut ResponseBody>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Boxed>>> {
        if let Poll::Ready(reason) = self.stream.poll_reset(cx)? {
            return Poll::Ready(Some(Err(reason.description().into())));
        }
        body.poll_frame(cx)
    }

    /// How many bytes the client has room for, at least one. Cuts off a client that does not read, or reads too slowly.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, Boxed>> {
        while self.stream.capacity() == 0 {
            match self.stream.poll_capacity(cx) {
                Poll::Ready(Some(room)) => drop(room?),
                Poll::Ready(None) => return Poll::Ready(Err("the client cancelled the request".into())),
                Poll::Pending => {
                    self.pace.waits();
                    ready!(self.patience.poll_expired(cx));
                    self.stream.send_reset(Reason::CANCEL);
                    return Poll::Ready(Err("the client did not read the response in time".into()));
                }
            }
        }
        self.patience.reset();
        let room = self.stream.capacity();
        if self.pace.moved(room) {
            self.stream.send_reset(Reason::CANCEL);
            return Poll::Ready(Err("the client reads too slowly".into()));
        }
        Poll::Ready(Ok(room))
    }
}

#[cfg(test)]
mod tests;
