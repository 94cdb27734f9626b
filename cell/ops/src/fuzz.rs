//! The fuzz targets of this crate. Each is beside the parsers it is for.

use crate::{identities, issuers};

pub const TARGETS: [bulkhead_fuzzing::Target; 4] = [
    ("queue_values", crate::sqs::fuzz),
    ("session_tags", issuers::fuzz),
    ("session_tokens", identities::sessions::fuzz),
    ("sns_attributes", crate::sns::fuzz),
];

#[test]
fn no_bytes_from_outside_break_their_parser() {
    bulkhead_fuzzing::replay(&TARGETS);
}
