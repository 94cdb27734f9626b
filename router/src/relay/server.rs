//! The router's side of the relay.
//!
//! Relayed requests and their idle connections are limited to a part of the admin listener's connections, so that
//! health checks and metrics stay reachable.

use super::{ACCEPTS_STALE, Envelope, PADDED, PATH, RELAYED, STALE, TOKEN, unpad};
use crate::{Router, limits, phases};
use axum::{body::Body, response::IntoResponse as _};
use bulkhead_model::{RequestId, routing::Home};
use bulkhead_service::{
    auth::{self, Token},
    http::{Handler, Options, Peer, RequestBody, TlsVersion},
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

/// In the extensions of a request that a node has relayed.
#[derive(Debug)]
pub(crate) struct Relayed {
    pub request: RequestId,
    /// The address of the node.
    pub node: IpAddr,
    /// The placement under which the node's own tries may have executed the request.
    pub unsettled_at: Option<Home>,
    _slot: OwnedSemaphorePermit,
}

/// The options of the admin listener.
pub(crate) fn listener_options() -> Options {
    Options {
        connections_max: limits::ADMIN_CONNECTIONS_MAX,
        connections_per_source_max: limits::ADMIN_CONNECTIONS_MAX,
        stall_patience: limits::RELAY_STALL_TIMEOUT,
        slow_grace: limits::RELAY_STALL_TIMEOUT,
        ..Options::new("admin")
    }
}

/// Serves relayed requests, and passes all others to the `admin` routes.
pub(crate) fn handler(router: Arc<Router>, token: &Token, admin: axum::Router) -> impl Handler<Body> + use<> {
    let slots = Arc::new(Semaphore::new(limits::RELAYED_MAX));
    let server = Arc::new(Server { router, token: token.header(), slots, kept: KeptConnections::default() });
    tower::service_fn(move |request: Request<RequestBody>| {
        if request.uri().path() == PATH {
            Arc::clone(&server).serve(request).map(Ok).boxed()
        } else {
            admin.clone().oneshot(request).boxed()
        }
    })
}

struct Server {
    router: Arc<Router>,
    token: HeaderValue,
    slots: Arc<Semaphore>,
    kept: KeptConnections,
}

impl Server {
    async fn serve(self: Arc<Self>, request: Request<RequestBody>) -> Response<Body> {
        let close = [(header::CONNECTION, HeaderValue::from_static("close"))];
        let (node, request) = match self.open(request).await {
            Ok(opened) => opened,
            Err(status) => return (status, close).into_response(),
        };
        metrics::counter!("bulkhead_router_relayed_requests_total").increment(1);
        let mut response = phases::serve(&self.router, request).await.map(Body::new);
        response.headers_mut().insert(RELAYED, HeaderValue::from_static("1"));
        if !self.kept.keep(node, self.router.env.clock.now()) {
            response.headers_mut().extend(close);
        }
        response
    }

    /// Authenticates the node. Returns its address, and the request as the client sent it.
    async fn open(&self, request: Request<RequestBody>) -> Result<(SocketAddr, Request<RequestBody>), StatusCode> {
        let (mut head, mut body) = request.into_parts();
        if !head.headers.remove(TOKEN).is_some_and(|token| auth::equal(token.as_bytes(), self.token.as_bytes())) {
            return Err(StatusCode::UNAUTHORIZED);
        }
        let Envelope { target, request, client, tls, unsettled_at } =
            Envelope::read(&head.headers).ok_or(StatusCode::BAD_REQUEST)?;
        let slot = Arc::clone(&self.slots).try_acquire_owned().ok().filter(|_| self.router.table.load().version > 0);
        let slot = slot.ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
        if !self.router.table.is_current() && !head.headers.contains_key(ACCEPTS_STALE) {
            return Err(STALE);
        }
        if head.headers.contains_key(PADDED) {
            let Ok(Ok(_)) = timeout(limits::TRY_TIMEOUT, Limited::new(body, 1).collect()).await else {
                return Err(StatusCode::BAD_REQUEST);
            };
            body = RequestBody::of_answer(Empty::new(), limits::TRY_TIMEOUT, self.router.env.clock.clone());
            unpad(&mut head.headers);
        }
        head.uri = target.into();
        // The address and the TLS version of the connection are the node's.
        let Peer(node) = head.extensions.insert(Peer(client)).expect("every listener sets the peer");
        match tls {
            Some(tls) => head.extensions.insert(tls),
            None => head.extensions.remove::<TlsVersion>(),
        };
        head.extensions.insert(Arc::new(Relayed { request, node: node.ip(), unsettled_at, _slot: slot }));
        Ok((node, Request::from_parts(head, body)))
    }
}

/// The connections that nodes may keep open between requests, and when each was last used.
#[derive(Default)]
struct KeptConnections(Mutex<HashMap<SocketAddr, Instant>>);

impl KeptConnections {
    fn keep(&self, connection: SocketAddr, now: Instant) -> bool {
        let mut kept = self.0.lock();
        if kept.remove(&connection).is_none() && kept.len() >= limits::RELAY_IDLE_CONNECTIONS_MAX {
            kept.retain(|_, used| now < *used + IDLE_TIMEOUT);
        }
        let has_room = kept.len() < limits::RELAY_IDLE_CONNECTIONS_MAX;
        if has_room {
            kept.insert(connection, now);
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn idle_connections_are_bounded() {
        let kept = KeptConnections::default();
        let now = Clock::system().now();
        let keep = |port, at| kept.keep(([127, 0, 0, 1], port).into(), at);
        assert_eq!((0..2_100).filter(|port| keep(*port, now)).count(), limits::RELAY_IDLE_CONNECTIONS_MAX);
        assert!(keep(0, now) && !keep(9_000, now));
        assert!(keep(9_000, now + IDLE_TIMEOUT));
    }
}
