//! Deduplicates the text of long `Deny` statements in an account's restrictions (recorded removals of access). All
//! members of a group inherit the same statement, and each member has its own entry for it.
//!
//! These entries store only the statement's digest, and one additional entry stores its text.

use super::grants::value_digest;
use bulkhead_model::restrictions::{Restriction, Restrictions};
use std::collections::{BTreeMap, BTreeSet};

/// The scope (resource identifier) of the entries that hold the full texts of statements.
const TEXTS_SCOPE: &str = "texts";
/// The prefix of a digest that stands in for a statement.
pub(super) const STATEMENT_DIGEST_PREFIX: &str = "text ";
const INLINE_TEXT_BYTES_MAX: usize = 256;

/// Replaces long statements in `changes` with their digests, and appends entries for the full texts. Each change is a
/// restriction to add (true) or remove (false).
pub fn replace_texts_with_digests(changes: &mut Vec<(Restriction, bool)>) {
    let mut texts = BTreeSet::new();
    for (restriction, is_imposed) in changes.iter_mut() {
        if let Restriction::Denial { description: statement, .. } = restriction
            && statement.len() > INLINE_TEXT_BYTES_MAX
            && statement.starts_with('{')
        {
            let reference = digest_reference(statement);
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
    for (restriction, _) in restrictions.entries().chain(selected.entries()) {
        if let Restriction::Denial { scope, description: statement } = restriction
            && scope == TEXTS_SCOPE
        {
            texts.insert(digest_reference(statement), statement);
        }
    }

    let mut expanded = Vec::new();
    for (restriction, entry) in selected.entries() {
        let restriction = match restriction {
            Restriction::Denial { scope, .. } if scope == TEXTS_SCOPE => continue,
            Restriction::Denial { scope, description: statement } if statement.starts_with(STATEMENT_DIGEST_PREFIX) => {
                let Some(text) = texts.get(statement) else { continue };
                Restriction::Denial { scope: scope.clone(), description: (*text).clone() }
            }
            other_restriction => other_restriction.clone(),
        };

        expanded.push((restriction, *entry));
    }

    expanded.into()
}

fn digest_reference(text: &str) -> String {
    format!("{STATEMENT_DIGEST_PREFIX}{}", value_digest(&text))
}
