//! The endpoints that transfer workers call.

use crate::http::endpoint::Endpoint;
use bulkhead_worker::messages::{JobReports, POLL_PATH, REPORT_PATH, WorkerOrders, WorkerPoll};

pub use bulkhead_api::endpoints::workers::{LIST, REMOVE, Worker};

pub const POLL: Endpoint<WorkerPoll, WorkerOrders, 1> =
    Endpoint::post_with_read_access(POLL_PATH, "Wait for orders. Requires the worker's token.").allow_anonymous();
pub const REPORT: Endpoint<JobReports, (), 1> =
    Endpoint::post_with_read_access(REPORT_PATH, "Report the state of jobs. Requires the worker's token.")
        .allow_anonymous()
        .with_status(204);
