//! A fake cell node that responds as the test specifies and records the requests that it receives.

use super::any_port;
use bulkhead_model::headers;
use bulkhead_service::{
    Env,
    http::{ListenerOptions, RequestBody, ServerHandle, serve},
};
use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    io::{Error, ErrorKind},
    net::SocketAddr,
    sync::Arc,
};
use tokio::{net::TcpSocket, sync::Semaphore};

/// How a fake node handles a request.
#[derive(Debug, Clone)]
pub enum NodeAction {
    /// Reads the body and echoes it with status 200. If the router requests a voucher (a cell's confirmation of an
    /// access key, for use in another cell), returns the request's credential scope as the voucher.
    Echo,
    /// Responds with this status without reading the body.
    Reject(StatusCode),
    /// Reports that the request was not executed, without reading the body.
    NotExecuted,
    /// Like `NotExecuted`, because the node cannot reach a majority of its cell.
    NoQuorum,
    /// Reads the body and reports that it does not know whether the request was executed.
    OutcomeUnknown,
    /// Reports that the account has moved to another cell.
    AccountMoved,
    /// Waits for a permit, then behaves like `AccountMoved`.
    AccountMovedAfterPermit(Arc<Semaphore>),
    /// Reports that the account of the signer or of the copy source is moving.
    OtherAccountMoving,
    /// Closes the connection without reading the body or responding.
    CloseBeforeBody,
    /// Reads some of the body and closes the connection.
    CloseDuringBody,
    /// Waits for a permit, then behaves like `Echo`.
    WaitForPermit(Arc<Semaphore>),
}

/// A request that a node has received.
#[derive(Debug, Clone)]
pub struct ReceivedRequest {
    pub method: Method,
    pub target: String,
    pub headers: HeaderMap,
    /// The number of body bytes that the node read.
    pub body_bytes: usize,
}

impl ReceivedRequest {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }
}

#[derive(Debug, Default)]
struct State {
    queued_actions: VecDeque<NodeAction>,
    default_action: Option<NodeAction>,
    received: Vec<ReceivedRequest>,
    /// The node does not respond even to probes.
    is_unresponsive: bool,
}

pub struct FakeNode {
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
    server: ServerHandle,
    /// A socket that is bound but not listening. It keeps the address reserved after the node has stopped.
    reserved_port: TcpSocket,
}

impl FakeNode {
    pub async fn start() -> Self {
        Self::start_at(any_port()).await
    }

    pub async fn start_at(address: SocketAddr) -> Self {
        let reserved_port = TcpSocket::new_v4().expect("a socket");
        reserved_port.set_reuseaddr(true).expect("the node may listen on the same port");
        reserved_port.bind(address).expect("a free port");

        let address = reserved_port.local_addr().expect("an address");
        let state = Arc::new(Mutex::new(State::default()));
        let handler_state = Arc::clone(&state);
        let handler = tower::service_fn(move |request| handle(Arc::clone(&handler_state), request));
        let server =
            serve(&Env::for_tests(2), address, ListenerOptions::new("node"), handler).await.expect("a free port");
        Self { address, state, server, reserved_port }
    }

    /// Handles a request in process, without a connection. Like a real node, it responds with 400 if the body cannot be
    /// read.
    pub async fn call(&self, request: Request<RequestBody>) -> Response<Full<Bytes>> {
        let result = handle(Arc::clone(&self.state), request).await;
        result.unwrap_or_else(|_| build_response(StatusCode::BAD_REQUEST, Bytes::new()))
    }

    /// Queues an action. Each request takes one action from the queue.
    pub fn enqueue_action(&self, action: NodeAction) {
        self.state.lock().queued_actions.push_back(action);
    }

    /// Sets the action for requests that arrive when no action is queued.
    pub fn set_default_action(&self, action: NodeAction) {
        self.state.lock().default_action = Some(action);
    }

    /// Stops responding to all requests, including probes.
    pub fn stop_responding(&self) {
        self.set_default_action(NodeAction::WaitForPermit(Arc::new(Semaphore::new(0))));
        self.state.lock().is_unresponsive = true;
    }

    pub fn received_requests(&self) -> Vec<ReceivedRequest> {
        self.state.lock().received.clone()
    }

