//! Remembers which client connections have proved that they hold an account's key. The proof is that a cell accepted a
//! request from the connection, which it does only if the signature is valid.
//!
//! The router verifies no signatures, and a key's id is not secret. An account is therefore charged only for requests
//! from such connections. All others are charged to their source address.

use crate::limits::{KEY_PROOF_TTL, PROVED_CONNECTIONS_MAX};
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
    pub relay: Option<IpAddr>,
}

/// For each connection, the account whose key it has proved, and the time of the proof.
#[derive(Debug, Default)]
pub struct ProvedConnections(Mutex<HashMap<Connection, (AccountId, Instant)>>);

impl ProvedConnections {
    /// Whether a connection has recently proved the key of `account`.
    pub fn has_proved(&self, connection: Connection, account: AccountId, now: Instant) -> bool {
        self.0
            .lock()
            .get(&connection)
            .is_some_and(|(proved_account, proved_at)| *proved_account == account && now < *proved_at + KEY_PROOF_TTL)
    }

    /// Records that a cell accepted a request of `account` from this connection. If the map is full, evicts an
    /// arbitrary connection, which can prove its key again.
    pub fn record(&self, connection: Connection, account: AccountId, now: Instant) {
        let mut connections = self.0.lock();
        if connections.len() >= PROVED_CONNECTIONS_MAX && !connections.contains_key(&connection) {
            let victim = connections.keys().next().copied();
            victim.and_then(|victim| connections.remove(&victim));
        }
        connections.insert(connection, (account, now));
    }

    /// Forgets a connection after a cell denied a request from it, because several clients may share the connection.
    pub fn forget(&self, connection: Connection) {
        self.0.lock().remove(&connection);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn key_proof_is_per_connection_and_expires() {
        let connections = ProvedConnections::default();
        let now = Clock::system().now();
        let address = |port: usize| SocketAddr::from(([127, 0, 0, 1], u16::try_from(port).expect("a port")));
        let connection = |port| Connection { client: address(port), relay: None };
        let account = |n| AccountId::new(AccountId::FIRST + n).expect("in range");
        connections.record(connection(1), account(1), now);
        assert!(connections.has_proved(connection(1), account(1), now));
        assert!(
            !connections.has_proved(connection(1), account(2), now)
                && !connections.has_proved(connection(2), account(1), now)
        );

        assert!(!connections.has_proved(connection(1), account(1), now + KEY_PROOF_TTL));
        assert!(!connections.has_proved(
            Connection { relay: Some([10, 0, 0, 1].into()), ..connection(1) },
            account(1),
            now
        ));

        connections.forget(connection(1));
        assert!(!connections.has_proved(connection(1), account(1), now));
        (0..=PROVED_CONNECTIONS_MAX).for_each(|port| connections.record(connection(port), account(1), now));
        assert_eq!(connections.0.lock().len(), PROVED_CONNECTIONS_MAX);
        assert!(
            connections.has_proved(connection(PROVED_CONNECTIONS_MAX), account(1), now),
            "the most recent connection is kept"
        );
    }
}
