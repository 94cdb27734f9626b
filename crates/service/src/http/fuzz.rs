//! Fuzz targets: headers of the PROXY protocol, and requests as this module and hyper see them.

use super::{
    framing::Framing,
    proxy_protocol::{self, HeaderError},
};
use bulkhead_fuzzing::Target;
use bytes::Bytes;
use futures::{FutureExt as _, task::noop_waker_ref};
use http::{Request, Response, StatusCode};
use http_body::Body as _;
use http_body_util::{BodyExt as _, Empty};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::{
    convert::Infallible,
    io,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub const TARGETS: [Target; 2] = [("proxy_headers", proxy_headers), ("requests", requests)];

fn proxy_headers(input: &[u8]) {
    let read = |mut bytes: &[u8]| {
        let named = proxy_protocol::read(&mut bytes).now_or_never().expect("a slice is always ready");
        (named, bytes.len())
    };
    let (named, left) = read(input);
    let more = [input, b"GET / HTTP/1.1\r\n"].concat();
    match (named, read(&more)) {
        (Ok(named), (again, left_of_more)) => {
            assert_eq!(again.ok(), Some(named));
            assert_eq!(left_of_more - left, more.len() - input.len(), "bytes after the header were taken");
        }
        // Only a header that is cut off can become one.
        (Err(HeaderError::Broken(_)), _) => {}
        (Err(_), (again, _)) => assert!(again.is_err()),
    }
}

/// Gives hyper the bytes of a connection one by one. Whenever hyper has the head of a request, [`Framing`] must see the end of as many heads, unless it has
/// called one of the requests ambiguous.
fn requests(input: &[u8]) {
    let seen = Arc::new(Mutex::new(Seen { framing: Framing::new(), has_begun: false, heads: 0, requests: 0 }));
    let wire = Wire { bytes: input.to_vec().into(), seen: Arc::clone(&seen) };
    let service = service_fn(|request: Request<Incoming>| {
        seen.lock().compare(!request.body().is_end_stream());
        async {
            let _ = request.into_body().collect().await;
            // Not a success, after which hyper would leave the connection of a CONNECT to others.
            let mut response = Response::new(Empty::<Bytes>::new());
            *response.status_mut() = StatusCode::BAD_REQUEST;
            Ok::<_, Infallible>(response)
        }
    });
    let connection = http1::Builder::new().header_read_timeout(None).serve_connection(TokioIo::new(wire), service);
    let mut connection = pin!(connection);
    // hyper yields now and then, though there are always bytes to read.
    let mut cx = Context::from_waker(noop_waker_ref());
    for _ in 0..=input.len() {
        if connection.as_mut().poll(&mut cx).is_ready() {
            return;
        }
    }
}

/// The requests that [`Framing`] saw, and those that hyper saw.
struct Seen {
    framing: Framing,
    /// A head has begun: empty lines before it do not count.
    has_begun: bool,
    heads: usize,
    requests: usize,
}

impl Seen {
    fn feed(&mut self, bytes: &[u8]) {
        self.framing.feed(bytes);
        let is_in_head = self.framing.is_in_head();
        self.has_begun |= is_in_head && bytes.iter().any(|byte| !matches!(byte, b'\r' | b'\n'));
        if self.has_begun && !is_in_head {
            self.has_begun = false;
            self.heads = self.heads + 1;
        }
    }

    fn compare(&mut self, has_body: bool) {
        self.requests += 1;
        if !self.framing.is_ambiguous() {
            assert_eq!(self.heads, self.requests, "another request ends here");
            assert_eq!(self.framing.is_in_body(), has_body, "a body begins here, or none");
        }
    }
}

/// A connection whose client has sent everything, and reads nothing.
struct Wire {
    bytes: Bytes,
    seen: Arc<Mutex<Seen>>,
}

impl AsyncRead for Wire {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let len = self.bytes.len().min(1);
        let next = self.bytes.split_to(len);
        self.seen.lock().feed(&next);
        buffer.put_slice(&next);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Wire {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_header_of_a_proxy_breaks_its_parser_and_hyper_sees_the_requests_that_are_judged() {
        bulkhead_fuzzing::replay(&super::TARGETS);
    }
}
