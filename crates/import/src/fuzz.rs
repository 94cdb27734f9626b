//! Fuzz targets for what the importer reads from its source. JSON documents are parsed only by serde.

use crate::{xl_meta, zip};
use bulkhead_s3::xml::Element;

pub const TARGETS: [bulkhead_fuzzing::Target; 3] =
    [("import_documents", fuzz_document), ("import_exports", fuzz_export), ("import_xl_meta", xl_meta::fuzz)];

fn fuzz_document(input: &[u8]) {
    if let Some(element) = Element::parse_response(input) {
        let _ = Element::parse_response(element.to_string().as_bytes());
    }
}

fn fuzz_export(input: &[u8]) {
    let _ = zip::read_file(input, "a");
}

#[test]
fn fuzz_corpus_does_not_crash_parsers() {
    bulkhead_fuzzing::run_seeds_and_mutations(&TARGETS);
}
