//! A cell whose admin API is simulated.

use super::{BUILD, SharedFakeCell, loopback};
use crate::recovery::rules::compare::CellContents;
use axum::{
    Router,
    extract::{Path, State},
    response::{IntoResponse as _, Response},
    routing::{get, post, put},
};
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits, Az, CellId, EffectiveLimits, Epoch, NodeId, Timestamp,
    api::{
        cell::{
            AccessExplanation, AccountDocument, AccountLocks, AccountPurgeStatus, AccountUsage, CellLifecycle,
            CellUsage, ChangeUsers, ClaimOutcome, ExplainAccess, FindLocks, IndexFormatAndDigests, Member, NodeJobs,
            NodeLoad, NodeStatus, PlaintextSecretKey, ResolveClaim, StoredAccount, StoredBucket, StoredConfiguration,
            User, UserChangeResult,
        },
        control_plane::{AccountState, Quota, ResourceAmounts},
        endpoint::{ENDPOINT_STATUS_PATH, EndpointStatus},
        error::ApiError,
    },
    inventory::{InventoryDigest, InventoryHasher},
    restrictions::Restrictions,
    tombstone::Tombstone,
};
use bulkhead_transfer::{
    AccountPresence,
    call::{self, AccountStatus, Call, TransferFailure},
    endpoints::PUBLIC_KEY,
    ticket::PublicKey,
};
use bytes::Bytes;
use http::StatusCode;
use std::collections::{BTreeMap, BTreeSet};

/// The limits in the last document of an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReceivedLimits {
    pub limits: AccountLimits,
    pub version: u64,
}

/// The settings in the last document of an account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReceivedSettings {
    pub quota: Quota,
    pub suspended: bool,
    pub purging: bool,
    pub disabled_keys: Vec<AccessKeyId>,
    pub reserved: Option<ResourceAmounts>,
    pub version: u64,
}

/// State of the simulated cell.
#[derive(Default)]
pub struct FakeCell {
    pub accounts: BTreeSet<AccountId>,
    pub keys: BTreeMap<AccessKeyId, String>,
    pub limits: BTreeMap<AccountId, ReceivedLimits>,
    pub settings: BTreeMap<AccountId, ReceivedSettings>,
    /// The usage that the cell's node reports in its status.
    pub reported_usage: CellUsage,
    /// The number of bytes that each account stores.
    pub stored_bytes: BTreeMap<AccountId, u64>,
    /// Build that the cell reports; [`BUILD`] by default.
    pub build: Option<String>,
    /// Buckets that exist, by name.
    pub buckets: BTreeSet<String>,
    pub resolve_claim_requests: Vec<ResolveClaim>,
    pub tombstones: Vec<Tombstone>,
    /// The object locks that the cell reports for every account.
    pub locks: AccountLocks,
    pub lifecycle: CellLifecycle,
    /// The purge progress reported for every account. `None` if the cell does not support the call.
    pub purge_status: Option<AccountPurgeStatus>,
    /// The response to `ExplainAccess` requests. `None` if the cell does not support the call.
    pub explain_access_response: Option<Result<AccessExplanation, (StatusCode, ApiError)>>,
    /// The `ExplainAccess` requests that the cell has received.
    pub explain_access_requests: Vec<ExplainAccess>,
    pub users: Vec<User>,
    /// The `ChangeUsers` requests that the cell has received. `change_users_response` is the response to them.
    pub change_users_requests: Vec<ChangeUsers>,
    pub change_users_response: Option<UserChangeResult>,
    /// The cell's node reports that it is not ready.
    pub is_unready: bool,
    /// Simulates a cell that has just lost its Raft majority: its node still reports that it is ready, but reading an
    /// account fails.
    pub has_lost_quorum: bool,
    /// The number of failed requests that the cell reports.
    pub failed_requests: u64,
    /// The accounts and buckets that the cell contains. If `None`, the request for their digest fails.
    pub inventory: Option<CellContents>,
    /// How long the cell takes to respond to the next request for a digest (counts and hash) of `inventory`. The delay
    /// is simulated by advancing the clock, which requires a single-threaded runtime.
    pub inventory_digest_delay: std::time::Duration,
    /// If set, calls that change the cell, and some queries, respond with this status and have no effect.
    pub forced_status: Option<StatusCode>,
    /// The cell's node restarted with an empty disk.
    pub has_empty_disk: bool,
    /// The format version that the cell reports for its index.
    pub format_version: Option<u8>,
    pub public_key: [u8; 32],
    /// Handles the calls of the transfer protocol, which moves, standbys and backups use. `None` if the cell does not
    /// support them.
    pub transfer_handler: Option<fn(&Call) -> Bytes>,
}

