//! Stores a long `Deny` statement once, because all members of a group inherit it.
//!
//! The entry of each scope has the statement's digest, and one further entry has its text.

use super::grants::digest;
use bulkhead_model::restrictions::{Restrictions, Subject};
use std::collections::{BTreeMap, BTreeSet};

/// The scope of the entries that hold texts.
const TEXTS: &str = "texts";
/// Precedes a digest.
pub(super) const REFERENCE: &str = "text ";
const SHORT_BYTES_MAX: usize = 256;

/// Replaces the long statements among the subjects to impose (true) or lift.
pub fn shorten(changes: &mut Vec<(Subject, bool)>) {
    let mut texts = BTreeSet::new();
    for (subject, is_imposed) in changes.iter_mut() {
        if let Subject::Denial { what, .. } = subject
            && what.len() > SHORT_BYTES_MAX
            && what.starts_with('{')
        {
            let reference = reference_to(what);
            let text = std::mem::replace(what, reference);
            texts.extend((*is_imposed).then_some(text));
        }
    }
    changes.extend(texts.into_iter().map(|what| (Subject::Denial { scope: TEXTS.into(), what }, true)));
}

/// Puts the texts from `all` back into the `selected` entries. A text can be missing only if it was forgotten.
pub fn expand(selected: &Restrictions, all: &Restrictions) -> Restrictions {
    let mut texts = BTreeMap::new();
    for (subject, _) in all.entries().chain(selected.entries()) {
        if let Subject::Denial { scope, what } = subject
            && scope == TEXTS
        {
            texts.insert(reference_to(what), what);
        }
    }

    let mut expanded = Vec::new();
    for (subject, entry) in selected.entries() {
        let subject = match subject {
            Subject::Denial { scope, .. } if scope == TEXTS => continue,
            Subject::Denial { scope, what } if what.starts_with(REFERENCE) => {
                let Some(text) = texts.get(what) else { continue };
                Subject::Denial { scope: scope.clone(), what: (*text).clone() }
            }
            other => other.clone(),
        };
        expanded.push((subject, *entry));
    }
    expanded.into()
}

fn reference_to(text: &str) -> String {
    format!("{REFERENCE}{}", digest(&text))
}
