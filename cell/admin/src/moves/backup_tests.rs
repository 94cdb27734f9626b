//! The cell's part in a backup and in the restore of objects, on an index of one node and three chunk stores in memory.

use super::Moves;
use bulkhead_cell_chunks::{
    ChunkStore, LocalConfig, Topology,
    disk::FaultyDisk,
    remote::{Loopback, Remote},
};
use bulkhead_cell_index::{
    apply::Index,
    command::Command,
    encryption::stored_bytes,
    format::NEWEST,
    identity::IdentityChange,
    index::IndexHandle,
    named_key::{KeyState, NamedKey},
    record::{Account, Layout, Object},
};
use bulkhead_cell_limits::moves::INSPECTED_BYTES;
use bulkhead_cell_ops::{
    Caller, NodeContext, Requester,
    body::Body,
    data_keys::{Method, RequestedEncryption},
    encryption::Keyring,
    get_object,
    kms::{NewKey, manage},
    names::Names,
    put_object,
    range::chunk_id,
};
use bulkhead_model::{AccountId, Blueprint, ClaimId, Epoch, NodeId, RequestId, Timestamp, api::cell::Member};
use bulkhead_moves::{
    backup::{self, BackupKey, BackupPage, Described, ObjectKey, ObjectRestore, RestoreObject, parse_id},
    call::{Chunk, Receipt},
};
use bulkhead_replica::{Replica, ReplicaConfig};
use bulkhead_service::{
    Env,
    auth::Token,
    client::{Client, Endpoints},
};
use bytes::Bytes;
use futures::TryStreamExt as _;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tempfile::TempDir;

/// Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(120);

fn account() -> AccountId {
    AccountId::new(AccountId::FIRST).expect("in range")
}

/// A cell with the bucket `bucket`, and a backup of its account in memory.
struct Setup {
    moves: Moves,
    stores: Vec<ChunkStore>,
    objects: BTreeMap<String, Described>,
    bodies: BTreeMap<u128, Bytes>,
    chunks: BTreeMap<(u128, u32), Chunk>,
    _dir: TempDir,
}

async fn start_cell(dir: &TempDir) -> (NodeContext, Vec<ChunkStore>) {
    let (env, peer) = (Env::system(), ([127, 0, 0, 1], 0).into());
    let blueprint = Blueprint::parse(include_str!("../../../../blueprints/dev.toml")).expect("valid");
    let members = (1..).zip(blueprint.topology.azs).map(|(node, az)| Member { node: NodeId(node), az, peer });
    let (members, loopback, mut stores) = (members.collect::<Vec<_>>(), Arc::new(Loopback::default()), Vec::new());
    for Member { node, .. } in &members {
        let config =
            LocalConfig { node: *node, extent_bytes: 4 << 20, chunk_bytes: stored_bytes(blueprint.sizes.chunk_bytes) };
        let disk = FaultyDisk::new(node.0, 1 << 40);
        let remote = Arc::clone(&loopback) as Arc<dyn Remote>;
        let store = ChunkStore::open(config, Arc::new(disk), remote, env.clone()).await.expect("empty");
        store.set_topology(Topology::new(members.clone()));
        loopback.add(*node, Arc::clone(store.local()));
        stores.push(store);
    }
    let config = ReplicaConfig {
        dir: dir.path().to_owned(),
        node: NodeId(1),
        az: members[0].az.clone(),
        peer,
        cache_bytes: 8 << 20,
        checkpoint_log_bytes: 64 << 20,
        peer_token: None,
        wire: Default::default(),
    };
    let replica = Replica::open(config, Arc::new(Index::new(blueprint.capacity)), env.clone()).await.expect("fresh");
    let keyring = Keyring::of_cell_key([7; 32]);
    replica.report(Arc::new(keyring.clone()));
    replica.form(&members[..1]).await.expect("formed");
    until(&env, "the group", || replica.status().ready && replica.version() == NEWEST).await;
    let index = IndexHandle::new(replica, env.clone(), NodeId(1));
    let names = Names::new(Endpoints::new(Client::new(None, None), &[]), env.clock.clone());
    (NodeContext::new(index, stores[0].clone(), names, keyring, env, &blueprint.sizes), stores)
}

