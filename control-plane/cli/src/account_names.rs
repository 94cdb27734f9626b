//! Looks up account names, so that output can show `team-a (123456789012)` instead of a bare id.
//!
//! Lookups never fail a command. An account whose name is unavailable is shown by its id.

use crate::{Connection, endpoints::accounts};
use bulkhead_model::AccountId;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

/// The maximum number of accounts that are looked up individually. If there are more, names are first taken from pages
/// of the account list.
const INDIVIDUAL_LOOKUPS_MAX: usize = 500;
const ACCOUNT_LIST_PAGES_MAX: usize = 10;
const CONCURRENT_LOOKUPS: usize = 8;
/// The longest that looking up names may delay a command.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const ACCOUNT_ID_DIGITS: usize = 12;

/// A map from account ids to display names.
#[derive(Debug, Clone, Default)]
pub struct AccountNames(BTreeMap<AccountId, String>);

impl AccountNames {
    /// Returns a label such as `team-a (123456789012)`, or only the id if the name is unknown.
    pub fn label_for(&self, id: AccountId) -> String {
        self.name(id).map_or_else(|| id.to_string(), |name| account_label(name, id))
    }

    pub fn name(&self, id: AccountId) -> Option<&str> {
        self.0.get(&id).map(String::as_str)
    }

    /// Adds the account's name wherever `text` contains the word `account` followed by an account id.
    pub fn add_names_to_text(&self, text: &str) -> String {
        let mut result = text.to_owned();
        for (range, id) in find_mentions(text).into_iter().rev() {
            result.replace_range(range, &self.label_for(id));
        }
        result
    }
}

/// Formats an account as `team-a (123456789012)`.
pub fn account_label(name: &str, id: AccountId) -> String {
    format!("{name} ({id})")
}

/// Returns the account ids that follow the word `account` in `text`.
pub fn mentioned_accounts(text: &str) -> Vec<AccountId> {
    find_mentions(text).into_iter().map(|(_, id)| id).collect()
}

/// Returns the position and value of the id in each occurrence of `account <id>`, with a lower-case or capital A. Skips
/// text in backticks and `--account <id>`, so that suggested commands stay valid.
fn find_mentions(text: &str) -> Vec<(Range<usize>, AccountId)> {
    let parse_mention = |(offset, word): (usize, &str)| {
        let prefix = text[..offset].strip_suffix(['a', 'A'])?;
        let range = offset + word.len()..offset + word.len() + ACCOUNT_ID_DIGITS;
        let id: AccountId = text.get(range.clone())?.parse().ok()?;
        let is_in_backticks = prefix.rsplit('\n').next()?.matches('`').count() % 2 == 1;
        let is_in_word = prefix.ends_with(|letter: char| letter == '-' || letter.is_alphanumeric())
            || text[range.end..].starts_with(char::is_alphanumeric);
        (!is_in_backticks && !is_in_word).then_some((range, id))
    };

    text.match_indices("ccount ").filter_map(parse_mention).collect()
}

impl Connection {
    /// Looks up the names of these accounts, with a bounded number of requests and within [`LOOKUP_TIMEOUT`].
    pub fn account_names(
        &self,
        ids: impl IntoIterator<Item = AccountId>,
    ) -> futures::future::BoxFuture<'_, AccountNames> {
        // Collect the ids first, so that the future is `Send` even if the iterator is not.
        let ids: BTreeSet<AccountId> = ids.into_iter().collect();
        Box::pin(async move {
            let mut names = AccountNames::default();
            let _timed_out = tokio::time::timeout(LOOKUP_TIMEOUT, self.fetch_names(ids, &mut names)).await;
            names
        })
    }

    /// Turns `account 123456789012` into `account team-a (123456789012)`, except in the command lines that `text`
    /// suggests.
    pub async fn add_account_names(&self, text: &str) -> String {
        self.account_names(mentioned_accounts(text)).await.add_names_to_text(text)
    }

    async fn fetch_names(&self, mut unresolved_ids: BTreeSet<AccountId>, names: &mut AccountNames) {
        let mut after: Option<AccountId> = None;
        for _ in 0..ACCOUNT_LIST_PAGES_MAX {
            if unresolved_ids.len() <= INDIVIDUAL_LOOKUPS_MAX {
                break;
            }

            let page = self.call(accounts::LIST.without_ids().with_query("after", after)).await.unwrap_or_default();
            let Some(last) = page.last() else { return };
            after = Some(last.account_id);
            for account in page {
                if unresolved_ids.remove(&account.account_id) {
                    names.0.insert(account.account_id, account.display_name);
                }
            }
        }

        let unresolved_ids: Vec<AccountId> = unresolved_ids.into_iter().take(INDIVIDUAL_LOOKUPS_MAX).collect();
        for batch in unresolved_ids.chunks(CONCURRENT_LOOKUPS) {
            let lookups: Vec<_> = batch.iter().map(|id| self.call(accounts::SHOW.with_ids(id))).collect();
            let results = futures::future::join_all(lookups).await;
            names.0.extend(results.into_iter().flatten().map(|account| (account.account_id, account.display_name)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_added_to_prose_but_not_to_commands() {
        let names = AccountNames(BTreeMap::from([("123456789012".parse().expect("an id"), "team-a".to_owned())]));
        assert_eq!(
            names.add_names_to_text("Account 123456789012 is full; `x` helps account 123456789012."),
            "Account team-a (123456789012) is full; `x` helps account team-a (123456789012)."
        );

        for unchanged in [
            "run `echo account 123456789012`",
            "bulkhead audit --account 123456789012",
            "account 1234567890123",
            "account 999999999999",
            "account 1研究開発部",
            "account team-a (123456789012)",
        ] {
            assert_eq!(names.add_names_to_text(unchanged), unchanged);
        }
    }
}
