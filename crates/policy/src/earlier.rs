//! Decides about resources whose data is older than their tags.
//!
//! A recovery keeps the latest value of a tag, and saves the value that went with the data in a second tag. A request
//! must be allowed with both, so the second tag can never grant anything.

use crate::{
    decide::Request,
    key::{Key, TagOf, Values},
};
use std::{borrow::Cow, cell::Cell};

/// Precede the key of the tag whose earlier value is saved. Each recovery that saves another value uses the next one.
pub const PREFIXES: [&str; 4] =
    ["bulkhead:earlier:", "bulkhead:earlier-2:", "bulkhead:earlier-3:", "bulkhead:earlier-4:"];
/// The saved value of a tag that did not exist.
pub const ABSENT: &str = "bulkhead:none";
/// Stands for more values than can be saved. Conditions on the tag then hold in a `Deny` and fail in an `Allow`.
pub const UNKNOWN: &str = "bulkhead:unknown";
/// The tag that lists the aliases which a KMS key has lost, separated by spaces.
pub const ALIASES: &str = "bulkhead:earlier-aliases";

/// If a tag holds an earlier value, returns the key of the tag that had it.
pub fn original(key: &str) -> Option<&str> {
    PREFIXES.iter().find_map(|prefix| {
        let (start, rest) = key.split_at_checked(prefix.len())?;
        start.eq_ignore_ascii_case(prefix).then_some(rest)
    })
}

/// Whether setting or removing the tag `key` replaces the `stored` one.
pub fn replaces(key: &str, stored: &str) -> bool {
    stored == key || original(stored) == Some(key)
}

/// Decides with the current tags and with any earlier ones, and returns the strictest result.
pub(crate) fn evaluate<T>(request: &Request<'_>, decide: impl Fn(&Request<'_>) -> T, stricter: fn(T, T) -> T) -> T {
    let mut tags = Tags { values: request.values, prefix: None, has_earlier: Cell::new(false) };
    let mut result = decide(&Request { values: &tags, ..*request });

    if tags.has_earlier.get() {
        for prefix in PREFIXES {
            tags.prefix = Some(prefix);
            result = stricter(result, decide(&Request { values: &tags, ..*request }));
        }
    }
    result
}

struct Tags<'v> {
    values: &'v dyn Values,
    /// Selects the earlier values to use.
    prefix: Option<&'static str>,
    /// Whether a key that was looked up has an earlier value.
    has_earlier: Cell<bool>,
}

impl Tags<'_> {
    fn earlier(&self, key: &Key, prefix: &str) -> Option<Vec<Cow<'_, str>>> {
        let saved = |of, name| Some(self.values.get(&Key::Tag(of, name))).filter(|values| !values.is_empty());
        match key {
            Key::Tag(of, name) if *of != TagOf::Request => {
                Some(saved(*of, format!("{prefix}{name}"))?.into_iter().filter(|value| value != ABSENT).collect())
            }
            Key::ResourceAliases => {
                let lost = saved(TagOf::Resource, ALIASES.into())?.join(" ");
                Some(lost.split(' ').map(|alias| alias.to_owned().into()).chain(self.values.get(key)).collect())
            }
            // Changing an earlier value requires the permission to change the tag itself.
            Key::TagKeys => {
                let keys = self.values.get(key);
                let originals = keys.iter().map(|key| original(key).unwrap_or(key).to_owned().into());
                keys.iter().any(|key| original(key).is_some()).then(|| originals.collect())
            }
            _ => None,
        }
    }
}

impl Values for Tags<'_> {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        let earlier = self.earlier(key, self.prefix.unwrap_or(PREFIXES[0]));
        self.has_earlier.set(self.has_earlier.get() || earlier.is_some());
        self.prefix.and(earlier).unwrap_or_else(|| self.values.get(key))
    }

    fn is_unknown(&self, key: &Key) -> bool {
        self.values.is_unknown(key)
            || self.prefix.and_then(|prefix| self.earlier(key, prefix)).is_some_and(|values| values == [UNKNOWN])
    }
}