pub fn routes(cell: SharedFakeCell) -> Router {
    let account = get(show_account).delete(delete_account);
    let key = put(put_key).delete(delete_key);
    let restrictions = get(async || axum::Json(Restrictions::default())).post(async || StatusCode::NO_CONTENT);
    Router::new()
        .route("/admin/v1/accounts/{account}", account)
        .route("/admin/v1/accounts/{account}/keys/{key}", key)
        .route("/admin/v1/accounts/{account}/document", put(put_account_document))
        .route("/admin/v1/accounts/{account}/locks", post(find_locks))
        .route("/admin/v1/accounts/{account}/purge", post(purge))
        .route("/admin/v1/accounts/{account}/move", post(handle_transfer_call))
        .route("/admin/v1/accounts/{account}/users", get(users).post(change_users))
        .route("/admin/v1/accounts/{account}/access", post(explain_access))
        .route("/admin/v1/accounts/{account}/restrictions", restrictions)
        .route("/admin/v1/accounts/{account}/custom-keys", get(empty_list).post(async || StatusCode::NOT_FOUND))
        .route("/admin/v1/status", axum::routing::get(status))
        .route("/admin/v1/load", axum::routing::get(node_load))
        .route("/admin/v1/lifecycle", axum::routing::get(lifecycle))
        .route("/admin/v1/jobs", axum::routing::get(jobs))
        .route("/admin/v1/replica", get(replica_status))
        .route(ENDPOINT_STATUS_PATH, get(endpoint_status))
        .route(PUBLIC_KEY.spec.path, post(public_key))
        .route("/admin/v1/claims/settle", post(resolve_claim))
        .route("/admin/v1/holdings", get(inventory_digest))
        .route("/admin/v1/holdings/accounts", get(list_inventory_accounts))
        .route("/admin/v1/holdings/buckets", get(list_inventory_buckets))
        .route("/admin/v1/holdings/tombstones", get(tombstones))
        .route("/admin/v1/holdings/copies", get(empty_list))
        .route("/admin/v1/holdings/key-ids", get(empty_list))
        .route("/admin/v1/holdings/restrictions", get(empty_list))
        .route("/admin/v1/holdings/configuration", get(async || axum::Json(StoredConfiguration::default())))
        .route("/admin/v1/recovery", get(async || axum::Json(None::<()>)))
        .route("/admin/v1/recovery/checkpoint", put(async || StatusCode::NO_CONTENT))
        .with_state(cell)
}

/// Applies a change to the cell and returns the response status, unless `forced_status` is set.
fn apply_change(cell: &SharedFakeCell, change: impl FnOnce(&mut FakeCell)) -> StatusCode {
    let mut cell = cell.lock();
    if let Some(status) = cell.forced_status {
        return status;
    }
    change(&mut cell);
    StatusCode::NO_CONTENT
}

/// Reports the format version of the cell's index. If the test has not set one, responds with 503.
async fn replica_status(State(cell): State<SharedFakeCell>) -> Result<axum::Json<IndexFormatAndDigests>, StatusCode> {
    let cell = cell.lock();
    let format = cell.format_version.ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
    Ok(axum::Json(IndexFormatAndDigests { format, digests: BTreeMap::new() }))
}

async fn public_key(State(cell): State<SharedFakeCell>) -> Result<axum::Json<PublicKey>, StatusCode> {
    let cell = cell.lock();
    cell.forced_status.map_or(Ok(axum::Json(PublicKey(cell.public_key))), Err)
}

async fn inventory_digest(State(cell): State<SharedFakeCell>) -> Result<axum::Json<InventoryDigest>, StatusCode> {
    let delay = std::mem::take(&mut cell.lock().inventory_digest_delay);
    // Advance the clock in small steps, so that other calls can finish before their deadlines.
    for _ in 0..delay.as_millis() {
        tokio::time::pause();
        tokio::time::advance(std::time::Duration::from_millis(1)).await;
        tokio::time::resume();
    }

    let cell = cell.lock();
    if let Some(status) = cell.forced_status {
        return Err(status);
    }

    let inventory = cell.inventory.as_ref().ok_or(StatusCode::NOT_FOUND)?;
    let mut hasher = InventoryHasher::default();
    for account in &inventory.accounts {
        hasher.add_account(account.account_id, account.epoch, account.limits_version, account.settings_version);
        account.keys.iter().for_each(|key| hasher.add_key(key, account.account_id));
    }

    inventory.buckets.iter().for_each(|bucket| hasher.add_bucket(&bucket.bucket, bucket.account, bucket.claim));
    Ok(axum::Json(hasher.finish()))
}

