//! Tests of backups and object restores, using a single-node index and three in-memory chunk stores.

use super::{TransferService, error::TransferError};
use crate::testing::{
    BUCKET, blueprint, form_raft_group, get_object, open_chunk_stores, open_node, root_caller, wait_until,
};
use bulkhead_cell_chunks::{ChunkStore, disk::FaultyDisk};
use bulkhead_cell_index::{
    command::Command,
    encryption::encrypted_size,
    identity::AccountConfigChange,
    named_key::{KeyState, NamedKey},
    record::{Layout, Object},
};
use bulkhead_cell_limits::moves::VERIFY_BYTES_PER_CALL;
use bulkhead_cell_ops::{
    body::Body,
    data_keys::{EncryptionMethod, RequestedEncryption},
    kms::{CreateKeyOptions, edit_keys},
    put_object,
    range::chunk_id,
};
use bulkhead_index_testing::{account, create_bucket, put_account};
use bulkhead_model::Timestamp;
use bulkhead_service::{Env, auth::Token};
use bulkhead_transfer::{
    backup::{
        self, BackupKey, BackupPage, CatalogueObject, ObjectEncryptionKey, RestoreObject, RestoreObjectOutcome,
        parse_blob_id,
    },
    call::{Chunk, ImportReceipt},
};
use bytes::Bytes;
use std::{collections::BTreeMap, sync::Arc};
use tempfile::TempDir;

/// A cell with one bucket, named `bucket`, and an in-memory backup of its account.
struct Fixture {
    service: TransferService,
    chunk_stores: Vec<ChunkStore>,
    backup_objects: BTreeMap<String, CatalogueObject>,
    backup_inline_bodies: BTreeMap<u128, Bytes>,
    backup_chunks: BTreeMap<(u128, u32), Chunk>,
    _dir: TempDir,
}

impl Fixture {
    async fn start() -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        let env = Env::system();
        let blueprint = blueprint();
        let disks = [1, 2, 3].map(|seed| FaultyDisk::new(seed, 1 << 40));
        let stores = open_chunk_stores(&disks, 4 << 20, encrypted_size(blueprint.sizes.chunk_bytes), &env).await;
        let node = open_node(dir.path(), blueprint, stores[0].clone(), [7; 32], env).await;
        node.index.replica().add_peer_status_exchange(Arc::new(node.keyring.clone()));
        form_raft_group(&node).await;

