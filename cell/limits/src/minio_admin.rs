//! Limits of MinIO's admin API.

use std::time::Duration;

/// The keys that a process derives at the same time for encrypted requests. Each takes up to 64 MiB of memory.
pub const CONCURRENT_KEY_DERIVATIONS_MAX: usize = 2;
/// How long a request waits for its turn to derive a key.
pub const KEY_DERIVATION_WAIT_MAX: Duration = Duration::from_secs(5);
