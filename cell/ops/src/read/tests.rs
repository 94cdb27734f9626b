//! Tests of the byte selection for reads.

use super::*;
use bulkhead_cell_index::{
    command::EtagMatch,
    record::{BlobId, ChecksumAlgorithm, Layout, UploadEpoch},
};

const NOW: Timestamp = Timestamp(9_000);

fn object(parts: &[(u16, u64)]) -> Object {
    let to_part_summary = |&(number, len): &(u16, u64)| PartSummary { number, len, checksum: Some(vec![number as u8]) };
    let algorithm = ChecksumAlgorithm::Crc32;
    let len = if parts.is_empty() { 100 } else { parts.iter().map(|(_, len)| len).sum() };
    let layout = Layout::Inline(BlobId { epoch: UploadEpoch(1), number: 1 });
    Object {
        checksum: Some(Checksum { algorithm, kind: ChecksumKind::Composite, value: vec![0] }),
        parts: parts.iter().map(to_part_summary).collect(),
        ..Object::new(len, Etag { md5: [1; 16], part_count: None }, Timestamp(5_000), layout)
    }
}

fn select_part(object: &Object, number: u16) -> Result<ReadSelection, OpError> {
    select_bytes(object, &ReadConditions::default(), None, Some(number), NOW)
}

#[test]
fn part_is_selected_by_part_number_not_position() {
    let object = object(&[(1, 10), (3, 20), (7, 5)]);
    for (number, bytes) in [(1, 0..10), (3, 10..30), (7, 30..35)] {
        let selection = select_part(&object, number).expect("the part exists");
        assert_eq!(
            (selection.byte_range, selection.metadata.checksum.map(|c| c.value)),
            (bytes, Some(vec![number as u8]))
        );
    }
    assert!(matches!(select_part(&object, 2), Err(OpError::InvalidPartNumber { number: 2, parts: 3 })));
}

#[test]
fn non_multipart_object_has_only_part_one() {
    let object = object(&[]);
    assert_eq!(select_part(&object, 1).map(|selection| selection.partial_range).ok(), Some(Some(0..100)));
    assert!(matches!(select_part(&object, 2), Err(OpError::InvalidPartNumber { .. })));
}

#[test]
fn object_checksum_is_omitted_for_partial_range() {
    let object = object(&[]);
    let select =
        |range| select_bytes(&object, &ReadConditions::default(), Some(range), None, NOW).expect("satisfiable");
    assert_eq!(select(RangeSpec::Span { first: 0, last: 9 }).metadata.checksum, None);
    assert_eq!(select(RangeSpec::From { first: 0 }).metadata.checksum, object.checksum);
}

#[test]
fn conditions_are_checked_before_ranges() {
    let conditions = ReadConditions { if_none_match: Some(EtagMatch::Any), ..ReadConditions::default() };
    let out_of_bounds = Some(RangeSpec::From { first: 1_000 });
    let object = object(&[]);
    assert!(matches!(select_bytes(&object, &conditions, out_of_bounds, None, NOW), Err(OpError::NotModified { .. })));
    assert!(matches!(
        select_bytes(&object, &ReadConditions::default(), out_of_bounds, None, NOW),
        Err(OpError::InvalidRange { len: 100 })
    ));
}
