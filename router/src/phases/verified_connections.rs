//! Remembers the connections whose client is known to hold an account's secret access key. A connection counts as
//! verified once a cell has accepted a request from it, which the cell does only if the signature is valid.
//!
//! The router verifies no signatures, and an access key id is not secret. Only requests from verified connections
//! therefore count towards an account's quota of concurrent requests and buffer memory. All others count towards the
//! quota of their source address.

use crate::limits::{VERIFIED_CONNECTION_TTL, VERIFIED_CONNECTIONS_MAX};
use bulkhead_model::AccountId;
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
};
use tokio::time::Instant;

/// A client's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Connection {
    pub client: SocketAddr,
    /// The node that relays the connection's requests, if any. It is needed to tell connections apart, because a NAT
    /// can reuse one source port for connections to different nodes.
    pub relaying_node: Option<IpAddr>,
}

/// For each connection, the account whose signature a cell has verified, and the time of the verification.
#[derive(Debug, Default)]
pub struct VerifiedConnections(Mutex<HashMap<Connection, (AccountId, Instant)>>);

impl VerifiedConnections {
    /// Whether a cell has recently verified a signature of `account` from this connection.
    pub fn is_verified_for(&self, connection: Connection, account: AccountId, now: Instant) -> bool {
        self.0.lock().get(&connection).is_some_and(|(verified_account, verified_at)| {
            *verified_account == account && now < *verified_at + VERIFIED_CONNECTION_TTL
        })
    }

    /// Records that a cell accepted a request of `account` from this connection. If the map is full, evicts an
    /// arbitrary connection, whose next accepted request adds it again.
    pub fn record(&self, connection: Connection, account: AccountId, now: Instant) {
        let mut connections = self.0.lock();
        if connections.len() >= VERIFIED_CONNECTIONS_MAX && !connections.contains_key(&connection) {
            let victim = connections.keys().next().copied();
            victim.and_then(|victim| connections.remove(&victim));
        }
        connections.insert(connection, (account, now));
    }

    /// Forgets a connection after a cell denied a request from it. Several clients may share the connection, so an
    /// earlier verification may have been of another client.
    pub fn forget(&self, connection: Connection) {
        self.0.lock().remove(&connection);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn verification_is_per_connection_and_expires() {
        let connections = VerifiedConnections::default();
        let now = Clock::system().now();
        let address = |port: usize| SocketAddr::from(([127, 0, 0, 1], u16::try_from(port).expect("a port")));
        let connection = |port| Connection { client: address(port), relaying_node: None };
        let account = |n| AccountId::new(AccountId::FIRST + n).expect("in range");
        connections.record(connection(1), account(1), now);
        assert!(connections.is_verified_for(connection(1), account(1), now));
        assert!(
            !connections.is_verified_for(connection(1), account(2), now)
                && !connections.is_verified_for(connection(2), account(1), now)
        );

        assert!(!connections.is_verified_for(connection(1), account(1), now + VERIFIED_CONNECTION_TTL));
        assert!(!connections.is_verified_for(
            Connection { relaying_node: Some([10, 0, 0, 1].into()), ..connection(1) },
            account(1),
            now
        ));

        connections.forget(connection(1));
        assert!(!connections.is_verified_for(connection(1), account(1), now));
        (0..=VERIFIED_CONNECTIONS_MAX).for_each(|port| connections.record(connection(port), account(1), now));
        assert_eq!(connections.0.lock().len(), VERIFIED_CONNECTIONS_MAX);
        assert!(
            connections.is_verified_for(connection(VERIFIED_CONNECTIONS_MAX), account(1), now),
            "the most recent connection is kept"
        );
    }
}
