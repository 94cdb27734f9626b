//! ETags as text: 32 hex digits, followed by `-<parts>` for a multipart object.

use bulkhead_cell_index::record::Etag;

/// Formats an ETag without quotes.
pub fn format(etag: &Etag) -> String {
    let md5 = u128::from_be_bytes(etag.md5);
    match etag.part_count {
        None => format!("{md5:032x}"),
        Some(part_count) => format!("{md5:032x}-{part_count}"),
    }
}

/// Parses an ETag, with or without quotes. Returns `None` if the text is not in a form that Bulkhead generates, in
/// which case it matches no object.
pub fn parse(text: &str) -> Option<Etag> {
    let text = text.trim();
    let text = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(text);
    let (digits, part_count) = match text.split_once('-') {
        None => (text, None),
        Some((digits, part_count)) => (digits, Some(part_count.parse().ok()?)),
    };

    let mut md5 = [0; 16];
    hex::decode_to_slice(digits, &mut md5).ok()?;
    Some(Etag { md5, part_count })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etag_round_trips_with_and_without_quotes() {
        for part_count in [None, Some(1), Some(10_000)] {
            let etag = Etag { md5: [0xab; 16], part_count };
            assert_eq!(parse(&format(&etag)), Some(etag));
            assert_eq!(parse(&format!("\"{}\"", format(&etag))), Some(etag));
        }
    }

    #[test]
    fn malformed_etags_parse_as_none() {
        for text in
            ["", "*", "xyz", "\"\"", "abababababababababababababababab-x", "abababababababababababababababababab"]
        {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
