//! Exchanges crash logs between the nodes of a cell, as part of their periodic [status reports](PeerStatusExchange). A
//! crash log lists the requests that were in flight at recent crashes. The sender includes its whole crash log, and the
//! receiver responds with its own.
//!
//! The log is small, and merging it is idempotent. After a restart, a node fetches the other nodes' logs before it
//! serves tenants again.

use super::{Quarantine, crash_log::CrashLog};
use bulkhead_cell_limits::CRASH_REPORT_BYTES_MAX;
use bulkhead_model::NodeId;
use bulkhead_raft_store::PeerStatusExchange;
use tokio::time::Instant;

impl PeerStatusExchange for Quarantine {
    fn name(&self) -> &'static str {
        "/poison/deaths"
    }

    fn build_request(&self, _node_count: usize) -> Vec<u8> {
        self.prune_crashes(self.0.clock.wall_time());
        self.save_oom_kill_count();
        encode(&self.crash_log())
    }

    fn respond(&self, request: &[u8]) -> Option<Vec<u8>> {
        self.merge(decode(request)?);
        Some(encode(&self.crash_log()))
    }

    fn on_responses(&self, responses: Vec<(NodeId, Option<Vec<u8>>)>, _sent_at: Instant) {
        responses
            .into_iter()
            .filter_map(|(_, response)| decode(&response?))
            .for_each(|crash_log| self.merge(crash_log));
    }
}

fn encode(crash_log: &CrashLog) -> Vec<u8> {
    postcard::to_vec(crash_log).expect("a crash log contains only numbers and strings, which always serialize")
}

fn decode(bytes: &[u8]) -> Option<CrashLog> {
    let bytes = Some(bytes).filter(|bytes| bytes.len() <= CRASH_REPORT_BYTES_MAX)?;
    let (crash_log, rest) = postcard::take_from_bytes(bytes).ok()?;
    rest.is_empty().then_some(crash_log)
}

/// Fuzz target: a crash log received from another node.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    if let Some(crash_log) = decode(input) {
        assert_eq!(decode(&encode(&crash_log)), Some(crash_log));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quarantine::{RequestShape, crash_log::Crash};
    use bulkhead_cell_limits::{CLEARED_SUSPECTS_MAX, CRASHES_KEPT_MAX, FINGERPRINTS_PER_CRASH_MAX};
    use bulkhead_model::{AccountId, NodeId, Timestamp};

    #[test]
    fn largest_crash_log_fits_message_and_malformed_one_is_rejected() {
        let account = AccountId::new(AccountId::END - 1).expect("in range");
        let operation = "GetBucketLifecycleConfiguration".to_owned();
        let shape = RequestShape { account, operation, exact_hash: u64::MAX, similarity_hash: u64::MAX };
        let crash = Crash {
            node: NodeId(u64::MAX),
            restarted_at: Timestamp(u64::MAX),
            shapes: vec![shape; FINGERPRINTS_PER_CRASH_MAX],
        };

        let cleared_suspects = vec![(u64::MAX, Timestamp(u64::MAX)); CLEARED_SUSPECTS_MAX];
        let crash_log = CrashLog { crashes: vec![crash; CRASHES_KEPT_MAX], cleared_suspects };
        let bytes = encode(&crash_log);
        assert!(bytes.len() <= CRASH_REPORT_BYTES_MAX, "{} bytes", bytes.len());
        assert_eq!(decode(&bytes), Some(crash_log));
        assert_eq!((decode(&bytes[..bytes.len() - 1]), decode(&[&bytes[..], &[0]].concat())), (None, None));
    }
}
