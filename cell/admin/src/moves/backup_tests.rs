//! Tests of backups and object restores, using a single-node index and three in-memory chunk stores.

use super::{Moves, error::MoveError};
use crate::testing::{BUCKET, blueprint, caller, chunk_stores, form, get, open_node, until};
use bulkhead_cell_chunks::{ChunkStore, disk::FaultyDisk};
use bulkhead_cell_index::{
    command::Command,
    encryption::stored_bytes,
    identity::IdentityChange,
    named_key::{KeyState, NamedKey},
    record::{Layout, Object},
    testing::{account, create_bucket, put_account},
};
use bulkhead_cell_limits::moves::INSPECTED_BYTES;
use bulkhead_cell_ops::{
    body::Body,
    data_keys::{Method, RequestedEncryption},
    kms::{NewKey, manage},
    put_object,
    range::chunk_id,
};
use bulkhead_model::Timestamp;
use bulkhead_moves::{
    backup::{self, BackupKey, BackupPage, Described, ObjectKey, ObjectRestore, RestoreObject, parse_id},
    call::{Chunk, Receipt},
};
use bulkhead_service::{Env, auth::Token};
use bytes::Bytes;
use std::{collections::BTreeMap, sync::Arc};
use tempfile::TempDir;

/// A cell with the bucket `bucket`, and a backup of its account in memory.
struct Setup {
    moves: Moves,
    stores: Vec<ChunkStore>,
    objects: BTreeMap<String, Described>,
    bodies: BTreeMap<u128, Bytes>,
    chunks: BTreeMap<(u128, u32), Chunk>,
    _dir: TempDir,
}

