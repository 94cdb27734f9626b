//! `GET /admin/v1/jobs`: the status of this node's background jobs.

use super::Admin;
use axum::{Json, extract::State};
use bulkhead_model::api::cell::NodeJobs;

pub(super) async fn list(State(admin): State<Admin>) -> Json<NodeJobs> {
    let queues = admin.job_stats.snapshot().queues;
    Json(NodeJobs { node: admin.identity.node, now: admin.env.clock.wall(), jobs: admin.jobs.list(), queues })
}
