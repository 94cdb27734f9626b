//! Tracks imports of pages and objects that are waiting for their chunks.
//!
//! This state is kept only in memory. After a restart the worker resends the import, and the orphaned chunks are garbage-collected.

use super::{error::MoveError, objects::Recipher};
use bulkhead_cell_index::{bytes::chunk_count, command::Command, epochs::BlobLease, record::BlobId};
use bulkhead_cell_limits::moves::{ARRIVAL_KEPT, ARRIVALS_MAX, ARRIVALS_PER_ACCOUNT_MAX, PAGE_ARRIVALS_MAX};
use bulkhead_model::AccountId;
use bulkhead_moves::call::{Blob, Failure};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::time::Instant;

/// Pending imports, keyed by account and a random import number.
#[derive(Default)]
pub struct Arrivals(Mutex<BTreeMap<(AccountId, u64), Arrival>>);

pub struct Arrival {
    /// `None` for staged blobs, which pages [claim](Arrivals::claim) later.
    pub command: Option<Command>,
    /// Keep the chunks from being freed until the command has its outcome.
    pub leases: Vec<BlobLease>,
    /// Set if the chunks must be re-encrypted.
    pub recipher: Option<Arc<Recipher>>,
    blobs: Vec<Expected>,
    bytes: u64,
    touched: Instant,
}

struct Expected {
    source: Blob,
    own: BlobId,
    /// All chunks before this one are stored.
    stored_to: u32,
    /// Chunks stored out of order, after `stored_to`. There are usually few.
    ahead: BTreeSet<u32>,
}

impl Expected {
    fn is_whole(&self) -> bool {
        u64::from(self.stored_to) == chunk_count(self.source.len, self.source.chunk_bytes)
    }
}

impl Arrival {
    fn is_page(&self) -> bool {
        matches!(self.command, None | Some(Command::Move(_) | Command::Undo(_)))
    }

    pub fn new(
        command: impl Into<Option<Command>>,
        wanted: &[(Blob, BlobId)],
        leases: Vec<BlobLease>,
        now: Instant,
    ) -> Self {
        let expected = |&(source, own)| Expected { source, own, stored_to: 0, ahead: BTreeSet::new() };
        let command = command.into();
        let bytes = wanted.iter().map(|(blob, _)| blob.len).sum();
        Self { command, leases, recipher: None, blobs: wanted.iter().map(expected).collect(), bytes, touched: now }
    }
}

impl Arrivals {
    /// # Errors
    /// When too many pages wait already.
    pub fn expect(&self, account: AccountId, number: u64, arrival: Arrival) -> Result<(), MoveError> {
        let mut all = self.0.lock();
        all.retain(|_, waiting| arrival.touched < waiting.touched + ARRIVAL_KEPT);
        // Failed transfers leave their pages behind, so a new page replaces the one that has been idle longest.
        let pages = all.range((account, 0)..=(account, u64::MAX)).filter(|(_, waiting)| waiting.is_page());
        let pages: BTreeSet<_> = pages.map(|(key, waiting)| (waiting.touched, *key)).collect();
        if let Some((_, idle)) = pages.first().filter(|_| arrival.is_page() && pages.len() >= PAGE_ARRIVALS_MAX) {
            all.remove(idle);
        }
        if all.len() >= ARRIVALS_MAX
            || all.range((account, 0)..=(account, u64::MAX)).count() >= ARRIVALS_PER_ACCOUNT_MAX
        {
            return Err(MoveError::Crowded);
        }
        all.insert((account, number), arrival);
        Ok(())
    }

