//! This crate's fuzz targets. Each is defined next to the parsers that it tests.

use crate::{machine::fuzz, recovery::snapshot};
use bulkhead_fuzzing::Target;

pub const TARGETS: [Target; 2] = [("directory_copies", snapshot::fuzz), ("directory_records", fuzz::directory_records)];

#[cfg(test)]
mod tests {
    #[test]
    fn no_file_and_no_record_breaks_its_parser() {
        bulkhead_fuzzing::replay(&super::TARGETS);
    }
}
