//! The journal of changes: one entry for each request that changed something, and the search in it.

use super::files::{Journal, JournalFile};
use bulkhead_cell_index::date::document_date;
use bulkhead_model::{
    Timestamp,
    api::audit::{Change, FindChanges, FoundChanges},
};
use std::{io, path::PathBuf};

pub struct Changes {
    pub journal: Journal,
    /// The key of the hashes of objects' keys.
    key: [u8; 32],
}

impl Changes {
    pub fn new(dir: PathBuf, cell_key: &[u8; 32]) -> Self {
        let key = blake3::derive_key("Bulkhead: object keys in the journal of changes", cell_key);
        Self { journal: Journal::new("changes", dir), key }
    }

    /// Stands for an object's key: it can be searched for, but not read.
    pub fn hash(&self, object: &str) -> String {
        hex::encode(&blake3::keyed_hash(&self.key, object.as_bytes()).as_bytes()[..8])
    }

    /// The newest changes that match. Reads file after file, the newest first, while `has_time`. Blocks.
    ///
    /// # Errors
    /// When a file cannot be read.
    pub fn find(&self, wanted: &FindChanges, has_time: impl Fn() -> bool) -> io::Result<FoundChanges> {
        let mut files = self.journal.files()?;
        let oldest = files.first().map(|file| file.begun);
        files.retain(|file| wanted.to.is_none_or(|to| file.begun < to));
        let mut found = FoundChanges::default();
        let mut searched = 0;
        while let Some(file) = files.pop() {
            found.merge(self.find_in(&file, wanted)?);
            searched += 1;
            if files.is_empty() || Some(file.begun) < wanted.from.max(found.more_before) {
                break;
            }
            // The older file may end in the millisecond in which this one begins, so the next search reads this one again.
            if searched > 1 && !has_time() {
                found.merge(FoundChanges { more_before: Some(Timestamp(file.begun.0 + 1)), ..FoundChanges::default() });
                break;
            }
        }
        if let Some(oldest) = oldest.filter(|_| wanted.from.max(found.more_before) < oldest)
            && self.journal.was_trimmed()?
        {
            found.gaps.push(format!("a node deleted entries older than {} to free space", document_date(oldest)));
        }
        Ok(found)
    }

    fn find_in(&self, file: &JournalFile, wanted: &FindChanges) -> io::Result<FoundChanges> {
        let hash = wanted.object.as_deref().map(|object| self.hash(object));
        // Most lines need not be parsed.
        let hint = hash.clone().or_else(|| wanted.bucket.clone()).or_else(|| wanted.account.map(|id| id.to_string()));
        let mut found = FoundChanges::default();
        let mut damaged = 0;
        for line in file.read()?.lines().filter(|line| hint.as_ref().is_none_or(|hint| line.contains(hint))) {
            match serde_json::from_str::<Change>(line) {
                Ok(change) if matches(wanted, &change) && (hash.is_none() || change.object_hash == hash) => {
                    found.changes.push(Change { object: change.object.or_else(|| wanted.object.clone()), ..change });
                }
                Ok(_) => {}
                Err(_) => damaged += 1,
            }
        }
        found.gaps.extend(
            (damaged > 0).then(|| format!("{damaged} entries after {} are damaged", document_date(file.begun))),
        );
        Ok(found)
    }
}

fn matches(wanted: &FindChanges, change: &Change) -> bool {
    let FindChanges { from, to, account, who, what, bucket, object: _ } = wanted;
    let is_by = |who: &String| {
        change.who.contains(who)
            || change.person.as_ref().is_some_and(|person| person.contains(who))
            || change.address.as_ref() == Some(who)
            || change.access_key_id.as_ref().is_some_and(|key| key.as_str() == who)
    };
    from.is_none_or(|from| from <= change.at)
        && to.is_none_or(|to| change.at < to)
        && account.is_none_or(|account| account == change.account)
        && bucket.as_ref().is_none_or(|bucket| *bucket == change.target)
        && who.as_ref().is_none_or(is_by)
        && what.as_ref().is_none_or(|what| change.action.to_lowercase().contains(&what.to_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_after_page_has_every_change_once_also_without_time() {
        let dir = tempfile::tempdir().expect("a directory");
        let changes = Changes::new(dir.path().into(), &[7; 32]);
        // As the first build with this journal wrote it.
        let line =
            r#"{"at":0,"request_id":"","account":"100000000001","who":"anonymous","action":"PutObject","target":"b"}"#;
        let stored: Change = serde_json::from_str(line).expect("an entry");
        for n in 0..1_300_u64 {
            let change = Change { at: Timestamp(n / 7), request_id: n.to_string(), ..stored.clone() };
            changes.journal.append(change.at, &change);
            if n % 100 == 99 {
                changes.journal.seal().expect("readable");
            }
        }
        for has_time in [true, false] {
            let page = |to| changes.find(&FindChanges { to, ..FindChanges::default() }, || has_time).expect("readable");
            let pages = std::iter::successors(Some(page(None)), |last| last.more_before.map(|to| page(Some(to))));
            let pages: Vec<_> = pages.take(50).collect();
            let ids = pages.iter().flat_map(|page| &page.changes).map(|one| one.request_id.parse().expect("a number"));
            let mut ids: Vec<u64> = ids.collect();
            ids.sort_unstable();
            assert_eq!((pages.len() > 2, ids), (true, (0..1_300).collect()));
        }
        changes.journal.trim(0).expect("writable");
        let rest = changes.find(&FindChanges::default(), || true).expect("readable");
        assert_eq!((rest.changes.len(), rest.gaps.len()), (100, 1), "the answer says that older ones are gone");
    }
}
