//! The life of a request. The only place in the router that knows the order of the phases.

pub mod admit;
pub mod answer;
pub mod copy;
pub mod forward;
pub mod identify;
pub mod locate;
mod moved;
pub mod record;
pub mod shown;
pub(crate) mod tries;
mod unsigned;
pub mod vouch;

use crate::{
    Router,
    error::Fault,
    relay::{Relayed, Routers},
    routing::Location,
    upstream::{Cell, account::Payer, attempt::Answer, body::Source, head::Client, throttle::Counted},
};
use admit::Slots;
use answer::AnswerBody;
use bulkhead_model::{NodeId, RequestId, routing::Home};
use bulkhead_service::http::{Peer, RequestBody, TlsVersion};
use copy::Copied;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use identify::Identity;
use shown::Connection;
use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};
use tokio::time::Instant;
use tracing::{Instrument as _, Span};

/// Serves one request: identify, locate, admit, vouch, copy, forward, record.
pub async fn serve(router: &Router, request: Request<RequestBody>) -> Response<AnswerBody> {
    let extensions = request.extensions();
    // Every listener sets it.
    let client = extensions.get::<Peer>().copied().unwrap_or(Peer((Ipv4Addr::UNSPECIFIED, 0).into()));
    let sender = (client.0, extensions.get().copied());
    let mut cx =
        RequestCx::new(router, request.method().clone(), request.uri().clone(), sender, extensions.get().cloned());
    let span = cx.span.clone();
    async {
        let outcome = pass(router, request, &mut cx).await;
        record::run(cx, outcome).map(|body| body.until_shutdown(router))
    }
    .instrument(span)
    .await
}

async fn pass(router: &Router, request: Request<RequestBody>, cx: &mut RequestCx) -> Result<Answer, Fault> {
    let (head, body) = request.into_parts();
    identify::run(router, &head, cx)?; // bucket, access key
    let body = unsigned::run(router, body, cx).await?; // the account of a role, if nobody signs
    match &router.endpoint {
        None => locate::run(router, cx).await?, // account -> cell, epoch
        Some(own) => locate::in_endpoint(router, own, &head.headers, cx).await?, // this cell, or a router
    }
    admit::run(router, &head, &body, cx)?; // method, length, throttle, breaker
    if let Some(refusal) = vouch::run(router, &head, cx).await? {
        return Ok(refusal); // the signer's own cell refuses the key
    }
    let body = match copy::run(router, &head, body, cx).await? {
        copy::Body::Ready(body) => body,
        copy::Body::Refused(refusal) => return Ok(*refusal), // the source's cell refuses the copy
    };
    let outcome = forward::run(router, head, body, cx).await; // send, retry, await the answer
    admit::learn(router, cx, &outcome); // throttle, proved connections
    outcome
}

/// The part that this process plays for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Router,
    /// The cell endpoint in this node.
    Endpoint(NodeId),
    /// A cell endpoint that passes the request to a router.
    Relay,
}

/// Everything known about a request. Recorded when it is dropped, at the end of its answer, however it ended.
#[derive(Debug)]
pub struct RequestCx {
    pub request: RequestId,
    pub role: Role,
    /// Set in a router if a node has relayed the request.
    relayed: Option<Arc<Relayed>>,
    pub started: Instant,
    pub method: Method,
    pub uri: Uri,
    pub span: Span,
    pub identity: Identity,
    pub location: Option<Location>,
    pub cell: Option<Arc<Cell>>,
    /// The client's address, and the port of its connection or its proxy's.
    pub client: SocketAddr,
    /// Set if the client speaks TLS.
    pub tls: Option<TlsVersion>,
    /// Who is charged for it.
    pub payer: Payer,
    /// The voucher of the signer's cell, if another cell serves the bucket.
    pub voucher: Option<HeaderValue>,
    /// The object to copy, if another cell has it.
    pub copied: Option<Copied>,
    /// Whether the throttle of its account has counted it.
    pub counted: Counted,
    pub slots: Option<Slots>,
    /// Bytes of the body that were buffered.
    pub held: u64,
    /// The body, if it is streamed.
    pub source: Option<Arc<Source>>,
    pub node: Option<NodeId>,
    pub tries: u32,
    /// Its variant of the setting `router.second-tries`; `-` until its cell is known.
    pub second_tries: &'static str,
    pub result: record::Outcome,
    clock: bulkhead_service::env::Clock,
}

impl RequestCx {
    fn new(
        router: &Router,
        method: Method,
        uri: Uri,
        (client, tls): (SocketAddr, Option<TlsVersion>),
        relayed: Option<Arc<Relayed>>,
    ) -> Self {
        let id = relayed.as_ref().map_or_else(|| RequestId(router.env.rng.u128()), |relayed| relayed.request);
        let (role, span) = match &router.endpoint {
            None => (Role::Router, tracing::info_span!("request", request = %id, %method)),
            // The node's S3 service has a span for the same request.
            Some(own) => (Role::Endpoint(own.node.node), Span::none()),
        };
        Self {
            request: id,
            role,
            relayed,
            started: router.env.clock.now(),
            uri,
            method,
            span,
            identity: Identity::default(),
            location: None,
            cell: None,
            client,
            tls,
            payer: Payer::Stranger { from: Peer(client).source(), names: None },
            voucher: None,
            copied: None,
            counted: Counted::No,
            slots: None,
            held: 0,
            source: None,
            node: None,
            tries: 0,
            second_tries: "-",
            result: record::Outcome::default(),
            clock: router.env.clock.clone(),
        }
    }

    /// Where the request comes from, for the cell.
    pub fn sender(&self) -> Client {
        Client { address: self.client.ip(), tls: self.tls }
    }

    /// Directs a cell endpoint's request to the routers.
    pub(crate) fn relay_to(&mut self, routers: &Routers) {
        self.role = Role::Relay;
        self.cell = Some(routers.cell());
        self.node = None;
    }

    /// Whether the client sent the request to a cell endpoint.
    fn is_via_endpoint(&self) -> bool {
        self.role != Role::Router || self.relayed.is_some()
    }

    fn connection(&self) -> Connection {
        Connection { client: self.client, relay: self.relayed.as_ref().map(|relayed| relayed.node) }
    }

    /// The placement under which the node that relayed the request may have executed it.
    fn unsettled_at(&self) -> Option<&Home> {
        self.relayed.as_ref()?.unsettled_at.as_ref()
    }

    /// Whether the request must not be executed twice. Messages that a lost receive has hidden come back by themselves.
    pub(crate) fn is_write(&self) -> bool {
        !(self.is_read() || self.method == Method::OPTIONS || self.identity.waits())
    }

    /// Whether the request only reads. SQS and SNS accept every action as a GET.
    fn is_read(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD) && !self.identity.is_messaging()
    }

    /// Takes a retry from the cell's budget. Waiting requests fail by the hundreds with their node, so they leave half of it to others.
    fn spend_retry(&self, cell: &Cell, now: Instant) -> bool {
        if self.identity.waits() { cell.budget().spend_beside(now) } else { cell.budget().spend(now) }
    }

    /// The status sent to the client, once there is one.
    pub fn status(&self) -> Option<StatusCode> {
        self.result.status
    }
}
