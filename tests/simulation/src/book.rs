//! Records what the clients did and saw, and checks it.

use crate::{ledger::Ledger, versions};
use bulkhead_cell_index::record::Etag;
use bulkhead_loadtest::oracle::{Action, Operation, history};
use bytes::Bytes;
use md5::Digest as _;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::collections::BTreeMap;

/// The keys of a run: few, so that clients meet on them.
pub const KEYS: [&str; 8] = ["a", "a/1", "a/2", "b", "b/x/1", "b/x/2", "c", "z"];

/// The record of a run.
#[derive(Default)]
pub struct Book(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    moment: u64,
    histories: BTreeMap<String, Vec<Operation>>,
    /// The content of each version.
    written: BTreeMap<u64, Bytes>,
    versions: BTreeMap<([u8; 16], Option<u32>), u64>,
    /// The acknowledged writes of each key, with their begin and end.
    stamps: BTreeMap<String, Vec<Stamp>>,
    /// The `Last-Modified` that readers got for each version, in seconds.
    dates: BTreeMap<u64, i64>,
    ledger: Ledger,
    violations: Vec<String>,
    tally: Tally,
}

#[derive(Debug, Clone, Copy)]
struct Stamp {
    begun: u64,
    ended: u64,
    version: u64,
}

/// Counts operations by kind and outcome.
#[derive(Debug, Clone, Copy, Default)]
pub struct Tally {
    pub reads: u64,
    pub writes: u64,
    pub refused: u64,
    pub unknown: u64,
    pub given_up: u64,
    pub lists: u64,
    pub copies: u64,
    pub versions_read: u64,
    pub versions_deleted: u64,
    /// Deletions that were refused because of a lock.
    pub locks_held: u64,
    pub version_pages: u64,
}

impl Book {
    /// The next moment of a logical clock.
    pub fn moment(&self) -> u64 {
        let mut inner = self.0.lock();
        inner.moment += 1;
        inner.moment
    }

    /// Registers new content and returns its version. `make` gets the version, with which the content must begin.
    pub fn write(&self, make: impl FnOnce(u64) -> (Bytes, Etag)) -> u64 {
        let mut inner = self.0.lock();
        let version = inner.written.len() as u64 + 1;
        let (content, etag) = make(version);
        inner.written.insert(version, content);
        inner.versions.insert((etag.md5, etag.parts), version);
        version
    }

    /// The content of a version.
    pub fn content(&self, version: u64) -> Bytes {
        self.0.lock().written[&version].clone()
    }

    /// The version whose content is exactly this body.
    pub fn recognise(&self, body: &[u8]) -> Option<u64> {
        let version = u64::from_be_bytes(*body.first_chunk()?);
        self.0.lock().written.get(&version).filter(|written| *written == body).map(|_| version)
    }

    /// The version that has this ETag.
    pub fn version(&self, etag: Etag) -> Option<u64> {
        self.0.lock().versions.get(&(etag.md5, etag.parts)).copied()
    }

    /// The ETag of a version.
    pub fn etag(&self, version: u64) -> Option<Etag> {
        let inner = self.0.lock();
        let found = inner.versions.iter().find(|(_, of)| **of == version);
        found.map(|((md5, parts), _)| Etag { md5: *md5, parts: *parts })
    }

    /// Records an operation.
    pub fn enter(&self, key: &str, operation: Operation) {
        let mut inner = self.0.lock();
        match operation {
            Operation { action: Action::Read(_), .. } => inner.tally.reads += 1,
            Operation { action: Action::Refused(_), .. } => inner.tally.refused += 1,
            Operation { action: Action::Wrote(..), ended: Some(_), .. } => inner.tally.writes += 1,
            Operation { action: Action::Wrote(..), ended: None, .. } => inner.tally.unknown += 1,
        }
        inner.histories.entry(key.to_owned()).or_default().push(operation);
    }

    /// Records that a write of `version`, which began at `begun`, is acknowledged now.
    pub fn acknowledged(&self, key: &str, begun: u64, version: u64) {
        let ended = self.moment();
        self.0.lock().stamps.entry(key.to_owned()).or_default().push(Stamp { begun, ended, version });
    }

