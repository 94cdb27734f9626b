//! Decides how the history of one key in the destination becomes equal to that in the source.

use super::version::Version;
use std::collections::HashMap;

/// Both histories are ordered from oldest to newest.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes<'v> {
    /// The destination's versions that the source does not list, or has replaced with one that cannot be imported.
    pub surplus: Vec<&'v Version>,
    /// The oldest versions of the source, each with its copy, as far as the copies are equal and in order.
    pub kept: Vec<(&'v Version, &'v Version)>,
    /// The other versions of the source, each with the destination's version of the same id. Appending replaces that
    /// version, so a history is reordered without deleting anything.
    pub appended: Vec<(&'v Version, Option<&'v Version>)>,
}

pub fn compare<'v>(source: &'v [Version], destination: &'v [Version]) -> Changes<'v> {
    let mut copies: HashMap<_, _> =
        destination.iter().enumerate().map(|(position, copy)| (copy.id.as_str(), (position, copy))).collect();
    let mut changes = Changes::default();
    let mut next_position = 0;

    for version in source {
        let copy = copies.get(version.id.as_str()).copied();
        let same_write = copy.filter(|(_, copy)| version.is_same_write(copy));
        if version.skip_reason.is_some() && same_write.is_none() {
            continue;
        }

        copies.remove(version.id.as_str());
        match same_write {
            _ if version.skip_reason.is_some() => {}
            Some((position, copy))
                if changes.appended.is_empty() && position >= next_position && version.has_same_headers(copy) =>
            {
                changes.kept.push((version, copy));
                next_position = position + 1;
            }
            _ => changes.appended.push((version, copy.map(|(_, copy)| copy))),
        }
    }

    changes.surplus = destination.iter().filter(|copy| copies.contains_key(copy.id.as_str())).collect();
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::{Timestamp, api::import::ObjectDetails};

    /// Each letter is a version id. An upper-case letter is another write with that id, and `!` skips the version.
    fn history(text: &str) -> Vec<Version> {
        let parse = |word: &str| {
            let object = ObjectDetails { etag: hex::encode(&word[..1]), ..ObjectDetails::default() };
            let version = Version::new(word[..1].to_lowercase(), Timestamp(0), Some(object));
            Version { skip_reason: word.ends_with('!').then_some("skipped"), ..version }
        };
        text.split_whitespace().map(parse).collect()
    }

    #[test]
    fn histories_converge_with_few_changes() {
        for (source, destination, surplus, appended) in [
            ("a b c", "a b c", "", ""),
            ("a b c", "a", "", "bc"),
            ("a c", "a b c", "b", ""),
            ("a b c", "a c", "", "bc"),
            ("a b c", "a c b", "", "c"),
            ("a b c", "c a b", "", "c"),
            ("a B c", "a b c", "", "bc"),
            ("a b! c", "a c", "", ""),
            ("a b! c", "a b c", "", ""),
            ("A!", "a", "a", ""),
            ("", "a b", "ab", ""),
        ] {
            let source_history = history(source);
            let destination_history = history(destination);

            let changes = compare(&source_history, &destination_history);

            let surplus_ids: String = changes.surplus.iter().map(|copy| copy.id.as_str()).collect();
            let appended_ids: String = changes.appended.iter().map(|(version, _)| version.id.as_str()).collect();
            assert_eq!((surplus_ids.as_str(), appended_ids.as_str()), (surplus, appended), "{source} / {destination}");
        }
    }
}
