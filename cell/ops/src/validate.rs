//! Checks keys, user metadata and part numbers. Pure.

use super::OpError;
use bulkhead_cell_index::record::ContentHeaders;
use bulkhead_cell_limits::{PART_NUMBER_MAX, USER_METADATA_BYTES_MAX, USER_METADATA_ENTRIES_MAX};
use bulkhead_model::names::KEY_BYTES_MAX;

/// A key has 1 to [`KEY_BYTES_MAX`] bytes of UTF-8.
///
/// # Errors
/// [`OpError::KeyTooLong`]; [`OpError::InvalidArgument`] when it is empty.
pub fn key(key: &str) -> Result<(), OpError> {
    let len = key.len();
    let max = KEY_BYTES_MAX;
    if len > max {
        return Err(OpError::KeyTooLong { len, max });
    }
    if key.is_empty() {
        return Err(OpError::InvalidArgument {
            name: "key",
            value: String::new(),
            why: "The object key must not be empty.",
        });
    }
    Ok(())
}

/// Checks the website redirect, the size of user metadata, names and values together, and the number of its entries.
///
/// # Errors
/// [`OpError::InvalidRedirect`], [`OpError::MetadataTooLarge`], [`OpError::InvalidRequest`].
pub fn headers(headers: &ContentHeaders) -> Result<(), OpError> {
    let leads_nowhere = |to: &&String| !["/", "http://", "https://"].iter().any(|begin| to.starts_with(begin));
    if let Some(to) = headers.website_redirect_location.as_ref().filter(leads_nowhere) {
        return Err(OpError::InvalidRedirect(to.clone()));
    }
    if headers.user_metadata().count() > USER_METADATA_ENTRIES_MAX {
        return Err(OpError::InvalidRequest("An object can have at most 64 user metadata entries."));
    }
    let len = headers.user_metadata().map(|(name, value)| name.len() + value.len()).sum();
    let max = USER_METADATA_BYTES_MAX;
    if len > max { Err(OpError::MetadataTooLarge { len, max }) } else { Ok(()) }
}

/// Part numbers are 1 to [`PART_NUMBER_MAX`].
///
/// # Errors
/// [`OpError::InvalidArgument`].
pub fn part_number(number: u16) -> Result<(), OpError> {
    if (1..=PART_NUMBER_MAX).contains(&number) {
        return Ok(());
    }
    let why = "Part number must be an integer between 1 and 10000, inclusive";
    Err(OpError::InvalidArgument { name: "partNumber", value: number.to_string(), why })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_measured_in_bytes() {
        assert!(key(&"ü".repeat(512)).is_ok());
        assert!(matches!(key(&"ü".repeat(513)), Err(OpError::KeyTooLong { len: 1026, max: 1024 })));
        assert!(matches!(key(""), Err(OpError::InvalidArgument { .. })));
    }

    #[test]
    fn metadata_is_no_more_than_what_a_reader_takes_as_headers() {
        let with = |entries: usize, value: &str| {
            let user = (0..entries).map(|n| (n.to_string(), value.to_owned())).collect();
            super::headers(&ContentHeaders { user, ..ContentHeaders::default() })
        };
        assert!(with(USER_METADATA_ENTRIES_MAX, "").is_ok());
        assert!(matches!(with(USER_METADATA_ENTRIES_MAX + 1, ""), Err(OpError::InvalidRequest(_))));
        assert!(matches!(with(2, &"v".repeat(1 << 10)), Err(OpError::MetadataTooLarge { .. })));
    }

    #[test]
    fn a_redirect_leads_to_a_path_or_a_url() {
        for (to, valid) in [("/v2/", true), ("https://example.org/x", true), ("http://a", true), ("v2/", false)] {
            let headers = ContentHeaders { website_redirect_location: Some(to.into()), ..ContentHeaders::default() };
            assert_eq!(super::headers(&headers).is_ok(), valid, "{to}");
        }
    }

    #[test]
    fn parts_are_numbered_from_1_to_10_000() {
        for (number, valid) in [(0, false), (1, true), (10_000, true), (10_001, false)] {
            assert_eq!(part_number(number).is_ok(), valid, "{number}");
        }
    }
}
