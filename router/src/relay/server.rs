//! The router's side of the relay: serves the S3 requests that cell endpoints pass to the admin listener.
//!
//! Relayed requests and their idle connections may use only some of the admin listener's connections, so that health
//! checks and metrics stay reachable.

use super::{
    ACCEPTS_STALE_HEADER, MACHINE_TOKEN_HEADER, PADDED_HEADER, RELAY_PATH, RELAYED_HEADER, RelayEnvelope,
    STALE_TABLE_STATUS, restore_saved_headers,
};
use crate::{Router, limits, phases};
use axum::{body::Body, response::IntoResponse as _};
use bulkhead_model::{CellId, RequestId, routing::AccountRoute};
use bulkhead_service::{
    access::{Identity, MachineCaller, Role},
    auth::Token,
    http::{ClientAddress, Handler, ListenerOptions, RequestBody, TlsVersion},
    limits::IDLE_TIMEOUT,
};
use futures::FutureExt as _;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Empty, Limited};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout},
};
use tower::ServiceExt as _;

/// The request extension that marks a request as relayed by a node.
#[derive(Debug)]
pub(crate) struct RelayedRequest {
    pub request_id: RequestId,
    /// The address of the node.
    pub node_address: IpAddr,
    /// The node's cell, if its certificate names one.
    pub cell: Option<CellId>,
    /// The cell and epoch at which the node's own attempts may have executed the request.
    pub maybe_executed_in: Option<AccountRoute>,
    _permit: OwnedSemaphorePermit,
}

/// The options of the admin listener.
pub(crate) fn listener_options() -> ListenerOptions {
    ListenerOptions {
        connections_max: limits::ADMIN_CONNECTIONS_MAX,
        connections_per_source_max: limits::ADMIN_CONNECTIONS_MAX,
        stall_timeout: limits::RELAY_STALL_TIMEOUT,
        slow_client_lag_max: limits::RELAY_STALL_TIMEOUT,
        ..ListenerOptions::new("admin")
    }
}

/// Serves relayed requests, and passes all others to the `admin` routes.
pub(crate) fn handler(router: Arc<Router>, token: &Token, admin: axum::Router) -> impl Handler<Body> + use<> {
    let relay_permits = Arc::new(Semaphore::new(limits::RELAYED_IN_FLIGHT_MAX));
    let server = Arc::new(Server {
        router,
        machine_token: token.clone(),
        relay_permits,
        idle_connections: IdleConnections::default(),
    });
    tower::service_fn(move |request: Request<RequestBody>| {
        if request.uri().path() == RELAY_PATH {
            Arc::clone(&server).serve(request).map(Ok).boxed()
        } else {
            admin.clone().oneshot(request).boxed()
        }
    })
}

struct Server {
    router: Arc<Router>,
    machine_token: Token,
    relay_permits: Arc<Semaphore>,
    idle_connections: IdleConnections,
}

impl Server {
    async fn serve(self: Arc<Self>, request: Request<RequestBody>) -> Response<Body> {
        let close_header = [(header::CONNECTION, HeaderValue::from_static("close"))];
        let (node_address, request) = match self.extract_client_request(request).await {
            Ok(address_and_request) => address_and_request,
            Err(status) => return (status, close_header).into_response(),
        };

        metrics::counter!("bulkhead_router_relayed_requests_total").increment(1);
        let mut response = phases::serve(&self.router, request).await.map(Body::new);
        response.headers_mut().insert(RELAYED_HEADER, HeaderValue::from_static("1"));
        if !self.idle_connections.try_keep_open(node_address, self.router.env.clock.now()) {
            response.headers_mut().extend(close_header);
        }
        response
    }

