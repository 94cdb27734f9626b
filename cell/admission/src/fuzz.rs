//! The fuzz targets of this crate. Each is defined next to the parsers that it tests.

use crate::quarantine;

pub const TARGETS: [bulkhead_fuzzing::Target; 2] =
    [("crash_logs", quarantine::exchange::fuzz), ("noted_requests", quarantine::fuzz_in_flight_entry)];

#[test]
fn fuzz_corpus_does_not_crash_parsers() {
    bulkhead_fuzzing::run_seeds_and_mutations(&TARGETS);
}
