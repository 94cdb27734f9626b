//! Nodes of a cell report their demand to each other and lend each other shares of limits: a part of the nodes' [reports](ReportPart).
//!
//! The question is a bounded list of accounts with their recent demand. The answer says which part of the answering node's share the asking
//! node may use for a while. A node without an answer uses its own share until the next round.

use super::{Limiter, share::PerDimension};
use bulkhead_cell_limits::{DEMANDS_PER_REPORT, REPORT_BYTES_MAX};
use bulkhead_model::{AccountId, NodeId};
use bulkhead_replica::ReportPart;
use http::Method;
use serde::{Deserialize, Serialize};
use std::sync::atomic::Ordering;
use tokio::time::Instant;

/// Accounts with a figure for each dimension. In a request: demand per second. In an answer: millionths of a limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Message {
    node: NodeId,
    accounts: Vec<(AccountId, PerDimension)>,
}

impl Message {
    fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(self).expect("numbers, which postcard always encodes")
    }

    /// Decodes a message; `None` if it is incomplete or too long.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = Some(bytes).filter(|bytes| bytes.len() <= REPORT_BYTES_MAX)?;
        let (message, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        (rest.is_empty() && message.accounts.len() <= DEMANDS_PER_REPORT).then_some(message)
    }
}

/// The part about limits.
pub struct Lending {
    pub limiter: Limiter,
    pub node: NodeId,
}

impl ReportPart for Lending {
    fn call(&self) -> (Method, &'static str) {
        (Method::POST, "/limits/demand")
    }

    fn question(&self, nodes: usize) -> Vec<u8> {
        self.limiter.0.nodes.store(u32::try_from(nodes).unwrap_or(u32::MAX), Ordering::Relaxed);
        let accounts = self.limiter.close_round();
        metrics::gauge!("bulkhead_limit_active_accounts").set(u32::try_from(self.limiter.active()).unwrap_or(u32::MAX));
        Message { node: self.node, accounts }.encode()
    }

    fn answer(&self, question: &[u8]) -> Option<Vec<u8>> {
        let Message { node: peer, accounts } = Message::decode(question)?;
        Some(Message { node: self.node, accounts: self.limiter.lend(peer, accounts) }.encode())
    }

    fn heard(&self, answers: Vec<(NodeId, Option<Vec<u8>>)>, asked: Instant) {
        for (peer, answer) in answers {
            if let Some(Message { accounts, .. }) = answer.as_deref().and_then(Message::decode) {
                self.limiter.borrow(peer, accounts, asked);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rates::share::DIMENSIONS;

    fn message(accounts: usize) -> Message {
        let account = |n: usize| AccountId::new(AccountId::FIRST + n as u64).expect("in range");
        let accounts = (0..accounts).map(|n| (account(n), [u32::MAX; DIMENSIONS])).collect();
        Message { node: NodeId(3), accounts }
    }

    #[test]
    fn the_largest_message_fits_and_a_larger_one_is_refused() {
        let largest = message(DEMANDS_PER_REPORT);
        assert!(largest.encode().len() <= REPORT_BYTES_MAX, "{} bytes", largest.encode().len());
        assert_eq!(Message::decode(&largest.encode()), Some(largest));
        assert_eq!(Message::decode(&message(DEMANDS_PER_REPORT + 1).encode()), None);
    }

    #[test]
    fn what_is_no_message_is_refused() {
        let bytes = message(1).encode();
        let longer = [&bytes[..], &[0]].concat();
        // Claims 2⁶³ accounts and contains none.
        let boastful = [3, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0x7F];
        for bad in [&[][..], &bytes[..bytes.len() - 1], &longer, &boastful] {
            assert_eq!(Message::decode(bad), None);
        }
    }
}
