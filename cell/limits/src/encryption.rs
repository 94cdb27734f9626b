//! Bounds of encryption at rest.

use std::time::Duration;

/// Unwrapped account keys that a node keeps in memory. Each takes about 400 bytes.
pub const UNWRAPPED_KEYS_MAX: usize = 200_000;
/// The maximum number of root keys in a node's root key file, and of earlier root keys that a cell is still retiring.
pub const ROOT_KEYS_MAX: usize = 8;
/// The longest name of a mount or a key in Vault.
pub const VAULT_NAME_BYTES_MAX: usize = 128;
/// Calls to Vault that a node makes at once. Further ones wait, within [`VAULT_TIMEOUT`].
pub const VAULT_CONCURRENT_CALLS_MAX: usize = 16;
/// How long a request waits for Vault.
pub const VAULT_TIMEOUT: Duration = Duration::from_secs(2);
/// Requests of one call to Vault, including redirects and retries. All of them share [`VAULT_TIMEOUT`].
pub const VAULT_ATTEMPTS_MAX: u32 = 4;
/// The pause before the first retry. It doubles with each further one.
pub const VAULT_RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The maximum total time that one call pauses between its requests, even if Vault asks for more with `Retry-After`.
pub const VAULT_TOTAL_RETRY_PAUSE_MAX: Duration = Duration::from_millis(1_250);
const _: () = assert!(VAULT_TOTAL_RETRY_PAUSE_MAX.as_millis() < VAULT_TIMEOUT.as_millis());
/// How often a node checks that a root key in Vault works, and which version of it is the newest.
pub const VAULT_PROBE_INTERVAL: Duration = Duration::from_secs(4);
/// The longest interval between two renewals of a Vault token. Otherwise a token is renewed after a third of its lease.
pub const VAULT_RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How long one step of the root key job rewraps account keys after a rotation in Vault, before the node tests the root
/// key and renews its Vault token again.
pub const REWRAP_STEP_DURATION: Duration = Duration::from_secs(2);
/// The maximum size of the header, and of the body, of a response from Vault.
pub const VAULT_RESPONSE_BYTES_MAX: usize = 16 << 10;
/// How often a node reads its file of root keys.
pub const ROOT_KEYS_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The number of account keys that one step of the root key job reads, to rewrap them or to check whether they still
/// exist.
pub const ACCOUNT_KEYS_PER_STEP_MAX: usize = 256;
/// How many times an account's first write looks up the account key, and creates one if there is none. More than two
/// attempts are needed only while the root key changes.
pub const KEY_CREATION_ATTEMPTS: usize = 4;
/// The longest id, ARN or alias by which a request identifies a key, as in KMS.
pub const KEY_NAME_BYTES_MAX: usize = 2_048;
/// The largest encryption context, as JSON. It is stored with the object.
pub const ENCRYPTION_CONTEXT_BYTES_MAX: usize = 2_048;
/// The limits named `OLD_OBJECT*` apply to the job that encrypts objects written before encryption was enabled. This is
/// the number of versions that one step reads while it looks for an unencrypted one.
pub const OLD_OBJECTS_PER_STEP_MAX: usize = 1_000;
/// The rate at which the job encrypts old objects.
pub const OLD_OBJECT_BYTES_PER_SECOND: u64 = 32 << 20;
/// How often the job that encrypts old objects checks whether it is enabled, and whether its node is the leader.
pub const OLD_OBJECTS_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Attempts to encrypt one old version in a pass.
pub const OLD_OBJECT_ATTEMPTS: u32 = 5;
/// Pause between two passes over all objects. An upload that started before encryption was enabled may complete at any
/// time.
pub const OLD_OBJECTS_PASS_PAUSE: Duration = Duration::from_secs(60 * 60);
/// The number of secret access keys that a node tries to decrypt with the cell's key at startup. One success is enough.
pub const CELL_KEY_CHECK_SAMPLE_SIZE: usize = 8;
/// How many accounts one call of a rotation handles, and how many secrets one command encrypts again.
pub const REENCRYPTED_ACCOUNTS_PER_CALL_MAX: usize = 50;
pub const REENCRYPTIONS_PER_COMMAND_MAX: usize = 200;
