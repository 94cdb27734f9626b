//! The fuzz targets of this crate. Each is defined next to the parsers that it tests.

use crate::{format, peer};

pub const TARGETS: [bulkhead_fuzzing::Target; 2] =
    [("chunk_messages", peer::fuzz_messages), ("extents", format::fuzz::fuzz_extent_decoders)];

#[test]
fn fuzz_corpus_does_not_crash_parsers() {
    bulkhead_fuzzing::run_seeds_and_mutations(&TARGETS);
}