/// Returns all accounts in the first page, and an empty second page.
async fn list_inventory_accounts(State(cell): State<SharedFakeCell>, uri: http::Uri) -> axum::Json<Vec<StoredAccount>> {
    let accounts = cell.lock().inventory.as_ref().map(|inventory| inventory.accounts.clone()).unwrap_or_default();
    axum::Json(if uri.query().is_none() { accounts } else { Vec::new() })
}

async fn list_inventory_buckets(State(cell): State<SharedFakeCell>, uri: http::Uri) -> axum::Json<Vec<StoredBucket>> {
    let buckets = cell.lock().inventory.as_ref().map(|inventory| inventory.buckets.clone()).unwrap_or_default();
    axum::Json(if uri.query().is_none() { buckets } else { Vec::new() })
}

async fn show_account(
    State(cell): State<SharedFakeCell>,
    Path(account): Path<AccountId>,
) -> Result<axum::Json<AccountUsage>, StatusCode> {
    let cell = cell.lock();
    if cell.has_lost_quorum {
        return Err(StatusCode::SERVICE_UNAVAILABLE);
    }

    cell.accounts.get(&account).ok_or(StatusCode::NOT_FOUND)?;
    Ok(axum::Json(AccountUsage {
        account,
        display_name: String::new(),
        epoch: Epoch(1),
        buckets: 0,
        objects: 0,
        bytes: cell.stored_bytes.get(&account).copied().unwrap_or_default(),
        limits: EffectiveLimits::default(),
        limits_version: 0,
        messages: None,
    }))
}

async fn find_locks(
    State(cell): State<SharedFakeCell>,
    axum::Json(_): axum::Json<FindLocks>,
) -> axum::Json<AccountLocks> {
    axum::Json(cell.lock().locks.clone())
}

