//! An account argument: a name, email address or id. The control plane resolves it.

use std::{fmt, str::FromStr};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccountRef(String);

impl FromStr for AccountRef {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_valid = !text.trim().is_empty() && !text.contains(['/', '?', '#', '%']);
        is_valid.then(|| Self(text.to_owned())).ok_or("expected an account name, email address or id")
    }
}

impl fmt::Display for AccountRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
