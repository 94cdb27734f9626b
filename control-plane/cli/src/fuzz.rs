//! The fuzz targets of this crate. Each is defined next to the parser that it tests.

pub const TARGETS: [bulkhead_fuzzing::Target; 1] = [("certificates", crate::tls::fuzz)];

#[test]
fn no_bytes_from_outside_break_their_parser() {
    bulkhead_fuzzing::replay(&TARGETS);
}
