//! Serves a request by running its phases. This is the only place in the router that defines their order.

pub mod admit;
pub(crate) mod attempts;
mod body_proof;
pub mod copy;
pub mod forward;
pub mod identify;
pub mod locate;
mod minio;
mod move_wait;
mod oversized_message;
pub mod record;
pub mod response;
mod unsigned_sts;
pub mod verified_connections;
pub mod voucher;

use crate::{
    Router,
    error::RouterError,
    relay::{RelayRouters, RelayedRequest},
    routing::Destination,
    upstream::{
        UpstreamCell, attempt::NodeResponse, body::StreamedBody, header_filter::ClientInfo, quota::QuotaOwner,
        throttle::CountStatus,
    },
};
use admit::RequestPermits;
use bulkhead_model::{NodeId, RequestId, routing::AccountRoute};
use bulkhead_service::http::{ClientAddress, RequestBody, TlsVersion};
use copy::CopySource;
use http::{Method, Request, Response, StatusCode, Uri};
use identify::RequestIdentity;
use response::ResponseBody;
use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};
use tokio::time::Instant;
use tracing::{Instrument as _, Span};
use verified_connections::Connection;

/// Serves one request in these phases: identify its bucket and access key, locate its cell, apply admission control,
/// fetch a voucher (an attestation of the signature from the signing account's cell), fetch the source object of a
/// copy from another cell, forward the request, and record it in logs and metrics.
pub async fn serve(router: &Router, request: Request<RequestBody>) -> Response<ResponseBody> {
    let extensions = request.extensions();
    // Every listener sets the peer address.
    let client = extensions.get::<ClientAddress>().copied().unwrap_or(ClientAddress((Ipv4Addr::UNSPECIFIED, 0).into()));
    let client_info = (client.0, extensions.get().copied());
    let mut cx = RequestContext::new(
        router,
        request.method().clone(),
        request.uri().clone(),
        client_info,
        extensions.get().cloned(),
    );
    let span = cx.span.clone();

    async {
        let outcome = run_phases(router, request, &mut cx).await;
        let health_check = minio::health_check_to_answer(&cx.identity, &outcome);
        if let Some(check) = health_check {
            drop(outcome);
            let status = Box::pin(minio::health_status(router, check)).await;
            return record::respond_to_health_check(cx, status);
        }

        let outcome = outcome.map_err(|error| minio::explain_error(&cx.identity, error));
        record::run(cx, outcome).map(|body| body.until_shutdown(router))
    }
    .instrument(span)
    .await
}

async fn run_phases(
    router: &Router,
    request: Request<RequestBody>,
    cx: &mut RequestContext,
) -> Result<NodeResponse, RouterError> {
    let (head, mut body) = request.into_parts();
    identify::run(router, &head, cx)?; // Finds the bucket and the access key.
    minio::run(router, &cx.identity)?; // Stops here for a health check.
    oversized_message::run(&cx.identity, &head.headers, &mut body).await?; // Limits SQS and SNS requests.
    let body = unsigned_sts::run(router, body, cx).await?; // Finds the account of an unsigned STS request.
    match &router.local_cell {
        None => locate::run(router, cx).await?, // Finds the account's cell and epoch.
        Some(local_cell) => locate::run_in_endpoint(router, local_cell, &head.headers, cx).await?, // Chooses this cell or a router.
    }

    admit::run(router, &head, &body, cx)?; // Checks method, length, throttle and circuit breaker.
    if let Some(rejection) = voucher::run(router, &head, cx).await? {
        return Ok(rejection); // The signer's own cell rejected the signature.
    }

    let body = match copy::run(router, &head, body, cx).await? {
        copy::CopyBody::Ready(body) => body,
        copy::CopyBody::Rejected(rejection) => return Ok(*rejection), // The source's cell rejected the copy.
    };

    let outcome = if body_proof::is_needed(&head, &body, cx) {
        Box::pin(body_proof::forward(router, head, body, cx)).await // Also sends the body to the signer's cell.
    } else {
        forward::run(router, head, body, cx).await // Sends the request, with retries.
    };
    admit::record_response(router, cx, &outcome); // Updates the throttle and records whether the cell verified the signature.
    outcome
}

/// The role of this process in handling a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandlerRole {
    Router,
    /// The cell endpoint in this node.
    Endpoint(NodeId),
    /// A cell endpoint that passes the request to a router.
    RelayingEndpoint,
}

