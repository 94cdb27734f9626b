//! The format of a file with a token or a key. It has several lines while the secret is being replaced.
//!
//! ```text
//! CURRENT            is used and accepted
//! OTHER              is accepted
//! retired EARLIER    only decrypts what it once encrypted
//! ```

use std::fmt;

const RETIRED: &str = "retired";

#[derive(Clone, Default, PartialEq, Eq)]
pub struct SecretFile {
    /// The current value comes first.
    pub accepted: Vec<String>,
    /// Newest first.
    pub retired: Vec<String>,
}

impl SecretFile {
    /// # Errors
    /// Fails if the text is empty, so that a file that is being written is not mistaken for a retired secret.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Err("the file is empty".into());
        }

        let mut file = Self::default();
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && *line != RETIRED) {
            match line.split_once(' ') {
                Some((RETIRED, value)) => file.retired.push(value.trim().to_owned()),
                _ => file.accepted.push(line.to_owned()),
            }
        }
        Ok(file)
    }

    /// Returns the accepted values followed by the retired ones. The last value is the oldest.
    pub fn all(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.accepted.iter().chain(&self.retired).map(String::as_str)
    }

    /// Parses [`SecretFile::all`] as keys.
    ///
    /// # Errors
    /// Fails if a value is not a key, or if there is no current one.
    pub fn keys(&self) -> Result<Vec<[u8; 32]>, String> {
        if self.accepted.is_empty() {
            return Err("the file has no key that is not retired".into());
        }
        self.all().map(parse_key).collect()
    }

    /// Returns the text of the file.
    pub fn to_text(&self) -> String {
        let retired = self.retired.iter().map(|value| format!("{RETIRED} {value}"));
        let lines: Vec<_> = self.accepted.iter().cloned().chain(retired).collect();
        if lines.is_empty() { RETIRED.to_owned() } else { lines.join("\n") }
    }
}

impl fmt::Debug for SecretFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretFile(<redacted>)")
    }
}

/// # Errors
/// Fails unless the text is 64 hex digits.
pub fn parse_key(digits: &str) -> Result<[u8; 32], String> {
    let mut key = [0; 32];
    hex::decode_to_slice(digits, &mut key)
        .map_err(|_| format!("a key must be 64 hex digits (0-9, a-f); the file has {} characters", digits.len()))?;
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_as_it_was_written() {
        for text in ["a", "a\nb\nretired a\nretired c", "retired"] {
            assert_eq!(SecretFile::parse(text).expect(text).to_text(), text);
        }

        let file = SecretFile::parse("a\r\n\r\nretired  b\r\n").expect("valid");
        assert_eq!((file.accepted, file.retired), (vec!["a".to_owned()], vec!["b".to_owned()]));
        assert!(SecretFile::parse(" \n").is_err());
    }
}
