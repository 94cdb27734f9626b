//! Records the requests in flight in a file that outlives the process, so that the next process can tell which requests
//! may have caused a crash. Each request's fingerprint ([`RequestShape`]) is written to a fixed-size entry of the file
//! before the request executes, and is cleared afterwards.
//!
//! The file is not synced, because it must survive a process crash but need not survive a machine crash. Recording and
//! clearing each take one write of less than 100 bytes.
//!
//! An entry contains the sequence number (0 if the entry is free), the account, the fingerprint's two hashes, the name
//! of the S3 operation (32 bytes, padded with zeros), and a checksum of these fields.

use super::shape::RequestShape;
use bulkhead_cell_limits::TRACKED_REQUESTS_MAX;
use bulkhead_model::AccountId;
use parking_lot::Mutex;
use std::{
    fs::{File, OpenOptions},
    io::{self, Read as _},
    os::unix::fs::FileExt as _,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

const NUMERIC_FIELDS: usize = 4;
const OPERATION_BYTES: usize = 32;
const ENTRY_BYTES: usize = (NUMERIC_FIELDS + 1) * 8 + OPERATION_BYTES;

/// The file of requests in flight, and the list of its free entries.
pub struct InFlightFile {
    file: File,
    free_entry_indexes: Mutex<Vec<u16>>,
    next_sequence: AtomicU64,
}

/// Owns the entry of a recorded request. Dropping it clears the entry.
pub struct EntryGuard {
    in_flight_file: Arc<InFlightFile>,
    entry_index: u16,
}

impl InFlightFile {
    /// Opens the file and clears its entries. Also returns the requests that were in flight when the previous process
    /// ended, newest first.
    ///
    /// # Errors
    /// Fails if the file cannot be read or written.
    pub fn open(path: &Path) -> io::Result<(Self, Vec<RequestShape>)> {
        let mut options = OpenOptions::new();
        let mut file = options.read(true).write(true).create(true).truncate(false).open(path)?;
        let mut bytes = Vec::new();
        file.by_ref().take((TRACKED_REQUESTS_MAX * ENTRY_BYTES) as u64).read_to_end(&mut bytes)?;

        let mut in_flight_at_exit: Vec<(u64, RequestShape)> = bytes.chunks(ENTRY_BYTES).filter_map(decode).collect();
        in_flight_at_exit.sort_by_key(|(sequence, _)| std::cmp::Reverse(*sequence));
        file.write_all_at(&vec![0; TRACKED_REQUESTS_MAX * ENTRY_BYTES], 0)?;

        let free_entry_indexes = (0..u16::try_from(TRACKED_REQUESTS_MAX).unwrap_or(u16::MAX)).rev().collect();
        let in_flight_file =
            Self { file, free_entry_indexes: Mutex::new(free_entry_indexes), next_sequence: AtomicU64::new(1) };
        Ok((in_flight_file, in_flight_at_exit.into_iter().map(|(_, shape)| shape).collect()))
    }

    /// Records a request. Returns `None` if all entries are in use or the file cannot be written, in which case the
    /// request is executed without a record.
    pub fn record(self: &Arc<Self>, shape: &RequestShape) -> Option<EntryGuard> {
        let entry_index = self.free_entry_indexes.lock().pop()?;
        let guard = EntryGuard { in_flight_file: Arc::clone(self), entry_index };
        let sequence = self.next_sequence.fetch_add(1, Ordering::Relaxed);
        match self.file.write_all_at(&encode(sequence, shape), entry_offset(entry_index)) {
            Ok(()) => Some(guard),
            Err(error) => {
                metrics::counter!("bulkhead_quarantine_unrecorded_requests_total").increment(1);
                tracing::debug!(%error, "could not record a request in flight");
                None
            }
        }
    }
}

impl Drop for EntryGuard {
    fn drop(&mut self) {
        // An entry that cannot be cleared is not used again.
        if self.in_flight_file.file.write_all_at(&[0; 8], entry_offset(self.entry_index)).is_ok() {
            self.in_flight_file.free_entry_indexes.lock().push(self.entry_index);
        }
    }
}

fn entry_offset(entry_index: u16) -> u64 {
    u64::from(entry_index) * ENTRY_BYTES as u64
}

fn encode(sequence: u64, shape: &RequestShape) -> [u8; ENTRY_BYTES] {
    let mut bytes = [0; ENTRY_BYTES];
    let numbers = [sequence, shape.account.value(), shape.exact_hash, shape.similarity_hash];
    for (field, number) in bytes.chunks_mut(8).zip(numbers) {
        field.copy_from_slice(&number.to_be_bytes());
    }

    let operation = &shape.operation.as_bytes()[..shape.operation.len().min(OPERATION_BYTES)];
    bytes[NUMERIC_FIELDS * 8..][..operation.len()].copy_from_slice(operation);
    let checksum = checksum(&bytes);
    bytes[ENTRY_BYTES - 8..].copy_from_slice(&checksum.to_be_bytes());
    bytes
}

/// Decodes an entry. Returns `None` if it is free or only partly written.
fn decode(bytes: &[u8]) -> Option<(u64, RequestShape)> {
    let bytes: &[u8; ENTRY_BYTES] = bytes.try_into().ok()?;
    let read_field = |index: usize| bytes[index * 8..].first_chunk::<8>().map(|bytes| u64::from_be_bytes(*bytes));
    let stored_checksum = bytes.last_chunk::<8>().map(|bytes| u64::from_be_bytes(*bytes));
    let sequence = read_field(0).filter(|sequence| *sequence > 0)?;
    if stored_checksum != Some(checksum(bytes)) {
        return None;
    }

    let operation = bytes[NUMERIC_FIELDS * 8..][..OPERATION_BYTES].split(|byte| *byte == 0).next().unwrap_or_default();
    let operation = std::str::from_utf8(operation).ok()?.to_owned();
    let account = AccountId::new(read_field(1)?).ok()?;
    let exact_hash = read_field(2)?;
    let similarity_hash = read_field(3)?;
    Some((sequence, RequestShape { account, operation, exact_hash, similarity_hash }))
}

/// Fuzz target that decodes an entry. The checksum is corrected first, because otherwise no mutated input would pass
/// it.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let Some(mut entry) = input.first_chunk::<ENTRY_BYTES>().copied() else { return };
    let checksum = checksum(&entry);
    entry[ENTRY_BYTES - 8..].copy_from_slice(&checksum.to_be_bytes());
    if let Some((sequence, shape)) = decode(&entry) {
        assert_eq!(decode(&encode(sequence, &shape)), Some((sequence, shape)));
    }
}

