//! ETags as text: 32 hex digits, followed by `-<parts>` for a multipart object.

use bulkhead_cell_index::record::Etag;

/// The ETag without quotes.
pub fn show(etag: &Etag) -> String {
    let md5 = u128::from_be_bytes(etag.md5);
    match etag.parts {
        None => format!("{md5:032x}"),
        Some(parts) => format!("{md5:032x}-{parts}"),
    }
}

/// Reads an ETag, quoted or not. `None` for a tag that no object of Bulkhead can have, which therefore matches nothing.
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
    fn an_etag_survives_its_text_quoted_or_not() {
        for parts in [None, Some(1), Some(10_000)] {
            let etag = Etag { md5: [0xab; 16], parts };
            assert_eq!(parse(&show(&etag)), Some(etag));
            assert_eq!(parse(&format!("\"{}\"", show(&etag))), Some(etag));
        }
    }

    #[test]
    fn what_no_object_can_have_is_none() {
        for text in
            ["", "*", "xyz", "\"\"", "abababababababababababababababab-x", "abababababababababababababababababab"]
        {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
