//! The fuzz targets of this crate. Each is defined next to the parsers that it tests.

use crate::poison;

pub const TARGETS: [bulkhead_fuzzing::Target; 2] =
    [("crash_logs", poison::exchange::fuzz), ("noted_requests", poison::fuzz_slots)];

#[test]
fn fuzz_corpus_does_not_crash_parsers() {
    bulkhead_fuzzing::replay(&TARGETS);
}
