//! The versions that clients know by their ids, and what may have become of each. Pure.
//!
//! A moment is one of the book's logical clock, which orders what clients did. Dates and `now` are wall time in milliseconds.

use bulkhead_cell_limits::CLOCKS_AGREE;
use bulkhead_service::env::Rng;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// A version's key and id, ordered as in a listing: by key, then the newest first.
pub type Place = (String, Reverse<String>);

/// Difference allowed between the cell's time and that of the clients while all clocks are right.
const SLACK_MS: u64 = 1_000;

/// What a version is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stored {
    Marker,
    /// An object with the content of this number.
    Content(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Kept,
    /// Its deletion is under way, or had no known outcome.
    Doubted,
    /// Its deletion was acknowledged at this moment.
    Deleted(u64),
}

/// A version whose write was acknowledged.
#[derive(Debug)]
struct Version {
    stored: Stored,
    /// The moments at which its write began and ended.
    written: (u64, u64),
    fate: Fate,
    /// The end of its acknowledged retention. 0 without.
    locked_until: u64,
    /// Retention was asked for, so that a deletion may be refused.
    may_be_locked: bool,
}

/// All known versions.
#[derive(Default)]
pub struct Ledger {
    known: BTreeMap<Place, Version>,
    /// The contents of writes that were refused or not executed.
    never: BTreeSet<u64>,
    /// The largest error that the cell's time may have taken over from a clock that was nearly right.
    error_ms: u64,
}

impl Ledger {
    /// Records that a node's clock is off by this much from now on.
    pub fn clock_is_off(&mut self, by_ms: i64) {
        let near = SLACK_MS + self.error_ms + u64::try_from(CLOCKS_AGREE.as_millis()).unwrap_or(u64::MAX);
        if by_ms.unsigned_abs() <= near {
            self.error_ms = self.error_ms.max(by_ms.unsigned_abs());
        }
    }

    /// Whether the cell's time may be `date` or later.
    pub fn may_be_past(&self, date: u64, now: u64) -> bool {
        now + SLACK_MS + self.error_ms >= date
    }

    /// Records an acknowledged write, with the moments at which it began and ended.
    pub fn add(&mut self, place: &Place, stored: Stored, written: (u64, u64)) -> Result<(), String> {
        let version = Version { stored, written, fate: Fate::Kept, locked_until: 0, may_be_locked: false };
        match self.known.insert(place.clone(), version) {
            None => Ok(()),
            Some(other) => Err(format!("{place:?} is the id of {stored:?} and of {other:?}")),
        }
    }

    /// Records that this content was never stored.
    pub fn add_never(&mut self, content: u64) {
        self.never.insert(content);
    }

    /// A random version, of one of these keys if any are given.
    pub fn any(&self, rng: &Rng, keys: &[&str]) -> Option<Place> {
        let of_keys = || self.known.keys().filter(|(key, _)| keys.is_empty() || keys.contains(&key.as_str()));
        let count = of_keys().count() as u64;
        (count > 0).then(|| of_keys().nth(usize::try_from(rng.below(count)).ok()?).cloned())?
    }

    /// All versions.
    pub fn places(&self) -> Vec<Place> {
        self.known.keys().cloned().collect()
    }

    /// The versions with retention that were not deleted.
    pub fn locked(&self) -> Vec<Place> {
        let locked = self.known.iter().filter(|(_, version)| version.fate == Fate::Kept && version.locked_until > 0);
        locked.map(|(place, _)| place.clone()).collect()
    }

    /// Whether a version was not deleted although its retention has ended for sure.
    pub fn is_overdue(&self, place: &Place, now: u64) -> bool {
        let ended = |version: &Version| version.locked_until + SLACK_MS + self.error_ms < now;
        self.known.get(place).is_some_and(|version| version.fate == Fate::Kept && ended(version))
    }

    /// Records that a client begins to delete a version. Returns false if another does or did: one deletion at a time keeps outcomes clear.
    pub fn begin_deletion(&mut self, place: &Place) -> bool {
        let Some(version) = self.known.get_mut(place).filter(|version| version.fate == Fate::Kept) else {
            return false;
        };
        version.fate = Fate::Doubted;
        true
    }