    /// Returns the blob that a chunk of `len` bytes belongs to, and its re-encryption keys if any.
    ///
    /// # Errors
    /// When no such chunk is expected. The same applies to the functions below.
    pub fn blob(
        &self,
        account: AccountId,
        number: u64,
        (blob, index): (u32, u32),
        len: usize,
    ) -> Result<(BlobId, Option<Arc<Recipher>>), MoveError> {
        self.with(account, number, |arrival| {
            let Expected { source, own, .. } = arrival.blobs.get(blob as usize).ok_or(MoveError::NoArrival)?;
            let rest = source.len.saturating_sub(u64::from(index) * u64::from(source.chunk_bytes));
            let fits = len as u64 == rest.min(source.chunk_bytes.into());
            if fits {
                Ok((*own, arrival.recipher.clone()))
            } else {
                Err(MoveError::BadChunk("the length of a chunk does not match its blob"))
            }
        })
    }

    /// The total length of the blobs that an import brings.
    pub fn bytes(&self, account: AccountId, number: u64) -> Result<u64, MoveError> {
        self.with(account, number, |arrival| Ok(arrival.bytes))
    }

    /// Notes that a chunk is durable.
    pub fn stored(
        &self,
        account: AccountId,
        number: u64,
        (blob, index): (u32, u32),
        now: Instant,
    ) -> Result<(), MoveError> {
        self.with(account, number, |arrival| {
            arrival.touched = now;
            let blob = arrival.blobs.get_mut(blob as usize).ok_or(MoveError::NoArrival)?;
            blob.ahead.extend(Some(index).filter(|index| *index >= blob.stored_to));
            while blob.ahead.remove(&blob.stored_to) {
                blob.stored_to += 1;
            }
            Ok(())
        })
    }

    /// Stops waiting for a chunk that is unrecoverable at its source, and returns its blob. Only a copy of the account takes a damaged object: a replica or a
    /// restored object could replace an intact one.
    pub fn skip(&self, account: AccountId, number: u64, place: (u32, u32), now: Instant) -> Result<BlobId, MoveError> {
        let blob = self.with(account, number, |arrival| {
            if !arrival.is_page() {
                return Err(Failure::Permanent("the object is damaged at its source".into()).into());
            }
            Ok(arrival.blobs.get(place.0 as usize).ok_or(MoveError::NoArrival)?.own)
        })?;
        self.stored(account, number, place, now).map(|()| blob)
    }

    /// Removes and returns a page once all of its chunks are durable or skipped.
    pub fn take(&self, account: AccountId, number: u64) -> Result<Arrival, MoveError> {
        let mut all = self.0.lock();
        let arrival = all.get(&(account, number)).ok_or(MoveError::NoArrival)?;
        if !arrival.blobs.iter().all(Expected::is_whole) {
            return Err(MoveError::BadChunk("some chunks of the page have not been received"));
        }
        all.remove(&(account, number)).ok_or(MoveError::NoArrival)
    }

    /// Removes and returns the completely staged blobs that have these ids in the source. No blob is returned twice.
    pub fn claim(&self, account: AccountId, number: u64, sources: &BTreeSet<BlobId>) -> Vec<(Blob, BlobLease)> {
        let mut all = self.0.lock();
        let Some(staged) = all.get_mut(&(account, number)).filter(|arrival| arrival.command.is_none()) else {
            return Vec::new();
        };
        let ready =
            staged.blobs.iter().filter(|blob| blob.is_whole() && sources.contains(&BlobId::from(blob.source.id)));
        let ready: BTreeMap<BlobId, Blob> = ready.map(|blob| (blob.own, blob.source)).collect();
        let leases = staged.leases.extract_if(.., |lease| ready.contains_key(&lease.blob()));
        let claimed = leases.map(|lease| (ready[&lease.blob()], lease)).collect();
        if staged.leases.is_empty() {
            all.remove(&(account, number));
        }
        claimed
    }

    fn with<T>(
        &self,
        account: AccountId,
        number: u64,
        work: impl FnOnce(&mut Arrival) -> Result<T, MoveError>,
    ) -> Result<T, MoveError> {
        work(self.0.lock().get_mut(&(account, number)).ok_or(MoveError::NoArrival)?)
    }
}
