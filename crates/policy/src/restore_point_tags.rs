//! Evaluates policies with both the current values of tags and the values that they had at a restore point.
//!
//! When an account's data is restored to an earlier time, each tag keeps its latest value, and the value that it had at
//! that earlier time is saved in a second tag. A request must be allowed with both values, so the second tag can never
//! grant additional access.

use crate::{
    condition_key::{ConditionValueSource, Key, TagOwner},
    decide::AccessRequest,
};
use std::{borrow::Cow, cell::Cell};

/// The key prefixes of the tags that hold values from a restore point. Each restore that saves another value of a tag
/// uses the next prefix.
pub const RESTORE_POINT_TAG_PREFIXES: [&str; 4] =
    ["bulkhead:earlier:", "bulkhead:earlier-2:", "bulkhead:earlier-3:", "bulkhead:earlier-4:"];
/// The value that is saved if the tag did not exist at the earlier time.
pub const ABSENT_TAG_VALUE: &str = "bulkhead:none";
/// The saved value if there are more earlier values than can be stored. Conditions on the tag then hold in a `Deny` and
/// fail in an `Allow`.
pub const UNKNOWN_TAG_VALUE: &str = "bulkhead:unknown";
/// The tag that lists the former aliases of a KMS key, separated by spaces.
pub const FORMER_ALIASES_TAG: &str = "bulkhead:earlier-aliases";

/// If `key` is the key of a tag that holds a value from a restore point, returns the key of the original tag.
pub fn original_tag_key(key: &str) -> Option<&str> {
    RESTORE_POINT_TAG_PREFIXES.iter().find_map(|prefix| {
        let (start, rest) = key.split_at_checked(prefix.len())?;
        start.eq_ignore_ascii_case(prefix).then_some(rest)
    })
}

/// Whether setting or removing the tag `key` also replaces the tag `stored_key`.
pub fn replaces_tag(key: &str, stored_key: &str) -> bool {
    stored_key == key || original_tag_key(stored_key) == Some(key)
}

/// Calls `decide` with the current tags, and with their values at each restore point, and returns the strictest result.
pub(crate) fn decide_for_all_tag_sets<T>(
    request: &AccessRequest<'_>,
    decide: impl Fn(&AccessRequest<'_>) -> T,
    stricter: fn(T, T) -> T,
) -> T {
    let mut tags = RestorePointTagOverlay {
        values: request.condition_values,
        prefix: None,
        found_restore_point_value: Cell::new(false),
    };
    let mut result = decide(&AccessRequest { condition_values: &tags, ..*request });

    if tags.found_restore_point_value.get() {
        for prefix in RESTORE_POINT_TAG_PREFIXES {
            tags.prefix = Some(prefix);
            result = stricter(result, decide(&AccessRequest { condition_values: &tags, ..*request }));
        }
    }
    result
}

struct RestorePointTagOverlay<'v> {
    values: &'v dyn ConditionValueSource,
    /// The prefix of the tags whose saved values are used, or `None` to use the current values.
    prefix: Option<&'static str>,
    /// Whether a key that was looked up has a value from a restore point.
    found_restore_point_value: Cell<bool>,
}

impl RestorePointTagOverlay<'_> {
    fn restore_point_values(&self, key: &Key, prefix: &str) -> Option<Vec<Cow<'_, str>>> {
        let saved_values =
            |owner, name| Some(self.values.get(&Key::Tag(owner, name))).filter(|values| !values.is_empty());
        match key {
            Key::Tag(owner, name) if *owner != TagOwner::Request => Some(
                saved_values(*owner, format!("{prefix}{name}"))?
                    .into_iter()
                    .filter(|value| value != ABSENT_TAG_VALUE)
                    .collect(),
            ),
            Key::ResourceAliases => {
                let former_aliases = saved_values(TagOwner::Resource, FORMER_ALIASES_TAG.into())?.join(" ");
                Some(
                    former_aliases
                        .split(' ')
                        .map(|alias| alias.to_owned().into())
                        .chain(self.values.get(key))
                        .collect(),
                )
            }
            // Changing a tag's saved value requires the permission to change the tag itself.
            Key::TagKeys => {
                let keys = self.values.get(key);
                let originals = keys.iter().map(|key| original_tag_key(key).unwrap_or(key).to_owned().into());
                keys.iter().any(|key| original_tag_key(key).is_some()).then(|| originals.collect())
            }
            _ => None,
        }
    }
}

impl ConditionValueSource for RestorePointTagOverlay<'_> {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        let restore_point_values = self.restore_point_values(key, self.prefix.unwrap_or(RESTORE_POINT_TAG_PREFIXES[0]));
        self.found_restore_point_value.set(self.found_restore_point_value.get() || restore_point_values.is_some());
        self.prefix.and(restore_point_values).unwrap_or_else(|| self.values.get(key))
    }

    fn record_steps(&self, steps: u64) {
        self.values.record_steps(steps);
    }

    fn is_unknown(&self, key: &Key) -> bool {
        self.values.is_unknown(key)
            || self
                .prefix
                .and_then(|prefix| self.restore_point_values(key, prefix))
                .is_some_and(|values| values == [UNKNOWN_TAG_VALUE])
    }
}
