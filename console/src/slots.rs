//! Limits concurrent work, in total and for each client address.

use crate::error::Failure;
use bulkhead_service::http::Peer;
use parking_lot::Mutex;
use std::{net::IpAddr, sync::Arc};

pub struct Slots {
    /// The kind of work, in the plural, for the error message.
    work: &'static str,
    total_max: usize,
    per_source_max: usize,
    holders: Arc<Mutex<Vec<IpAddr>>>,
}

/// Released when dropped.
pub struct Slot {
    source: IpAddr,
    holders: Arc<Mutex<Vec<IpAddr>>>,
}

impl Slots {
    pub fn new(work: &'static str, total_max: usize, per_source_max: usize) -> Self {
        Self { work, total_max, per_source_max, holders: Arc::default() }
    }

    pub fn take(&self, peer: Peer) -> Result<Slot, Failure> {
        let source = peer.source();
        let mut holders = self.holders.lock();
        let held_by_source = holders.iter().filter(|holder| **holder == source).count();
        if holders.len() >= self.total_max || held_by_source >= self.per_source_max {
            return Err(Failure::unavailable(format!("too many {} are in progress; try again later", self.work)));
        }
        holders.push(source);
        Ok(Slot { source, holders: Arc::clone(&self.holders) })
    }
}

impl Drop for Slot {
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
    fn one_client_cannot_take_all_slots() {
        let slots = Slots::new("downloads", 2, 1);
        let take = |host: u8| slots.take(Peer(([192, 0, 2, host], 1).into()));
        let first = take(1).expect("a free slot");
        assert!(take(1).is_err());
        let _second = take(2).expect("a free slot");
        assert!(take(3).is_err());
        drop(first);
        assert!(take(1).is_ok());
    }
}
