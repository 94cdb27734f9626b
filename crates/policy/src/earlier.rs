//! Decides about resources whose data is older than their tags.
//!
//! A recovery keeps the latest value of a tag, and saves the value that went with the data in a second tag. A request
//! must be allowed with both, so the second tag can never grant anything.

use crate::{
    decide::Request,
    key::{Key, TagOf, Values},
};
use std::{borrow::Cow, cell::Cell};

/// Precedes the key of the tag whose earlier value is saved.
pub const PREFIX: &str = "bulkhead:earlier:";
/// The saved value of a tag that did not exist.
pub const ABSENT: &str = "bulkhead:none";
/// The tag that lists the aliases which a KMS key has lost, separated by spaces.
pub const ALIASES: &str = "bulkhead:earlier-aliases";

/// Whether setting or removing the tag `key` replaces the `stored` one.
pub fn replaces(key: &str, stored: &str) -> bool {
    stored == key || stored.strip_prefix(PREFIX) == Some(key)
}

/// Returns the result for the current tags, and that for the earlier ones if it can differ.
pub(crate) fn evaluate<T>(request: &Request<'_>, decide: impl Fn(&Request<'_>) -> T) -> (T, Option<T>) {
    let mut tags = Tags { values: request.values, uses_earlier: false, has_earlier: Cell::new(false) };
    let current = decide(&Request { values: &tags, ..*request });

    tags.uses_earlier = true;
    (current, tags.has_earlier.get().then(|| decide(&Request { values: &tags, ..*request })))
}

struct Tags<'v> {
    values: &'v dyn Values,
    uses_earlier: bool,
    /// Whether a tag that was looked up has an earlier value.
    has_earlier: Cell<bool>,
}

impl Values for Tags<'_> {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        let current = self.values.get(key);
        let saved = match key {
            Key::Tag(of, name) if *of != TagOf::Request => self.values.get(&Key::Tag(*of, format!("{PREFIX}{name}"))),
            Key::ResourceAliases => self.values.get(&Key::Tag(TagOf::Resource, ALIASES.into())),
            _ => Vec::new(),
        };
        if saved.is_empty() {
            return current;
        }

        self.has_earlier.set(true);
        if !self.uses_earlier {
            current
        } else if *key == Key::ResourceAliases {
            saved.iter().flat_map(|list| list.split(' ')).map(|alias| alias.to_owned().into()).chain(current).collect()
        } else {
            saved.into_iter().filter(|value| value != ABSENT).collect()
        }
    }

    fn is_unknown(&self, key: &Key) -> bool {
        self.values.is_unknown(key)
    }
}
