//! Finds the changes that a revoked token made while a recovered directory did not know of its revocation.

use crate::{access, accounts::apply::restrictions::initial_token, directory::read, http::access::FIRST_TOKEN};
use bulkhead_model::{
    restrictions::{Restrictions, Subject},
    text,
};
use bulkhead_replica::{Reader, StoreError};
use std::collections::BTreeMap;

/// One warning for each such token. `new` are the revocations that the directory lacks.
pub fn misused(view: &dyn Reader, new: &Restrictions) -> Result<Vec<String>, StoreError> {
    let stored = read::tokens(view)?.into_iter().map(|(name, token)| (name, Subject::Token(token.digest)));
    let all = stored.chain([(FIRST_TOKEN.to_owned(), initial_token())]);
    let revoked: BTreeMap<_, _> = all.filter_map(|(name, token)| Some((name, new.get(&token)?.imposed))).collect();
    if revoked.is_empty() {
        return Ok(Vec::new());
    }

    let mut changes = BTreeMap::<String, u64>::new();
    for (_, entry) in access::read::audit(view, 0, usize::MAX)? {
        if revoked.get(&entry.who).is_some_and(|at| *at < entry.at) {
            *changes.entry(entry.who).or_default() += 1;
        }
    }

    let warning = |(name, count)| {
        format!(
            "token {name} made {} after its revocation; find them with `bulkhead audit`, undo them, and restart the \
             control plane",
            text::count(count, "change")
        )
    };
    Ok(changes.into_iter().map(warning).collect())
}
