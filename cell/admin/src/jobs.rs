//! `GET /admin/v1/jobs`: the status of this node's background jobs.

use super::{AdminState, error::AdminError};
use bulkhead_model::api::cell::NodeJobs;

pub(super) async fn list(admin: AdminState) -> Result<NodeJobs, AdminError> {
    let last_queue_scan = admin.job_state.snapshot().last_queue_scan;
    Ok(NodeJobs {
        node: admin.properties.node,
        now: admin.env.clock.wall_time(),
        jobs: admin.job_runner.list(),
        queues: last_queue_scan,
    })
}
