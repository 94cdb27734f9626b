//! The fuzz targets of this crate. Each is beside the parsers it is for.

use crate::poison;

pub const TARGETS: [bulkhead_fuzzing::Target; 2] =
    [("crash_logs", poison::exchange::fuzz), ("noted_requests", poison::fuzz_slots)];

#[test]
fn no_bytes_from_outside_break_their_parser() {
    bulkhead_fuzzing::replay(&TARGETS);
}
