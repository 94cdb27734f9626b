//! The trace of a simulation run: a hash over all events in order, and optionally their printed text.

use std::fmt::Display;

/// The events so far.
pub struct Trace {
    hash: u64,
    event_count: u64,
    print_events: bool,
}

impl Trace {
    /// Creates an empty trace. If `print_events` is set, each event is printed.
    pub fn new(print_events: bool) -> Self {
        Self { hash: 0xcbf2_9ce4_8422_2325, event_count: 0, print_events }
    }

    /// Adds an event at simulated millisecond `time_ms`.
    pub fn record(&mut self, time_ms: u64, event: impl Display) {
        let line = format!("{time_ms} {event}");
        for byte in line.bytes() {
            self.hash = (self.hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
        self.event_count += 1;
        if self.print_events {
            println!("{line}");
        }
    }

    /// The number of events and their hash.
    pub fn event_count_and_hash(&self) -> (u64, u64) {
        (self.event_count, self.hash)
    }
}
