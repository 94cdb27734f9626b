//! What a command did, or why it was refused. Formats are frozen.

use crate::directory::{
    record::Answered,
    rules::{account, cell},
};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, ClaimId, Epoch, FleetId, HostName, NodeId, api::control_plane::AccountState,
};
use serde::{Deserialize, Serialize};

/// The result of a command, or why it was refused.
pub type Outcome = Result<Done, Refusal>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Done {
    Ok,
    AccountPlaced {
        cell: CellId,
        epoch: Epoch,
    },
    Claimed {
        claim: ClaimId,
    },
    // From here on: version 2.
    /// The operation that shows the progress of the work.
    Operation {
        operation: u64,
    },
    /// The request is new.
    First,
    /// The request was made before. `answer` is its response, or `None` when that is unknown.
    Again {
        answer: Option<Answered>,
    },
    // From here on: version 3.
    /// The new version of the setting.
    Setting {
        version: u64,
    },
}

/// Why a command was refused and changed nothing. The text is shown to the caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error("the id {0} is taken")]
    AccountIdTaken(AccountId),
    #[error("the access key id is taken")]
    KeyIdTaken,
    #[error("the email address belongs to account {account}; {}", account::holds_email(*.state))]
    EmailTaken { account: AccountId, state: AccountState },
    #[error("no active cell has room for another account; stamp one with `bulkhead cell stamp`")]
    NoRoom,
    #[error("there is no account {0}; `bulkhead account list` shows all")]
    NoSuchAccount(AccountId),
    #[error("account {account} is {state:?}; only an active account can do this{}", account::way_back(*.state))]
    AccountNotActive { account: AccountId, state: AccountState },
    #[error("account {account} is {state:?}; deletion has not begun")]
    AccountNotDeleting { account: AccountId, state: AccountState },
    #[error("account {account} still has {buckets} buckets; delete them first")]
    AccountNotEmpty { account: AccountId, buckets: u64 },
    #[error("account {account} has {keys} of at most {max} access keys; delete one first")]
    TooManyKeys { account: AccountId, keys: u64, max: u64 },
    #[error("account {account} has no access key {key}; `bulkhead key list {account}` shows those it has")]
    NoSuchKey { account: AccountId, key: AccessKeyId },
    #[error("access key {0} is gone or being deleted; `bulkhead key create` makes another")]
    KeyGone(AccessKeyId),
    #[error("access key {0} is in use; deletion has not begun")]
    KeyNotDeleting(AccessKeyId),
    #[error("there is no cell {0}; `bulkhead cell list` shows all")]
    NoSuchCell(CellId),
    #[error(
        "cell {cell} exists with blueprint {blueprint} ({blueprint_hash}); a cell never changes its blueprint: choose another name"
    )]
    CellExists { cell: CellId, blueprint: String, blueprint_hash: String },
    #[error("the fleet has {cells} of at most {max} cells; retire one first")]
    TooManyCells { cells: u64, max: u64 },
    #[error("cell {cell} is {from}; only one that is {} can become {to}", cell::before(.to))]
    IllegalCellMove { cell: CellId, from: String, to: String },
    #[error("cell {0} has its addresses already")]
    CellPlanned(CellId),
    #[error("cell {cell} is {state}; only an active cell's nodes are replaced: stamp it again")]
    CellNotActive { cell: CellId, state: String },
    #[error("cell {cell} has no node {node}; `bulkhead cell show {cell}` shows those it has")]
    NoSuchNode { cell: CellId, node: NodeId },
    #[error(
        "node {old} of cell {cell} is being replaced by node {new}; the cell cannot spare another until that is done. If node {new} is dead, \
         replace that one. If the replacement waits for a node whose data is gone, replace that node with --lost"
    )]
    ReplacementUnderWay { cell: CellId, old: NodeId, new: NodeId },
    #[error("cell {cell} has no replacement by node {node} in a step that allows this")]
    NoSuchReplacement { cell: CellId, node: NodeId },
    #[error("the bucket name belongs to another account; choose another name")]
    BucketTaken,
    #[error("account {account} holds {buckets} of at most {max} bucket names; delete a bucket first")]
    TooManyBuckets { account: AccountId, buckets: u64, max: u64 },
    // From here on: version 2.
    #[error("cell {cell} has changed to {state} in the meantime")]
    CellMoved { cell: CellId, state: String },
    #[error("cell {cell} has {accounts} accounts; `bulkhead cell drain {cell}` moves them away")]
    CellHasAccounts { cell: CellId, accounts: u64 },
    #[error("cell {cell} is {state}; it must be {accepted}")]
    CellCannot { cell: CellId, state: String, accepted: String },
    #[error(
        "cell {cell} cannot be opened: {why}; `bulkhead cell certify {cell} --certificate FILE` gives it a valid certificate"
    )]
    CellUnvouched { cell: CellId, why: String },
    #[error("no cell takes this account: {why}")]
    NoCellFits { why: String },
    #[error("there is no operation {0}; `bulkhead operation list` shows the last ones")]
    NoSuchOperation(u64),
    #[error("token {0} exists already; revoke it first, or choose another name")]
    TokenExists(String),
    #[error("there is no token {0}; `bulkhead token list` shows all")]
    NoSuchToken(String),
    #[error("the fleet has {tokens} of at most {max} tokens; revoke one first")]
    TooManyTokens { tokens: u64, max: u64 },
    #[error("idempotency key {0} was used for another request; a new request needs a new key")]
    IdempotencyMismatch(String),
    #[error(
        "account {account} is {state:?}; only one that is {} can become {to:?}{}", account::before(*.to), account::way_back(*.state)
    )]
    IllegalAccountMove { account: AccountId, state: AccountState, to: AccountState },
    // From here on: version 3.
    #[error(
        "{setting} is at version {version}, but the change expects version {expected}: read the setting again, then decide"
    )]
    SettingStale { setting: String, expected: u64, version: u64 },
    #[error(
        "a change of {setting} is under way and has reached {reached} of {cells} cells; wait, or take it back with `bulkhead setting rollback {setting}`"
    )]
    SettingUnderWay { setting: String, reached: u64, cells: u64 },
    #[error("{0} has no rollout for which this step is possible")]
    NoRollout(String),
    #[error("{0} has no earlier state to go back to; change it with `bulkhead setting set {0}`")]
    NothingToRollBack(String),
    #[error("the setting would have values for {targets} cells, at most {max} are allowed; set it for the fleet")]
    TooManyTargets { targets: u64, max: u64 },
    // From here on: version 7.
    #[error("the directory belongs to fleet {0} already, and only an empty one is filled from a copy or from cells")]
    FleetKnown(FleetId),
    #[error("the directory is not being recovered")]
    NotRecovering,
    #[error("cell {cell} cannot reserve this for account {account}: {why}")]
    CannotReserve { account: AccountId, cell: CellId, why: String },
    #[error("account {account} is {state:?}; only a deleted account can be undeleted")]
    AccountNotDeleted { account: AccountId, state: AccountState },
    // From here on: version 9.
    #[error("account {account} cannot move: {why}")]
    CannotMove { account: AccountId, why: String },
    // From here on: version 10.
    #[error("there is no host {0}; `bulkhead host list` shows all")]
    NoSuchHost(HostName),
    #[error("{why}")]
    Host { why: String },
    #[error("{why}")]
    Rollout { why: String },
    // From here on: version 11.
    #[error("account {account}: {why}")]
    Standby { account: AccountId, why: String },
    #[error("{why}")]
    Backup { why: String },
    // From here on: version 12.
    /// For every later command that does not fit the state of the directory.
    #[error("{why}")]
    Conflict { why: String },
}
