//! Tests of the admin API on a real single-node Raft group.

#![expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

use super::*;
use crate::testing::{blueprint, open_node};
use axum::body::Body;
use bulkhead_cell_admission::AdmissionGate;
use bulkhead_cell_chunks::{
    ChunkId, LocalStoreConfig,
    disk::FaultyDisk,
    payload::{Chunk, Payload},
    peer_transport::LoopbackTransport,
};
use bulkhead_cell_jobs::Job;
use bulkhead_index_testing::create_bucket;
use bulkhead_model::{
    AccountId, Blueprint, ClaimId,
    api::{
        cell::{
            AccountDocument, AccountUsage, ClaimOutcome, DiskCondition, NodeJobs, NodeStatus, NodeStorage,
            StoredAccount, StoredBucket,
        },
        control_plane::Quota,
        error::ApiError,
    },
    blueprint::Capacity,
    inventory::InventoryDigest,
};
use bulkhead_transfer::{
    endpoints::PUBLIC_KEY,
    ticket::{PublicKey, TicketClaims, TicketGrant, TicketKey},
};
use http::{Method, Request, StatusCode};
use http_body_util::BodyExt as _;
use serde_json::json;
use std::time::Duration;
use tempfile::TempDir;
use tower::ServiceExt as _;

const ADMIN_TOKEN: &str = "a-token-of-more-than-32-characters";
pub(super) const ACCOUNT_PATH: &str = "/admin/v1/accounts/100000000001";
const ACCESS_KEY_PATH: &str = "/admin/v1/accounts/100000000001/keys/AKIAIOSFODNN7EXAMPLE";

pub(super) struct TestNode {
    pub admin: AdminState,
    app: Router,
    _dir: TempDir,
}

impl TestNode {
    /// Returns a node whose cell has no Raft group yet.
    async fn start_without_raft_group() -> Self {
        let env = Env::for_tests(1);
        let dir = TempDir::new().expect("a temporary directory");
        let local_config = LocalStoreConfig::new(NodeId(1), 1 << 20, 64 << 10);
        let disk = Arc::new(FaultyDisk::new(1, 1 << 40));
        let chunks = ChunkStore::open(local_config, disk, Arc::new(LoopbackTransport::default()), env.clone())
            .await
            .expect("the chunk store opens on an empty disk");
        let capacity = Capacity::storage_only(1 << 30, 1_000, 1);
        let blueprint = Blueprint { capacity: capacity.clone(), ..blueprint() };
        let node_context = open_node(dir.path(), blueprint, chunks.clone(), [7; 32], env.clone()).await;
        let index = node_context.index.clone();
        let readiness_index = node_context.index.clone();
        let quarantine = Quarantine::open(&dir.path().join("poison"), NodeId(1), env.clock.clone()).expect("writable");

        let admin = AdminState {
            disk_changes: crate::disks::DiskChangeState::new(dir.path()),
            transfer_service: TransferService::new(
                node_context.clone(),
                &Token::new(ADMIN_TOKEN).expect("long enough"),
            ),
            node_context,
            properties: NodeProperties {
                voter_count: 3,
                should_report_every_extent: true,
                min_data_disks: 1,
                erasure_scheme: None,
                cell: "c1".parse().expect("the cell id is valid"),
                node: NodeId(1),
                az: "az-a".parse().expect("the AZ name is valid"),
                blueprint_hash: "hash".into(),
                build: "build".into(),
                region: "us-east-1".into(),
                s3_address: "127.0.0.1:1".parse().expect("an address"),
            },
            index,
            chunk_store: chunks,
            job_state: Arc::default(),
            purge_requests: PurgeRequests::default(),
            job_runner: JobRunner::new(env.clone()),
            admission: AdmissionGate::new(env.clock.clone(), true),
            cell_key: CellKey::new([7; 32]),
            default_account_limits: EffectiveLimits::default(),
            capacity,
            reserved_capacity: Arc::new(ReservedCapacity::new(Quota { bytes: Some(500), ..Quota::default() })),
            quarantine,
            fault_injector: FaultInjector::open(dir.path(), false, env.clock.clone()),
            env,
            readiness_check: Arc::new(move || match readiness_index.replica().status().is_ready {
                true => Vec::new(),
                false => vec!["the group to be formed".into()],
            }),
        };

        let app =
            routes(admin.clone(), Token::new(ADMIN_TOKEN).expect("long enough"), Metrics::without_global_recorder());
        Self { admin, app, _dir: dir }
    }