async fn explain_access(
    State(cell): State<SharedFakeCell>,
    axum::Json(request): axum::Json<ExplainAccess>,
) -> Response {
    let mut cell = cell.lock();
    cell.explain_access_requests.push(request);
    match cell.explain_access_response.clone() {
        Some(Ok(explanation)) => axum::Json(explanation).into_response(),
        Some(Err((status, error))) => (status, axum::Json(error)).into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

async fn users(State(cell): State<SharedFakeCell>) -> axum::Json<Vec<User>> {
    axum::Json(cell.lock().users.clone())
}

async fn change_users(
    State(cell): State<SharedFakeCell>,
    axum::Json(change): axum::Json<ChangeUsers>,
) -> Result<axum::Json<UserChangeResult>, StatusCode> {
    let mut cell = cell.lock();
    cell.change_users_requests.push(change);
    cell.change_users_response.clone().map(axum::Json).ok_or(StatusCode::NOT_FOUND)
}

async fn lifecycle(State(cell): State<SharedFakeCell>) -> axum::Json<CellLifecycle> {
    axum::Json(cell.lock().lifecycle.clone())
}

/// The status of a ready node that knows no members.
pub fn ready_node_status(cell: CellId, node: NodeId, az: Az) -> NodeStatus {
    NodeStatus {
        cell,
        node,
        az,
        blueprint_hash: String::new(),
        build: String::new(),
        ready: true,
        is_serving: true,
        readiness_blockers: Vec::new(),
        leader: None,
        term: 0,
        applied_index: 0,
        members: Vec::new(),
        learners: Vec::new(),
        roles: Vec::new(),
        must_be_replaced: false,
        missing_copies: None,
        usage: CellUsage::default(),
        fleet: None,
        region: None,
        s3_address: None,
    }
}

/// Encodes the successful response to a transfer call.
pub fn ok_response(response: impl serde::Serialize) -> Bytes {
    call::encode(&Ok::<_, TransferFailure>(response))
}

pub fn empty_account_status(presence: AccountPresence) -> AccountStatus {
    AccountStatus {
        presence,
        import_step: 0,
        position: Bytes::new(),
        next_feed_entry: None,
        feed_end: 0,
        first_feed_entry_as_owner: 0,
        objects: 0,
        bytes: 0,
        is_busy: false,
    }
}

async fn status(State(cell): State<SharedFakeCell>) -> axum::Json<NodeStatus> {
    let cell = cell.lock();
    axum::Json(NodeStatus {
        build: cell.build.clone().unwrap_or_else(|| BUILD.into()),
        ready: !cell.is_unready,
        is_serving: !cell.is_unready,
        readiness_blockers: if cell.is_unready { vec!["a majority".into()] } else { Vec::new() },
        leader: Some(NodeId(1)),
        term: 1,
        applied_index: u64::from(!cell.has_empty_disk),
        members: if cell.has_empty_disk { Vec::new() } else { vec![member()] },
        missing_copies: Some(0),
        usage: cell.reported_usage,
        ..ready_node_status("c1".parse().expect("a valid name"), NodeId(1), "az-a".parse().expect("a valid name"))
    })
}

/// Returns the status of an endpoint that has no listeners.
async fn endpoint_status() -> axum::Json<EndpointStatus> {
    axum::Json(EndpointStatus {
        cell: "c1".parse().expect("a valid name"),
        node: NodeId(1),
        http: None,
        https: None,
        certificate_names: None,
        redirects_to_https: false,
        ready: true,
        problem: None,
        relay_problem: None,
    })
}

fn member() -> Member {
    Member { node: NodeId(1), az: "az-a".parse().expect("a valid name"), peer_address: loopback() }
}

async fn purge(State(cell): State<SharedFakeCell>) -> Result<axum::Json<AccountPurgeStatus>, StatusCode> {
    cell.lock().purge_status.clone().map(axum::Json).ok_or(StatusCode::NOT_FOUND)
}

async fn handle_transfer_call(State(cell): State<SharedFakeCell>, body: Bytes) -> Result<Bytes, StatusCode> {
    let handler = cell.lock().transfer_handler.ok_or(StatusCode::NOT_FOUND)?;
    Ok(handler(&call::decode(&body).expect("a call")))
}

async fn jobs() -> axum::Json<NodeJobs> {
    axum::Json(NodeJobs { node: NodeId(1), now: Timestamp(5), jobs: Vec::new(), queues: None })
}

async fn node_load(State(cell): State<SharedFakeCell>) -> axum::Json<NodeLoad> {
    axum::Json(NodeLoad {
        node: NodeId(1),
        is_isolation_enabled: true,
        concurrency_limit_units: 1,
        used_units: 0,
        queued: 0,
        admitted: 1_000,
        completed: 1_000,
        failed: cell.lock().failed_requests,
        rejected: BTreeMap::new(),
        accounts: Vec::new(),
    })
}

async fn put_account_document(
    State(cell): State<SharedFakeCell>,
    Path(account): Path<AccountId>,
    axum::Json(document): axum::Json<AccountDocument>,
) -> StatusCode {
    let limits = ReceivedLimits { limits: document.limits, version: document.version.limits };
    let purging = document.state == AccountState::Purging;
    let settings = ReceivedSettings {
        quota: document.quota,
        suspended: document.is_suspended() && !purging,
        purging,
        disabled_keys: document.disabled_keys.clone(),
        reserved: Some(document.reserved),
        version: document.version.settings,
    };

    apply_change(&cell, |cell| {
        cell.accounts.insert(account);
        cell.limits.extend((limits.version > 0).then_some((account, limits)));
        cell.settings.extend((settings.version > 0).then_some((account, settings)));
        cell.keys.retain(|key, _| !document.deleted_keys.contains(key));
        cell.keys.extend(document.new_key.map(|key| (key.id, key.secret.secret_access_key)));
    })
}

async fn delete_account(State(cell): State<SharedFakeCell>, Path(account): Path<AccountId>) -> StatusCode {
    apply_change(&cell, |cell| {
        cell.accounts.remove(&account);
        cell.keys.clear();
    })
}

async fn put_key(
    State(cell): State<SharedFakeCell>,
    Path((_, key)): Path<(AccountId, AccessKeyId)>,
    axum::Json(body): axum::Json<PlaintextSecretKey>,
) -> StatusCode {
    apply_change(&cell, |cell| {
        cell.keys.insert(key, body.secret_access_key);
    })
}

async fn delete_key(State(cell): State<SharedFakeCell>, Path((_, key)): Path<(AccountId, AccessKeyId)>) -> StatusCode {
    apply_change(&cell, |cell| {
        cell.keys.remove(&key);
    })
}

async fn tombstones(State(cell): State<SharedFakeCell>, uri: http::Uri) -> axum::Json<Vec<Tombstone>> {
    axum::Json(if uri.query().is_none() { cell.lock().tombstones.clone() } else { Vec::new() })
}

async fn empty_list() -> axum::Json<Vec<()>> {
    axum::Json(Vec::new())
}

async fn resolve_claim(
    State(cell): State<SharedFakeCell>,
    axum::Json(request): axum::Json<ResolveClaim>,
) -> Result<axum::Json<ClaimOutcome>, StatusCode> {
    let mut cell = cell.lock();
    if let Some(status) = cell.forced_status {
        return Err(status);
    }
    let exists = cell.buckets.contains(&request.bucket);
    cell.resolve_claim_requests.push(request);
    Ok(axum::Json(if exists { ClaimOutcome::BucketExists } else { ClaimOutcome::BucketAbsent }))
}
