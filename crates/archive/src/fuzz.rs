//! The fuzz targets of this crate.

use crate::{
    limits::KEY_BYTES_MAX,
    manifest::{self, EntryKind, ManifestEntry, ManifestHeader},
    names::{ARCHIVE_MANIFEST_SUFFIX, ArchiveName},
};
use std::{
    collections::BTreeSet,
    ffi::OsStr,
    os::unix::ffi::OsStrExt as _,
    path::{Component, Path},
};

pub const TARGETS: [bulkhead_fuzzing::Target; 1] = [("archive_manifests", fuzz_archive_manifest)];

/// Parses the input as an archive manifest. Checks that every accepted entry is inside a directory of the archive, has
/// a unique key, and survives a round trip.
fn fuzz_archive_manifest(input: &[u8]) {
    let Ok((_, header_len)) = ManifestHeader::parse(input) else { return };
    let mut directories = BTreeSet::new();
    let mut keys = BTreeSet::new();
    for entry in manifest::parse_entries(&input[header_len as usize..]).map_while(Result::ok) {
        let path = Path::new(OsStr::from_bytes(&entry.path.0));
        assert!(path.components().all(|component| matches!(component, Component::Normal(_))));
        assert!(path.parent().is_none_or(|parent| directories.contains(parent)));
        if entry.kind == EntryKind::Directory {
            directories.insert(path.to_owned());
        }

        let key = ArchiveName("name".into()).object_key(&entry.path);
        assert!(key.len() <= KEY_BYTES_MAX && !key.ends_with(ARCHIVE_MANIFEST_SUFFIX) && keys.insert(key));
        let reparsed: ManifestEntry =
            serde_json::from_slice(&manifest::encode_line(&entry)).expect("a written entry is valid");
        assert_eq!(reparsed, ManifestEntry { line_range: 0..0, ..entry });
    }
}

#[test]
fn fuzz_corpus_does_not_crash_parsers() {
    bulkhead_fuzzing::run_seeds_and_mutations(&TARGETS);
}

#[test]
fn manifest_format_1_round_trips_unchanged() {
    let golden = include_bytes!("../../../tests/fuzz/seeds/archive_manifests/format-1");
    let (header, header_len) = ManifestHeader::parse(golden).expect("a header");
    let entries = manifest::parse_entries(&golden[header_len as usize..])
        .flat_map(|entry| manifest::encode_line(&entry.expect("an entry")));
    assert_eq!(manifest::encode_line(&header).into_iter().chain(entries).collect::<Vec<_>>(), golden);
}
