//! The admin API over a real replica of one node.

#![expect(clippy::disallowed_methods, reason = "json! unwraps inside")]

use super::*;
use crate::testing::{blueprint, open_node};
use axum::body::Body;
use bulkhead_cell_admission::Admission;
use bulkhead_cell_chunks::{
    ChunkId, LocalConfig,
    disk::FaultyDisk,
    payload::{Chunk, Payload},
    remote::Loopback,
};
use bulkhead_cell_index::testing::create_bucket;
use bulkhead_cell_jobs::Job;
use bulkhead_model::{
    AccountId, Blueprint, ClaimId,
    api::{
        cell::{AccountUsage, ClaimSettled, DiskCondition, HeldAccount, HeldBucket, NodeJobs, NodeStatus, NodeStorage},
        control_plane::Quota,
        error::ApiError,
    },
    blueprint::Capacity,
    holdings::HoldingsSum,
};
use bulkhead_moves::ticket::{Claims, Grant, PUBLIC_KEY_PATH, PublicKey, TicketKey};
use http::{Method, Request, StatusCode};
use http_body_util::BodyExt as _;
use serde_json::json;
use std::time::Duration;
use tempfile::TempDir;
use tower::ServiceExt as _;

const TOKEN: &str = "a-token-of-more-than-32-characters";
pub(super) const ACCOUNT: &str = "/admin/v1/accounts/100000000001";
const KEY: &str = "/admin/v1/accounts/100000000001/keys/AKIAIOSFODNN7EXAMPLE";

pub(super) struct Node {
    pub admin: Admin,
    app: Router,
    _dir: TempDir,
}

impl Node {
    /// A node whose cell has no group yet.
    async fn fresh() -> Self {
        let env = Env::for_tests(1);
        let dir = TempDir::new().expect("a temporary directory");
        let local = LocalConfig { node: NodeId(1), extent_bytes: 1 << 20, chunk_bytes: 64 << 10 };
        let disk = Arc::new(FaultyDisk::new(1, 1 << 40));
        let chunks = ChunkStore::open(local, disk, Arc::new(Loopback::default()), env.clone()).await.expect("empty");
        let capacity = Capacity::holding(1 << 30, 1_000, 1);
        let blueprint = Blueprint { capacity: capacity.clone(), ..blueprint() };
        let calls = open_node(dir.path(), blueprint, chunks.clone(), [7; 32], env.clone()).await;
        let index = calls.index.clone();
        let waiting = calls.index.clone();
        let poison = Poison::open(&dir.path().join("poison"), NodeId(1), env.clock.clone()).expect("writable");
        let admin = Admin {
            disks: crate::disks::DiskChanges::new(dir.path()),
            moves: Moves::new(calls.clone(), &Token::new(TOKEN).expect("long enough")),
            calls,
            identity: Identity {
                voters: 3,
                lists_all_extents: true,
                disks_min: 1,
                scheme: None,
                cell: "c1".parse().expect("a label"),
                node: NodeId(1),
                az: "az-a".parse().expect("a label"),
                blueprint_hash: "hash".into(),
                build: "build".into(),
                region: "us-east-1".into(),
                s3: "127.0.0.1:1".parse().expect("an address"),
            },
            index,
            chunks,
            figures: Arc::default(),
            purges: Purges::default(),
            jobs: Runner::new(env.clone()),
            admission: Admission::new(env.clock.clone(), true),
            cell_key: CellKey::new([7; 32]),
            account_limits: Limits::default(),
            capacity,
            reserved: Arc::new(Reserved::new(Quota { bytes: Some(500), ..Quota::default() })),
            poison,
            injector: FaultInjector::open(dir.path(), false, env.clock.clone()),
            env,
            waits: Arc::new(move || match waiting.replica().status().ready {
                true => Vec::new(),
                false => vec!["the group to be formed".into()],
            }),
        };
        let app = routes(admin.clone(), Token::new(TOKEN).expect("long enough"), Metrics::detached());
        Self { admin, app, _dir: dir }
    }

