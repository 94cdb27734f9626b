//! Limits concurrent work, in total and for each source, which is the network address from which a client connects.

use crate::error::ConsoleError;
use bulkhead_service::http::ClientAddress;
use parking_lot::Mutex;
use std::{net::IpAddr, sync::Arc};

pub struct ConcurrencyLimiter {
    /// A plural noun for the limited work, such as "zip downloads". It is used in the error message.
    work_name: &'static str,
    total_max: usize,
    per_source_max: usize,
    permit_holder_sources: Arc<Mutex<Vec<IpAddr>>>,
}

/// Permission to run one unit of work. It is released when dropped.
pub struct Permit {
    source: IpAddr,
    permit_holder_sources: Arc<Mutex<Vec<IpAddr>>>,
}

impl ConcurrencyLimiter {
    pub fn new(work_name: &'static str, total_max: usize, per_source_max: usize) -> Self {
        Self { work_name, total_max, per_source_max, permit_holder_sources: Arc::default() }
    }

    pub fn acquire(&self, client_address: ClientAddress) -> Result<Permit, ConsoleError> {
        let source = client_address.source_network();
        let mut permit_holder_sources = self.permit_holder_sources.lock();
        let held_by_source = permit_holder_sources.iter().filter(|holder_source| **holder_source == source).count();
        if permit_holder_sources.len() >= self.total_max || held_by_source >= self.per_source_max {
            return Err(ConsoleError::unavailable(format!(
                "too many {} are in progress; try again later",
                self.work_name
            )));
        }

        permit_holder_sources.push(source);
        Ok(Permit { source, permit_holder_sources: Arc::clone(&self.permit_holder_sources) })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut permit_holder_sources = self.permit_holder_sources.lock();
        if let Some(index) = permit_holder_sources.iter().position(|holder_source| *holder_source == self.source) {
            permit_holder_sources.swap_remove(index);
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
