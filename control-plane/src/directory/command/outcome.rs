//! The results of directory commands and the reasons for rejecting them. Their encodings must not change.

use crate::directory::{
    record::StoredResponse,
    rules::{account, cell},
};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, ClaimId, Epoch, FleetId, HostName, NodeId, api::control_plane::AccountState, text,
};
use serde::{Deserialize, Serialize};

/// The result of a command, or the reason why it was rejected.
pub type CommandOutcome = Result<CommandResult, Rejection>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandResult {
    Ok,
    AccountPlaced {
        cell: CellId,
        epoch: Epoch,
    },
    BucketClaimed {
        claim: ClaimId,
    },
    // The following variants were added in directory format 2.
    /// A long-running operation was started. Holds the id under which its progress is shown.
    OperationStarted {
        operation: u64,
    },
    /// The idempotency key has not been used before.
    NewRequest,
    /// The same request was made before. Holds its response, or `None` if the response is unknown.
    DuplicateRequest {
        response: Option<StoredResponse>,
    },
    // The following variants were added in directory format 3.
    /// The new version of the setting.
    SettingChanged {
        version: u64,
    },
}

/// The reason why a command was rejected without changing anything. The text is shown to the caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    #[error("account id {0} is already in use")]
    AccountIdTaken(AccountId),
    #[error("the access key id is already in use")]
    KeyIdTaken,
    #[error("the email address belongs to account {account}; {}", account::email_in_use_advice(*.state))]
    EmailTaken { account: AccountId, state: AccountState },
    #[error("no active cell has room for another account; stamp one with `bulkhead cell stamp`")]
    NoCellHasCapacity,
    #[error("account {0} not found; list accounts with `bulkhead account list`")]
    NoSuchAccount(AccountId),
    #[error("account {account} is {state:?}, but this operation requires an active account{}", account::undelete_hint(*.state))]
    AccountNotActive { account: AccountId, state: AccountState },
    #[error("account {account} is {state:?} and is not being deleted")]
    AccountNotDeleting { account: AccountId, state: AccountState },
    #[error("account {account} still has {}; delete all buckets first", text::format_count(.buckets, "bucket"))]
    AccountNotEmpty { account: AccountId, buckets: u64 },
    #[error("account {account} has reached the limit on access keys ({keys} of {max}); delete one first")]
    TooManyKeys { account: AccountId, keys: u64, max: u64 },
    #[error("account {account} has no access key {key}; list its keys with `bulkhead key list {account}`")]
    NoSuchKey { account: AccountId, key: AccessKeyId },
    #[error("access key {0} was deleted or is being deleted; create another with `bulkhead key create`")]
    KeyDeleted(AccessKeyId),
    #[error("access key {0} is in use and is not being deleted")]
    KeyNotDeleting(AccessKeyId),
    #[error("cell {0} not found; list cells with `bulkhead cell list`")]
    NoSuchCell(CellId),
    #[error(
        "cell {cell} already exists with blueprint {blueprint} ({blueprint_hash}), which cannot be changed; choose \
         another name"
    )]
    CellExists { cell: CellId, blueprint: String, blueprint_hash: String },
    #[error("the fleet has reached the limit on cells ({cells} of {max}); retire one first")]
    TooManyCells { cells: u64, max: u64 },
    #[error("cell {cell} is {from}, but must be {} to become {to}", cell::valid_source_states(.to))]
    InvalidCellTransition { cell: CellId, from: String, to: String },
    #[error("cell {0} already has addresses assigned")]
    CellAddressesAlreadyAssigned(CellId),
    #[error("cell {cell} is {state}, and nodes can only be replaced in an active cell; stamp the cell again")]
    CellNotActive { cell: CellId, state: String },
    #[error("node {cell}-{node} not found; list the cell's nodes with `bulkhead cell show {cell}`")]
    NoSuchNode { cell: CellId, node: NodeId },
    #[error(
        "node {cell}-{old} is being replaced by node {cell}-{new}, and a cell can replace only one node at a time. If \
         node {cell}-{new} has failed, replace it. If the replacement is waiting for a node that has lost its data, \
         replace that node with --lost"
    )]
    ReplacementInProgress { cell: CellId, old: NodeId, new: NodeId },
    #[error("node {cell}-{node} is not at a replacement step that allows this change")]
    WrongReplacementStep { cell: CellId, node: NodeId },
    #[error("the bucket name belongs to another account; choose another name")]
    BucketTaken,
    #[error("account {account} has reached the limit on buckets ({buckets} of {max}); delete a bucket first")]
    TooManyBuckets { account: AccountId, buckets: u64, max: u64 },
    // The following variants were added in directory format 2.
    #[error("cell {cell} has changed to {state} in the meantime")]
    CellStateChanged { cell: CellId, state: String },
    #[error("cell {cell} still has {}; empty it with `bulkhead cell drain {cell}`", text::format_count(.accounts, "account"))]
    CellHasAccounts { cell: CellId, accounts: u64 },
    #[error("cell {cell} is {state}; it must be {accepted_states}")]
    WrongCellState { cell: CellId, state: String, accepted_states: String },
    #[error(
        "cell {cell} cannot be opened: {reason}; add a valid certificate with `bulkhead cell certify {cell} \
         --certificate FILE`"
    )]
    CellNotCertified { cell: CellId, reason: String },
    #[error("no cell can accept this account: {reason}")]
    NoCellFits { reason: String },
    #[error("operation {0} not found; list recent operations with `bulkhead operation list`")]
    NoSuchOperation(u64),
    #[error("token {0} already exists; revoke it first, or choose another name")]
    TokenExists(String),
    #[error("token {0} not found; list tokens with `bulkhead token list`")]
    NoSuchToken(String),
    #[error("the fleet has reached the limit on tokens ({tokens} of {max}); revoke one first")]
    TooManyTokens { tokens: u64, max: u64 },
    #[error("idempotency key {0} was already used for a different request; use a new key")]
    IdempotencyMismatch(String),
    #[error(
        "account {account} is {state:?}, but must be {} to become {to:?}{}", account::valid_source_states(*.to), account::undelete_hint(*.state)
    )]
    InvalidAccountTransition { account: AccountId, state: AccountState, to: AccountState },
    // The following variants were added in directory format 3.
    #[error(
        "{setting} is at version {version}, but the change expects version {expected}; review the current value and \
         retry"
    )]
    SettingVersionMismatch { setting: String, expected: u64, version: u64 },
    #[error(
        "a change to {setting} is in progress and has reached {updated_cells} of {}; wait, or undo it with `bulkhead \
         setting rollback {setting}`",
        text::format_count(.total_cells, "cell")
    )]
    SettingRolloutInProgress { setting: String, updated_cells: u64, total_cells: u64 },
    #[error("{0} has no rollout in a state that allows this step")]
    NoRollout(String),
    #[error("{0} has no earlier value to roll back to; change it with `bulkhead setting set {0}`")]
    NothingToRollBack(String),
    #[error(
        "the setting would have separate values for {overrides} cells, but the limit is {max}; set it for the whole \
         fleet instead"
    )]
    TooManySettingOverrides { overrides: u64, max: u64 },
    // The following variants were added in directory format 7.
    #[error(
        "the directory already belongs to fleet {0}; recovery from a snapshot or from cells requires an empty directory"
    )]
    FleetIdAlreadySet(FleetId),
    #[error("the directory is not being recovered")]
    NotRecovering,
    #[error("cell {cell} cannot reserve this capacity for account {account}: {reason}")]
    CannotReserve { account: AccountId, cell: CellId, reason: String },
    #[error("account {account} is {state:?}; only a deleted account can be undeleted")]
    AccountNotDeleted { account: AccountId, state: AccountState },
    // The following variants were added in directory format 9.
    #[error("account {account} cannot move: {reason}")]
    CannotMove { account: AccountId, reason: String },
    // The following variants were added in directory format 10.
    #[error("host {0} not found; list hosts with `bulkhead host list`")]
    NoSuchHost(HostName),
    #[error("{reason}")]
    HostConflict { reason: String },
    #[error("{reason}")]
    RolloutConflict { reason: String },
    // The following variants were added in directory format 11.
    #[error("account {account}: {reason}")]
    StandbyConflict { account: AccountId, reason: String },
    #[error("{reason}")]
    BackupConflict { reason: String },
    // The following variants were added in directory format 12.
    /// The general rejection for a command that conflicts with the state of the directory. New commands use it instead
    /// of adding a variant.
    #[error("{reason}")]
    Conflict { reason: String },
}
