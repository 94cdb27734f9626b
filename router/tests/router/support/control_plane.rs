//! A control plane that publishes the table it is given.

use super::any;
use axum::{
    Json, Router,
    extract::{Query, State},
    response::{IntoResponse as _, Response},
    routing::get,
};
use bulkhead_model::{
    RoutingTable,
    api::control_plane::Changes,
    routing::{Change, TableDigest, Versioned, binary},
};
use bulkhead_service::{
    Env,
    http::{Options, Running, serve},
};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use std::{collections::HashMap, net::SocketAddr, sync::Arc};
use tokio::sync::watch;

#[derive(Debug, Default)]
struct Published {
    table: RoutingTable,
    changes: Vec<Versioned>,
    /// Always answers the table as JSON, like builds older than the binary form.
    is_old: bool,
    /// The feed tells routers to fetch the whole table, and that request is never answered.
    is_reset: bool,
    is_fetching: bool,
    /// How often the whole table was sent.
    fetches: usize,
}

type Shared = Arc<watch::Sender<Published>>;

pub struct ControlPlane {
    published: Shared,
    running: Running,
}

impl ControlPlane {
    pub async fn start(table: RoutingTable) -> Self {
        let published = Arc::new(watch::Sender::new(Published { table, ..Published::default() }));
        let routes = Router::new()
            .route("/v1/routing", get(full))
            .route("/v1/routing/digest", get(digest))
            .route("/v1/routing/changes", get(changes))
            .with_state(Arc::clone(&published));
        let running = serve(&Env::for_tests(3), any(), Options::new("api"), routes).await.expect("a free port");
        Self { published, running }
    }

    pub fn address(&self) -> SocketAddr {
        self.running.address
    }

    /// Publishes a whole table, without announcing it in the feed.
    pub fn replace(&self, table: RoutingTable) {
        self.published.send_modify(|published| published.table = table);
    }

    /// Behaves like an old build that sends the table only as JSON.
    pub fn grow_old(&self) {
        self.published.send_modify(|published| published.is_old = true);
    }

    /// Publishes a change through the feed.
    pub fn change(&self, change: Change) {
        self.published.send_modify(|published| {
            let change = Versioned { version: published.table.version + 1, change };
            published.table.apply(change.clone());
            published.changes.push(change);
        });
    }

    /// Resets the feed, and returns once a router is waiting for the whole table.
    pub async fn reset(&self) {
        self.published.send_modify(|published| published.is_reset = true);
        self.published.subscribe().wait_for(|published| published.is_fetching).await.expect("the sender lives");
    }

    pub fn fetches(&self) -> usize {
        self.published.borrow().fetches
    }

    pub async fn stop(self) {
        self.running.stop().await;
    }
}

async fn full(State(published): State<Shared>, headers: HeaderMap) -> Response {
    if published.borrow().is_reset {
        published.send_modify(|published| published.is_fetching = true);
        return std::future::pending().await;
    }
    published.send_modify(|published| published.fetches += 1);
    let published = published.borrow();
    let accepts = |accepted: &HeaderValue| accepted.as_bytes() == binary::CONTENT_TYPE.as_bytes();
    if published.is_old || !headers.get_all(header::ACCEPT).iter().any(accepts) {
        return Json(&published.table).into_response();
    }
    let bytes: Vec<u8> = binary::pieces(&published.table).flatten().collect();
    ([(header::CONTENT_TYPE, binary::CONTENT_TYPE)], bytes).into_response()
}

async fn digest(State(published): State<Shared>) -> Result<Json<TableDigest>, StatusCode> {
    let Published { table, changes, is_old, is_reset, .. } = &*published.borrow();
    if *is_old || *is_reset {
        return Err(StatusCode::NOT_FOUND);
    }
    Ok(Json(TableDigest { version: table.version, digest: table.digest(), changes: changes.clone() }))
}

async fn changes(State(published): State<Shared>, Query(query): Query<HashMap<String, u64>>) -> Json<Changes> {
    let after = query.get("after").copied().unwrap_or_default();
    let mut published = published.subscribe();
    let is_new =
        |published: &Published| published.is_reset || published.changes.iter().any(|change| change.version > after);
    let published = published.wait_for(is_new).await.expect("the control plane lives");
    let changes = published.changes.iter().filter(|change| change.version > after).cloned().collect();
    Json(Changes { reset: published.is_reset, changes, is_partial: false })
}
