//! `GET /admin/v1/summary`: this node collects the state of its peers, so that the control plane makes one call per cell.

use super::{Admin, cell, error::AdminError, fleet, jobs, load, storage};
use axum::{Json, Router, extract::State, middleware::from_fn_with_state, routing::get};
use bulkhead_cell_limits::PEER_SUMMARY_TIMEOUT;
use bulkhead_model::api::{
    cell::{CellSummary, NodeSummary, PendingAccounts, SUMMARY_PATH},
    endpoint::EndpointStatus,
};
use bulkhead_service::{
    auth::{self, Token},
    client::Client,
};
use futures::future::{BoxFuture, join, join_all};
use http::Method;
use std::sync::Arc;

const PEER_PATH: &str = "/summary";

/// The sources of a summary.
pub struct Summaries {
    pub admin: Admin,
    /// Presents the peer token.
    pub peers: Client,
    pub endpoint: Box<dyn Fn() -> BoxFuture<'static, EndpointStatus> + Send + Sync>,
}

impl Summaries {
    /// The routes for the admin listener and for the peer listener.
    pub fn routes(self, admin_token: Token, peer_token: Token) -> [Router; 2] {
        let admin = Router::new()
            .route(SUMMARY_PATH, get(of_cell))
            .route_layer(from_fn_with_state(self.admin.clone(), fleet::check));
        let peer = Router::new().route(PEER_PATH, get(of_node));
        let state = Arc::new(self);
        [(admin, admin_token), (peer, peer_token)].map(|(routes, token)| {
            let tokens = Arc::<[Token]>::from([token]);
            routes.route_layer(from_fn_with_state(tokens, auth::require)).with_state(Arc::clone(&state))
        })
    }
}

async fn of_cell(State(sources): State<Arc<Summaries>>) -> Result<Json<CellSummary>, AdminError> {
    let group = sources.admin.index.replica().status();
    let mut calls = Vec::new();
    for member in group.members.iter().chain(&group.learners) {
        if member.node != sources.admin.identity.node {
            calls.push(sources.peers.json::<(), NodeSummary>(
                Method::GET,
                member.peer,
                PEER_PATH,
                None,
                PEER_SUMMARY_TIMEOUT,
            ));
        }
    }
    let (own, peers) = join(of_node(State(Arc::clone(&sources))), join_all(calls)).await;
    // The control plane asks the missing nodes itself, and reports their errors.
    Ok(Json(CellSummary { nodes: peers.into_iter().flatten().chain([own?.0]).collect() }))
}

async fn of_node(State(sources): State<Arc<Summaries>>) -> Result<Json<NodeSummary>, AdminError> {
    let admin = &sources.admin;
    let endpoint = (sources.endpoint)().await;
    let Json(status) = cell::status(State(admin.clone())).await?;
    let Json(mut load) = load::show(State(admin.clone())).await;
    let Json(mut jobs) = jobs::list(State(admin.clone())).await;
    load.accounts.clear();
    jobs.jobs.retain(|job| job.failures > 0);
    let storage = storage::report(admin, |_| Vec::new());
    let view = admin.index.local();
    let revision = admin.calls.env.tasks.blocking(move || crate::moves::sources::revision(&view)).await;
    // Without a revision, the control plane asks for the list and gets the error there.
    let replication_revision = revision.ok().and_then(Result::ok);
    let index_damage = admin.index.replica().damage();
    let recovery = bulkhead_cell_index::cell_recovery::latest(admin.index.local().reader())?;
    let requests = admin.calls.outcomes.recent(admin.env.clock.wall());
    let view = admin.index.local();
    let turn = admin.env.clock.wall().0 as usize;
    let pending = admin.env.tasks.blocking(move || crate::restrictions::pending(&view, turn)).await;
    // A node with a damaged index must still report that.
    let failed = |error: String| PendingAccounts { error: Some(error), ..PendingAccounts::default() };
    let pending = match pending {
        Ok(read) => read.unwrap_or_else(|error| failed(error.to_string())),
        Err(error) => failed(error.to_string()),
    };
    Ok(Json(NodeSummary {
        status,
        load,
        storage,
        jobs,
        endpoint,
        replication_revision,
        index_damage,
        recovery,
        requests,
        pending,
    }))
}
