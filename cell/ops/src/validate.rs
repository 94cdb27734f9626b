//! Validates object keys, user metadata and part numbers.

use super::OpError;
use bulkhead_cell_index::record::ContentHeaders;
use bulkhead_cell_limits::{PART_NUMBER_MAX, USER_METADATA_BYTES_MAX, USER_METADATA_ENTRIES_MAX};
use bulkhead_model::names::KEY_BYTES_MAX;

/// Checks that a key has 1 to [`KEY_BYTES_MAX`] bytes of UTF-8.
///
/// # Errors
/// Fails with [`OpError::KeyTooLong`] if it is too long, and with [`OpError::InvalidArgument`] if it is empty.
pub fn check_key(key: &str) -> Result<(), OpError> {
    let len = key.len();
    let max = KEY_BYTES_MAX;
    if len > max {
        return Err(OpError::KeyTooLong { len, max });
    }

    if key.is_empty() {
        return Err(OpError::InvalidArgument {
            name: "key",
            value: String::new(),
            reason: "The object key must not be empty.",
        });
    }

    Ok(())
}

/// Checks the website redirect, the combined size of the user metadata's names and values, and the number of its
/// entries.
///
/// # Errors
/// Fails with [`OpError::InvalidRedirect`], [`OpError::MetadataTooLarge`] or [`OpError::InvalidRequest`].
pub fn check_headers(headers: &ContentHeaders) -> Result<(), OpError> {
    let is_invalid_redirect =
        |location: &&String| !["/", "http://", "https://"].iter().any(|prefix| location.starts_with(prefix));
    if let Some(location) = headers.website_redirect_location.as_ref().filter(is_invalid_redirect) {
        return Err(OpError::InvalidRedirect(location.clone()));
    }
    if headers.user_metadata().count() > USER_METADATA_ENTRIES_MAX {
        return Err(OpError::InvalidRequest("An object can have at most 64 user metadata entries."));
    }

    let len = headers.user_metadata().map(|(name, value)| name.len() + value.len()).sum();
    let max = USER_METADATA_BYTES_MAX;
    if len > max { Err(OpError::MetadataTooLarge { len, max }) } else { Ok(()) }
}

/// Checks that a part number is from 1 to [`PART_NUMBER_MAX`].
///
/// # Errors
/// Fails with [`OpError::InvalidArgument`] otherwise.
pub fn check_part_number(number: u16) -> Result<(), OpError> {
    if (1..=PART_NUMBER_MAX).contains(&number) {
        return Ok(());
    }
    let reason = "Part number must be an integer between 1 and 10000, inclusive";
    Err(OpError::InvalidArgument { name: "partNumber", value: number.to_string(), reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_measured_in_bytes() {
        assert!(check_key(&"ü".repeat(512)).is_ok());
        assert!(matches!(check_key(&"ü".repeat(513)), Err(OpError::KeyTooLong { len: 1026, max: 1024 })));
        assert!(matches!(check_key(""), Err(OpError::InvalidArgument { .. })));
    }

    #[test]
    fn user_metadata_count_and_size_are_limited() {
        let validate_metadata = |entries: usize, value: &str| {
            let metadata_entries = (0..entries).map(|n| (n.to_string(), value.to_owned())).collect();
            super::check_headers(&ContentHeaders { metadata_entries, ..ContentHeaders::default() })
        };
        assert!(validate_metadata(USER_METADATA_ENTRIES_MAX, "").is_ok());
        assert!(matches!(validate_metadata(USER_METADATA_ENTRIES_MAX + 1, ""), Err(OpError::InvalidRequest(_))));
        assert!(matches!(validate_metadata(2, &"v".repeat(1 << 10)), Err(OpError::MetadataTooLarge { .. })));
    }

    #[test]
    fn redirect_must_be_path_or_url() {
        for (location, is_valid) in
            [("/v2/", true), ("https://example.org/x", true), ("http://a", true), ("v2/", false)]
        {
            let headers =
                ContentHeaders { website_redirect_location: Some(location.into()), ..ContentHeaders::default() };
            assert_eq!(super::check_headers(&headers).is_ok(), is_valid, "{location}");
        }
    }

    #[test]
    fn parts_are_numbered_from_1_to_10_000() {
        for (number, is_valid) in [(0, false), (1, true), (10_000, true), (10_001, false)] {
            assert_eq!(check_part_number(number).is_ok(), is_valid, "{number}");
        }
    }
}
