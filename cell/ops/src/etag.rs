//! ETags as text: 32 hex digits, followed by `-<parts>` for a multipart object.

use bulkhead_cell_index::record::Etag;

/// Formats an ETag without quotes.
pub fn format(etag: &Etag) -> String {
    let md5 = u128::from_be_bytes(etag.md5);
    match etag.parts {
        None => format!("{md5:032x}"),
        Some(parts) => format!("{md5:032x}-{parts}"),
    }
}

/// Parses an ETag, with or without quotes. Returns `None` if the text is not in a form that Bulkhead generates, in
/// which case it matches no object.
pub fn parse(text: &str) -> Option<Etag> {
    let text = text.trim();
    let text = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(text);
    let (digits, parts) = match text.split_once('-') {
        None => (text, None),
        Some((digits, parts)) => (digits, Some(parts.parse().ok()?)),
    };

    let mut md5 = [0; 16];
    hex::decode_to_slice(digits, &mut md5).ok()?;
    Some(Etag { md5, parts })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etag_round_trips_with_and_without_quotes() {
        for parts in [None, Some(1), Some(10_000)] {
            let etag = Etag { md5: [0xab; 16], parts };
            assert_eq!(parse(&format(&etag)), Some(etag));
            assert_eq!(parse(&format!("\"{}\"", format(&etag))), Some(etag));
        }
    }

    #[test]
    fn impossible_etags_parse_as_none() {
        for text in
            ["", "*", "xyz", "\"\"", "abababababababababababababababab-x", "abababababababababababababababababab"]
        {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
