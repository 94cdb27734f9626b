//! Deduplicates the text of long `Deny` statements in an account's restrictions (recorded removals of access). All
//! members of a group inherit the same statement, and each member has its own entry for it.
//!
//! These entries store only the statement's digest, and one additional entry stores its text.

use super::grants::rule_digest;
use bulkhead_model::restrictions::{Restriction, Restrictions};
use std::collections::{BTreeMap, BTreeSet};

/// The scope of the entries that hold texts.
const TEXTS_SCOPE: &str = "texts";
/// The prefix of a digest that stands in for a statement.
pub(super) const REFERENCE_PREFIX: &str = "text ";
const INLINE_TEXT_BYTES_MAX: usize = 256;

/// Replaces long statements in `changes` with their digests, and appends entries for the full texts. Each change is a
/// restriction to add (true) or remove (false).
pub fn replace_texts_with_digests(changes: &mut Vec<(Restriction, bool)>) {
    let mut texts = BTreeSet::new();
    for (subject, is_imposed) in changes.iter_mut() {
        if let Restriction::Denial { description: statement, .. } = subject
            && statement.len() > INLINE_TEXT_BYTES_MAX
            && statement.starts_with('{')
        {
            let reference = reference_to(statement);
            let text = std::mem::replace(statement, reference);
            texts.extend((*is_imposed).then_some(text));
        }
    }

    changes.extend(
        texts
            .into_iter()
            .map(|statement| (Restriction::Denial { scope: TEXTS_SCOPE.into(), description: statement }, true)),
    );
}

/// Replaces the digests in the `selected` entries with their texts from `restrictions`. A text is missing only if its
/// entry was dropped for lack of space.
pub fn replace_digests_with_texts(selected: &Restrictions, restrictions: &Restrictions) -> Restrictions {
    let mut texts = BTreeMap::new();
    for (subject, _) in restrictions.entries().chain(selected.entries()) {
        if let Restriction::Denial { scope, description: statement } = subject
            && scope == TEXTS_SCOPE
        {
            texts.insert(reference_to(statement), statement);
        }
    }

    let mut expanded = Vec::new();
    for (subject, entry) in selected.entries() {
        let subject = match subject {
            Restriction::Denial { scope, .. } if scope == TEXTS_SCOPE => continue,
            Restriction::Denial { scope, description: statement } if statement.starts_with(REFERENCE_PREFIX) => {
                let Some(text) = texts.get(statement) else { continue };
                Restriction::Denial { scope: scope.clone(), description: (*text).clone() }
            }
            other_subject => other_subject.clone(),
        };

        expanded.push((subject, *entry));
    }

    expanded.into()
}

fn reference_to(text: &str) -> String {
    format!("{REFERENCE_PREFIX}{}", rule_digest(&text))
}
