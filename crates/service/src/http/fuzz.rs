//! Fuzz targets for PROXY protocol headers, for the credentials of processes, and for agreement between this crate and
//! hyper on request boundaries.

use super::{
    framing::FramingTracker,
    proxy_protocol::{self, HeaderError},
};
use crate::{access::Identity, secret_file::SecretFile};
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

pub const TARGETS: [Target; 3] = [
    ("process_credentials", fuzz_process_credentials),
    ("proxy_headers", fuzz_proxy_headers),
    ("requests", fuzz_request_framing),
];

/// The input is an identity from a certificate, or the text of a file with a token or a key.
fn fuzz_process_credentials(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else { return };
    if let Some(identity) = Identity::from_uri(text) {
        assert_eq!(identity.to_uri(), text);
    }

    if let Ok(file) = SecretFile::parse(text) {
        let _ = file.keys();
        assert!(file.all().all(|value| !value.is_empty()), "an empty secret would be accepted");
        assert_eq!(SecretFile::parse(&file.to_text()), Ok(file));
    }
}

fn fuzz_proxy_headers(input: &[u8]) {
    let read = |mut bytes: &[u8]| {
        let header = proxy_protocol::read(&mut bytes).now_or_never().expect("a slice is always ready");
        (header, bytes.len())
    };

    let (header, remaining) = read(input);
    let with_suffix = [input, b"GET / HTTP/1.1\r\n"].concat();
    match (header, read(&with_suffix)) {
        (Ok(header), (second_result, remaining_with_suffix)) => {
            assert_eq!(second_result.ok(), Some(header));
            assert_eq!(
                remaining_with_suffix - remaining,
                with_suffix.len() - input.len(),
                "bytes after the header were consumed"
            );
        }
        // Only a truncated header can become valid when more bytes follow.
        (Err(HeaderError::Io(_)), _) => {}
        (Err(_), (second_result, _)) => assert!(second_result.is_err()),
    }
}

/// Feeds the bytes of a connection to hyper one at a time. Whenever hyper has parsed a request head, [`FramingTracker`]
/// must have seen the same number of complete heads, unless it has flagged one of the requests as ambiguous.
fn fuzz_request_framing(input: &[u8]) {
    let counts = Arc::new(Mutex::new(RequestCounts {
        framing: FramingTracker::new(),
        has_head_started: false,
        tracker_request_count: 0,
        hyper_request_count: 0,
    }));

    let stream = ScriptedStream { bytes: input.to_vec().into(), counts: Arc::clone(&counts) };
    let service = service_fn(|request: Request<Incoming>| {
        counts.lock().count_and_check_hyper_request(!request.body().is_end_stream());
        async {
            let _ = request.into_body().collect().await;
            // Respond with an error, because after a successful CONNECT hyper would stop parsing the connection as
            // HTTP.
            let mut response = Response::new(Empty::<Bytes>::new());
            *response.status_mut() = StatusCode::BAD_REQUEST;
            Ok::<_, Infallible>(response)
        }
    });

    let connection = http1::Builder::new().header_read_timeout(None).serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    // hyper yields occasionally even though bytes are always available, so it is polled repeatedly.
    let mut cx = Context::from_waker(noop_waker_ref());
    for _ in 0..=input.len() {
        if connection.as_mut().poll(&mut cx).is_ready() {
            return;
        }
    }
}

/// The requests that [`FramingTracker`] saw, and those that hyper saw.
struct RequestCounts {
    framing: FramingTracker,
    /// Whether a request head has started. Empty lines before it do not count.
    has_head_started: bool,
    tracker_request_count: usize,
    hyper_request_count: usize,
}

impl RequestCounts {
    fn feed(&mut self, bytes: &[u8]) {
        self.framing.feed(bytes);
        let is_in_head = self.framing.is_in_head();
        self.has_head_started |= is_in_head && bytes.iter().any(|byte| !matches!(byte, b'\r' | b'\n'));
        if self.has_head_started && !is_in_head {
            self.has_head_started = false;
            self.tracker_request_count += 1;
        }
    }

    fn count_and_check_hyper_request(&mut self, has_body: bool) {
        self.hyper_request_count += 1;
        if !self.framing.is_ambiguous() {
            assert_eq!(
                self.tracker_request_count, self.hyper_request_count,
                "hyper and FramingTracker disagree on the number of requests"
            );
            assert_eq!(
                self.framing.is_in_body(),
                has_body,
                "hyper and FramingTracker disagree on whether a body follows"
            );
        }
    }
}

/// A connection that delivers `bytes` one at a time, and discards whatever is written to it.
struct ScriptedStream {
    bytes: Bytes,
    counts: Arc<Mutex<RequestCounts>>,
}

impl AsyncRead for ScriptedStream {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let len = self.bytes.len().min(1);
        let next_byte = self.bytes.split_to(len);
        self.counts.lock().feed(&next_byte);
        buffer.put_slice(&next_byte);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ScriptedStream {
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
    fn fuzz_corpus_passes_proxy_header_and_framing_checks() {
        bulkhead_fuzzing::run_seeds_and_mutations(&super::TARGETS);
    }
}
