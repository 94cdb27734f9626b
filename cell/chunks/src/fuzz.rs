//! The fuzz targets of this crate. Each is beside the parsers it is for.

use crate::{format, peer};

pub const TARGETS: [bulkhead_fuzzing::Target; 2] =
    [("chunk_messages", peer::fuzz_messages), ("extents", format::fuzz::extents)];

#[test]
fn no_bytes_from_outside_break_their_parser() {
    bulkhead_fuzzing::replay(&TARGETS);
}