    /// Returns a node that has formed a single-node Raft group.
    pub async fn start_with_raft_group() -> Self {
        let node = Self::start_without_raft_group().await;
        let members = json!({ "members": [{ "node": 1, "az": "az-a", "peer": "127.0.0.1:1" }] });
        for _ in 0..2 {
            let (status, body) = node.call(Method::POST, "/admin/v1/form", Some(members.clone())).await;
            assert_eq!(status, StatusCode::NO_CONTENT, "{}", String::from_utf8_lossy(&body));
        }

        assert!(
            node.admin.index.replica().wait_ready(node.admin.deadline()).await,
            "a single-node group becomes ready"
        );
        node
    }

    pub async fn call(&self, method: Method, path: &str, body: Option<serde_json::Value>) -> (StatusCode, Vec<u8>) {
        let body = body.map_or_else(Body::empty, |body| Body::from(body.to_string()));
        let request = Request::builder().method(method).uri(path);
        let request = request.header("authorization", format!("Bearer {ADMIN_TOKEN}")).body(body).expect("a request");
        self.send(request).await
    }

    async fn send(&self, request: Request<Body>) -> (StatusCode, Vec<u8>) {
        let response = self.app.clone().oneshot(request).await.expect("infallible");
        let status = response.status();
        (status, response.into_body().collect().await.expect("a whole body").to_bytes().to_vec())
    }

    pub async fn put_account(&self, path: &str, epoch: u64) -> (StatusCode, Vec<u8>) {
        let document = AccountDocument::for_new_account("n".into(), "n@example.com".into());
        let document = AccountDocument { epoch: bulkhead_model::Epoch(epoch), ..document };
        self.call(Method::PUT, &format!("{path}/document"), Some(json!(document))).await
    }
}

fn error_code(body: &[u8]) -> String {
    serde_json::from_slice::<ApiError>(body).expect("an error body").code
}