impl Setup {
    async fn start() -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        let env = Env::system();
        let blueprint = blueprint();
        let disks = [1, 2, 3].map(|seed| FaultyDisk::new(seed, 1 << 40));
        let stores = chunk_stores(&disks, 4 << 20, stored_bytes(blueprint.sizes.chunk_bytes), &env).await;
        let cell = open_node(dir.path(), blueprint, stores[0].clone(), [7; 32], env).await;
        cell.index.replica().report(Arc::new(cell.keyring.clone()));
        form(&cell).await;
        let moves = Moves::new(cell, &Token::new("a-token-that-only-these-tests-know").expect("long enough"));
        moves.execute(put_account(1, 1)).await.expect("a new account");
        moves.execute(create_bucket(BUCKET, 1, 1)).await.expect("a new bucket");
        Self { moves, stores, objects: BTreeMap::new(), bodies: BTreeMap::new(), chunks: BTreeMap::new(), _dir: dir }
    }

    /// Writes the object `k`, which all tests use.
    async fn put(&self, body: impl Into<Bytes>, method: Option<Method>) {
        let request = put_object::Request {
            encryption: RequestedEncryption { method, bucket_key: None },
            ..put_object::Request::new(BUCKET.into(), "k".into(), Body::from_bytes(body.into()))
        };
        put_object::run(&self.moves.cell, &caller(&self.moves.cell), request).await.expect("stored");
    }

    async fn get(&self) -> Vec<u8> {
        get(&self.moves.cell, "k").await.expect("readable")
    }

    async fn current(&self) -> Object {
        let view = self.moves.serving(account(1)).await.expect("a view");
        let bucket = view.bucket(BUCKET).expect("readable").expect("it was made");
        view.object(bucket.id, "k").expect("readable").expect("it was put")
    }

    async fn back_up(&mut self) {
        let follower = backup::follower("chain");
        let mut position = Bytes::new();
        self.moves.pin(account(1), follower.clone()).await.expect("pinned");
        loop {
            let page =
                self.moves.back(account(1), follower.clone(), (&position[..], &[][..]), BackupKey([1; 32])).await;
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
        self.try_restore(began).await.expect("answered")
    }

    async fn try_restore(&self, began: Timestamp) -> Result<ObjectRestore, MoveError> {
        let object = self.objects["k"].clone();
        let body = object.body.as_deref().and_then(parse_id).map(|origin| self.bodies[&origin].clone());
        let mut wanted =
            RestoreObject { bucket: BUCKET.into(), key: "k".into(), object, body, began, verified: 0, secrets: None };
        loop {
            let answer = self.moves.restore_object(account(1), wanted.clone()).await?;
            if let ObjectRestore::Storing(Receipt::Needs { import, blobs }) = &answer {
                for (index, _) in blobs[0].chunks() {
                    let chunk = self.chunks[&(blobs[0].id, index)].clone();
                    self.moves.write_chunk(account(1), *import, (0, index), chunk).await?;
                }
                self.moves.commit(account(1), *import).await.expect("committed");
            }
            let ObjectRestore::Intact { next: Some(next), .. } = answer else { return Ok(answer) };
            wanted.verified = next;
        }
    }

    /// Changes the state of a KMS key, or destroys the key.
    async fn change(&self, old: &NamedKey, state: Option<KeyState>) {
        let view = self.moves.serving(account(1)).await.expect("a view");
        let revision = view.identities_revision(account(1)).expect("readable");
        let key = state.map(|state| NamedKey { state, ..old.clone() });
        let changes = vec![IdentityChange::NamedKey { id: old.id, key }];
        self.moves
            .execute(Command::ChangeIdentities { account: account(1), revision, changes })
            .await
            .expect("changed");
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

    // The second time, the damaged blob is one that a restore could share.
    for _ in 0..2 {
        let Layout::Segments(segments) = setup.current().await.layout else { panic!("a large object has chunks") };
        let last = chunk_id(segments[0].blob, u32::try_from(before.len / chunk).expect("few chunks"));
        until(&setup.moves.cell.env, "all copies", || setup.stores.iter().all(|store| store.local().has(last))).await;
        for store in &setup.stores {
            store.local().free(&[last]);
        }
        assert!(matches!(setup.restore().await, ObjectRestore::Storing(_)));
        assert!(setup.get().await == body);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_whose_key_is_unusable_or_that_was_written_meanwhile_is_skipped() {
    let mut setup = Setup::start().await;
    let new = || NewKey { description: "", policy: None, may_lock_out: false, tags: Vec::new() };
    let cell = &setup.moves.cell;
    let key = manage(cell, &caller(cell), "kms:CreateKey", |keys| keys.create(new())).await.expect("made");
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

#[tokio::test(flavor = "multi_thread")]
async fn object_is_not_restored_if_its_key_version_has_another_secret() {
    let mut setup = Setup::start().await;
    let moves = setup.moves.clone();
    let cell = &moves.cell;
    let new = || NewKey { description: "", policy: None, may_lock_out: false, tags: Vec::new() };
    let key = manage(cell, &caller(cell), "kms:CreateKey", |keys| keys.create(new())).await.expect("created");
    let view = moves.serving(account(1)).await.expect("a view");
    let account_key = moves.open_account_key(&view, account(1)).await.expect("readable").expect("created");
    let with_new_secrets = || {
        let mut key = NamedKey { versions: Vec::new(), ..key.clone() };
        (0..2).for_each(|_| account_key.add_version(&cell.env.rng, &mut key));
        key
    };

    for size in [3, 100_000] {
        setup.change(&with_new_secrets(), Some(KeyState::Enabled)).await;
        let method = Method::Named { key: Some(key.id.to_string()), context: Default::default() };
        setup.put(vec![7; size], Some(method)).await;
        setup.back_up().await;
        setup.put("new", None).await;
        setup.change(&with_new_secrets(), Some(KeyState::Enabled)).await;

        let result = setup.try_restore(Timestamp(u64::MAX)).await;

        assert!(matches!(result, Err(MoveError::NotAuthentic)), "{size} bytes: {result:?}");
        assert_eq!(setup.get().await, b"new");
    }
}
