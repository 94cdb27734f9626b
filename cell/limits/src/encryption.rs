//! Bounds of encryption at rest.

use std::time::Duration;

/// Opened account keys that a node keeps in memory. Each takes about 400 bytes.
pub const OPEN_KEYS_MAX: usize = 200_000;
/// Root keys in a node's file, and root keys that a cell has not finished replacing.
pub const ROOT_KEYS_MAX: usize = 8;
/// The longest name of a mount or a key in Vault.
pub const VAULT_NAME_BYTES_MAX: usize = 128;
/// Calls to Vault that a node makes at once. Further ones wait, within [`VAULT_TIMEOUT`].
pub const VAULT_CALLS_MAX: usize = 16;
/// How long a request waits for Vault.
pub const VAULT_TIMEOUT: Duration = Duration::from_secs(2);
/// Requests of one call to Vault, including redirects and retries. All of them share [`VAULT_TIMEOUT`].
pub const VAULT_TRIES: u32 = 4;
/// The pause before the first retry. It doubles with each further one.
pub const VAULT_RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The most that one call waits between its requests, even if Vault asks for more with `Retry-After`.
pub const VAULT_PAUSES_MAX: Duration = Duration::from_millis(1_250);
const _: () = assert!(VAULT_PAUSES_MAX.as_millis() < VAULT_TIMEOUT.as_millis());
/// How often a node checks that a root key in Vault works, and which version of it is the newest.
pub const VAULT_PROBE_INTERVAL: Duration = Duration::from_secs(4);
/// The longest interval between two renewals of a token. Otherwise a token is renewed after a third of its lease.
pub const VAULT_RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How long one step rewraps keys after a rotation in Vault, before the node probes the key and renews its token again.
pub const REWRAP_STEP: Duration = Duration::from_secs(2);
/// The largest head, and the largest body, of an answer of Vault.
pub const VAULT_ANSWER_BYTES_MAX: usize = 16 << 10;
/// How often a node reads its file of root keys.
pub const ROOT_KEYS_LOOK: Duration = Duration::from_secs(2);
/// Account keys that one step reads, to wrap them anew or to see whether they still exist.
pub const KEYS_LOOKED_AT_MAX: usize = 256;
/// How often a first write looks for its account's key, and makes one if there is none. More than twice only while the root key changes.
pub const KEY_CREATION_TRIES: usize = 4;
/// The longest id, ARN or alias by which a request names a key, as in KMS.
pub const KEY_NAME_BYTES_MAX: usize = 2_048;
/// The largest encryption context, as JSON. It is stored with the object.
pub const CONTEXT_BYTES_MAX: usize = 2_048;
/// Versions that one step reads while it looks for an unencrypted one.
pub const OLD_OBJECTS_LOOKED_AT_MAX: usize = 1_000;
/// The rate at which old objects are encrypted.
pub const OLD_BYTES_PER_SECOND: u64 = 32 << 20;
/// How often the job for old objects asks whether it is switched on, and whether its node leads.
pub const OLD_OBJECTS_LOOK: Duration = Duration::from_secs(2);
/// Tries for one old version in a pass.
pub const OLD_OBJECT_TRIES: u32 = 5;
/// Pause between two passes over all objects. An upload that began before encryption may end at any time.
pub const OLD_OBJECTS_PAUSE: Duration = Duration::from_secs(60 * 60);
/// Secrets of access keys on which a node tries the cell's key at its start. One that decrypts is enough.
pub const CREDENTIALS_TRIED: usize = 8;
