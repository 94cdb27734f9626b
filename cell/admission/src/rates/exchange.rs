//! Lets the nodes of a cell report their demand to each other and lend each other shares of the accounts' rate limits.
//! The exchange is a part of the nodes' periodic [status reports](PeerStatusExchange).
//!
//! The request is a bounded list of accounts with their recent demand. The response contains how much of the responding
//! node's share the requesting node may use for a limited time. A node that gets no response uses its own share until
//! the next round of reports.

use super::{RateLimiter, share::PerDimension};
use bulkhead_cell_limits::{ACCOUNTS_PER_DEMAND_REPORT_MAX, DEMAND_REPORT_BYTES_MAX};
use bulkhead_model::{AccountId, NodeId};
use bulkhead_raft_store::PeerStatusExchange;
use serde::{Deserialize, Serialize};
use std::sync::atomic::Ordering;
use tokio::time::Instant;

/// A list of accounts, each with one value per rate limit. In a request the values are demand per second. In a response
/// they are the lent shares, in millionths of the limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ExchangeMessage {
    node: NodeId,
    accounts: Vec<(AccountId, PerDimension)>,
}

impl ExchangeMessage {
    fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("postcard can always encode numbers")
    }

    /// Decodes a message; `None` if it is incomplete or too long.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = Some(bytes).filter(|bytes| bytes.len() <= DEMAND_REPORT_BYTES_MAX)?;
        let (message, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        (rest.is_empty() && message.accounts.len() <= ACCOUNTS_PER_DEMAND_REPORT_MAX).then_some(message)
    }
}

/// The part of the nodes' periodic status reports that exchanges demand and loans for rate limits.
pub struct RateShareExchange {
    pub limiter: RateLimiter,
    pub node: NodeId,
}

impl PeerStatusExchange for RateShareExchange {
    fn name(&self) -> &'static str {
        "/limits/demand"
    }

    fn build_request(&self, node_count: usize) -> Vec<u8> {
        self.limiter.0.node_count.store(u32::try_from(node_count).unwrap_or(u32::MAX), Ordering::Relaxed);
        let accounts = self.limiter.finish_demand_round();
        metrics::gauge!("bulkhead_limit_active_accounts")
            .set(u32::try_from(self.limiter.active_account_count()).unwrap_or(u32::MAX));
        ExchangeMessage { node: self.node, accounts }.encode()
    }

    fn respond(&self, request: &[u8]) -> Option<Vec<u8>> {
        let ExchangeMessage { node: peer, accounts } = ExchangeMessage::decode(request)?;
        Some(ExchangeMessage { node: self.node, accounts: self.limiter.lend_shares(peer, accounts) }.encode())
    }

    fn on_responses(&self, responses: Vec<(NodeId, Option<Vec<u8>>)>, requested_at: Instant) {
        for (peer, response) in responses {
            if let Some(ExchangeMessage { accounts, .. }) = response.as_deref().and_then(ExchangeMessage::decode) {
                self.limiter.record_borrowed_shares(peer, accounts, requested_at);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rates::share::DIMENSION_COUNT;

    fn message(account_count: usize) -> ExchangeMessage {
        let account = |n: usize| AccountId::new(AccountId::FIRST + n as u64).expect("in range");
        let accounts = (0..account_count).map(|n| (account(n), [u32::MAX; DIMENSION_COUNT])).collect();
        ExchangeMessage { node: NodeId(3), accounts }
    }

    #[test]
    fn largest_message_fits_and_larger_one_is_rejected() {
        let largest = message(ACCOUNTS_PER_DEMAND_REPORT_MAX);
        assert!(largest.encode().len() <= DEMAND_REPORT_BYTES_MAX, "{} bytes", largest.encode().len());
        assert_eq!(ExchangeMessage::decode(&largest.encode()), Some(largest));
        assert_eq!(ExchangeMessage::decode(&message(ACCOUNTS_PER_DEMAND_REPORT_MAX + 1).encode()), None);
    }

    #[test]
    fn malformed_message_is_rejected() {
        let bytes = message(1).encode();
        let with_trailing_byte = [&bytes[..], &[0]].concat();
        // A message that declares about 2⁶³ accounts but contains none.
        let with_oversized_count = [3, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0x7F];
        for malformed in [&[][..], &bytes[..bytes.len() - 1], &with_trailing_byte, &with_oversized_count] {
            assert_eq!(ExchangeMessage::decode(malformed), None);
        }
    }
}