    /// Stops listening. The address then refuses connections, and stays reserved so that no other test gets it.
    pub async fn stop(self) {
        static RESERVED_PORTS: Mutex<Vec<TcpSocket>> = Mutex::new(Vec::new());
        RESERVED_PORTS.lock().push(self.reserved_port);
        self.server.stop().await;
    }
}

async fn handle(state: Arc<Mutex<State>>, request: Request<RequestBody>) -> Result<Response<Full<Bytes>>, Error> {
    let (head, body) = request.into_parts();
    if !head.headers.contains_key(headers::ACCOUNT) {
        // The request is a probe, for which any response counts as success.
        if state.lock().is_unresponsive {
            std::future::pending::<()>().await;
        }
        return Ok(build_response(StatusCode::FORBIDDEN, Bytes::new()));
    }

    let voucher_scope =
        head.headers.get(headers::KEY_VOUCHER_REQUEST).map(|scope| Bytes::copy_from_slice(scope.as_bytes()));
    let (action, request_index) = {
        let mut state = state.lock();
        state.received.push(ReceivedRequest {
            method: head.method,
            target: head.uri.to_string(),
            headers: head.headers,
            body_bytes: 0,
        });

        let action =
            state.queued_actions.pop_front().or_else(|| state.default_action.clone()).unwrap_or(NodeAction::Echo);
        (action, state.received.len() - 1)
    };

    let reset_error = || Error::new(ErrorKind::ConnectionReset, "the node hangs up");
    let success_response = |bytes: Bytes| {
        state.lock().received[request_index].body_bytes = bytes.len();
        let mut response = build_response(StatusCode::OK, bytes);
        response.headers_mut().insert(headers::NODE, "1 follower".parse().expect("a value"));
        response
    };

    match action {
        NodeAction::Echo => {
            let body = body.collect().await.map_err(Error::other)?.to_bytes();
            Ok(success_response(voucher_scope.unwrap_or(body)))
        }
        NodeAction::WaitForPermit(permits) => {
            permits.acquire().await.map_err(Error::other)?.forget();
            Ok(success_response(body.collect().await.map_err(Error::other)?.to_bytes()))
        }
        NodeAction::Reject(status) => Ok(build_response(status, Bytes::from_static(b"refused by the cell"))),
        NodeAction::NotExecuted => Ok(unavailable_response("the cell is busy", &[headers::NOT_EXECUTED])),
        NodeAction::NoQuorum => {
            Ok(unavailable_response("the others are gone", &[headers::NOT_EXECUTED, headers::NO_QUORUM]))
        }
        NodeAction::OutcomeUnknown => {
            state.lock().received[request_index].body_bytes =
                body.collect().await.map_err(Error::other)?.to_bytes().len();
            Ok(unavailable_response("the outcome is unknown", &[headers::OUTCOME_UNKNOWN]))
        }
        NodeAction::AccountMoved | NodeAction::AccountMovedAfterPermit(_) => {
            if let NodeAction::AccountMovedAfterPermit(permits) = action {
                permits.acquire().await.map_err(Error::other)?.forget();
            }
            let mut response = build_response(StatusCode::MISDIRECTED_REQUEST, Bytes::new());
            response.headers_mut().insert(headers::ACCOUNT_MOVED, "2".parse().expect("a value"));
            Ok(response)
        }
        NodeAction::OtherAccountMoving => Ok(unavailable_response("an account is moving", &[headers::ACCOUNT_MOVING])),
        NodeAction::CloseBeforeBody => Err(reset_error()),
        NodeAction::CloseDuringBody => {
            let mut body = body;
            let frame = body.frame().await;
            state.lock().received[request_index].body_bytes = frame.map_or(0, |_| 1);
            Err(reset_error())
        }
    }
}

fn unavailable_response(text: &'static str, flag_headers: &[&'static str]) -> Response<Full<Bytes>> {
    let mut response = build_response(StatusCode::SERVICE_UNAVAILABLE, text.into());
    for name in flag_headers {
        response.headers_mut().insert(*name, "1".parse().expect("a value"));
    }
    response
}

fn build_response(status: StatusCode, body: Bytes) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    response
}