    /// Authenticates the node. Returns its address, and the request as the client sent it.
    async fn extract_client_request(
        &self,
        request: Request<RequestBody>,
    ) -> Result<(SocketAddr, Request<RequestBody>), StatusCode> {
        let (mut head, mut body) = request.into_parts();
        let has_token =
            head.headers.remove(MACHINE_TOKEN_HEADER).is_some_and(|token| self.machine_token.matches(&token));
        let caller = head.extensions.remove::<MachineCaller>();
        if !has_token && caller.is_none() {
            return Err(StatusCode::UNAUTHORIZED);
        }

        let RelayEnvelope {
            path_and_query: original_path_and_query,
            request_id,
            client_address: client,
            tls_version: tls,
            maybe_executed_in,
        } = RelayEnvelope::read(&head.headers).ok_or(StatusCode::BAD_REQUEST)?;
        let permit = Arc::clone(&self.relay_permits)
            .try_acquire_owned()
            .ok()
            .filter(|_| self.router.routing_table.snapshot().version > 0);
        let permit = permit.ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
        if !self.router.routing_table.is_up_to_date() && !head.headers.contains_key(ACCEPTS_STALE_HEADER) {
            return Err(STALE_TABLE_STATUS);
        }

        // A cell that was written off or removed is no longer in the routing table.
        let cell = match caller {
            Some(MachineCaller(Identity { role: Role::Node(cell), .. })) => Some(cell),
            _ => None,
        };
        if let Some(cell) = cell.as_ref().filter(|_| !has_token)
            && !self.router.routing_table.snapshot().cells.contains_key(cell)
        {
            return Err(StatusCode::FORBIDDEN);
        }

        if head.headers.contains_key(PADDED_HEADER) {
            let Ok(Ok(_)) = timeout(limits::ATTEMPT_TIMEOUT, Limited::new(body, 1).collect()).await else {
                return Err(StatusCode::BAD_REQUEST);
            };
            body = RequestBody::from_http_body(Empty::new(), limits::ATTEMPT_TIMEOUT, self.router.env.clock.clone());
            restore_saved_headers(&mut head.headers);
        }

        head.uri = original_path_and_query.into();
        // The connection's address and TLS version belong to the node, so they are replaced with the client's.
        let ClientAddress(node_address) =
            head.extensions.insert(ClientAddress(client)).expect("every listener sets the client address");
        match tls {
            Some(tls) => head.extensions.insert(tls),
            None => head.extensions.remove::<TlsVersion>(),
        };
        head.extensions.insert(Arc::new(RelayedRequest {
            request_id,
            node_address: node_address.ip(),
            cell,
            maybe_executed_in,
            _permit: permit,
        }));
        Ok((node_address, Request::from_parts(head, body)))
    }
}

/// The connections that nodes may keep open between requests, and when each was last used.
#[derive(Default)]
struct IdleConnections(Mutex<HashMap<SocketAddr, Instant>>);

impl IdleConnections {
    fn try_keep_open(&self, connection: SocketAddr, now: Instant) -> bool {
        let mut idle_connections = self.0.lock();
        if idle_connections.remove(&connection).is_none()
            && idle_connections.len() >= limits::RELAY_IDLE_CONNECTIONS_MAX
        {
            idle_connections.retain(|_, last_used| now < *last_used + IDLE_TIMEOUT);
        }

        let has_capacity = idle_connections.len() < limits::RELAY_IDLE_CONNECTIONS_MAX;
        if has_capacity {
            idle_connections.insert(connection, now);
        }
        has_capacity
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn idle_connections_are_bounded() {
        let idle_connections = IdleConnections::default();
        let now = Clock::system().now();
        let try_keep_open = |port, time| idle_connections.try_keep_open(([127, 0, 0, 1], port).into(), time);
        assert_eq!((0..2_100).filter(|port| try_keep_open(*port, now)).count(), limits::RELAY_IDLE_CONNECTIONS_MAX);
        assert!(try_keep_open(0, now) && !try_keep_open(9_000, now));
        assert!(try_keep_open(9_000, now + IDLE_TIMEOUT));
    }
}
