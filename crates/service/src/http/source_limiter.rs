//! Limits the number of connections per source address, so that one client cannot exhaust a listener.
//!
//! IPv6 addresses are grouped by their first 64 bits, because a single client usually has a whole /64 network.

use parking_lot::Mutex;
use std::{
    collections::{HashMap, hash_map::Entry},
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
};

/// Counts open connections by source address. Sources without connections are removed.
#[derive(Debug, Clone)]
pub struct SourceLimiter {
    open_connections: Arc<Mutex<HashMap<IpAddr, usize>>>,
    max_per_source: usize,
}

/// The permit of one connection. Dropping it releases the permit.
#[derive(Debug)]
pub struct SourcePermit {
    source: IpAddr,
    limiter: SourceLimiter,
}

impl SourceLimiter {
    /// Allows at most `max_per_source` connections from each source.
    pub fn new(max_per_source: usize) -> Self {
        Self { open_connections: Arc::default(), max_per_source }
    }

    /// Acquires a permit for a connection. Returns `None` if its source has reached the limit.
    pub fn try_acquire(&self, address: IpAddr) -> Option<SourcePermit> {
        let source = source_network(address);
        let mut open_connections = self.open_connections.lock();
        let count = open_connections.entry(source).or_default();
        let is_allowed = *count < self.max_per_source;
        *count += usize::from(is_allowed);
        if *count == 0 {
            open_connections.remove(&source);
        }
        is_allowed.then(|| SourcePermit { source, limiter: self.clone() })
    }
}

impl Drop for SourcePermit {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.limiter.open_connections.lock().entry(self.source) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

pub(super) fn source_network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn each_source_is_limited_independently() {
        let limiter = SourceLimiter::new(2);
        let permits: Vec<_> = (0..5).filter_map(|_| limiter.try_acquire(ip("10.0.0.1"))).collect();
        assert_eq!(permits.len(), 2);

        let other_permit = limiter.try_acquire(ip("10.0.0.2"));
        assert!(other_permit.is_some());
        drop(permits);
        assert!(limiter.try_acquire(ip("10.0.0.1")).is_some());
        drop(other_permit);
        assert!(limiter.open_connections.lock().is_empty(), "sources without connections are removed");
    }

    #[test]
    fn ipv6_is_grouped_by_prefix_and_mapped_addresses_count_as_ipv4() {
        let limiter = SourceLimiter::new(1);
        let _permits = (limiter.try_acquire(ip("2001:db8::1")), limiter.try_acquire(ip("::ffff:10.0.0.1")));
        assert!(limiter.try_acquire(ip("2001:db8::ffff:2")).is_none());
        assert!(limiter.try_acquire(ip("2001:db8:0:1::1")).is_some());
        assert!(limiter.try_acquire(ip("10.0.0.1")).is_none());
    }
}