/// Computes the checksum of all bytes of an entry before its checksum field. It detects torn writes, not tampering.
fn checksum(bytes: &[u8; ENTRY_BYTES]) -> u64 {
    let mix_word = |sum: u64, word: &[u8]| {
        let word = word.first_chunk::<8>().map_or(0, |word| u64::from_be_bytes(*word));
        (sum ^ word).wrapping_mul(0x0000_0100_0000_01B3).rotate_left(23)
    };
    bytes[..ENTRY_BYTES - 8].chunks(8).fold(0xCBF2_9CE4_8422_2325, mix_word)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::TempDir;

    fn shape(n: u64) -> RequestShape {
        let account = AccountId::new(AccountId::FIRST + n).expect("in range");
        RequestShape {
            account,
            operation: "GetBucketLifecycleConfiguration".into(),
            exact_hash: n,
            similarity_hash: n + 1,
        }
    }

    fn open(dir: &TempDir) -> (Arc<InFlightFile>, Vec<RequestShape>) {
        let (in_flight_file, in_flight_at_exit) = InFlightFile::open(&dir.path().join("in-flight")).expect("writable");
        (Arc::new(in_flight_file), in_flight_at_exit)
    }

    #[test]
    fn next_process_reads_in_flight_requests_once_newest_first() {
        let dir = TempDir::new().expect("a temporary directory");
        let (in_flight_file, in_flight_at_exit) = open(&dir);
        assert_eq!(in_flight_at_exit, []);

        let first = in_flight_file.record(&shape(1));
        let finished = in_flight_file.record(&shape(2));
        let last = in_flight_file.record(&shape(3));
        drop(finished);

        // The process crashes: no destructor runs.
        let _leaked = std::mem::ManuallyDrop::new((first, last));
        assert_eq!(open(&dir).1, [shape(3), shape(1)]);
        assert_eq!(open(&dir).1, [], "the requests are reported only once");
    }

    #[test]
    fn requests_are_not_recorded_while_file_is_full() {
        let dir = TempDir::new().expect("a temporary directory");
        let (in_flight_file, _) = open(&dir);
        let mut guards: Vec<EntryGuard> =
            (0..TRACKED_REQUESTS_MAX as u64).filter_map(|n| in_flight_file.record(&shape(n))).collect();
        assert_eq!(guards.len(), TRACKED_REQUESTS_MAX);
        assert!(in_flight_file.record(&shape(7)).is_none());
        guards.pop();
        assert!(in_flight_file.record(&shape(7)).is_some());
    }

    #[test]
    fn torn_or_invalid_entry_is_skipped() {
        let intact = encode(5, &shape(1));
        assert_eq!(decode(&intact), Some((5, shape(1))));
        for index in 0..ENTRY_BYTES {
            let mut torn = intact;
            torn[index] ^= 1;
            assert_eq!(decode(&torn), None, "byte {index}");
        }

        assert_eq!(decode(&intact[1..]), None);
        assert_eq!(decode(&[0; ENTRY_BYTES]), None);
    }
}
