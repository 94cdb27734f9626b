//! Counts the tries at each node of a cell whose nodes are compared (`router.compare-nodes`).

use super::{Node, retry::Failure};
use bulkhead_model::comparison::Kind;
use bulkhead_s3::Call;
use bulkhead_service::env::Clock;
use http::{Method, StatusCode};
use std::sync::Arc;
use tokio::time::Instant;

pub fn kind(method: &Method, call: Option<Call>) -> Kind {
    match *method {
        Method::PUT | Method::POST => Kind::Write,
        Method::DELETE => Kind::Delete,
        _ if call.is_some_and(|call| call.name().starts_with("List")) => Kind::List,
        _ => Kind::Read,
    }
}

/// One try. If it is given up, the time until then counts: otherwise the slowest tries would be missing.
pub struct ComparedTry<'a> {
    node: Arc<Node>,
    /// `None` once it is known that its time says nothing.
    kind: Option<Kind>,
    began: Instant,
    clock: &'a Clock,
}

impl<'a> ComparedTry<'a> {
    pub fn begin(node: &Arc<Node>, kind: Kind, clock: &'a Clock) -> Self {
        Self { node: Arc::clone(node), kind: Some(kind), began: clock.now(), clock }
    }

    /// A refusal of too much load is no error, and neither is a call that is not implemented.
    pub fn end(mut self, outcome: Result<StatusCode, Failure>) {
        let has_failed = match outcome {
            Ok(StatusCode::SERVICE_UNAVAILABLE | StatusCode::NOT_IMPLEMENTED) => false,
            Ok(status) if status.is_server_error() => true,
            Ok(_) => return,
            Err(Failure::Moved | Failure::NotExecuted) => false,
            Err(
                Failure::Unreachable
                | Failure::Lost
                | Failure::TimedOut
                | Failure::Garbled
                | Failure::Unsettled
                | Failure::NoQuorum,
            ) => true,
        };
        self.kind = None;
        self.node.tally.lock().errors += u64::from(has_failed);
    }
}

impl Drop for ComparedTry<'_> {
    fn drop(&mut self) {
        if let Some(kind) = self.kind {
            self.node.tally.lock().count(kind, self.clock.now().saturating_duration_since(self.began));
        }
    }
}