    /// Records the `Last-Modified` that a reader got. It must be the same for every reader.
    pub fn dated(&self, version: u64, modified: Option<i64>) {
        let Some(modified) = modified else {
            return self.violation(format!("version {version} was read without a date"));
        };
        let before = self.0.lock().dates.insert(version, modified);
        if before.is_some_and(|before| before != modified) {
            self.violation(format!("version {version} was written at {before:?} and at {modified}"));
        }
    }

    /// Records a page of a listing, which was requested at `begun`: it is a read of every key after the first of `bounds` and up to the second.
    pub fn enter_list(&self, begun: u64, bounds: (Option<&str>, Option<&str>), listed: &BTreeMap<String, Etag>) {
        let (after, last) = bounds;
        let within = |key: &str| after.is_none_or(|after| key > after) && last.is_none_or(|last| key <= last);
        let ended = Some(self.moment());
        self.0.lock().tally.lists += 1;
        for (key, etag) in listed {
            if !within(key) {
                self.violation(format!("a page of a listing from {after:?} to {last:?} shows {key}"));
            } else if !KEYS.iter().chain(&versions::KEYS).any(|known| known == key) {
                self.violation(format!("a listing shows {key}, which nobody ever wrote"));
            } else if self.version(*etag).is_none() {
                self.violation(format!("a listing shows {key} with {etag:?}, which nobody ever wrote"));
            }
        }
        for key in KEYS.into_iter().filter(|key| within(key)) {
            let seen = listed.get(key).and_then(|etag| self.version(*etag));
            self.0.lock().histories.entry(key.to_owned()).or_default().push(Operation {
                begun,
                ended,
                action: Action::Read(seen),
            });
        }
    }

    /// Counts an operation that was not executed.
    pub fn given_up(&self) {
        self.0.lock().tally.given_up += 1;
    }

    /// Adds to the counts.
    pub fn count(&self, add: impl FnOnce(&mut Tally)) {
        add(&mut self.0.lock().tally);
    }

    /// The versions that clients know. Must be released before any other call.
    pub fn ledger(&self) -> MappedMutexGuard<'_, Ledger> {
        MutexGuard::map(self.0.lock(), |inner| &mut inner.ledger)
    }

    /// Records a failed check as a violation.
    pub fn require(&self, checked: Result<(), String>) {
        if let Err(what) = checked {
            self.violation(what);
        }
    }

    /// Records behaviour that no correct cell shows.
    pub fn violation(&self, what: String) {
        self.0.lock().violations.push(what);
    }

    pub fn tally(&self) -> Tally {
        self.0.lock().tally
    }

    /// Checks the record and returns everything that is wrong.
    pub fn verdict(&self) -> Vec<String> {
        let inner = self.0.lock();
        let mut wrong = inner.violations.clone();
        wrong.extend(inner.ledger.disorder());
        for (key, history) in &inner.histories {
            if let Err(why) = history::check(history) {
                wrong.push(format!("{key}: {why}"));
            }
        }
        let date = |stamp: &Stamp| inner.dates.get(&stamp.version);
        for (key, stamps) in &inner.stamps {
            let dated: Vec<_> = stamps.iter().filter_map(|stamp| Some((stamp, date(stamp)?))).collect();
            let back = |(first, at): &&(&Stamp, &i64)| {
                dated.iter().any(|(then, later)| first.ended < then.begun && at > later)
            };
            if let Some((first, at)) = dated.iter().find(back) {
                wrong.push(format!("{key}: a write after {first:?}, of {at}, was given an earlier time"));
            }
        }
        wrong
    }
}

/// `len` bytes (at least 8) that begin with the version and are unique to it.
pub fn content(version: u64, len: usize) -> Bytes {
    let mut bytes = Vec::with_capacity(len + 8);
    bytes.extend(version.to_be_bytes());
    let mut state = version;
    while bytes.len() < len {
        state = crate::entropy::mixed(state.wrapping_add(0x9e37_79b9_7f4a_7c15));
        bytes.extend(state.to_le_bytes());
    }
    bytes.truncate(len.max(8));
    bytes.into()
}

/// The ETag of an object put at once.
pub fn etag(bytes: &[u8]) -> Etag {
    Etag { md5: md5::Md5::digest(bytes).into(), parts: None }
}

/// The ETag of an object completed from these parts.
pub fn etag_of_parts(parts: &[Bytes]) -> Etag {
    let digests: Vec<u8> = parts.iter().flat_map(|part| etag(part).md5).collect();
    Etag { parts: u32::try_from(parts.len()).ok(), ..etag(&digests) }
}
