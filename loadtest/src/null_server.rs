//! A stub S3 server that does almost no work. It is used to find the highest load that the load test itself can
//! generate, and to show how the load test reports a stalled server.
//!
//! It stores only the length of each object and the version number from which its content was generated, and generates
//! the same bytes again for reads. It can be configured to stop responding once, for a given time.

use crate::{client::Payload, clock, workload::ObjectContent};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    convert::Infallible,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{net::TcpListener, task::JoinSet};

const CONTENT_VERSION_HEADER: &str = "x-amz-meta-version";
const EMPTY_LISTING: &[u8] = b"<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>";

/// The period in which the server does not respond.
#[derive(Debug, Clone, Copy)]
pub struct Stall {
    pub starts_at: Instant,
    pub duration: Duration,
}

struct Store {
    version_and_length_by_path: Mutex<HashMap<String, (u64, u64)>>,
    stall: Option<Stall>,
}

/// Serves `listener` until cancelled.
pub fn serve(listener: TcpListener, stall: Option<Stall>) -> BoxFuture<'static, ()> {
    let store = Arc::new(Store { version_and_length_by_path: Mutex::default(), stall });
    Box::pin(serve_connections(listener, move |request| handle(store.clone(), request)))
}

/// Rejects all requests on `listener` with `503 SlowDown` until cancelled.
pub fn reject_all(listener: TcpListener) -> BoxFuture<'static, ()> {
    let slow_down = |_| async {
        let body = Bytes::from_static(b"<Error><Code>SlowDown</Code></Error>");
        Response::builder().status(StatusCode::SERVICE_UNAVAILABLE).body(Payload::Bytes(body))
    };
    Box::pin(serve_connections(listener, slow_down))
}

/// Passes every request on `listener` to `handler` until cancelled.
pub async fn serve_connections<A, E>(
    listener: TcpListener,
    handler: impl Fn(Request<Incoming>) -> A + Clone + Send + 'static,
) where
    A: Future<Output = Result<Response<Payload>, E>> + Send,
    E: std::error::Error + Send + Sync + 'static,
{
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        // Fails only on a connection that is already broken.
        let _nodelay = stream.set_nodelay(true);
        let service = service_fn(handler.clone());
        // Errors of a connection do not matter here.
        connections
            .spawn(async move { drop(http1::Builder::new().serve_connection(TokioIo::new(stream), service).await) });
        while connections.try_join_next().is_some() {}
    }
}

/// Listens on a loopback port. Port 0 chooses a free one.
///
/// # Errors
/// Fails if the port is in use.
pub async fn listen(port: u16) -> std::io::Result<(TcpListener, SocketAddr)> {
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    let address = listener.local_addr()?;
    Ok((listener, address))
}

async fn handle(store: Arc<Store>, request: Request<Incoming>) -> Result<Response<Payload>, Infallible> {
    let (head, mut body) = request.into_parts();
    let mut length = 0;
    while let Some(Ok(frame)) = body.frame().await {
        length += frame.data_ref().map_or(0, Bytes::len) as u64;
    }

    if let Some(Stall { starts_at, duration }) = store.stall {
        let now = clock::now();
        if now >= starts_at && now < starts_at + duration {
            tokio::time::sleep_until((starts_at + duration).into()).await;
        }
    }

    Ok(store.respond(&head.method, head.uri.path(), &head.headers, length))
}

impl Store {
    fn respond(&self, method: &Method, path: &str, headers: &HeaderMap, length: u64) -> Response<Payload> {
        let response = Response::builder().header("etag", "\"0\"");
        // The key, without the bucket's name.
        let key = path.trim_start_matches('/').split_once('/').map(|(_, key)| key).unwrap_or_default();
        let requires_absent = headers.contains_key("if-none-match");
        let result = match *method {
            _ if key.is_empty() => response.body(Payload::Bytes(Bytes::from_static(EMPTY_LISTING))),
            Method::PUT if requires_absent && self.version_and_length_by_path.lock().contains_key(path) => {
                response.status(StatusCode::PRECONDITION_FAILED).body(Payload::Empty)
            }
            Method::PUT => {
                let version =
                    headers.get(CONTENT_VERSION_HEADER).and_then(|text| text.to_str().ok()?.parse().ok()).unwrap_or(0);
                self.version_and_length_by_path.lock().insert(path.to_owned(), (version, length));
                response.body(Payload::Empty)
            }
            Method::DELETE => {
                self.version_and_length_by_path.lock().remove(path);
                response.status(StatusCode::NO_CONTENT).body(Payload::Empty)
            }
            _ => {
                let object = self.version_and_length_by_path.lock().get(path).copied();
                match object {
                    None => response.status(StatusCode::NOT_FOUND).body(Payload::Empty),
                    Some((version, length)) => {
                        let response =
                            response.header(CONTENT_VERSION_HEADER, version).header("content-length", length);
                        let content = Payload::from_content(ObjectContent::new(key, version, length));
                        response.body(if *method == Method::HEAD { Payload::Empty } else { content })
                    }
                }
            }
        };

        result.expect("all headers are numbers and constants")
    }
}
