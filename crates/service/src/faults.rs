//! Faults that are injected into this process: slow disk flushes, unreachable peers, a wrong clock, a disk that loses
//! chunks, and unfair request scheduling.
//!
//! The checks are always compiled in, and do nothing until a fault is set: each costs one atomic read. Authorization to
//! set faults is checked elsewhere.

use parking_lot::RwLock;
use std::{
    net::SocketAddr,
    sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    time::Duration,
};

/// The faults of a process.
#[derive(Debug, Default)]
pub struct Faults {
    flush_delay_micros: AtomicU64,
    clock_offset_ms: AtomicI64,
    is_partitioned: AtomicBool,
    drops_chunks: AtomicBool,
    is_scheduling_unfair: AtomicBool,
    unreachable_peers: RwLock<Vec<SocketAddr>>,
}

static FAULTS: Faults = Faults::none();

/// The faults of this process.
pub fn injected_faults() -> &'static Faults {
    &FAULTS
}

impl Faults {
    const fn none() -> Self {
        Self {
            flush_delay_micros: AtomicU64::new(0),
            clock_offset_ms: AtomicI64::new(0),
            is_partitioned: AtomicBool::new(false),
            drops_chunks: AtomicBool::new(false),
            is_scheduling_unfair: AtomicBool::new(false),
            unreachable_peers: RwLock::new(Vec::new()),
        }
    }

    /// Sleeps for the injected flush delay. Called once for each flush, on the thread that flushes.
    #[expect(clippy::disallowed_methods, reason = "a slow disk holds up the thread that waits for it")]
    pub fn sleep_for_flush_delay(&self) {
        let micros = self.flush_delay_micros.load(Ordering::Relaxed);
        if micros > 0 {
            std::thread::sleep(Duration::from_micros(micros));
        }
    }

    /// Delays every flush from now on.
    pub fn set_flush_delay(&self, delay: Duration) {
        self.flush_delay_micros.store(u64::try_from(delay.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// The delay of each flush.
    pub fn flush_delay(&self) -> Duration {
        Duration::from_micros(self.flush_delay_micros.load(Ordering::Relaxed))
    }

    /// Drops calls to these addresses from now on. An empty list ends the fault.
    pub fn set_unreachable_peers(&self, peers: Vec<SocketAddr>) {
        let is_partitioned = !peers.is_empty();
        *self.unreachable_peers.write() = peers;
        self.is_partitioned.store(is_partitioned, Ordering::Release);
    }

    /// Returns whether calls to this address are dropped.
    pub fn drops_calls_to(&self, destination: &str) -> bool {
        self.is_partitioned.load(Ordering::Acquire)
            && destination.parse::<SocketAddr>().is_ok_and(|address| self.unreachable_peers.read().contains(&address))
    }

    /// Sets whether chunks are acknowledged without being stored.
    pub fn set_drops_chunks(&self, drops_chunks: bool) {
        self.drops_chunks.store(drops_chunks, Ordering::Relaxed);
    }

    /// Whether chunks are acknowledged without being stored.
    pub fn drops_chunks(&self) -> bool {
        self.drops_chunks.load(Ordering::Relaxed)
    }

    /// Sets whether request scheduling is deliberately unfair, so that the busiest account gets the largest share.
    pub fn set_scheduling_unfair(&self, is_scheduling_unfair: bool) {
        self.is_scheduling_unfair.store(is_scheduling_unfair, Ordering::Relaxed);
    }

    /// Returns whether request scheduling is deliberately unfair.
    pub fn is_scheduling_unfair(&self) -> bool {
        self.is_scheduling_unfair.load(Ordering::Relaxed)
    }

    /// Sets the offset of the machine's clock as seen by this process, in milliseconds.
    pub fn set_clock_offset_ms(&self, millis: i64) {
        self.clock_offset_ms.store(millis, Ordering::Relaxed);
    }

    /// Returns the offset of the machine's clock, in milliseconds.
    pub fn clock_offset_ms(&self) -> i64 {
        self.clock_offset_ms.load(Ordering::Relaxed)
    }

    /// Clears all faults.
    pub fn clear(&self) {
        self.set_flush_delay(Duration::ZERO);
        self.set_clock_offset_ms(0);
        self.set_drops_chunks(false);
        self.set_scheduling_unfair(false);
        self.set_unreachable_peers(Vec::new());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_last_until_they_are_cleared() {
        let faults = Faults::none();
        let peer: SocketAddr = "127.0.0.1:7".parse().expect("an address");
        assert!(!faults.drops_calls_to("127.0.0.1:7"));
        faults.set_unreachable_peers(vec![peer]);
        faults.set_flush_delay(Duration::from_millis(3));
        faults.set_clock_offset_ms(-5_000);
        faults.set_scheduling_unfair(true);

        assert!(
            faults.drops_calls_to("127.0.0.1:7")
                && !faults.drops_calls_to("127.0.0.1:8")
                && !faults.drops_calls_to("host:7")
        );

        assert_eq!((faults.flush_delay(), faults.clock_offset_ms()), (Duration::from_millis(3), -5_000));
        faults.clear();
        assert!(!faults.drops_calls_to("127.0.0.1:7"));
        assert_eq!(
            (faults.flush_delay(), faults.clock_offset_ms(), faults.is_scheduling_unfair()),
            (Duration::ZERO, 0, false)
        );
    }
}
