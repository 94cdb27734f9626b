//! Remembers which client connections have proved that they hold an account's key: a cell accepted a request from them, which
//! it does only if the signature is right.
//!
//! The router verifies no signature, and a key's id is no secret. So an account is charged only for requests from such
//! connections. All others are charged to their source address.

use crate::limits::{SHOWN_FOR, SHOWN_MAX};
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
    /// The node that relays its requests. A NAT can give the same port to clients of different servers.
    pub relay: Option<IpAddr>,
}

/// The proved account of each connection.
#[derive(Debug, Default)]
pub struct ProvedConnections(Mutex<HashMap<Connection, (AccountId, Instant)>>);

impl ProvedConnections {
    /// Whether a connection has recently proved the key of `account`.
    pub fn holds(&self, client: Connection, account: AccountId, now: Instant) -> bool {
        self.0.lock().get(&client).is_some_and(|(shown, at)| *shown == account && now < *at + SHOWN_FOR)
    }

    /// Records that a cell accepted a request of `account` from this connection. If there is no room, forgets any other
    /// connection, which can prove its key again.
    pub fn note(&self, client: Connection, account: AccountId, now: Instant) {
        let mut shown = self.0.lock();
        if shown.len() >= SHOWN_MAX && !shown.contains_key(&client) {
            let any = shown.keys().next().copied();
            any.and_then(|any| shown.remove(&any));
        }
        shown.insert(client, (account, now));
    }

    /// Forgets a connection after a cell denied a request from it: several clients may share it.
    pub fn forget(&self, client: Connection) {
        self.0.lock().remove(&client);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn a_connection_holds_the_key_that_it_has_shown_for_a_while_and_no_other_does() {
        let shown = ProvedConnections::default();
        let now = Clock::system().now();
        let address = |port: usize| SocketAddr::from(([127, 0, 0, 1], u16::try_from(port).expect("a port")));
        let client = |port| Connection { client: address(port), relay: None };
        let account = |n| AccountId::new(AccountId::FIRST + n).expect("in range");
        shown.note(client(1), account(1), now);
        assert!(shown.holds(client(1), account(1), now));
        assert!(!shown.holds(client(1), account(2), now) && !shown.holds(client(2), account(1), now));
        assert!(!shown.holds(client(1), account(1), now + SHOWN_FOR));
        assert!(!shown.holds(Connection { relay: Some([10, 0, 0, 1].into()), ..client(1) }, account(1), now));
        shown.forget(client(1));
        assert!(!shown.holds(client(1), account(1), now));
        (0..=SHOWN_MAX).for_each(|port| shown.note(client(port), account(1), now));
        assert_eq!(shown.0.lock().len(), SHOWN_MAX);
        assert!(shown.holds(client(SHOWN_MAX), account(1), now), "the latest is remembered");
    }
}
