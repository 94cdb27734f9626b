//! A cell whose admin API is simulated.

use super::{BUILD, Shared, loopback};
use crate::recovery::rules::compare::Held;
use axum::{
    Router,
    extract::{Path, State},
    response::{IntoResponse as _, Response},
    routing::{get, post, put},
};
use bulkhead_model::{
    AccessKeyId, AccountId, Epoch, Limits, NodeId, Timestamp,
    api::{
        cell::{
            AccessExplained, AccountDocument, AccountLocks, AccountPurge, AccountUsage, CellLifecycle, CellUsage,
            ChangeUsers, ClaimSettled, ExplainAccess, FindLocks, HeldAccount, HeldBucket, Member, NodeJobs, NodeLoad,
            NodeReplica, NodeStatus, PutAccount, PutKey, PutLimits, PutSettings, SettleClaim, User, UsersChanged,
        },
        error::ApiError,
    },
    holdings::{Adder, HoldingsSum},
    tombstone::Tombstone,
};
use bulkhead_moves::{
    call::{self, Call},
    ticket::{PUBLIC_KEY_PATH, PublicKey},
};
use bytes::Bytes;
use http::StatusCode;
use std::collections::{BTreeMap, BTreeSet};

/// State of the simulated cell.
#[derive(Default)]
pub struct FakeCell {
    pub accounts: BTreeSet<AccountId>,
    pub keys: BTreeMap<AccessKeyId, String>,
    pub limits: BTreeMap<AccountId, PutLimits>,
    pub settings: BTreeMap<AccountId, PutSettings>,
    /// Usage that the cell reports, beside its accounts.
    pub usage: CellUsage,
    /// Bytes that accounts store.
    pub stored: BTreeMap<AccountId, u64>,
    /// Build that the cell reports; [`BUILD`] by default.
    pub build: Option<String>,
    /// Buckets that exist, by name.
    pub buckets: BTreeSet<String>,
    pub settled: Vec<SettleClaim>,
    /// `None` if the cell's build has no tombstones.
    pub tombstones: Option<Vec<Tombstone>>,
    /// Locks on the data of every account.
    pub locks: AccountLocks,
    pub lifecycle: CellLifecycle,
    /// How far the purge of any account is; `None` if the cell does not know the call.
    pub purge: Option<AccountPurge>,
    /// The answer to questions about access; `None` if the cell does not know the call.
    pub access: Option<Result<AccessExplained, (StatusCode, ApiError)>>,
    /// The questions about access.
    pub asked: Vec<ExplainAccess>,
    pub users: Vec<User>,
    /// The changes of users, and the answer to them.
    pub changed_users: Vec<ChangeUsers>,
    pub users_changed: Option<UsersChanged>,
    /// The cell's node reports that it is not ready.
    pub unready: bool,
    /// The cell has just lost its majority, and its nodes have not noticed yet.
    pub cut_off: bool,
    /// Failed requests that the cell reports.
    pub failed: u64,
    /// What the cell holds; `None` if its build cannot list that.
    pub held: Option<Held>,
    /// How long the next sum of the holdings takes. The time is skipped, which requires a single-threaded runtime.
    pub sum_takes: std::time::Duration,
    /// If set, the response to every call.
    pub broken: Option<StatusCode>,
    /// The cell's build is older than documents and the setting `purging`.
    pub is_old: bool,
    /// The cell's node restarted with an empty disk.
    pub is_empty: bool,
    /// The format that the cell reports.
    pub format: Option<u8>,
    /// `None` if the cell is too old for tickets.
    pub public_key: Option<PublicKey>,
    /// Answers the calls of transfers; `None` if the cell does not know them.
    pub transfers: Option<fn(&Call) -> Bytes>,
}

pub fn routes(cell: Shared) -> Router {
    let account = put(put_account).delete(delete_account).get(show_account);
    let key = put(put_key).delete(delete_key);
    Router::new()
        .route("/admin/v1/accounts/{account}", account)
        .route("/admin/v1/accounts/{account}/keys/{key}", key)
        .route("/admin/v1/accounts/{account}/document", put(put_document))
        .route("/admin/v1/accounts/{account}/limits", put(put_limits))
        .route("/admin/v1/accounts/{account}/locks", post(find_locks))
        .route("/admin/v1/accounts/{account}/purge", post(purge))
        .route("/admin/v1/accounts/{account}/move", post(transfer))
        .route("/admin/v1/accounts/{account}/users", get(users).post(change_users))
        .route("/admin/v1/accounts/{account}/access", post(explain_access))
        .route("/admin/v1/accounts/{account}/settings", put(put_settings))
        .route("/admin/v1/status", axum::routing::get(status))
        .route("/admin/v1/load", axum::routing::get(load))
        .route("/admin/v1/lifecycle", axum::routing::get(lifecycle))
        .route("/admin/v1/jobs", axum::routing::get(jobs))
        .route("/admin/v1/replica", get(replica))
        .route(PUBLIC_KEY_PATH, post(public_key))
        .route("/admin/v1/claims/settle", post(settle))
        .route("/admin/v1/holdings", get(holdings))
        .route("/admin/v1/holdings/accounts", get(held_accounts))
        .route("/admin/v1/holdings/buckets", get(held_buckets))
        .route("/admin/v1/holdings/tombstones", get(tombstones))
        .with_state(cell)
}

