//! The fuzz target for the records of backups, which workers write and the control plane reads.

use super::{IndexFileSummary, chain::MetadataPage};
use bytes::Bytes;

pub const TARGETS: [bulkhead_fuzzing::Target; 1] = [("backup_records", fuzz_records)];

/// The input is the plaintext of a summary or a page.
fn fuzz_records(input: &[u8]) {
    if let Some(summary) = IndexFileSummary::decode(input) {
        let _ = summary.next_feed_entry();
        assert!(summary.pack_files.iter().all(|pack| pack.offset.checked_add(pack.len).is_some()));
    }

    if let Some(page) = MetadataPage::decode(Bytes::copy_from_slice(input)) {
        let decoded = MetadataPage::decode(page.encode().into()).expect("an encoded page can be decoded");
        assert_eq!(decoded.to_signed(), page.to_signed());
        assert_eq!((decoded.header, decoded.inline_bodies, decoded.rows), (page.header, page.inline_bodies, page.rows));
    }
}

#[test]
fn fuzz_corpus_does_not_crash_parsers() {
    bulkhead_fuzzing::run_seeds_and_mutations(&TARGETS);
}
