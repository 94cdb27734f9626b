//! Formats sizes, durations and counts for display, and removes byte order marks from user-edited files.

use bytesize::ByteSize;
use std::{fmt::Display, time::Duration};

/// A size with a binary unit, such as `10.6 MiB`.
pub fn format_bytes(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
}

/// A duration in its two largest units, such as `3m 20s`. Milliseconds appear only below one second.
pub fn format_duration(duration: Duration) -> String {
    let rounded = match duration.as_secs() {
        0 => Duration::from_millis(duration.subsec_millis().into()),
        seconds @ 1..3_600 => Duration::from_secs(seconds),
        seconds @ 3_600..172_800 => Duration::from_secs(seconds / 60 * 60),
        // Format days here, because `humantime` would switch to months of 30.44 days.
        seconds => return format_count(seconds / 86_400, "day"),
    };
    humantime::format_duration(rounded).to_string().split(' ').take(2).collect::<Vec<_>>().join(" ")
}

/// A number and a noun with a regular plural, such as `1 router` or `2 kept copies`.
pub fn format_count(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    match noun.strip_suffix('y').filter(|stem| !stem.ends_with(['a', 'e', 'o', 'u'])) {
        _ if number == "1" => format!("1 {noun}"),
        Some(stem) => format!("{number} {stem}ies"),
        None if noun.ends_with(['s', 'x']) || noun.ends_with("ch") => format!("{number} {noun}es"),
        None => format!("{number} {noun}s"),
    }
}

/// The contents of a file without the UTF-8 byte order mark that some editors add.
pub fn without_bom(text: &str) -> &str {
    text.strip_prefix('\u{feff}').unwrap_or(text)
}

/// Like [`without_bom`], for files that need not be valid UTF-8, such as PEM files.
pub fn bytes_without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_durations_have_units() {
        assert_eq!([0, 1_536, 20 << 30].map(format_bytes), ["0 B", "1.5 KiB", "20.0 GiB"]);
        let formatted =
            [52, 1_900, 200_000, 7_205_000, 45 * 86_400_000].map(|ms| format_duration(Duration::from_millis(ms)));
        assert_eq!(formatted, ["52ms", "1s", "3m 20s", "2h", "45 days"]);
    }

    #[test]
    fn only_leading_byte_order_mark_is_removed() {
        for (text, expected) in [("\u{feff}key", "key"), ("key\u{feff}", "key\u{feff}"), ("", "")] {
            assert_eq!(without_bom(text), expected);
            assert_eq!(bytes_without_bom(text.as_bytes()), expected.as_bytes());
        }
    }

    #[test]
    fn nouns_agree_with_their_number() {
        assert_eq!([format_count(1, "copy"), format_count(0, "router")], ["1 copy", "0 routers"]);
        let plurals = ["copy", "key", "process", "breach"].map(|noun| format_count(2, noun));
        assert_eq!(plurals, ["2 copies", "2 keys", "2 processes", "2 breaches"]);
    }
}
