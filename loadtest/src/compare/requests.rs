//! The keys and requests of each case of a comparison. This module does no I/O.

use super::case::{BenchmarkCase, Operation};
use crate::load::Request;

/// The maximum number of objects of each size that are read. `READ_BYTES_MAX` limits their total size.
const READ_KEYS_MAX: u64 = 256;
const READ_BYTES_MAX: u64 = 256 << 20;
/// The maximum number of keys that a client writes before it overwrites them. `WRITE_BYTES_MAX` limits their total
/// size.
const WRITE_KEYS_MAX: u64 = 1_000;
const WRITE_BYTES_MAX: u64 = 64 << 20;
const KEYS_MIN: u64 = 4;
/// The number of keys under each common prefix in the listing benchmark.
const KEYS_PER_PREFIX: u64 = 100;

/// Returns the number of distinct objects that are read when their size is `bytes`.
pub fn read_key_count(bytes: u64) -> u64 {
    (READ_BYTES_MAX / bytes.max(1)).clamp(KEYS_MIN, READ_KEYS_MAX)
}

/// Returns the key of an object that is read.
pub fn key_to_read(bytes: u64, number: u64) -> String {
    format!("read/{bytes}/{number:04}")
}

/// Returns the key with this number in the listing benchmark that has `key_count` keys.
pub fn listed_key(key_count: u64, number: u64) -> String {
    format!("list-{key_count}/{:05}/{number:08}", number / KEYS_PER_PREFIX)
}

/// Returns the key of an object for the DELETE benchmark.
pub fn key_to_delete(number: u64) -> String {
    format!("doomed/{number:06}")
}

/// Returns the request with this number for one client of a case.
pub fn request(case: BenchmarkCase, client: u64, number: u64) -> Request {
    let BenchmarkCase { operation, bytes, key_count, .. } = case;
    // All clients read the same set of keys, but each starts at a different one.
    let read_key = || key_to_read(bytes, (client * 37 + number) % read_key_count(bytes));
    let write_key = || {
        let key_count = (WRITE_BYTES_MAX / bytes.max(1)).clamp(KEYS_MIN, WRITE_KEYS_MAX);
        format!("write/{bytes}/{client}/{}", number % key_count)
    };

    match operation {
        Operation::Put => Request::Put { key: write_key(), bytes },
        Operation::Get => Request::Get { key: read_key(), bytes },
        Operation::Head => Request::Head { key: read_key() },
        // A fixed cycle of 100 requests gives every window the same mix.
        Operation::Mixed => match (number * 37 + client * 11) % 100 {
            0..45 => Request::Get { key: read_key(), bytes },
            45..75 => Request::Head { key: read_key() },
            75..90 => Request::Put { key: write_key(), bytes },
            _ => Request::Delete { key: write_key() },
        },
        Operation::List => Request::ListNextPage { prefix: format!("list-{key_count}/"), delimiter: None },
        Operation::Prefixes => Request::ListNextPage { prefix: format!("list-{key_count}/"), delimiter: Some("/") },
        Operation::Delete => Request::Delete { key: key_to_delete(number) },
    }
}
