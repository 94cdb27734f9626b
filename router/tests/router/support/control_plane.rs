//! A fake control plane that publishes the routing table that a test gives it.

use super::any_port;
use axum::{
    Json, Router,
    extract::{Query, State},
    response::{IntoResponse as _, Response},
    routing::get,
};
use bulkhead_model::{
    RoutingTable,
    api::control_plane::RoutingChanges,
    routing::{RoutingChange, TableDigest, VersionedChange, binary},
};
use bulkhead_service::{
    Env,
    http::{ListenerOptions, ServerHandle, serve},
};
use http::{HeaderMap, HeaderValue, header};
use std::{collections::HashMap, net::SocketAddr, sync::Arc};
use tokio::sync::watch;

#[derive(Debug, Default)]
struct PublishedState {
    table: RoutingTable,
    changes: Vec<VersionedChange>,
    /// Whether the routing change feed tells routers to fetch the whole table. That fetch then never gets a response.
    requires_full_fetch: bool,
    has_pending_full_fetch: bool,
    /// The number of times that the whole table was sent.
    full_fetch_count: usize,
}

type SharedState = Arc<watch::Sender<PublishedState>>;

pub struct FakeControlPlane {
    state: SharedState,
    server: ServerHandle,
}

impl FakeControlPlane {
    pub async fn start(table: RoutingTable) -> Self {
        let state = Arc::new(watch::Sender::new(PublishedState { table, ..PublishedState::default() }));
        let routes = Router::new()
            .route("/v1/routing", get(get_full_table))
            .route("/v1/routing/digest", get(get_digest))
            .route("/v1/routing/changes", get(get_changes))
            .with_state(Arc::clone(&state));
        let server =
            serve(&Env::for_tests(3), any_port(), ListenerOptions::new("api"), routes).await.expect("a free port");
        Self { state, server }
    }

    pub fn address(&self) -> SocketAddr {
        self.server.address
    }

    /// Publishes a whole table, without announcing it in the routing change feed.
    pub fn replace_table(&self, table: RoutingTable) {
        self.state.send_modify(|state| state.table = table);
    }

    /// Publishes a change through the routing change feed.
    pub fn publish_change(&self, routing_change: RoutingChange) {
        self.state.send_modify(|state| {
            let change = VersionedChange { version: state.table.version + 1, change: routing_change };
            state.table.apply(change.clone());
            state.changes.push(change);
        });
    }

    /// Tells routers to fetch the whole table, and returns once one of them has started to. That fetch never gets a
    /// response.
    pub async fn force_hanging_full_fetch(&self) {
        self.state.send_modify(|state| state.requires_full_fetch = true);
        self.state.subscribe().wait_for(|state| state.has_pending_full_fetch).await.expect("the sender still exists");
    }

    pub fn full_fetch_count(&self) -> usize {
        self.state.borrow().full_fetch_count
    }

    pub async fn stop(self) {
        self.server.stop().await;
    }
}

async fn get_full_table(State(state): State<SharedState>, headers: HeaderMap) -> Response {
    if state.borrow().requires_full_fetch {
        state.send_modify(|state| state.has_pending_full_fetch = true);
        return std::future::pending().await;
    }

    state.send_modify(|state| state.full_fetch_count += 1);
    let state = state.borrow();
    let is_binary_type = |accept_header: &HeaderValue| accept_header.as_bytes() == binary::CONTENT_TYPE.as_bytes();
    if !headers.get_all(header::ACCEPT).iter().any(is_binary_type) {
        return Json(&state.table).into_response();
    }

    let bytes: Vec<u8> = binary::encode(&state.table).flatten().collect();
    ([(header::CONTENT_TYPE, binary::CONTENT_TYPE)], bytes).into_response()
}

async fn get_digest(State(state): State<SharedState>) -> Json<TableDigest> {
    let PublishedState { table, changes, requires_full_fetch, .. } = &*state.borrow();
    // The digest of an empty table matches no router's table.
    let digest = if *requires_full_fetch { RoutingTable::default().digest() } else { table.digest() };
    Json(TableDigest { version: table.version, digest, changes: changes.clone() })
}

async fn get_changes(
    State(state): State<SharedState>,
    Query(query): Query<HashMap<String, u64>>,
) -> Json<RoutingChanges> {
    let after_version = query.get("after").copied().unwrap_or_default();
    let mut state = state.subscribe();
    let has_update = |state: &PublishedState| {
        state.requires_full_fetch || state.changes.iter().any(|change| change.version > after_version)
    };
    let state = state.wait_for(has_update).await.expect("the control plane is still running");
    let changes = state.changes.iter().filter(|change| change.version > after_version).cloned().collect();
    Json(RoutingChanges { needs_full_table: state.requires_full_fetch, changes, is_partial: false })
}