    /// Records the outcome of a deletion.
    pub fn end_deletion(&mut self, place: &Place, fate: Fate, now: u64) -> Result<(), String> {
        if let Some(version) = self.known.get_mut(place) {
            version.fate = fate;
        }
        self.check_lock(place, now)
    }

    /// Records that a deletion was refused because of a lock.
    pub fn refuse_deletion(&mut self, place: &Place) -> Result<(), String> {
        let Some(version) = self.known.get_mut(place) else { return Ok(()) };
        version.fate = Fate::Kept;
        if version.may_be_locked { Ok(()) } else { Err(format!("{place:?} is locked, which nobody asked for")) }
    }

    /// Records that a client asks for retention.
    pub fn ask_lock(&mut self, place: &Place) {
        if let Some(version) = self.known.get_mut(place) {
            version.may_be_locked = true;
        }
    }

    /// Records acknowledged retention.
    pub fn lock(&mut self, place: &Place, until: u64, now: u64) -> Result<(), String> {
        if let Some(version) = self.known.get_mut(place) {
            version.may_be_locked = true;
            version.locked_until = until;
        }
        self.check_lock(place, now)
    }

    /// Fails if the version was deleted before its date.
    fn check_lock(&self, place: &Place, now: u64) -> Result<(), String> {
        let Some(version) = self.known.get(place) else { return Ok(()) };
        if matches!(version.fate, Fate::Deleted(_)) && !self.may_be_past(version.locked_until, now) {
            return Err(format!("{place:?} was deleted at {now}, before its date: {version:?}"));
        }
        Ok(())
    }

    /// Checks what a reader saw of a version. The read began at moment `begun` and has just ended.
    pub fn check(&self, place: &Place, begun: u64, seen: Option<Stored>, now: u64) -> Result<(), String> {
        if let Some(Stored::Content(content)) = seen
            && self.never.contains(&content)
        {
            return Err(format!("{place:?} has content {content}, whose write was refused"));
        }
        let Some(version) = self.known.get(place) else { return Ok(()) };
        let may_be_gone = version.fate != Fate::Kept && self.may_be_past(version.locked_until, now);
        match seen {
            None if version.written.1 < begun && !may_be_gone => {
                Err(format!("{place:?} is gone at {now}: {version:?}"))
            }
            Some(seen) if seen != version.stored => Err(format!("{place:?} is {seen:?}: {version:?}")),
            Some(_) if matches!(version.fate, Fate::Deleted(at) if at < begun) => {
                Err(format!("{place:?} is back after its deletion: {version:?}"))
            }
            None | Some(_) => Ok(()),
        }
    }

    /// Checks a page of a listing: it is a read of every version after the first of `bounds` and up to the second.
    pub fn check_page(
        &self,
        begun: u64,
        bounds: (Option<&Place>, Option<&Place>),
        listed: &BTreeMap<Place, Stored>,
        now: u64,
    ) -> Vec<String> {
        let (after, last) = bounds;
        let within =
            |place: &&Place| after.is_none_or(|after| *place > after) && last.is_none_or(|last| *place <= last);
        let places: BTreeSet<&Place> = self.known.keys().filter(within).chain(listed.keys()).collect();
        let wrong = |place: &Place| self.check(place, begun, listed.get(place).copied(), now).err();
        places.into_iter().filter_map(|place| wrong(place).map(|why| format!("in a listing, {why}"))).collect()
    }

    /// Pairs of a key's versions whose ids are not in the order of their writes.
    pub fn disorder(&self) -> Vec<String> {
        let mut wrong = Vec::new();
        // The version whose write ended first, among the newer versions of the same key.
        let mut first: Option<(&Place, &Version)> = None;
        for (place, version) in &self.known {
            let newer = first.filter(|(newer, _)| newer.0 == place.0);
            if let Some((newer, seen)) = newer.filter(|(_, newer)| newer.written.1 < version.written.0) {
                wrong.push(format!("{place:?} was written after {newer:?}, but is older: {version:?}, {seen:?}"));
            }
            first = newer.filter(|(_, newer)| newer.written.1 < version.written.1).or(Some((place, version)));
        }
        wrong
    }
}
