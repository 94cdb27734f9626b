//! Limits concurrent work, in total and for each client address.

use crate::error::ConsoleError;
use bulkhead_service::http::ClientAddress;
use parking_lot::Mutex;
use std::{net::IpAddr, sync::Arc};

pub struct ConcurrencyLimiter {
    /// The kind of work, in the plural, for the error message.
    work_name: &'static str,
    total_max: usize,
    per_source_max: usize,
    holders: Arc<Mutex<Vec<IpAddr>>>,
}

/// Permission to run one unit of work. It is released when dropped.
pub struct Permit {
    source: IpAddr,
    holders: Arc<Mutex<Vec<IpAddr>>>,
}

impl ConcurrencyLimiter {
    pub fn new(work_name: &'static str, total_max: usize, per_source_max: usize) -> Self {
        Self { work_name, total_max, per_source_max, holders: Arc::default() }
    }

    pub fn acquire(&self, peer: ClientAddress) -> Result<Permit, ConsoleError> {
        let source = peer.source_ip();
        let mut holders = self.holders.lock();
        let held_by_source = holders.iter().filter(|holder| **holder == source).count();
        if holders.len() >= self.total_max || held_by_source >= self.per_source_max {
            return Err(ConsoleError::unavailable(format!(
                "too many {} are in progress; try again later",
                self.work_name
            )));
        }

        holders.push(source);
        Ok(Permit { source, holders: Arc::clone(&self.holders) })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut holders = self.holders.lock();
        if let Some(index) = holders.iter().position(|holder| *holder == self.source) {
            holders.swap_remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_cannot_take_all_permits() {
        let limiter = ConcurrencyLimiter::new("downloads", 2, 1);
        let acquire = |host: u8| limiter.acquire(ClientAddress(([192, 0, 2, host], 1).into()));
        let first = acquire(1).expect("a free permit");
        assert!(acquire(1).is_err());
        let _second = acquire(2).expect("a free permit");
        assert!(acquire(3).is_err());
        drop(first);
        assert!(acquire(1).is_ok());
    }
}