/// The context of a request. The request is recorded in logs and metrics when the context is dropped at the end of its
/// response, whatever the outcome.
#[derive(Debug)]
pub struct RequestContext {
    pub request_id: RequestId,
    pub role: HandlerRole,
    /// Set in a router if a node has relayed the request.
    relayed: Option<Arc<RelayedRequest>>,
    pub started_at: Instant,
    pub method: Method,
    pub uri: Uri,
    pub span: Span,
    pub identity: RequestIdentity,
    pub destination: Option<Destination>,
    pub cell: Option<Arc<UpstreamCell>>,
    /// The client's IP address. The port is that of the connection on which the request arrived, which is a proxy's
    /// connection if the client uses one.
    pub client_address: SocketAddr,
    /// Set if the client speaks TLS.
    pub tls_version: Option<TlsVersion>,
    /// The account or source address against whose share of the router's permits and buffers the request counts.
    pub quota_owner: QuotaOwner,
    /// A statement from the signer's cell that attests the signature. It is needed if a different cell serves the
    /// bucket.
    pub voucher: Option<voucher::Voucher>,
    /// The source object of a copy, if it is in another cell.
    pub copy_source: Option<CopySource>,
    /// Whether the request has been added to the count of recent requests that is used to throttle its account.
    pub throttle_count_status: CountStatus,
    pub permits: Option<RequestPermits>,
    /// Bytes of the body that were buffered.
    pub buffered_bytes: u64,
    /// The body, if it is streamed.
    pub streamed_body: Option<Arc<StreamedBody>>,
    pub node_id: Option<NodeId>,
    pub attempt_count: u32,
    /// The value of the setting `router.second-tries`, which selects the requests that are hedged (sent to a second
    /// node if the first is slow). It is also a metric label, and is `-` until the cell is known.
    pub hedging_mode: &'static str,
    pub outcome: record::RequestOutcome,
    clock: bulkhead_service::env::Clock,
}

impl RequestContext {
    fn new(
        router: &Router,
        method: Method,
        uri: Uri,
        (client, tls): (SocketAddr, Option<TlsVersion>),
        relayed: Option<Arc<RelayedRequest>>,
    ) -> Self {
        let id = relayed.as_ref().map_or_else(|| RequestId(router.env.rng.u128()), |relayed| relayed.request_id);
        let (role, span) = match &router.local_cell {
            None => (HandlerRole::Router, tracing::info_span!("request", request = %id, %method)),
            // The node's S3 service has a span for the same request.
            Some(local_cell) => (HandlerRole::Endpoint(local_cell.node.node), Span::none()),
        };

        Self {
            request_id: id,
            role,
            relayed,
            started_at: router.env.clock.now(),
            uri,
            method,
            span,
            identity: RequestIdentity::default(),
            destination: None,
            cell: None,
            client_address: client,
            tls_version: tls,
            quota_owner: QuotaOwner::Unverified {
                source: ClientAddress(client).source_network(),
                claimed_account: None,
            },
            voucher: None,
            copy_source: None,
            throttle_count_status: CountStatus::Untracked,
            permits: None,
            buffered_bytes: 0,
            streamed_body: None,
            node_id: None,
            attempt_count: 0,
            hedging_mode: "-",
            outcome: record::RequestOutcome::default(),
            clock: router.env.clock.clone(),
        }
    }

    /// Returns the client's address and TLS version, which are passed to the cell.
    pub fn client_info(&self) -> ClientInfo<'_> {
        let relaying_cell = self.relayed.as_ref().and_then(|relayed| relayed.cell.as_ref());
        ClientInfo { address: self.client_address.ip(), relaying_cell, tls: self.tls_version }
    }

    /// Directs a cell endpoint's request to the routers.
    pub(crate) fn relay_to(&mut self, routers: &RelayRouters) {
        self.role = HandlerRole::RelayingEndpoint;
        self.cell = Some(routers.pseudo_cell());
        self.node_id = None;
    }

    /// Whether the client sent the request to a cell endpoint.
    fn is_via_endpoint(&self) -> bool {
        self.role != HandlerRole::Router || self.relayed.is_some()
    }

    fn connection(&self) -> Connection {
        Connection {
            client: self.client_address,
            relaying_node: self.relayed.as_ref().map(|relayed| relayed.node_address),
        }
    }

    /// Returns the cell and epoch in which the request may already have been executed, according to the node that
    /// relayed it.
    fn maybe_executed_in(&self) -> Option<&AccountRoute> {
        self.relayed.as_ref()?.maybe_executed_in.as_ref()
    }

    /// Whether the request must not be executed twice. An SQS receive may be retried, because if its response is lost,
    /// the messages become visible again after their visibility timeout.
    pub(crate) fn is_write(&self) -> bool {
        !(self.is_read() || self.method == Method::OPTIONS || self.identity.is_long_poll())
    }

    /// Whether the request only reads. The method does not show this for SQS and SNS, which accept every action as a
    /// GET.
    fn is_read(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD) && !self.identity.is_messaging()
    }

    /// Takes one retry from the cell's retry budget. Hundreds of long polls fail together when their node fails, so,
    /// like hedged requests, they may use only half of the budget.
    fn try_spend_retry(&self, cell: &UpstreamCell, now: Instant) -> bool {
        if self.identity.is_long_poll() {
            cell.retry_budget().try_spend_above_reserve(now)
        } else {
            cell.retry_budget().try_spend_on_retry(now)
        }
    }

    /// The status sent to the client, once there is one.
    pub fn status(&self) -> Option<StatusCode> {
        self.outcome.status
    }
}
