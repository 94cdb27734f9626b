//! The fuzz targets of this crate. Each is beside the parsers it is for.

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