/// Applies a change to the cell and returns the response, unless the cell is broken.
fn done(cell: &Shared, act: impl FnOnce(&mut FakeCell)) -> StatusCode {
    let mut cell = cell.lock();
    if let Some(status) = cell.broken {
        return status;
    }
    act(&mut cell);
    StatusCode::NO_CONTENT
}

/// An old build does not know the call, and any other fails it unless the test has set a format.
async fn replica(State(cell): State<Shared>) -> Result<axum::Json<NodeReplica>, StatusCode> {
    let cell = cell.lock();
    let failure = if cell.is_old { StatusCode::NOT_FOUND } else { StatusCode::SERVICE_UNAVAILABLE };
    Ok(axum::Json(NodeReplica { format: cell.format.ok_or(failure)?, digests: BTreeMap::new() }))
}

async fn public_key(State(cell): State<Shared>) -> Result<axum::Json<PublicKey>, StatusCode> {
    let cell = cell.lock();
    cell.broken.map_or(cell.public_key.map(axum::Json).ok_or(StatusCode::NOT_FOUND), Err)
}

async fn holdings(State(cell): State<Shared>) -> Result<axum::Json<HoldingsSum>, StatusCode> {
    let takes = std::mem::take(&mut cell.lock().sum_takes);
    // Small steps let other calls finish before their deadlines.
    for _ in 0..takes.as_millis() {
        tokio::time::pause();
        tokio::time::advance(std::time::Duration::from_millis(1)).await;
        tokio::time::resume();
    }
    let cell = cell.lock();
    if let Some(status) = cell.broken {
        return Err(status);
    }
    let held = cell.held.as_ref().ok_or(StatusCode::NOT_FOUND)?;
    let mut adder = Adder::default();
    for account in &held.accounts {
        adder.account(account.account, account.epoch, account.limits_version, account.settings_version);
        account.keys.iter().for_each(|key| adder.key(key, account.account));
    }
    held.buckets.iter().for_each(|held| adder.bucket(&held.bucket, held.account, held.claim));
    Ok(axum::Json(adder.sum()))
}

/// One page with everything, then an empty one.
async fn held_accounts(State(cell): State<Shared>, uri: http::Uri) -> axum::Json<Vec<HeldAccount>> {
    let held = cell.lock().held.as_ref().map(|held| held.accounts.clone()).unwrap_or_default();
    axum::Json(if uri.query().is_none() { held } else { Vec::new() })
}

async fn held_buckets(State(cell): State<Shared>, uri: http::Uri) -> axum::Json<Vec<HeldBucket>> {
    let held = cell.lock().held.as_ref().map(|held| held.buckets.clone()).unwrap_or_default();
    axum::Json(if uri.query().is_none() { held } else { Vec::new() })
}

async fn show_account(
    State(cell): State<Shared>,
    Path(account): Path<AccountId>,
) -> Result<axum::Json<AccountUsage>, StatusCode> {
    let cell = cell.lock();
    if cell.cut_off {
        return Err(StatusCode::SERVICE_UNAVAILABLE);
    }
    cell.accounts.get(&account).ok_or(StatusCode::NOT_FOUND)?;
    Ok(axum::Json(AccountUsage {
        account,
        display_name: String::new(),
        epoch: Epoch(1),
        buckets: 0,
        objects: 0,
        bytes: cell.stored.get(&account).copied().unwrap_or_default(),
        limits: Limits::default(),
        limits_version: 0,
        messages: None,
    }))
}

async fn find_locks(State(cell): State<Shared>, axum::Json(_): axum::Json<FindLocks>) -> axum::Json<AccountLocks> {
    axum::Json(cell.lock().locks.clone())
}

