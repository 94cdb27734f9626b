//! Formats sizes, durations, counts and untrusted text for display, and removes byte order marks from edited files.

use bytesize::ByteSize;
use std::{borrow::Cow, fmt::Display, time::Duration};

/// A size with a binary unit, such as `10.6 MiB`.
pub fn format_bytes(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
}

/// A duration in its two largest units, such as `3m 20s`. Milliseconds appear only below one second.
pub fn format_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let days = seconds / 86_400;
    let hours = seconds / 3_600 % 24;
    let minutes = seconds / 60 % 60;

    let amounts: &[(u64, &str)] = match seconds {
        0 if duration.subsec_millis() == 0 => return "0s".to_owned(),
        0 => return format!("{}ms", duration.subsec_millis()),
        1..3_600 => &[(minutes, "m"), (seconds % 60, "s")],
        3_600..172_800 => &[(days, "day"), (hours, "h"), (minutes, "m")],
        _ => return format_count(days, "day"),
    };
    let largest = amounts.iter().filter(|(amount, _)| *amount > 0).take(2);
    largest.map(|(amount, unit)| format!("{amount}{unit}")).collect::<Vec<_>>().join(" ")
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

/// Escapes all control characters, so that the text can neither span lines nor control a terminal.
pub fn escape_line(text: &str) -> String {
    escape_controls_except(text, &[])
}

/// Like [`escape_line`], but keeps line feeds and tabs.
pub fn escape_lines(text: &str) -> String {
    escape_controls_except(text, &['\n', '\t'])
}

fn escape_controls_except(text: &str, kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() && !kept.contains(&character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Replaces the middle of a text that has more than `bytes_max` bytes with `...`. A message that quotes a long input
/// thus keeps both its start and the advice at its end.
pub fn shorten(text: Cow<'_, str>, bytes_max: usize) -> Cow<'_, str> {
    const ELLIPSIS: &str = "...";
    if text.len() <= bytes_max {
        return text;
    }

    let half = bytes_max.saturating_sub(ELLIPSIS.len()) / 2;
    let start = &text[..text.floor_char_boundary(half)];
    let end = &text[text.ceil_char_boundary(text.len() - half)..];
    [start, ELLIPSIS, end].concat().into()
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
    fn durations_omit_empty_units() {
        let formatted = [0, 60, 3_599, 3_661, 86_400, 86_700, 172_799, 172_800]
            .map(|seconds| format_duration(Duration::from_secs(seconds)));
        assert_eq!(formatted, ["0s", "1m", "59m 59s", "1h 1m", "1day", "1day 5m", "1day 23h", "2 days"]);
    }

    #[test]
    fn only_leading_byte_order_mark_is_removed() {
        for (text, expected) in [("\u{feff}key", "key"), ("key\u{feff}", "key\u{feff}"), ("", "")] {
            assert_eq!(without_bom(text), expected);
            assert_eq!(bytes_without_bom(text.as_bytes()), expected.as_bytes());
        }
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(escape_line("é\n\u{1b}[2J"), "é\\n\\u{1b}[2J");
        assert_eq!(escape_lines("a\tb\r\n\u{9b}2J"), "a\tb\\r\n\\u{9b}2J");
    }

    #[test]
    fn long_text_loses_its_middle() {
        assert_eq!(shorten("ééééé".into(), 10), "ééééé");
        assert_eq!(shorten("éééééé".into(), 10), "é...é");
    }

    #[test]
    fn nouns_agree_with_their_number() {
        assert_eq!([format_count(1, "copy"), format_count(0, "router")], ["1 copy", "0 routers"]);
        let plurals = ["copy", "key", "process", "breach"].map(|noun| format_count(2, noun));
        assert_eq!(plurals, ["2 copies", "2 keys", "2 processes", "2 breaches"]);
    }
}