async fn until(env: &Env, what: &str, condition: impl Fn() -> bool) {
    let deadline = env.clock.now() + TIMEOUT;
    while !condition() {
        assert!(env.clock.now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

impl Setup {
    async fn start() -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        let (cell, stores) = start_cell(&dir).await;
        let moves = Moves::new(cell, &Token::new("a-token-that-only-these-tests-know").expect("long enough"));
        let record = Account { display_name: "n".into(), email: "n@example.org".into(), epoch: Epoch(1) };
        moves.execute(Command::PutAccount { account: account(), record }).await.expect("a new account");
        let (name, owner, claim) = ("bucket".to_owned(), account(), ClaimId(1));
        let bucket = Command::CreateBucket { name, owner, claim, location: None, changes: Vec::new() };
        moves.execute(bucket).await.expect("a new bucket");
        Self { moves, stores, objects: BTreeMap::new(), bodies: BTreeMap::new(), chunks: BTreeMap::new(), _dir: dir }
    }

    fn caller(&self) -> Caller {
        let env = &self.moves.cell.env;
        Caller {
            account: account(),
            requester: Arc::new(Requester::root(account())),
            request: RequestId(env.rng.u128()),
            routed: None,
            deadline: env.clock.now() + TIMEOUT,
            admitted: None,
        }
    }

    /// Writes the object `k`, which all tests use.
    async fn put(&self, body: impl Into<Bytes>, method: Option<Method>) {
        let request = put_object::Request {
            bucket: "bucket".into(),
            key: "k".into(),
            headers: Default::default(),
            condition: Default::default(),
            marks: Default::default(),
            encryption: RequestedEncryption { method, bucket_key: None },
            body: Body::from_bytes(body.into()),
        };
        put_object::run(&self.moves.cell, &self.caller(), request).await.expect("stored");
    }

    async fn get(&self) -> Vec<u8> {
        let request = get_object::Request {
            bucket: "bucket".into(),
            key: "k".into(),
            version: None,
            range: None,
            part_number: None,
            conditions: Default::default(),
            customer_key: None,
        };
        let response = get_object::run(&self.moves.cell, &self.caller(), request).await.expect("found");
        response.body.try_collect::<Vec<Bytes>>().await.expect("readable").concat()
    }

    async fn current(&self) -> Object {
        let view = self.moves.serving(account()).await.expect("a view");
        let bucket = view.bucket("bucket").expect("readable").expect("it was made");
        view.object(bucket.id, "k").expect("readable").expect("it was put")
    }

    async fn back_up(&mut self) {
        let (follower, mut position) = (backup::follower("chain"), Bytes::new());
        self.moves.pin(account(), follower.clone()).await.expect("pinned");
        loop {
            let page = self.moves.back(account(), follower.clone(), (&position[..], &[][..]), BackupKey([1; 32])).await;
            let BackupPage { exported, bodies, blobs, catalogue, .. } = page.expect("a page");
            let objects = catalogue.buckets.into_iter().flat_map(|bucket| bucket.objects);
            self.objects.extend(objects.filter_map(|(key, object)| Some((key, object?))));
            self.bodies.extend(bodies);
            for blob in blobs {
                for (index, len) in blob.chunks() {
                    let chunk = self.moves.read_chunk(blob.id, index, len).await.expect("readable");
                    self.chunks.insert((blob.id, index), chunk);
                }
            }
            if exported.is_last {
                return;
            }
            position = exported.position;
        }
    }

    /// Restores the object in a restore that begins after its last write. Returns the last answer.
    async fn restore(&self) -> ObjectRestore {
        self.restore_since(Timestamp(self.current().await.modified.0 + 1)).await
    }

    async fn restore_since(&self, began: Timestamp) -> ObjectRestore {
        let object = self.objects["k"].clone();
        let body = object.body.as_deref().and_then(parse_id).map(|origin| self.bodies[&origin].clone());
        let mut wanted = RestoreObject { bucket: "bucket".into(), key: "k".into(), object, body, began, verified: 0 };
        loop {
            let answer = self.moves.restore_object(account(), wanted.clone()).await.expect("answered");
            if let ObjectRestore::Storing(Receipt::Needs { import, blobs }) = &answer {
                for (index, _) in blobs[0].chunks() {
                    let chunk = self.chunks[&(blobs[0].id, index)].clone();
                    self.moves.write_chunk(account(), *import, (0, index), chunk).await.expect("stored");
                }
                self.moves.commit(account(), *import).await.expect("committed");
            }
            let ObjectRestore::Intact { next: Some(next), .. } = answer else { return answer };
            wanted.verified = next;
        }
    }

    /// Changes the state of a KMS key, or destroys the key.
    async fn change(&self, old: &NamedKey, state: Option<KeyState>) {
        let view = self.moves.serving(account()).await.expect("a view");
        let revision = view.identities_revision(account()).expect("readable");
        let key = state.map(|state| NamedKey { state, ..old.clone() });
        let changes = vec![IdentityChange::NamedKey { id: old.id, key }];
        self.moves.execute(Command::ChangeIdentities { account: account(), revision, changes }).await.expect("changed");
    }
}

fn is_skipped(answer: &ObjectRestore, reason: &str) -> bool {
    matches!(answer, ObjectRestore::Skipped(why) if why.contains(reason))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_equal_object_is_read_to_its_end_and_replaced_only_if_it_is_damaged() {
    let mut setup = Setup::start().await;
    let chunk = u64::from(setup.moves.cell.cut.chunk_bytes);
    let body = vec![7; usize::try_from(INSPECTED_BYTES + chunk + 1).expect("small")];
    setup.put(body.clone(), None).await;
    setup.back_up().await;
    let before = setup.current().await;
    assert!(matches!(setup.restore().await, ObjectRestore::Intact { next: None, .. }));
    assert_eq!(setup.current().await, before);

    let Layout::Segments(segments) = &before.layout else { panic!("a large object has chunks") };
    let last = chunk_id(segments[0].blob, u32::try_from(before.len / chunk).expect("few chunks"));
    until(&setup.moves.cell.env, "all copies", || setup.stores.iter().all(|store| store.local().has(last))).await;
    for store in &setup.stores {
        store.local().free(&[last]);
    }
    assert!(matches!(setup.restore().await, ObjectRestore::Storing(_)));
    assert!(setup.get().await == body);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_whose_key_is_unusable_or_that_was_written_meanwhile_is_skipped() {
    let mut setup = Setup::start().await;
    let new = || NewKey { description: "", policy: None, may_lock_out: false, tags: Vec::new() };
    let key =
        manage(&setup.moves.cell, &setup.caller(), "kms:CreateKey", |keys| keys.create(new())).await.expect("made");
    setup.put("old", Some(Method::Named { key: Some(key.id.to_string()), context: Default::default() })).await;
    setup.back_up().await;
    assert!(matches!(setup.objects["k"].key, ObjectKey::Wrapped(_)));

    setup.put("new", None).await;
    assert!(is_skipped(&setup.restore_since(setup.current().await.modified).await, "after the restore began"));
    assert!(matches!(setup.restore().await, ObjectRestore::Storing(_)));
    assert_eq!(setup.get().await, b"old");

    setup.put("new", None).await;
    for (state, reason) in [(Some(KeyState::Disabled), "is disabled"), (None, "has been destroyed")] {
        setup.change(&key, state).await;
        assert!(is_skipped(&setup.restore().await, reason), "{reason}");
        assert_eq!(setup.get().await, b"new");
    }
}
