//! The fuzz targets of this crate. Each is defined next to the parsers that it tests.

use crate::{identities, identity_tokens};

pub const TARGETS: [bulkhead_fuzzing::Target; 4] = [
    ("queue_values", crate::sqs::fuzz),
    ("session_tags", identity_tokens::fuzz),
    ("session_tokens", identities::sessions::fuzz),
    ("sns_attributes", crate::sns::fuzz),
];

#[test]
fn fuzz_corpus_does_not_crash_parsers() {
    bulkhead_fuzzing::run_seeds_and_mutations(&TARGETS);
}
