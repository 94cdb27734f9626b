//! The fuzz target for the decoders of the extent file format.

use super::{
    ExtentHeader, FooterEntry, HEADER_BYTES, PAGE_BYTES, RecordHeader, Trailer, decode_crc_table, decode_entries,
    encode_crc_table, encode_footer, u64_at, with_header_checksum,
};

/// Treats the input as a 64-byte header followed by data. Checksums are recomputed, because randomly mutated input
/// would otherwise never have valid ones.
pub fn fuzz_extent_decoders(input: &[u8]) {
    let _ =
        (ExtentHeader::decode(input), RecordHeader::decode(input, 1, PAGE_BYTES), Trailer::decode(input, PAGE_BYTES));
    let Some((header_bytes, rest)) = input.split_first_chunk::<HEADER_BYTES>() else { return };
    let header_bytes = with_header_checksum(*header_bytes);
    if let Ok(header) = ExtentHeader::decode(&header_bytes) {
        assert_eq!(ExtentHeader::decode(&header.encode()), Ok(header));
    }

    let nonce = u64_at(&header_bytes, 40).unwrap_or(0);
    let offset = u64_at(&header_bytes, 48).unwrap_or(0);
    if let Ok(record_header) = RecordHeader::decode(&header_bytes, nonce, offset) {
        assert_eq!(RecordHeader::decode(&record_header.encode(nonce, offset), nonce, offset), Ok(record_header));
    }
    if let Ok(table) = decode_crc_table(rest, crc_fast::crc32_iscsi(rest)) {
        assert!(rest.starts_with(&encode_crc_table(&table)));
    }

    let entries_offset = u64_at(&header_bytes, 24).unwrap_or(0);
    let _ = Trailer::decode(&header_bytes, entries_offset.saturating_add(PAGE_BYTES));
    let entry_count = u32::try_from(rest.len() / 44).unwrap_or(0);
    let trailer = Trailer { nonce, entry_count, entries_offset, entries_crc: crc_fast::crc32_iscsi(rest) };
    if let Ok(entries) = decode_entries(rest, &trailer) {
        assert_footer_round_trips(&entries, &trailer);
    }
}

fn assert_footer_round_trips(entries: &[FooterEntry], expected: &Trailer) {
    let footer = encode_footer(entries, expected.nonce, expected.entries_offset);
    let trailer_offset = footer.len() - usize::try_from(PAGE_BYTES).expect("4 KiB");
    // Skip an offset that overflows, because no real file is that long.
    let Some(offset) = expected.entries_offset.checked_add(trailer_offset as u64) else { return };
    let trailer = Trailer::decode(&footer[trailer_offset..], offset).expect("the trailer was just encoded");
    assert_eq!(&trailer, expected);
}
