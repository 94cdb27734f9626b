//! Bounds of named keys (the KMS keys that tenants manage) and their aliases.

use super::RAFT_ENTRY_BYTES_MAX;
use std::{ops::RangeInclusive, time::Duration};

/// Named keys of an account, including those that are pending deletion. Deleting an account deletes all of them in one
/// command.
pub const NAMED_KEYS_MAX: usize = 1_000;
/// Aliases of an account.
pub const ALIASES_MAX: usize = 1_000;
/// Aliases of one key, as in KMS.
pub const ALIASES_PER_KEY_MAX: usize = 50;
/// Length of an alias with its `alias/`, as in KMS.
pub const ALIAS_BYTES_MAX: usize = 256;
/// Size of a key's policy, as in KMS.
pub const KEY_POLICY_BYTES_MAX: usize = 32 << 10;
/// Length of a key's description, as in KMS.
pub const DESCRIPTION_CHARACTERS_MAX: usize = 8_192;
/// The maximum number of versions of a key. This allows all on-demand rotations, plus more than 50 years of automatic
/// rotation at the shortest period.
pub const KEY_VERSIONS_MAX: usize = 256;
/// Rotations on demand of one key.
pub const ROTATIONS_ON_DEMAND_MAX: usize = 25;
// A key is stored in one row and written by one command, so it must fit into a Raft entry. A stored policy can be up to
// three times as long as its text, because principals are stored with their unique ids. Tags take less than 80 KiB.
const _: () = assert!(
    3 * KEY_POLICY_BYTES_MAX + 4 * DESCRIPTION_CHARACTERS_MAX + 64 * KEY_VERSIONS_MAX + (80 << 10)
        <= RAFT_ENTRY_BYTES_MAX / 4
);
/// Days between two rotations, and their default, as in KMS.
pub const ROTATION_DAYS_RANGE: RangeInclusive<u32> = 90..=2_560;
pub const ROTATION_DAYS_DEFAULT: u32 = 365;
/// Days that a key waits for its deletion, and their default, as in KMS.
pub const DELETION_WAITING_DAYS_RANGE: RangeInclusive<u32> = 7..=30;
pub const DELETION_WAITING_DAYS_DEFAULT: u32 = 30;
/// Entries of a page of keys, aliases or tags, and their default.
pub const PAGE_ENTRIES_RANGE: RangeInclusive<u32> = 1..=1_000;
pub const PAGE_ENTRIES_DEFAULT: u32 = 100;
/// The number of keys that one step of the rotation and deletion job reads.
pub const KEYS_PER_STEP: usize = 100;
/// The number of object versions that one step reads while it looks for locked ones that still need a key that is
/// pending deletion.
pub const OBJECT_VERSIONS_PER_STEP: usize = 10_000;
/// Pause between two steps of a pass.
pub const STEP_PAUSE: Duration = Duration::from_millis(20);
/// Pause between two passes over all keys.
pub const PASS_PAUSE: Duration = Duration::from_secs(10 * 60);
/// How often the job checks whether its node is the leader and a pass is due.
pub const PASS_POLL_INTERVAL: Duration = Duration::from_secs(2);
