//! Nodes of a cell tell each other about crashes: a part of the nodes' [reports](ReportPart), with all that one node knows in the question
//! and all that the other knows in the answer.
//!
//! That is little, and merging it twice changes nothing. A node asks the others before it serves tenants again.

use super::{Poison, judge::CrashLog};
use bulkhead_cell_limits::CRASHES_BYTES_MAX;
use bulkhead_model::NodeId;
use bulkhead_replica::ReportPart;
use http::Method;
use tokio::time::Instant;

impl ReportPart for Poison {
    fn call(&self) -> (Method, &'static str) {
        (Method::POST, "/poison/deaths")
    }

    fn question(&self, _nodes: usize) -> Vec<u8> {
        self.pass_time(self.0.clock.wall());
        self.remember_kills();
        encode(&self.known())
    }

    fn answer(&self, question: &[u8]) -> Option<Vec<u8>> {
        self.merge(decode(question)?);
        Some(encode(&self.known()))
    }

    fn heard(&self, answers: Vec<(NodeId, Option<Vec<u8>>)>, _asked: Instant) {
        answers.into_iter().filter_map(|(_, answer)| decode(&answer?)).for_each(|known| self.merge(known));
    }
}

fn encode(known: &CrashLog) -> Vec<u8> {
    postcard::to_stdvec(known).expect("plain data, which postcard always encodes")
}

fn decode(bytes: &[u8]) -> Option<CrashLog> {
    let bytes = Some(bytes).filter(|bytes| bytes.len() <= CRASHES_BYTES_MAX)?;
    let (known, rest) = postcard::take_from_bytes(bytes).ok()?;
    rest.is_empty().then_some(known)
}

/// Fuzz target: the crashes that another node knows.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    if let Some(known) = decode(input) {
        assert_eq!(decode(&encode(&known)), Some(known));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::poison::{Shape, judge::Crash};
    use bulkhead_cell_limits::{CRASHES_KEPT_MAX, LIFTED_MAX, SHAPES_PER_CRASH_MAX};
    use bulkhead_model::{AccountId, NodeId, Timestamp};

    #[test]
    fn all_that_is_ever_known_fits_a_message_and_what_is_none_is_refused() {
        let account = AccountId::new(AccountId::END - 1).expect("in range");
        let operation = "GetBucketLifecycleConfiguration".to_owned();
        let shape = Shape { account, operation, exact: u64::MAX, kind: u64::MAX };
        let crash =
            Crash { node: NodeId(u64::MAX), at: Timestamp(u64::MAX), shapes: vec![shape; SHAPES_PER_CRASH_MAX] };
        let lifted = vec![(u64::MAX, Timestamp(u64::MAX)); LIFTED_MAX];
        let known = CrashLog { crashes: vec![crash; CRASHES_KEPT_MAX], lifted };
        let bytes = encode(&known);
        assert!(bytes.len() <= CRASHES_BYTES_MAX, "{} bytes", bytes.len());
        assert_eq!(decode(&bytes), Some(known));
        assert_eq!((decode(&bytes[..bytes.len() - 1]), decode(&[&bytes[..], &[0]].concat())), (None, None));
    }
}
