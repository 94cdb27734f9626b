//! The fuzz targets of this crate. Each is defined next to the parser that it tests.

pub const TARGETS: [bulkhead_fuzzing::Target; 1] = [("certificates", crate::tls::fuzz)];

#[test]
fn fuzz_corpus_does_not_crash_parsers() {
    bulkhead_fuzzing::run_seeds_and_mutations(&TARGETS);
}