    /// A node that forms a cell by itself.
    pub async fn formed() -> Self {
        let node = Self::fresh().await;
        let members = json!({ "members": [{ "node": 1, "az": "az-a", "peer": "127.0.0.1:1" }] });
        for _ in 0..2 {
            let (status, body) = node.call(Method::POST, "/admin/v1/form", Some(members.clone())).await;
            assert_eq!(status, StatusCode::NO_CONTENT, "{}", String::from_utf8_lossy(&body));
        }
        assert!(node.admin.index.replica().wait_ready(node.admin.deadline()).await, "one node needs no other");
        node
    }

    pub async fn call(&self, method: Method, path: &str, body: Option<serde_json::Value>) -> (StatusCode, Vec<u8>) {
        let body = body.map_or_else(Body::empty, |body| Body::from(body.to_string()));
        let request = Request::builder().method(method).uri(path);
        let request = request.header("authorization", format!("Bearer {TOKEN}")).body(body).expect("a request");
        self.send(request).await
    }

    async fn send(&self, request: Request<Body>) -> (StatusCode, Vec<u8>) {
        let response = self.app.clone().oneshot(request).await.expect("infallible");
        let status = response.status();
        (status, response.into_body().collect().await.expect("a whole body").to_bytes().to_vec())
    }

    pub async fn put_account(&self, path: &str, epoch: u64) -> (StatusCode, Vec<u8>) {
        let body = json!({ "display_name": "n", "email": "n@example.com", "epoch": epoch });
        self.call(Method::PUT, path, Some(body)).await
    }
}