        let service =
            TransferService::new(node, &Token::new("a-token-that-only-these-tests-know").expect("long enough"));
        service.execute(put_account(1, 1)).await.expect("a new account");
        service.execute(create_bucket(BUCKET, 1, 1)).await.expect("a new bucket");
        Self {
            service,
            chunk_stores: stores,
            backup_objects: BTreeMap::new(),
            backup_inline_bodies: BTreeMap::new(),
            backup_chunks: BTreeMap::new(),
            _dir: dir,
        }
    }

    /// Writes the object `k`, which all tests use.
    async fn put(&self, body: impl Into<Bytes>, method: Option<EncryptionMethod>) {
        let request = put_object::Request {
            encryption: RequestedEncryption { method, uses_bucket_key: None },
            ..put_object::Request::new(BUCKET.into(), "k".into(), Body::from_bytes(body.into()))
        };
        put_object::run(&self.service.node, &root_caller(&self.service.node), request).await.expect("stored");
    }

    async fn get(&self) -> Vec<u8> {
        get_object(&self.service.node, "k").await.expect("readable")
    }

    async fn current_object(&self) -> Object {
        let view = self.service.view_if_account_is_served(account(1)).await.expect("a view");
        let bucket = view.bucket(BUCKET).expect("readable").expect("it was made");
        view.object(bucket.id, "k").expect("readable").expect("it was put")
    }

    async fn back_up(&mut self) {
        let feed_consumer = backup::feed_consumer_name("chain");
        let mut position = Bytes::new();
        self.service
            .add_permanent_feed_consumer(account(1), feed_consumer.clone())
            .await
            .expect("the feed consumer is added");

        let service = TransferService { backup_key: Some(BackupKey([1; 32])), ..self.service.clone() };
        loop {
            let page = service.export_backup_page(account(1), feed_consumer.clone(), (&position[..], &[][..])).await;

            let BackupPage { exported, inline_bodies: bodies, blobs, catalogue, .. } = page.expect("a page");
            let objects = catalogue.buckets.into_iter().flat_map(|bucket| bucket.objects);
            self.backup_objects.extend(objects.filter_map(|(key, object)| Some((key, object?))));
            self.backup_inline_bodies.extend(bodies);
            for blob in blobs {
                for (index, len) in blob.chunks() {
                    let chunk = self.service.read_chunk(blob.id, index, len).await.expect("readable");
                    self.backup_chunks.insert((blob.id, index), chunk);
                }
            }

            if exported.is_last {
                return;
            }
            position = exported.position;
        }
    }

    /// Restores the object, using a restore start time that is later than the object's last write. Returns the outcome
    /// of the last restore call.
    async fn restore(&self) -> RestoreObjectOutcome {
        self.restore_with_start_time(Timestamp(self.current_object().await.modified_at.0 + 1)).await
    }

    async fn restore_with_start_time(&self, started_at: Timestamp) -> RestoreObjectOutcome {
        self.try_restore(started_at).await.expect("the restore call succeeds")
    }

    async fn try_restore(&self, started_at: Timestamp) -> Result<RestoreObjectOutcome, TransferError> {
        let object = self.backup_objects["k"].clone();
        let body = object
            .inline_blob_id
            .as_deref()
            .and_then(parse_blob_id)
            .map(|origin| self.backup_inline_bodies[&origin].clone());
        let mut request = RestoreObject {
            bucket: BUCKET.into(),
            key: "k".into(),
            object,
            inline_body: body,
            started_at,
            verify_cursor: 0,
            sealed_backup_key: None,
            signature: None,
        };

        loop {
            let outcome = self.service.restore_object(account(1), request.clone()).await?;
            if let RestoreObjectOutcome::Storing(ImportReceipt::NeedsChunks { import_id, blobs }) = &outcome {
                for (index, _) in blobs[0].chunks() {
                    let chunk = self.backup_chunks[&(blobs[0].id, index)].clone();
                    self.service.write_chunk(account(1), *import_id, (0, index), chunk).await?;
                }
                self.service.commit_import(account(1), *import_id).await.expect("committed");
            }

            let RestoreObjectOutcome::Intact { next: Some(next), .. } = outcome else { return Ok(outcome) };
            request.verify_cursor = next;
        }
    }

    /// Changes the state of a KMS key, or destroys the key if `state` is `None`.
    async fn set_key_state_or_destroy(&self, old_key: &NamedKey, state: Option<KeyState>) {
        let view = self.service.view_if_account_is_served(account(1)).await.expect("a view");
        let revision = view.account_config_revision(account(1)).expect("readable");
        let key = state.map(|state| NamedKey { state, ..old_key.clone() });
        let changes = vec![AccountConfigChange::NamedKey { id: old_key.id, key }];
        self.service
            .execute(Command::ChangeAccountConfig { account: account(1), revision, changes })
            .await
            .expect("changed");
    }
}

fn is_skipped(outcome: &RestoreObjectOutcome, reason: &str) -> bool {
    matches!(outcome, RestoreObjectOutcome::Skipped(message) if message.contains(reason))
}