async fn explain_access(State(cell): State<Shared>, axum::Json(question): axum::Json<ExplainAccess>) -> Response {
    let mut cell = cell.lock();
    cell.asked.push(question);
    match cell.access.clone() {
        Some(Ok(explained)) => axum::Json(explained).into_response(),
        Some(Err((status, error))) => (status, axum::Json(error)).into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

async fn users(State(cell): State<Shared>) -> axum::Json<Vec<User>> {
    axum::Json(cell.lock().users.clone())
}

async fn change_users(
    State(cell): State<Shared>,
    axum::Json(change): axum::Json<ChangeUsers>,
) -> Result<axum::Json<UsersChanged>, StatusCode> {
    let mut cell = cell.lock();
    cell.changed_users.push(change);
    cell.users_changed.clone().map(axum::Json).ok_or(StatusCode::NOT_FOUND)
}

async fn lifecycle(State(cell): State<Shared>) -> axum::Json<CellLifecycle> {
    axum::Json(cell.lock().lifecycle.clone())
}

async fn put_settings(
    State(cell): State<Shared>,
    Path(account): Path<AccountId>,
    axum::Json(body): axum::Json<PutSettings>,
) -> StatusCode {
    if body.purging && cell.lock().is_old {
        return StatusCode::BAD_REQUEST;
    }
    done(&cell, |cell| {
        cell.settings.insert(account, body);
    })
}

async fn status(State(cell): State<Shared>) -> axum::Json<NodeStatus> {
    let cell = cell.lock();
    axum::Json(NodeStatus {
        cell: "c1".parse().expect("a label"),
        node: NodeId(1),
        az: "az-a".parse().expect("a label"),
        blueprint_hash: String::new(),
        build: cell.build.clone().unwrap_or_else(|| BUILD.into()),
        ready: !cell.unready,
        serves: None,
        waits_for: if cell.unready { vec!["a majority".into()] } else { Vec::new() },
        leader: Some(NodeId(1)),
        term: 1,
        applied: u64::from(!cell.is_empty),
        members: if cell.is_empty { Vec::new() } else { vec![member()] },
        learners: Vec::new(),
        roles: Vec::new(),
        wiped: false,
        missing_copies: Some(0),
        usage: cell.usage,
        fleet: None,
        region: None,
        s3: None,
    })
}

fn member() -> Member {
    Member { node: NodeId(1), az: "az-a".parse().expect("a label"), peer: loopback() }
}

async fn purge(State(cell): State<Shared>) -> Result<axum::Json<AccountPurge>, StatusCode> {
    cell.lock().purge.clone().map(axum::Json).ok_or(StatusCode::NOT_FOUND)
}

async fn transfer(State(cell): State<Shared>, body: Bytes) -> Result<Bytes, StatusCode> {
    let answer = cell.lock().transfers.ok_or(StatusCode::NOT_FOUND)?;
    Ok(answer(&call::decode(&body).expect("a call")))
}

async fn jobs() -> axum::Json<NodeJobs> {
    axum::Json(NodeJobs { node: NodeId(1), now: Timestamp(5), jobs: Vec::new(), queues: None })
}

async fn load(State(cell): State<Shared>) -> axum::Json<NodeLoad> {
    axum::Json(NodeLoad {
        node: NodeId(1),
        isolation: true,
        limit_units: 1,
        held_units: 0,
        queued: 0,
        admitted: 1_000,
        answered: 1_000,
        failed: cell.lock().failed,
        refused: BTreeMap::new(),
        accounts: Vec::new(),
    })
}

async fn put_document(
    State(cell): State<Shared>,
    Path(account): Path<AccountId>,
    axum::Json(document): axum::Json<AccountDocument>,
) -> StatusCode {
    if cell.lock().is_old {
        return StatusCode::NOT_FOUND;
    }
    done(&cell, |cell| {
        cell.accounts.insert(account);
        cell.limits.extend((document.version.limits > 0).then(|| (account, document.limits())));
        cell.settings.extend((document.version.settings > 0).then(|| (account, document.settings())));
        cell.keys.retain(|key, _| !document.deleted_keys.contains(key));
        cell.keys.extend(document.new_key.map(|key| (key.id, key.secret.secret_access_key)));
    })
}

async fn put_account(
    State(cell): State<Shared>,
    Path(account): Path<AccountId>,
    axum::Json(_): axum::Json<PutAccount>,
) -> StatusCode {
    done(&cell, |cell| {
        cell.accounts.insert(account);
    })
}

async fn put_limits(
    State(cell): State<Shared>,
    Path(account): Path<AccountId>,
    axum::Json(body): axum::Json<PutLimits>,
) -> StatusCode {
    done(&cell, |cell| {
        cell.limits.insert(account, body);
    })
}

async fn delete_account(State(cell): State<Shared>, Path(account): Path<AccountId>) -> StatusCode {
    done(&cell, |cell| {
        cell.accounts.remove(&account);
        cell.keys.clear();
    })
}

async fn put_key(
    State(cell): State<Shared>,
    Path((_, key)): Path<(AccountId, AccessKeyId)>,
    axum::Json(body): axum::Json<PutKey>,
) -> StatusCode {
    done(&cell, |cell| {
        cell.keys.insert(key, body.secret_access_key);
    })
}

async fn delete_key(State(cell): State<Shared>, Path((_, key)): Path<(AccountId, AccessKeyId)>) -> StatusCode {
    done(&cell, |cell| {
        cell.keys.remove(&key);
    })
}

async fn tombstones(State(cell): State<Shared>, uri: http::Uri) -> Result<axum::Json<Vec<Tombstone>>, StatusCode> {
    let all = cell.lock().tombstones.clone().ok_or(StatusCode::NOT_FOUND)?;
    Ok(axum::Json(if uri.query().is_none() { all } else { Vec::new() }))
}

async fn settle(
    State(cell): State<Shared>,
    axum::Json(question): axum::Json<SettleClaim>,
) -> Result<axum::Json<ClaimSettled>, StatusCode> {
    let mut cell = cell.lock();
    if let Some(status) = cell.broken {
        return Err(status);
    }
    let exists = cell.buckets.contains(&question.bucket);
    cell.settled.push(question);
    Ok(axum::Json(if exists { ClaimSettled::Exists } else { ClaimSettled::Absent }))
}
