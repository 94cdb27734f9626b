//! The fuzz target for extents.

use super::{
    ExtentHeader, FooterEntry, HEAD_BYTES, PAGE_BYTES, RecordHead, Trailer, close_head, decode_entries, decode_table,
    encode_footer, encode_table, u64_at,
};

/// Takes a head, and what follows it. Checksums are put right, since no mutation would get behind them.
pub fn extents(input: &[u8]) {
    let _ = (ExtentHeader::decode(input), RecordHead::decode(input, 1, PAGE_BYTES), Trailer::decode(input, PAGE_BYTES));
    let Some((head, rest)) = input.split_first_chunk::<HEAD_BYTES>() else { return };
    let head = close_head(*head);
    if let Ok(header) = ExtentHeader::decode(&head) {
        assert_eq!(ExtentHeader::decode(&header.encode()), Ok(header));
    }
    let nonce = u64_at(&head, 40).unwrap_or(0);
    let offset = u64_at(&head, 48).unwrap_or(0);
    if let Ok(record) = RecordHead::decode(&head, nonce, offset) {
        assert_eq!(RecordHead::decode(&record.encode(nonce, offset), nonce, offset), Ok(record));
    }
    if let Ok(table) = decode_table(rest, crc_fast::crc32_iscsi(rest)) {
        assert!(rest.starts_with(&encode_table(&table)));
    }
    let entries_offset = u64_at(&head, 24).unwrap_or(0);
    let _ = Trailer::decode(&head, entries_offset.saturating_add(PAGE_BYTES));
    let entries = u32::try_from(rest.len() / 44).unwrap_or(0);
    let trailer = Trailer { nonce, entries, entries_offset, entries_crc: crc_fast::crc32_iscsi(rest) };
    if let Ok(entries) = decode_entries(rest, &trailer) {
        check_footer(&entries, &trailer);
    }
}

fn check_footer(entries: &[FooterEntry], of: &Trailer) {
    let footer = encode_footer(entries, of.nonce, of.entries_offset);
    let at = footer.len() - usize::try_from(PAGE_BYTES).expect("4 KiB");
    // No file is so long.
    let Some(offset) = of.entries_offset.checked_add(at as u64) else { return };
    let trailer = Trailer::decode(&footer[at..], offset).expect("written here");
    assert_eq!(&trailer, of);
}
