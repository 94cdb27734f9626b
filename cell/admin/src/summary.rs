//! `GET /admin/v1/summary`: this node collects the state of its peers, so that the control plane makes one call per
//! cell.

use super::{AdminState, cell, error::AdminError, fleet, jobs, load, routing::ServeEndpoint as _, storage};
use axum::{Router, middleware::from_fn_with_state};
use bulkhead_cell_limits::PEER_SUMMARY_TIMEOUT;
use bulkhead_model::api::{
    cell::{AccountsNeedingAction, CELL_SUMMARY, CellSummary, NodeSummary},
    endpoint::EndpointStatus,
    typed_endpoint::Endpoint,
};
use bulkhead_service::{
    auth::{self, Token},
    client::Client,
    listed,
};
use futures::future::{BoxFuture, join, join_all};
use std::sync::Arc;

const PEER_SUMMARY: Endpoint<(), NodeSummary> = Endpoint::get(listed!("/summary"), "The state of one node");

/// Collects the summary of this node and those of its peers.
pub struct SummaryCollector {
    pub admin: AdminState,
    /// The client for calls to peers, which presents the peer token.
    pub peer_client: Client,
    pub get_endpoint_status: Box<dyn Fn() -> BoxFuture<'static, EndpointStatus> + Send + Sync>,
}

impl SummaryCollector {
    /// Returns the routes for the admin API's port and for the port that the cell's other nodes call, in that order.
    pub fn routes(self, admin_token: Token, peer_token: Token) -> [Router; 2] {
        let admin = Router::new()
            .serve(CELL_SUMMARY, cell_summary)
            .route_layer(from_fn_with_state(self.admin.clone(), fleet::reject_other_fleets));
        let peer = Router::new().serve(PEER_SUMMARY, node_summary);
        let state = Arc::new(self);
        [(admin, admin_token), (peer, peer_token)].map(|(routes, token)| {
            let tokens = Arc::<[Token]>::from([token]);
            routes.route_layer(from_fn_with_state(tokens, auth::require_token)).with_state(Arc::clone(&state))
        })
    }
}

async fn cell_summary(collector: Arc<SummaryCollector>) -> Result<CellSummary, AdminError> {
    let replica_status = collector.admin.index.replica().status();
    let mut calls = Vec::new();
    for member in replica_status.members.iter().chain(&replica_status.learners) {
        if member.node != collector.admin.properties.node {
            calls.push(collector.peer_client.call_endpoint(
                member.peer_address,
                PEER_SUMMARY,
                &(),
                PEER_SUMMARY_TIMEOUT,
            ));
        }
    }

    let (own_summary, peer_summaries) = join(node_summary(Arc::clone(&collector)), join_all(calls)).await;
    // Omit the peers that did not respond. The control plane queries them directly, and reports their errors.
    Ok(CellSummary { nodes: peer_summaries.into_iter().flatten().chain([own_summary?]).collect() })
}

async fn node_summary(collector: Arc<SummaryCollector>) -> Result<NodeSummary, AdminError> {
    let admin = &collector.admin;
    let endpoint = (collector.get_endpoint_status)().await;
    let status = cell::status(admin.clone()).await?;
    let mut load = load::get_load(admin.clone()).await?;
    let mut jobs = jobs::list(admin.clone()).await?;
    load.accounts.clear();
    jobs.jobs.retain(|job| job.consecutive_failures > 0);

    let storage = storage::report(admin, |_| Vec::new());
    let view = admin.index.local_view();
    let sources_digest_result = admin
        .node_context
        .env
        .tasks
        .run_blocking_work(move || bulkhead_cell_transfer::replication_sources::sources_digest(&view))
        .await;

    // An error can be ignored here. If the summary has no digest of the accounts that use bucket replication, the
    // control plane requests their full list, and that call reports the error.
    let replication_revision = sources_digest_result.ok().and_then(Result::ok);
    let index_damage = admin.index.replica().damage_reason();
    let recovery = bulkhead_cell_index::cell_recovery::latest_recovery(admin.index.local_view().reader())?;
    let request_outcomes = admin.node_context.recent_request_counts.recent(admin.env.clock.wall_time());
    let view = admin.index.local_view();
    let rotation_offset = admin.env.clock.wall_time().0 as usize;
    let accounts_result = admin
        .env
        .tasks
        .run_blocking_work(move || crate::restrictions::accounts_needing_action(&view, rotation_offset))
        .await;

    // The summary must not fail here, because a node with a damaged index must still be able to report the damage.
    let with_error = |error: String| AccountsNeedingAction { error: Some(error), ..AccountsNeedingAction::default() };
    let accounts_needing_action = match accounts_result {
        Ok(result) => result.unwrap_or_else(|error| with_error(error.to_string())),
        Err(error) => with_error(error.to_string()),
    };

    Ok(NodeSummary {
        status,
        load,
        storage,
        jobs,
        endpoint,
        replication_revision,
        index_damage,
        recovery,
        requests: request_outcomes,
        accounts_needing_action,
    })
}
