//! The change journal: one entry for each request that changed something, and a search over those entries.

use super::files::{Journal, JournalFile};
use bulkhead_cell_index::date::xml_date;
use bulkhead_model::{
    Timestamp,
    api::audit::{AuditQuery, AuditQueryResult, AuditedChange},
};
use std::{io, path::PathBuf};

pub struct ChangeJournal {
    pub journal: Journal,
    /// The secret for the keyed hash of object keys.
    hash_key: [u8; 32],
}

impl ChangeJournal {
    pub fn new(dir: PathBuf, cell_key: &[u8; 32]) -> Self {
        let hash_key = blake3::derive_key("Bulkhead: object keys in the journal of changes", cell_key);
        Self { journal: Journal::new("changes", dir), hash_key }
    }

    /// Returns the hash that replaces an object key in the journal, so that the key can be searched for but not read.
    pub fn hash_object_key(&self, object_key: &str) -> String {
        hex::encode(&blake3::keyed_hash(&self.hash_key, object_key.as_bytes()).as_bytes()[..8])
    }

    /// Returns the newest matching changes. Reads the journal's files from newest to oldest while `has_time_left`
    /// returns true. Performs blocking I/O.
    ///
    /// # Errors
    /// Fails if a file cannot be read.
    pub fn find(&self, query: &AuditQuery, has_time_left: impl Fn() -> bool) -> io::Result<AuditQueryResult> {
        let mut files = self.journal.files()?;
        let oldest_file_started_at = files.first().map(|file| file.started_at);
        files.retain(|file| query.to.is_none_or(|to| file.started_at < to));

        let mut results = AuditQueryResult::default();
        let mut files_searched = 0;
        while let Some(file) = files.pop() {
            results.merge(self.search_file(&file, query)?);
            files_searched += 1;
            if files.is_empty() || Some(file.started_at) < query.from.max(results.next_page_before) {
                break;
            }

            // If time has run out, stop and tell the caller where to continue. The next older file may have entries
            // from the millisecond in which this file begins, so the next search must include that millisecond and will
            // read this file again. At least two files are always searched, so that paging makes progress.
            if files_searched > 1 && !has_time_left() {
                results.merge(AuditQueryResult {
                    next_page_before: Some(Timestamp(file.started_at.0 + 1)),
                    ..AuditQueryResult::default()
                });
                break;
            }
        }

        if let Some(oldest_file_started_at) =
            oldest_file_started_at.filter(|_| query.from.max(results.next_page_before) < oldest_file_started_at)
            && self.journal.was_trimmed()?
        {
            results
                .gap_reasons
                .push(format!("a node deleted entries older than {} to free space", xml_date(oldest_file_started_at)));
        }

        Ok(results)
    }

    fn search_file(&self, file: &JournalFile, query: &AuditQuery) -> io::Result<AuditQueryResult> {
        let object_key_hash = query.object.as_deref().map(|object| self.hash_object_key(object));
        // Filter the lines by a substring first, so that most of them do not have to be parsed as JSON.
        let required_text =
            object_key_hash.clone().or_else(|| query.bucket.clone()).or_else(|| query.account.map(|id| id.to_string()));
        let mut results = AuditQueryResult::default();
        let mut damaged_lines = 0;

        for line in file.read()?.lines().filter(|line| required_text.as_ref().is_none_or(|text| line.contains(text))) {
            match serde_json::from_str::<AuditedChange>(line) {
                Ok(change)
                    if matches_query(query, &change)
                        && (object_key_hash.is_none() || change.object_key_hash == object_key_hash) =>
                {
                    results.changes.push(AuditedChange {
                        object_key: change.object_key.or_else(|| query.object.clone()),
                        ..change
                    });
                }
                Ok(_) => {}
                Err(_) => damaged_lines += 1,
            }
        }

        results.gap_reasons.extend(
            (damaged_lines > 0)
                .then(|| format!("{damaged_lines} entries after {} are damaged", xml_date(file.started_at))),
        );
        Ok(results)
    }
}

fn matches_query(query: &AuditQuery, change: &AuditedChange) -> bool {
    let AuditQuery { from, to, account, caller: caller_filter, action, bucket, object: _ } = query;
    let matches_caller = |caller_filter: &String| {
        change.caller.contains(caller_filter)
            || change.oidc_identity.as_ref().is_some_and(|oidc_identity| oidc_identity.contains(caller_filter))
            || change.client_address.as_ref() == Some(caller_filter)
            || change.access_key_id.as_ref().is_some_and(|key| key.as_str() == caller_filter)
    };

    from.is_none_or(|from| from <= change.at)
        && to.is_none_or(|to| change.at < to)
        && account.is_none_or(|account| account == change.account)
        && bucket.as_ref().is_none_or(|bucket| *bucket == change.target)
        && caller_filter.as_ref().is_none_or(matches_caller)
        && action.as_ref().is_none_or(|action| change.action.to_lowercase().contains(&action.to_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paging_returns_each_change_once_even_when_out_of_time() {
        let dir = tempfile::tempdir().expect("a directory");
        let change_journal = ChangeJournal::new(dir.path().into(), &[7; 32]);
        // This entry has the oldest format that the journal has used.
        let line =
            r#"{"at":0,"request_id":"","account":"100000000001","who":"anonymous","action":"PutObject","target":"b"}"#;
        let template: AuditedChange = serde_json::from_str(line).expect("an entry");

        for n in 0..1_300_u64 {
            let change = AuditedChange { at: Timestamp(n / 7), request_id: n.to_string(), ..template.clone() };
            change_journal.journal.append(change.at, &change);
            if n % 100 == 99 {
                change_journal.journal.close_and_list_files().expect("readable");
            }
        }

        for has_time_left in [true, false] {
            let fetch_page = |to| {
                change_journal.find(&AuditQuery { to, ..AuditQuery::default() }, || has_time_left).expect("readable")
            };
            let pages = std::iter::successors(Some(fetch_page(None)), |last| {
                last.next_page_before.map(|to| fetch_page(Some(to)))
            });
            let pages: Vec<_> = pages.take(50).collect();
            let ids =
                pages.iter().flat_map(|page| &page.changes).map(|change| change.request_id.parse().expect("a number"));
            let mut ids: Vec<u64> = ids.collect();
            ids.sort_unstable();
            assert_eq!((pages.len() > 2, ids), (true, (0..1_300).collect()));
        }

        change_journal.journal.trim(0).expect("writable");
        let remaining = change_journal.find(&AuditQuery::default(), || true).expect("readable");
        assert_eq!(
            (remaining.changes.len(), remaining.gap_reasons.len()),
            (100, 1),
            "the result reports that older entries were deleted"
        );
    }
}
