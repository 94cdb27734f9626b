//! Configuration files. They are TOML, their types reject unknown fields, and they are checked before anything starts.
//!
//! An error gives the file and the problem in it. Secrets are kept in separate files and are never printed.

mod arguments;
mod check;
mod example;
mod localhost;

pub use arguments::ConfigArguments;
pub use check::find_problems;
pub use example::{example, key_names};

use crate::{auth::Token, secret_file::parse_key};
use bulkhead_model::text::without_bom;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};

/// A configuration that can check whether its values are consistent with each other.
pub trait Validate {
    /// # Errors
    /// Returns a message that gives the two conflicting values and explains why they conflict.
    fn validate(&self) -> Result<(), String>;
}

/// The configuration of a server, for which a documented example can be generated.
pub trait DocumentedConfig: DeserializeOwned + Validate + JsonSchema {
    /// Valid configurations (TOML) that together have every key. Where a table can have one of several forms, there is
    /// a sample for each.
    const SAMPLES: &[&str];
}

/// Appends the tables that every server has to a [sample configuration](DocumentedConfig::SAMPLES).
#[macro_export]
macro_rules! with_common_tables {
    ($sample:literal) => {
        concat!(
            $sample,
            r#"
[telemetry]
log = "info"
format = "json"
otlp_endpoint = "http://127.0.0.1:4318"
otlp_ca_file = "/etc/bulkhead/otlp-ca.pem"
otlp_headers_file = "/etc/bulkhead/otlp.headers"

[tls]
certificate = "/etc/bulkhead/tls/own.crt"
key = "/etc/bulkhead/tls/own.key"
ca = "/etc/bulkhead/tls/ca.crt"
"#
        )
    };
}

/// The reason why a configuration file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{} cannot be read: {reason}", file.display())]
    Unreadable { file: PathBuf, reason: std::io::Error },
    #[error("{} is not valid: {reason}", file.display())]
    Malformed { file: PathBuf, reason: String },
}

/// Reads and checks a configuration file.
///
/// # Errors
/// Fails if the file cannot be read, does not parse as `T`, or fails validation.
pub fn load<T: DeserializeOwned + Validate>(file: &Path) -> Result<T, ConfigError> {
    let text = read(file)?;
    let malformed = |reason| ConfigError::Malformed { file: file.to_owned(), reason };
    let config: T = deserialize(&text).map_err(|error| malformed(error.to_string()))?;
    config.validate().map_err(malformed)?;
    Ok(config)
}

fn deserialize<T: DeserializeOwned>(text: &str) -> Result<T, toml::de::Error> {
    if let Ok(mut table) = text.parse::<toml::Table>()
        && localhost::replace_in_addresses(&mut table)
    {
        return T::deserialize(table);
    }
    // If no address was rewritten, deserialize the original text, so that errors include line numbers.
    toml::from_str(text)
}

/// Reads the current contents of a token's file. To follow later changes, use [`Token::watch`].
///
/// # Errors
/// Fails if the file cannot be read, or a token is too short to be a secret.
pub fn read_token(file: &Path) -> Result<Token, ConfigError> {
    Token::parse(&read(file)?).map_err(|reason| ConfigError::Malformed { file: file.to_owned(), reason })
}

/// Reads a 32-byte key: 64 hex digits on one line.
///
/// # Errors
/// Fails if the file cannot be read or does not contain exactly such a key.
pub fn read_key(file: &Path) -> Result<[u8; 32], ConfigError> {
    parse_key(read(file)?.trim()).map_err(|reason| ConfigError::Malformed { file: file.to_owned(), reason })
}

pub(crate) fn read(file: &Path) -> Result<String, ConfigError> {
    let text =
        std::fs::read_to_string(file).map_err(|reason| ConfigError::Unreadable { file: file.to_owned(), reason })?;
    Ok(without_bom(&text).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct TestConfig {
        low: u64,
        high: u64,
    }

    impl Validate for TestConfig {
        fn validate(&self) -> Result<(), String> {
            if self.low > self.high {
                return Err(format!("low ({}) must not exceed high ({})", self.low, self.high));
            }
            Ok(())
        }
    }

    fn write_temp_file(content: &str) -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("sample.toml");
        std::fs::write(&path, content).expect("writable");
        (dir, path)
    }

    #[test]
    fn error_includes_the_file_and_the_reason() {
        for (content, reason) in [
            ("low = 2\nhigh = 1", "low (2) must not exceed high (1)"),
            ("low = 1\nhigh = 2\nother = 3", "unknown field `other`"),
            ("low = \"one\"\nhigh = 2", "invalid type"),
        ] {
            let (_dir, path) = write_temp_file(content);
            let error = load::<TestConfig>(&path).expect_err("not valid").to_string();
            assert!(error.contains("sample.toml") && error.contains(reason), "{error}");
        }
    }

    #[test]
    fn byte_order_mark_is_ignored() {
        let (_dir, path) = write_temp_file(&format!("\u{feff}{}\r\n", "ab".repeat(32)));
        assert_eq!(read_key(&path).expect("a key"), [0xab; 32]);
        assert!(read_token(&path).is_ok());
        let (_dir, path) = write_temp_file("\u{feff}low = 1\r\nhigh = 2\r\n");
        assert_eq!(load::<TestConfig>(&path).expect("valid").low, 1);
    }

    #[test]
    fn error_for_missing_file_includes_its_path() {
        let error = load::<TestConfig>(Path::new("/nowhere/at/all.toml")).expect_err("absent").to_string();
        assert!(error.contains("/nowhere/at/all.toml"), "{error}");
    }

    #[test]
    fn short_key_and_short_token_are_rejected() {
        let (_dir, path) = write_temp_file(&format!("{}\n", "ab".repeat(32)));
        assert_eq!(read_key(&path).expect("a key"), [0xab; 32]);
        let (_dir, path) = write_temp_file("short");
        assert!(read_key(&path).is_err());
        assert!(read_token(&path).is_err());
    }
}