#[tokio::test(flavor = "multi_thread")]
async fn identical_object_is_verified_and_replaced_only_if_damaged() {
    let mut fixture = Fixture::start().await;
    let chunk_bytes = u64::from(fixture.service.node.chunking.chunk_bytes);
    let body = vec![7; usize::try_from(VERIFY_BYTES_PER_CALL + chunk_bytes + 1).expect("the size fits in usize")];
    fixture.put(body.clone(), None).await;
    fixture.back_up().await;
    let original_object = fixture.current_object().await;
    assert!(matches!(fixture.restore().await, RestoreObjectOutcome::Intact { next: None, .. }));
    assert_eq!(fixture.current_object().await, original_object);

    // Damage and restore the object twice. The second time, the damaged blob is the one that the first restore
    // imported, and the restore must not reuse it.
    for _ in 0..2 {
        let Layout::Segments(segments) = fixture.current_object().await.layout else {
            panic!("a large object has chunks")
        };
        let last_chunk = chunk_id(
            segments[0].blob,
            u32::try_from(original_object.len / chunk_bytes).expect("the chunk index fits in u32"),
        );

        wait_until(&fixture.service.node.env, "all copies", || {
            fixture.chunk_stores.iter().all(|store| store.local_store().has_chunk(last_chunk))
        })
        .await;

        for store in &fixture.chunk_stores {
            store.local_store().free_chunks(&[last_chunk]);
        }

        assert!(matches!(fixture.restore().await, RestoreObjectOutcome::Storing(_)));
        assert!(fixture.get().await == body);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_skips_object_with_unusable_key_or_newer_write() {
    let mut fixture = Fixture::start().await;
    let key_options =
        || CreateKeyOptions { description: "", policy: None, bypasses_lockout_check: false, tags: Vec::new() };
    let node = &fixture.service.node;
    let key = edit_keys(node, &root_caller(node), "kms:CreateKey", |keys| keys.create(key_options()))
        .await
        .expect("the KMS key is created");
    fixture
        .put("old", Some(EncryptionMethod::SseKms { key: Some(key.id.to_string()), context: Default::default() }))
        .await;

    fixture.back_up().await;
    assert!(matches!(fixture.backup_objects["k"].encryption_key, ObjectEncryptionKey::Wrapped(_)));

    fixture.put("new", None).await;
    assert!(is_skipped(
        &fixture.restore_with_start_time(fixture.current_object().await.modified_at).await,
        "after the restore began"
    ));
    assert!(matches!(fixture.restore().await, RestoreObjectOutcome::Storing(_)));
    assert_eq!(fixture.get().await, b"old");

    fixture.put("new", None).await;
    for (state, reason) in [(Some(KeyState::Disabled), "is disabled"), (None, "has been destroyed")] {
        fixture.set_key_state_or_destroy(&key, state).await;
        assert!(is_skipped(&fixture.restore().await, reason), "{reason}");
        assert_eq!(fixture.get().await, b"new");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn object_is_not_restored_if_its_key_version_has_another_secret() {
    let mut fixture = Fixture::start().await;
    let service = fixture.service.clone();
    let node = &service.node;
    let key_options =
        || CreateKeyOptions { description: "", policy: None, bypasses_lockout_check: false, tags: Vec::new() };
    let key =
        edit_keys(node, &root_caller(node), "kms:CreateKey", |keys| keys.create(key_options())).await.expect("created");
    let view = service.view_if_account_is_served(account(1)).await.expect("a view");
    let account_key = service.unwrap_account_key(&view, account(1)).await.expect("readable").expect("created");

    let key_with_new_secrets = || {
        let mut key = NamedKey { wrapped_versions: Vec::new(), ..key.clone() };
        (0..2).for_each(|_| account_key.add_named_key_version(&node.env.rng, &mut key));
        key
    };

    for size in [3, 100_000] {
        fixture.set_key_state_or_destroy(&key_with_new_secrets(), Some(KeyState::Enabled)).await;
        let method = EncryptionMethod::SseKms { key: Some(key.id.to_string()), context: Default::default() };
        fixture.put(vec![7; size], Some(method)).await;
        fixture.back_up().await;
        fixture.put("new", None).await;
        fixture.set_key_state_or_destroy(&key_with_new_secrets(), Some(KeyState::Enabled)).await;

        let result = fixture.try_restore(Timestamp(u64::MAX)).await;

        assert!(matches!(result, Err(TransferError::UndecryptableChunks)), "{size} bytes: {result:?}");
        assert_eq!(fixture.get().await, b"new");
    }
}
