//! Records the latency and errors of the requests that are sent to each node (attempts), so that the nodes of a cell
//! can be compared with each other. This is active only while the setting `router.compare-nodes` is on for the cell.

use super::{UpstreamNode, retry::AttemptFailure};
use bulkhead_model::request_stats::RequestKind;
use bulkhead_s3::Call;
use bulkhead_service::env::Clock;
use http::{Method, StatusCode};
use std::sync::Arc;
use tokio::time::Instant;

pub fn request_kind(method: &Method, call: Option<Call>) -> RequestKind {
    match *method {
        Method::PUT | Method::POST => RequestKind::Write,
        Method::DELETE => RequestKind::Delete,
        _ if call.is_some_and(|call| call.name().starts_with("List")) => RequestKind::List,
        _ => RequestKind::Read,
    }
}

/// Measures one attempt. An abandoned attempt is recorded with its duration so far, because otherwise the slowest
/// attempts would be missing.
pub struct AttemptMeasurement<'a> {
    node: Arc<UpstreamNode>,
    /// The request kind under which the duration is recorded. It is `None` once the attempt has failed or been
    /// rejected, because its duration is then not recorded.
    kind: Option<RequestKind>,
    started_at: Instant,
    clock: &'a Clock,
}

impl<'a> AttemptMeasurement<'a> {
    pub fn start(node: &Arc<UpstreamNode>, kind: RequestKind, clock: &'a Clock) -> Self {
        Self { node: Arc::clone(node), kind: Some(kind), started_at: clock.now(), clock }
    }

    /// Records the outcome. Rejections for overload and unimplemented calls do not count as errors.
    pub fn finish(mut self, outcome: Result<StatusCode, AttemptFailure>) {
        let has_failed = match outcome {
            Ok(StatusCode::SERVICE_UNAVAILABLE | StatusCode::NOT_IMPLEMENTED) => false,
            Ok(status) if status.is_server_error() => true,
            Ok(_) => return,
            Err(AttemptFailure::AccountMoved | AttemptFailure::NotExecuted) => false,
            Err(
                AttemptFailure::Unreachable
                | AttemptFailure::ConnectionLost
                | AttemptFailure::TimedOut
                | AttemptFailure::InvalidResponse
                | AttemptFailure::OutcomeUnknown
                | AttemptFailure::NoQuorum,
            ) => true,
        };

        self.kind = None;
        self.node.comparison_stats.lock().errors += u64::from(has_failed);
    }
}

impl Drop for AttemptMeasurement<'_> {
    fn drop(&mut self) {
        if let Some(kind) = self.kind {
            self.node.comparison_stats.lock().record(kind, self.clock.now().saturating_duration_since(self.started_at));
        }
    }
}