#[tokio::test(flavor = "multi_thread")]
async fn node_reports_not_ready_until_raft_group_is_formed() {
    let node = TestNode::start_without_raft_group().await;
    let (status, body) = node.call(Method::GET, "/admin/v1/status", None).await;
    assert_eq!(status, StatusCode::OK);
    let node_status: NodeStatus = serde_json::from_slice(&body).expect("a status");
    assert_eq!((node_status.ready, node_status.readiness_blockers), (false, vec!["the group to be formed".to_owned()]));
    let unauthenticated_request = Request::get("/readyz").body(Body::empty()).expect("a request");
    assert_eq!(node.send(unauthenticated_request).await.0, StatusCode::SERVICE_UNAVAILABLE);

    let node = TestNode::start_with_raft_group().await;
    let (_, body) = node.call(Method::GET, "/admin/v1/status", None).await;
    let node_status: NodeStatus = serde_json::from_slice(&body).expect("a status");
    assert_eq!((node_status.ready, node_status.leader, node_status.members.len()), (true, Some(NodeId(1)), 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn secret_of_account_in_new_cell_is_not_derived_from_retired_key() {
    let mut node = TestNode::start_with_raft_group().await;
    let is_upgraded = || node.admin.index.replica().format_version() == bulkhead_cell_index::format::NEWEST_FORMAT;
    crate::testing::wait_until(&node.admin.env, "the newest format", is_upgraded).await;

    let key_file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(key_file.path(), format!("{}\nretired {}", "02".repeat(32), "01".repeat(32))).expect("writable");
    node.admin.cell_key = CellKey::watch(key_file.path()).expect("two keys");
    node.app = routes(node.admin.clone(), Token::new(ADMIN_TOKEN).expect("valid"), Metrics::without_global_recorder());
    let account = "100000000001".parse().expect("an id");
    let secret =
        || node.admin.cell_key.account_secret(node.admin.index.local_view().reader(), account).expect("readable");

    let derived_from_retired_key = secret();
    assert_eq!(node.put_account(ACCOUNT_PATH, 1).await.0, StatusCode::NO_CONTENT);
    assert_ne!(secret(), derived_from_retired_key);
}

#[tokio::test(flavor = "multi_thread")]
async fn account_and_key_are_created_and_deleted() {
    let node = TestNode::start_with_raft_group().await;
    assert_eq!(node.call(Method::GET, ACCOUNT_PATH, None).await.0, StatusCode::NOT_FOUND);
    for _ in 0..2 {
        assert_eq!(node.put_account(ACCOUNT_PATH, 2).await.0, StatusCode::NO_CONTENT);
        let body = json!({ "secret_access_key": "the secret" });
        assert_eq!(node.call(Method::PUT, ACCESS_KEY_PATH, Some(body)).await.0, StatusCode::NO_CONTENT);
    }

    let (_, body) = node.call(Method::GET, ACCOUNT_PATH, None).await;
    let usage: AccountUsage = serde_json::from_slice(&body).expect("an account");
    assert_eq!((usage.display_name.as_str(), usage.epoch.0, usage.buckets), ("n", 2, 0));

    let key = "AKIAIOSFODNN7EXAMPLE".parse().expect("the access key id is valid");
    let view =
        node.admin.index.linearizable_view(node.admin.deadline()).await.expect("the single-node index is readable");
    let credential = view.credential(&key).expect("readable").expect("it was put");
    assert_eq!(node.admin.cell_key.decrypt_secret(&key, &credential).as_deref(), Ok("the secret"));

    assert_eq!(node.call(Method::DELETE, ACCESS_KEY_PATH, None).await.0, StatusCode::NO_CONTENT);
    for _ in 0..2 {
        assert_eq!(node.call(Method::DELETE, ACCOUNT_PATH, None).await.0, StatusCode::NO_CONTENT);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_calls_return_matching_status_and_code() {
    let node = TestNode::start_with_raft_group().await;
    assert_eq!(node.put_account(ACCOUNT_PATH, 2).await.0, StatusCode::NO_CONTENT);
    let other_account_path = "/admin/v1/accounts/100000000002";
    let (status, body) = node.put_account(other_account_path, 1).await;
    assert_eq!((status, error_code(&body).as_str()), (StatusCode::INSUFFICIENT_STORAGE, "full"));

    let (status, body) = node.put_account(ACCOUNT_PATH, 1).await;
    assert_eq!((status, error_code(&body).as_str()), (StatusCode::CONFLICT, "conflict"), "an older epoch is rejected");
    let (status, body) = node.put_account("/admin/v1/accounts/12", 1).await;
    assert_eq!((status, error_code(&body).as_str()), (StatusCode::BAD_REQUEST, "invalid"), "not an account id");

    let (status, body) =
        node.call(Method::PUT, ACCESS_KEY_PATH, Some(json!({ "secret_access_key": "s", "more": 1 }))).await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
    assert!(!String::from_utf8_lossy(&body).contains("more"), "the error does not echo the request body");

    let unauthenticated_request = Request::get(ACCOUNT_PATH).body(Body::empty()).expect("a request");
    assert_eq!(node.send(unauthenticated_request).await.0, StatusCode::UNAUTHORIZED);
}

#[tokio::test(flavor = "multi_thread")]
async fn resolving_bucket_name_claim_reports_whether_bucket_exists() {
    let node = TestNode::start_with_raft_group().await;
    assert_eq!(node.put_account(ACCOUNT_PATH, 1).await.0, StatusCode::NO_CONTENT);
    let owner: AccountId = "100000000001".parse().expect("the account id is valid");
    let create = create_bucket("here", 1, 3);
    node.admin.execute(create).await.expect("the name is free");

    for (bucket, expected) in [("here", ClaimOutcome::BucketExists), ("gone", ClaimOutcome::BucketAbsent)] {
        let body = json!({ "bucket": bucket, "account": owner, "claim": 3 });
        let (status, body) = node.call(Method::POST, "/admin/v1/claims/settle", Some(body)).await;
        assert_eq!(status, StatusCode::OK);
        assert_eq!(serde_json::from_slice::<ClaimOutcome>(&body).expect("an answer"), expected, "{bucket}");
    }

    let late_create = create_bucket("gone", 1, 3);
    assert!(node.admin.execute(late_create).await.is_err(), "resolving the claim blocks a late bucket creation");
}

#[tokio::test(flavor = "multi_thread")]
async fn blob_ids_are_unique_and_closed_upload_epoch_is_replaced() {
    let node = TestNode::start_with_raft_group().await;
    let index = &node.admin.index;
    let deadline = node.admin.deadline();
    index.rotate_upload_epoch(deadline).await.expect("the upload epoch is rotated");

    let first_blob = index.lease_blob_id(deadline).await.expect("an epoch is open").blob();
    let second_blob = index.lease_blob_id(deadline).await.expect("an epoch is open").blob();
    assert_eq!((first_blob.epoch, first_blob.number + 1), (second_blob.epoch, second_blob.number));
    index.on_upload_epoch_closed(second_blob.epoch);

    let third_blob = index.lease_blob_id(deadline).await.expect("a new upload epoch is opened").blob();
    assert!(third_blob.epoch > second_blob.epoch);
    let view = index.linearizable_view(deadline).await.expect("the single-node index is readable");
    assert_eq!(view.is_upload_epoch_open(second_blob.epoch).ok(), Some(false));
    assert_eq!(view.is_upload_epoch_open(third_blob.epoch).ok(), Some(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn node_reports_chunk_storage_state() {
    let node = TestNode::start_with_raft_group().await;
    let missing_chunk = bulkhead_cell_chunks::ChunkId { blob: 7, index: 0 };
    node.admin.chunk_store.report_missing_locally(missing_chunk);
    node.admin.job_state.update_scrub(|scrub| scrub.chunks_damaged = 2);

    let (status, body) = node.call(Method::GET, "/admin/v1/storage", None).await;
    assert_eq!(status, StatusCode::OK, "{}", String::from_utf8_lossy(&body));
    let storage: NodeStorage = serde_json::from_slice(&body).expect("a node's storage");
    assert_eq!((storage.node, storage.missing_copies, storage.repair_backlog), (NodeId(1), 1, 1));
    assert_eq!((storage.scrub.damaged_chunks, storage.chunks, storage.disk_totals.full), (2, 0, false));
    assert_eq!(storage.disk_totals.condition, DiskCondition::Healthy);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_chunk_is_reported_before_repair_round_finishes() {
    let node = TestNode::start_with_raft_group().await;
    let chunk = ChunkId { blob: 7, index: 0 };
    node.admin.chunk_store.report_missing_locally(chunk);
    node.admin.chunk_store.repair_queue().record_lost(chunk, false);
    for (lost_chunks_in_last_repair_round, expected_count) in [(0, 1), (3, 3)] {
        node.admin.job_state.set_chunks_without_intact_copy(lost_chunks_in_last_repair_round);
        let (_, body) = node.call(Method::GET, "/admin/v1/storage", None).await;
        let storage: NodeStorage = serde_json::from_slice(&body).expect("a node's storage");
        assert_eq!(storage.chunks_without_intact_copy, expected_count);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn job_list_includes_last_error() {
    struct FailingJob;
    impl Job for FailingJob {
        const NAME: &'static str = "fails";
        type Error = &'static str;
        async fn step(&mut self) -> Result<Duration, Self::Error> {
            Err("on purpose")
        }
    }

    let node = TestNode::start_with_raft_group().await;
    node.admin.job_runner.start(FailingJob);
    let node_jobs = loop {
        let (status, body) = node.call(Method::GET, "/admin/v1/jobs", None).await;
        assert_eq!(status, StatusCode::OK, "{}", String::from_utf8_lossy(&body));
        let node_jobs: NodeJobs = serde_json::from_slice(&body).expect("a node's jobs");
        if node_jobs.jobs.iter().any(|job| job.consecutive_failures > 0) {
            break node_jobs;
        }
        tokio::task::yield_now().await;
    };

    let job = &node_jobs.jobs[0];
    let reason = job.last_error.as_ref().map(|error| error.reason.as_str());
    assert_eq!((node_jobs.node, job.job.as_str(), reason), (NodeId(1), "fails", Some("on purpose")));
}

#[tokio::test]
async fn limits_are_stored_and_reported_with_cell_defaults() {
    let node = TestNode::start_with_raft_group().await;
    let limits_path = format!("{ACCOUNT_PATH}/limits");
    let limits_body =
        |writes: u64, version: u64| Some(json!({ "limits": { "write_requests": writes }, "version": version }));
    let (status, body) = node.call(Method::PUT, &limits_path, limits_body(50, 1)).await;

    assert_eq!(
        (status, error_code(&body).as_str()),
        (StatusCode::NOT_FOUND, "not_found"),
        "setting limits does not create the account"
    );

    node.put_account(ACCOUNT_PATH, 1).await;
    assert_eq!(node.call(Method::PUT, &limits_path, limits_body(50, 1)).await.0, StatusCode::NO_CONTENT);
    assert_eq!(node.call(Method::PUT, &limits_path, limits_body(0, 2)).await.0, StatusCode::BAD_REQUEST);

    let (_, body) = node.call(Method::GET, ACCOUNT_PATH, None).await;
    let usage: AccountUsage = serde_json::from_slice(&body).expect("usage");
    let expected = EffectiveLimits { write_requests: 50, ..EffectiveLimits::default() };
    assert_eq!((usage.limits, usage.limits_version), (expected, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn faults_need_a_permit_and_certification_needs_an_empty_cell() {
    let node = TestNode::start_with_raft_group().await;
    let inject_fault = |body| node.call(Method::POST, "/admin/v1/drill/fault", Some(body));
    let set_simulated_usage =
        || node.call(Method::PUT, "/admin/v1/drill/ballast", Some(json!({ "bytes": 1 << 30, "objects": 5 })));
    for (status, body) in [
        inject_fault(json!("kill")).await,
        inject_fault(json!({ "slow_disk": { "ms": 5 } })).await,
        set_simulated_usage().await,
    ] {
        assert_eq!((status, error_code(&body)), (StatusCode::CONFLICT, "conflict".to_owned()));
    }

    let start_certification =
        || node.call(Method::PUT, "/admin/v1/drill", Some(json!({ "purpose": "certify", "seconds": 60 })));
    assert_eq!(start_certification().await.0, StatusCode::NO_CONTENT);
    assert_eq!(set_simulated_usage().await.0, StatusCode::NO_CONTENT);

    let usage = node.admin.index.local_view().cell_usage().expect("readable");
    assert_eq!((usage.bytes, usage.objects), (1 << 30, 5));
    assert_eq!(inject_fault(json!({ "clock_jump": { "ms": 0 } })).await.0, StatusCode::NO_CONTENT);
    assert_eq!(node.call(Method::DELETE, "/admin/v1/drill", None).await.0, StatusCode::NO_CONTENT);
    assert_eq!(node.admin.index.local_view().cell_usage().expect("readable").bytes, 0);
    assert_eq!(inject_fault(json!("mend")).await.0, StatusCode::CONFLICT);

    assert_eq!(node.put_account(ACCOUNT_PATH, 1).await.0, StatusCode::NO_CONTENT);
    let command = create_bucket("b", 1, 1);
    node.admin.execute(command).await.expect("the cell has capacity for a bucket");
    let (status, body) = start_certification().await;
    assert_eq!(status, StatusCode::CONFLICT);
    assert!(String::from_utf8_lossy(&body).contains("this cell has 1 bucket"));
}

#[tokio::test(flavor = "multi_thread")]
async fn cell_joins_one_fleet_and_rejects_calls_from_others() {
    let node = TestNode::start_with_raft_group().await;
    let own_fleet = "0".repeat(31) + "1";
    let other_fleet = "0".repeat(31) + "2";
    while node.admin.index.replica().format_version() < bulkhead_cell_index::format::NEWEST_FORMAT {
        tokio::task::yield_now().await;
    }

    let join = |fleet: &str| node.call(Method::PUT, "/admin/v1/fleet", Some(json!({ "fleet": fleet })));
    assert_eq!(join(&own_fleet).await.0, StatusCode::NO_CONTENT);
    assert_eq!(join(&own_fleet).await.0, StatusCode::NO_CONTENT, "joining the same fleet again succeeds");

    let (status, body) = join(&other_fleet).await;
    assert_eq!((status, error_code(&body).as_str()), (StatusCode::CONFLICT, "other_fleet"));
    let delete = async |fleet: Option<&str>| {
        let mut request = Request::delete(ACCOUNT_PATH).header("authorization", format!("Bearer {ADMIN_TOKEN}"));
        if let Some(fleet) = fleet {
            request = request.header(bulkhead_model::headers::FLEET, fleet);
        }
        node.send(request.body(Body::empty()).expect("a request")).await.0
    };

    assert_eq!(node.put_account(ACCOUNT_PATH, 1).await.0, StatusCode::NO_CONTENT);
    for foreign_fleet in [other_fleet.as_str(), "nonsense"] {
        assert_eq!(delete(Some(foreign_fleet)).await, StatusCode::CONFLICT, "{foreign_fleet}");
    }

    assert_eq!(node.call(Method::GET, ACCOUNT_PATH, None).await.0, StatusCode::OK, "the account still exists");
    assert_eq!(delete(Some(&own_fleet)).await, StatusCode::NO_CONTENT);
    let (_, body) = node.call(Method::GET, "/admin/v1/status", None).await;
    let node_status: NodeStatus = serde_json::from_slice(&body).expect("a status");
    assert_eq!(node_status.fleet.map(|fleet| fleet.to_string()), Some(own_fleet));
}

#[tokio::test(flavor = "multi_thread")]
async fn inventory_lists_only_items_tracked_by_directory() {
    let node = TestNode::start_with_raft_group().await;
    // Test the reserved account (used for certification) first and then delete it, because the cell has capacity for
    // only one account.
    let reserved_account_path = format!("/admin/v1/accounts/{}", AccountId::FIRST_RESERVED_FOR_TESTING);
    assert_eq!(node.put_account(&reserved_account_path, 1).await.0, StatusCode::NO_CONTENT);

    assert_eq!(
        node.call(Method::GET, "/admin/v1/holdings/accounts", None).await.1,
        b"[]",
        "the certification account is not listed"
    );

    assert_eq!(node.call(Method::DELETE, &reserved_account_path, None).await.0, StatusCode::NO_CONTENT);
    assert_eq!(node.put_account(ACCOUNT_PATH, 1).await.0, StatusCode::NO_CONTENT);
    let secret = json!({ "secret_access_key": "s" });
    let user_key = bulkhead_model::AccessKeyId::for_user("100000000001".parse().expect("an account id"), 7);
    for key_path in [ACCESS_KEY_PATH.to_owned(), format!("{ACCOUNT_PATH}/keys/{user_key}")] {
        assert_eq!(node.call(Method::PUT, &key_path, Some(secret.clone())).await.0, StatusCode::NO_CONTENT);
    }

    let owner: AccountId = "100000000001".parse().expect("an account id");
    for (name, claim) in [("a", 3), ("a-b", 4), ("b", 5)] {
        node.admin.execute(create_bucket(name, 1, claim)).await.expect("created");
    }

    let get = async |path: &str| node.call(Method::GET, path, None).await.1;
    let accounts: Vec<StoredAccount> =
        serde_json::from_slice(&get("/admin/v1/holdings/accounts").await).expect("accounts");
    let key_counts: Vec<_> =
        accounts.iter().map(|stored_account| (stored_account.account_id, stored_account.keys.len())).collect();
    assert_eq!(key_counts, [(owner, 1)], "certification accounts and IAM user keys are not listed");

    let list_buckets = async |after: &str| -> Vec<String> {
        let page = get(&format!("/admin/v1/holdings/buckets{after}")).await;
        let page: Vec<StoredBucket> = serde_json::from_slice(&page).expect("buckets");
        page.into_iter().map(|stored_bucket| format!("{} {}", stored_bucket.bucket, stored_bucket.claim)).collect()
    };

    assert_eq!(
        (list_buckets("").await, list_buckets("?after=a").await),
        (vec!["a 3".to_owned(), "a-b 4".into(), "b 5".into()], vec!["a-b 4".into(), "b 5".into()])
    );

    let inventory_digest: InventoryDigest =
        serde_json::from_slice(&get("/admin/v1/holdings").await).expect("an inventory digest");
    let mut expected_hasher = bulkhead_model::inventory::InventoryHasher::default();
    accounts[0].keys.iter().for_each(|key| expected_hasher.add_key(key, owner));
    for (name, claim) in [("b", 5), ("a", 3), ("a-b", 4)] {
        expected_hasher.add_bucket(name, owner, ClaimId(claim));
    }

    let mut hasher_without_limits = expected_hasher;
    hasher_without_limits.add_account(owner, bulkhead_model::Epoch(1), 0, 0);
    assert_eq!(inventory_digest, hasher_without_limits.finish());

    let limits = json!({ "limits": {}, "version": 7 });
    assert_eq!(node.call(Method::PUT, &format!("{ACCOUNT_PATH}/limits"), Some(limits)).await.0, StatusCode::NO_CONTENT);
    expected_hasher.add_account(owner, bulkhead_model::Epoch(1), 7, 0);
    assert_eq!(
        serde_json::from_slice::<InventoryDigest>(&get("/admin/v1/holdings").await).expect("an inventory digest"),
        expected_hasher.finish()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn ending_fault_injection_resets_disk_latency_samples() {
    let node = TestNode::start_with_raft_group().await;
    let local_store = node.admin.chunk_store.local_store();
    let account = AccountId::new(AccountId::FIRST_RESERVED_FOR_TESTING).expect("in range");
    let chunk = Chunk { id: ChunkId { blob: 1, index: 0 }, account, payload: Payload::with_crcs(vec![7; 100].into()) };
    local_store.put(chunk, node.admin.deadline()).await.expect("the disk has free space");
    assert_ne!(local_store.stats().sync_latency.sample_count, 0);
    node.call(Method::DELETE, "/admin/v1/drill", None).await;
    assert_eq!(local_store.stats().sync_latency.sample_count, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn ticket_is_accepted_only_on_transfer_route() {
    let node = TestNode::start_with_raft_group().await;
    let transfer_path = format!("{ACCOUNT_PATH}/move");
    let account = "100000000001".parse().expect("an id");
    let expires_at = bulkhead_model::Timestamp(u64::MAX);
    let key = TicketKey::new(&node.admin.properties.cell, &Token::new(ADMIN_TOKEN).expect("long enough"));
    let ticket = key.issue(&TicketClaims {
        terms: None,
        chunk_signer: None,
        account,
        grant: TicketGrant::SendReplicas { job_number: 0 },
        peer_key: None,
        expires_at,
    });

    for (request, expected) in [
        (Request::post(&transfer_path), StatusCode::OK),
        (Request::delete(ACCOUNT_PATH), StatusCode::UNAUTHORIZED),
        (Request::put(ACCESS_KEY_PATH), StatusCode::UNAUTHORIZED),
        (Request::post(format!("{ACCOUNT_PATH}/purge?epoch=1")), StatusCode::UNAUTHORIZED),
        (Request::post(PUBLIC_KEY.spec.path), StatusCode::UNAUTHORIZED),
    ] {
        let request =
            request.header("authorization", ticket.authorization_header().expect("the ticket is a valid header value"));
        let body = Body::from(vec![0; ADMIN_BODY_BYTES_MAX + 1]);
        assert_eq!(node.send(request.body(body).expect("a request")).await.0, expected);
    }

    // An unauthenticated request must be rejected before its body is read. Reading this body would cause a different
    // status.
    let failing_body = Body::from_stream(futures::stream::iter([Err::<Vec<u8>, _>("the body was read")]));
    assert_eq!(
        node.send(Request::post(&transfer_path).body(failing_body).expect("a request")).await.0,
        StatusCode::UNAUTHORIZED
    );

    let is_upgraded = || node.admin.index.replica().format_version() == bulkhead_cell_index::format::NEWEST_FORMAT;
    crate::testing::wait_until(&node.admin.env, "the newest format", is_upgraded).await;
    serde_json::from_slice::<PublicKey>(&node.call(Method::POST, PUBLIC_KEY.spec.path, None).await.1).expect("a key");
}
