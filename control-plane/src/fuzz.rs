//! This crate's fuzz targets. Each is defined next to the parsers that it tests.

use crate::{machine::fuzz, recovery::snapshot};
use bulkhead_fuzzing::Target;

pub const TARGETS: [Target; 2] = [("directory_copies", snapshot::fuzz), ("directory_records", fuzz::directory_records)];

#[cfg(test)]
mod tests {
    #[test]
    fn fuzz_corpus_does_not_crash_parsers() {
        bulkhead_fuzzing::run_seeds_and_mutations(&super::TARGETS);
    }
}