fn code(body: &[u8]) -> String {
    serde_json::from_slice::<ApiError>(body).expect("an error body").code
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_names_what_it_waits_for_until_its_group_is_formed() {
    let node = Node::fresh().await;
    let (status, body) = node.call(Method::GET, "/admin/v1/status", None).await;
    assert_eq!(status, StatusCode::OK);
    let known: NodeStatus = serde_json::from_slice(&body).expect("a status");
    assert_eq!((known.ready, known.waits_for), (false, vec!["the group to be formed".to_owned()]));
    let open = Request::get("/readyz").body(Body::empty()).expect("a request");
    assert_eq!(node.send(open).await.0, StatusCode::SERVICE_UNAVAILABLE);

    let node = Node::formed().await;
    let (_, body) = node.call(Method::GET, "/admin/v1/status", None).await;
    let known: NodeStatus = serde_json::from_slice(&body).expect("a status");
    assert_eq!((known.ready, known.leader, known.members.len()), (true, Some(NodeId(1)), 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_account_and_its_key_come_and_go() {
    let node = Node::formed().await;
    assert_eq!(node.call(Method::GET, ACCOUNT, None).await.0, StatusCode::NOT_FOUND);
    for _ in 0..2 {
        assert_eq!(node.put_account(ACCOUNT, 2).await.0, StatusCode::NO_CONTENT);
        let body = json!({ "secret_access_key": "the secret" });
        assert_eq!(node.call(Method::PUT, KEY, Some(body)).await.0, StatusCode::NO_CONTENT);
    }
    let (_, body) = node.call(Method::GET, ACCOUNT, None).await;
    let usage: AccountUsage = serde_json::from_slice(&body).expect("an account");
    assert_eq!((usage.display_name.as_str(), usage.epoch.0, usage.buckets), ("n", 2, 0));

    let key = "AKIAIOSFODNN7EXAMPLE".parse().expect("twenty characters");
    let view = node.admin.index.read(node.admin.deadline()).await.expect("one node");
    let credential = view.credential(&key).expect("readable").expect("it was put");
    assert_eq!(node.admin.cell_key.open(&key, &credential).as_deref(), Ok("the secret"));

    assert_eq!(node.call(Method::DELETE, KEY, None).await.0, StatusCode::NO_CONTENT);
    for _ in 0..2 {
        assert_eq!(node.call(Method::DELETE, ACCOUNT, None).await.0, StatusCode::NO_CONTENT);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_refused_says_why_by_status_and_code() {
    let node = Node::formed().await;
    assert_eq!(node.put_account(ACCOUNT, 2).await.0, StatusCode::NO_CONTENT);
    let other = "/admin/v1/accounts/100000000002";
    let (status, body) = node.put_account(other, 1).await;
    assert_eq!((status, code(&body).as_str()), (StatusCode::INSUFFICIENT_STORAGE, "full"));
    let (status, body) = node.put_account(ACCOUNT, 1).await;
    assert_eq!((status, code(&body).as_str()), (StatusCode::CONFLICT, "conflict"), "an epoch goes back");
    let (status, body) = node.put_account("/admin/v1/accounts/12", 1).await;
    assert_eq!((status, code(&body).as_str()), (StatusCode::BAD_REQUEST, "invalid"), "not an account id");
    let (status, body) = node.call(Method::PUT, KEY, Some(json!({ "secret_access_key": "s", "more": 1 }))).await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
    assert!(!String::from_utf8_lossy(&body).contains("more"), "a body is not repeated");
    let open = Request::get(ACCOUNT).body(Body::empty()).expect("a request");
    assert_eq!(node.send(open).await.0, StatusCode::UNAUTHORIZED);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_is_settled_by_what_the_cell_has() {
    let node = Node::formed().await;
    assert_eq!(node.put_account(ACCOUNT, 1).await.0, StatusCode::NO_CONTENT);
    let owner: AccountId = "100000000001".parse().expect("twelve digits");
    let create = create_bucket("here", 1, 3);
    node.admin.execute(create).await.expect("the name is free");
    for (bucket, settled) in [("here", ClaimSettled::Exists), ("gone", ClaimSettled::Absent)] {
        let body = json!({ "bucket": bucket, "account": owner, "claim": 3 });
        let (status, body) = node.call(Method::POST, "/admin/v1/claims/settle", Some(body)).await;
        assert_eq!(status, StatusCode::OK);
        assert_eq!(serde_json::from_slice::<ClaimSettled>(&body).expect("an answer"), settled, "{bucket}");
    }
    let late = create_bucket("gone", 1, 3);
    assert!(node.admin.execute(late).await.is_err(), "the claim is fenced");
}

#[tokio::test(flavor = "multi_thread")]
async fn blob_ids_never_repeat_and_a_closed_epoch_is_followed_by_another() {
    let node = Node::formed().await;
    let index = &node.admin.index;
    let deadline = node.admin.deadline();
    index.rotate_epoch(deadline).await.expect("one node");
    let first = index.lease_blob(deadline).await.expect("an epoch is open").blob();
    let second = index.lease_blob(deadline).await.expect("an epoch is open").blob();
    assert_eq!((first.epoch, first.number + 1), (second.epoch, second.number));
    index.epoch_closed(second.epoch);
    let third = index.lease_blob(deadline).await.expect("one node").blob();
    assert!(third.epoch > second.epoch);
    let view = index.read(deadline).await.expect("one node");
    assert_eq!(view.epoch_is_open(second.epoch).ok(), Some(false));
    assert_eq!(view.epoch_is_open(third.epoch).ok(), Some(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_tells_how_its_chunks_are() {
    let node = Node::formed().await;
    let missing = bulkhead_cell_chunks::ChunkId { blob: 7, index: 0 };
    node.admin.chunks.lacks_here(missing);
    node.admin.figures.scrub(|scrub| scrub.damaged = 2);
    let (status, body) = node.call(Method::GET, "/admin/v1/storage", None).await;
    assert_eq!(status, StatusCode::OK, "{}", String::from_utf8_lossy(&body));
    let storage: NodeStorage = serde_json::from_slice(&body).expect("a node's storage");
    assert_eq!((storage.node, storage.missing, storage.repair_backlog), (NodeId(1), 1, 1));
    assert_eq!((storage.scrub.damaged, storage.chunks, storage.disk.full), (2, 0, false));
    assert_eq!(storage.disk.condition, DiskCondition::Healthy);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_chunk_is_reported_before_the_round_of_repair_finishes() {
    let node = Node::formed().await;
    let chunk = ChunkId { blob: 7, index: 0 };
    node.admin.chunks.lacks_here(chunk);
    node.admin.chunks.repairs().note_lost(chunk, false);
    for (published, reported) in [(0, 1), (3, 3)] {
        node.admin.figures.without_source(published);
        let (_, body) = node.call(Method::GET, "/admin/v1/storage", None).await;
        let storage: NodeStorage = serde_json::from_slice(&body).expect("a node's storage");
        assert_eq!(storage.without_source, reported);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_lists_its_jobs_with_what_failed() {
    struct Fails;
    impl Job for Fails {
        const NAME: &'static str = "fails";
        type Error = &'static str;
        async fn step(&mut self) -> Result<Duration, Self::Error> {
            Err("on purpose")
        }
    }
    let node = Node::formed().await;
    node.admin.jobs.start(Fails);
    let listed = loop {
        let (status, body) = node.call(Method::GET, "/admin/v1/jobs", None).await;
        assert_eq!(status, StatusCode::OK, "{}", String::from_utf8_lossy(&body));
        let listed: NodeJobs = serde_json::from_slice(&body).expect("a node's jobs");
        if listed.jobs.iter().any(|job| job.failures > 0) {
            break listed;
        }
        tokio::task::yield_now().await;
    };
    let job = &listed.jobs[0];
    let why = job.last_error.as_ref().map(|error| error.why.as_str());
    assert_eq!((listed.node, job.job.as_str(), why), (NodeId(1), "fails", Some("on purpose")));
}

#[tokio::test]
async fn limits_are_put_and_shown_with_the_cell_s_defaults() {
    let node = Node::formed().await;
    let limits = format!("{ACCOUNT}/limits");
    let put = |writes: u64, version: u64| Some(json!({ "limits": { "write_requests": writes }, "version": version }));
    let (status, body) = node.call(Method::PUT, &limits, put(50, 1)).await;
    assert_eq!((status, code(&body).as_str()), (StatusCode::NOT_FOUND, "not_found"), "no account is made of limits");
    node.put_account(ACCOUNT, 1).await;
    assert_eq!(node.call(Method::PUT, &limits, put(50, 1)).await.0, StatusCode::NO_CONTENT);
    assert_eq!(node.call(Method::PUT, &limits, put(0, 2)).await.0, StatusCode::BAD_REQUEST);
    let (_, body) = node.call(Method::GET, ACCOUNT, None).await;
    let shown: AccountUsage = serde_json::from_slice(&body).expect("usage");
    let expected = Limits { write_requests: 50, ..Limits::default() };
    assert_eq!((shown.limits, shown.limits_version), (expected, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn faults_and_ballast_are_refused_on_a_node_that_is_not_marked_and_a_cell_with_a_bucket_is_not_marked() {
    let node = Node::formed().await;
    let fault = |body| node.call(Method::POST, "/admin/v1/drill/fault", Some(body));
    let ballast = || node.call(Method::PUT, "/admin/v1/drill/ballast", Some(json!({ "bytes": 1 << 30, "objects": 5 })));
    for (status, body) in
        [fault(json!("kill")).await, fault(json!({ "slow_disk": { "ms": 5 } })).await, ballast().await]
    {
        assert_eq!((status, code(&body)), (StatusCode::CONFLICT, "conflict".to_owned()));
    }
    let certify = || node.call(Method::PUT, "/admin/v1/drill", Some(json!({ "purpose": "certify", "seconds": 60 })));
    assert_eq!(certify().await.0, StatusCode::NO_CONTENT);
    assert_eq!(ballast().await.0, StatusCode::NO_CONTENT);
    let usage = node.admin.index.local().cell_usage().expect("readable");
    assert_eq!((usage.bytes, usage.objects), (1 << 30, 5));
    assert_eq!(fault(json!({ "clock_jump": { "ms": 0 } })).await.0, StatusCode::NO_CONTENT);
    assert_eq!(node.call(Method::DELETE, "/admin/v1/drill", None).await.0, StatusCode::NO_CONTENT);
    assert_eq!(node.admin.index.local().cell_usage().expect("readable").bytes, 0);
    assert_eq!(fault(json!("mend")).await.0, StatusCode::CONFLICT);

    assert_eq!(node.put_account(ACCOUNT, 1).await.0, StatusCode::NO_CONTENT);
    let command = create_bucket("b", 1, 1);
    node.admin.execute(command).await.expect("there is room");
    let (status, body) = certify().await;
    assert_eq!(status, StatusCode::CONFLICT);
    assert!(String::from_utf8_lossy(&body).contains("this cell has 1 bucket"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cell_joins_one_fleet_and_refuses_the_control_plane_of_another() {
    let node = Node::formed().await;
    let own = "0".repeat(31) + "1";
    let other = "0".repeat(31) + "2";
    while node.admin.index.replica().version() < bulkhead_cell_index::format::NEWEST {
        tokio::task::yield_now().await;
    }
    let join = |fleet: &str| node.call(Method::PUT, "/admin/v1/fleet", Some(json!({ "fleet": fleet })));
    assert_eq!(join(&own).await.0, StatusCode::NO_CONTENT);
    assert_eq!(join(&own).await.0, StatusCode::NO_CONTENT, "it is idempotent");
    let (status, body) = join(&other).await;
    assert_eq!((status, code(&body).as_str()), (StatusCode::CONFLICT, "other_fleet"));
    let delete = async |fleet: Option<&str>| {
        let mut request = Request::delete(ACCOUNT).header("authorization", format!("Bearer {TOKEN}"));
        if let Some(fleet) = fleet {
            request = request.header(bulkhead_model::headers::FLEET, fleet);
        }
        node.send(request.body(Body::empty()).expect("a request")).await.0
    };
    assert_eq!(node.put_account(ACCOUNT, 1).await.0, StatusCode::NO_CONTENT);
    for stranger in [other.as_str(), "nonsense"] {
        assert_eq!(delete(Some(stranger)).await, StatusCode::CONFLICT, "{stranger}");
    }
    assert_eq!(node.call(Method::GET, ACCOUNT, None).await.0, StatusCode::OK, "the account is still there");
    assert_eq!(delete(Some(&own)).await, StatusCode::NO_CONTENT);
    let (_, body) = node.call(Method::GET, "/admin/v1/status", None).await;
    let known: NodeStatus = serde_json::from_slice(&body).expect("a status");
    assert_eq!(known.fleet.map(|fleet| fleet.to_string()), Some(own));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cell_lists_what_the_directory_also_knows_and_nothing_else() {
    let node = Node::formed().await;
    // The cell has room for one account.
    let reserved = format!("/admin/v1/accounts/{}", AccountId::RESERVED);
    assert_eq!(node.put_account(&reserved, 1).await.0, StatusCode::NO_CONTENT);
    assert_eq!(node.call(Method::GET, "/admin/v1/holdings/accounts", None).await.1, b"[]", "it is of a certification");
    assert_eq!(node.call(Method::DELETE, &reserved, None).await.0, StatusCode::NO_CONTENT);
    assert_eq!(node.put_account(ACCOUNT, 1).await.0, StatusCode::NO_CONTENT);
    let secret = json!({ "secret_access_key": "s" });
    let of_user = bulkhead_model::AccessKeyId::of_user("100000000001".parse().expect("an account id"), 7);
    for key in [KEY.to_owned(), format!("{ACCOUNT}/keys/{of_user}")] {
        assert_eq!(node.call(Method::PUT, &key, Some(secret.clone())).await.0, StatusCode::NO_CONTENT);
    }
    let owner: AccountId = "100000000001".parse().expect("an account id");
    for (name, claim) in [("a", 3), ("a-b", 4), ("b", 5)] {
        node.admin.execute(create_bucket(name, 1, claim)).await.expect("created");
    }
    let get = async |path: &str| node.call(Method::GET, path, None).await.1;
    let accounts: Vec<HeldAccount> =
        serde_json::from_slice(&get("/admin/v1/holdings/accounts").await).expect("accounts");
    let known: Vec<_> = accounts.iter().map(|held| (held.account, held.keys.len())).collect();
    assert_eq!(known, [(owner, 1)], "neither certifications nor users' keys are the directory's");
    let buckets = async |after: &str| -> Vec<String> {
        let page = get(&format!("/admin/v1/holdings/buckets{after}")).await;
        let page: Vec<HeldBucket> = serde_json::from_slice(&page).expect("buckets");
        page.into_iter().map(|held| format!("{} {}", held.bucket, held.claim)).collect()
    };
    assert_eq!(
        (buckets("").await, buckets("?after=a").await),
        (vec!["a 3".to_owned(), "a-b 4".into(), "b 5".into()], vec!["a-b 4".into(), "b 5".into()])
    );
    let sum: HoldingsSum = serde_json::from_slice(&get("/admin/v1/holdings").await).expect("a sum");
    let mut expected = bulkhead_model::holdings::Adder::default();
    accounts[0].keys.iter().for_each(|key| expected.key(key, owner));
    for (name, claim) in [("b", 5), ("a", 3), ("a-b", 4)] {
        expected.bucket(name, owner, ClaimId(claim));
    }
    let mut without_limits = expected;
    without_limits.account(owner, bulkhead_model::Epoch(1), 0, 0);
    assert_eq!(sum, without_limits.sum());

    let limits = json!({ "limits": {}, "version": 7 });
    assert_eq!(node.call(Method::PUT, &format!("{ACCOUNT}/limits"), Some(limits)).await.0, StatusCode::NO_CONTENT);
    expected.account(owner, bulkhead_model::Epoch(1), 7, 0);
    assert_eq!(serde_json::from_slice::<HoldingsSum>(&get("/admin/v1/holdings").await).expect("a sum"), expected.sum());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_is_not_judged_by_what_its_certification_did_to_it() {
    let node = Node::formed().await;
    let disk = node.admin.chunks.local();
    let account = AccountId::new(AccountId::RESERVED).expect("in range");
    let chunk = Chunk { id: ChunkId { blob: 1, index: 0 }, account, payload: Payload::seal(vec![7; 100].into()) };
    disk.put(chunk, node.admin.deadline()).await.expect("there is room");
    assert_ne!(disk.figures().sync.samples, 0);
    node.call(Method::DELETE, "/admin/v1/drill", None).await;
    assert_eq!(disk.figures().sync.samples, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ticket_opens_only_the_route_of_transfers() {
    let node = Node::formed().await;
    let moves = format!("{ACCOUNT}/move");
    let account = "100000000001".parse().expect("an id");
    let expires = bulkhead_model::Timestamp(u64::MAX);
    let key = TicketKey::new(&node.admin.identity.cell, &Token::new(TOKEN).expect("long enough"));
    let ticket = key.issue(&Claims { account, grant: Grant::SendReplicas { job: 0 }, peer: None, expires });
    for (request, expected) in [
        (Request::post(&moves), StatusCode::OK),
        (Request::delete(ACCOUNT), StatusCode::UNAUTHORIZED),
        (Request::put(KEY), StatusCode::UNAUTHORIZED),
        (Request::post(format!("{ACCOUNT}/purge?epoch=1")), StatusCode::UNAUTHORIZED),
        (Request::post(PUBLIC_KEY_PATH), StatusCode::UNAUTHORIZED),
    ] {
        let request = request.header("authorization", ticket.header().expect("hex digits"));
        let body = Body::from(vec![0; ADMIN_BODY_BYTES_MAX + 1]);
        assert_eq!(node.send(request.body(body).expect("a request")).await.0, expected);
    }
    // Reading this body would fail with another status.
    let broken = Body::from_stream(futures::stream::iter([Err::<Vec<u8>, _>("the body was read")]));
    assert_eq!(node.send(Request::post(&moves).body(broken).expect("a request")).await.0, StatusCode::UNAUTHORIZED);

    let is_upgraded = || node.admin.index.replica().version() == bulkhead_cell_index::format::NEWEST;
    crate::testing::until(&node.admin.env, "the newest format", is_upgraded).await;
    serde_json::from_slice::<PublicKey>(&node.call(Method::POST, PUBLIC_KEY_PATH, None).await.1).expect("a key");
}
