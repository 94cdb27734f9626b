//! An in-memory index and command builders, for tests.
//!
//! The unit tests of the index include this code as a module, so its files refer to each other through `super`.

mod coding;
pub mod consistency;
pub mod named_keys;
pub mod replication;
pub mod sharing;
pub mod undo;

use bulkhead_cell_index::{
    apply::IndexStateMachine,
    command::{
        BucketChange, Command, CommandEnvelope, CommandResponse, CompleteUpload, DeleteObject, ListedPart, Outcome,
        PutObject, Rejection, SetAccount, WriteCondition,
    },
    format, legacy,
    record::{
        Account, AccountSettingsRecord, BlobId, BucketId, ContentHeaders, Etag, Layout, Part, Segment, UploadEpoch,
        UploadId, Usage,
    },
    version::VersionAttributes,
    view::IndexView,
};
use bulkhead_model::{
    AccountId, ClaimId, Epoch, NodeId, RequestId, Timestamp, blueprint::Capacity, erasure::ErasureConfig,
};
use bulkhead_raft_store::{MemoryStore, StateMachine as _};
use bytes::Bytes;

pub const MIB: u64 = 1 << 20;

pub const START_TIME: Timestamp = Timestamp(1_750_000_000_000);

pub fn account(n: u64) -> AccountId {
    AccountId::new(AccountId::FIRST + n).expect("in range")
}

pub fn etag(fill_byte: u8) -> Etag {
    Etag { md5: [fill_byte; 16], part_count: None }
}

pub fn upload_id(n: u64) -> UploadId {
    UploadId::generate(START_TIME, n)
}

/// An index with its state, driven one command at a time.
pub struct TestIndex {
    pub state_machine: IndexStateMachine,
    pub store: MemoryStore,
    pub time: Timestamp,
    pub upload_epoch: UploadEpoch,
    last_blob_number: u64,
}

impl Default for TestIndex {
    fn default() -> Self {
        Self::new()
    }
}

impl TestIndex {
    /// Creates a cell with accounts 1 and 2 and an open upload epoch.
    pub fn new() -> Self {
        Self::with_capacity(Capacity::storage_only(1 << 50, 1_000_000, 100))
    }

    /// Like [`Self::new`], but with erasure coding.
    pub fn with_erasure(erasure: ErasureConfig) -> Self {
        let test_index = Self::new();
        Self { state_machine: test_index.state_machine.with_erasure(Some(erasure)), ..test_index }
    }

    pub fn with_capacity(capacity: Capacity) -> Self {
        let store = MemoryStore::default();
        let mut test_index = Self {
            state_machine: IndexStateMachine::new(capacity),
            store,
            time: START_TIME,
            upload_epoch: UploadEpoch(0),
            last_blob_number: 0,
        };
        for n in [1, 2] {
            test_index.run_ok(put_account(n, 1));
        }
        test_index.open_new_upload_epoch();
        test_index
    }

    pub fn apply(&mut self, envelope: &CommandEnvelope) -> Outcome {
        let apply_output =
            self.state_machine.apply(&self.store, &format::encode(envelope)).expect("the in-memory store cannot fail");
        self.store.write(apply_output.mutations);
        format::decode(&apply_output.outcome).expect("the outcome can be decoded")
    }

    pub fn run(&mut self, command: Command) -> Outcome {
        self.apply(&CommandEnvelope::new(self.time, command))
    }

    pub fn run_with_request_id(&mut self, request_id: u128, command: Command) -> Outcome {
        self.apply(&CommandEnvelope {
            request_id: Some(RequestId(request_id)),
            ..CommandEnvelope::new(self.time, command)
        })
    }

    /// Runs a command that must succeed.
    pub fn run_ok(&mut self, command: Command) -> CommandResponse {
        let command_text = format!("{command:?}");
        self.run(command).unwrap_or_else(|rejection| panic!("{command_text} was rejected: {rejection}"))
    }

    /// Runs a command that must be rejected.
    pub fn run_rejected(&mut self, command: Command) -> Rejection {
        let command_text = format!("{command:?}");
        match self.run(command) {
            Err(rejection) => rejection,
            Ok(output) => panic!("{command_text} succeeded unexpectedly: {output:?}"),
        }
    }

    pub fn view(&self) -> IndexView<MemoryStore> {
        IndexView::new(self.store.clone())
    }

    /// Opens a new upload epoch, in which the following blobs are written.
    pub fn open_new_upload_epoch(&mut self) {
        let CommandResponse::UploadEpochOpened { epoch } = self.run_ok(Command::OpenUploadEpoch { node: NodeId(1) })
        else {
            panic!("expected an UploadEpochOpened response")
        };
        self.upload_epoch = epoch;
    }

    pub fn create_bucket(&mut self, name: &str, owner: u64) -> BucketId {
        match self.run_ok(create_bucket(name, owner, 1)) {
            CommandResponse::BucketCreated { bucket } => bucket,
            other => panic!("expected a BucketCreated response, but got {other:?}"),
        }
    }

    pub fn new_blob_id(&mut self) -> BlobId {
        self.last_blob_number += 1;
        BlobId { epoch: self.upload_epoch, number: self.last_blob_number }
    }

    pub fn new_segments(&mut self, len: u64) -> Vec<Segment> {
        vec![Segment { blob: self.new_blob_id(), len, chunk_bytes: 4 << 20 }]
    }

    pub fn build_chunked_put(&mut self, bucket: BucketId, key: &str, fill_byte: u8, len: u64) -> PutObject {
        let layout = Layout::Segments(self.new_segments(len));
        build_put(bucket, key, fill_byte, len, layout, None)
    }

    pub fn build_inline_put(&mut self, bucket: BucketId, key: &str, fill_byte: u8, len: u64) -> PutObject {
        let body = vec![fill_byte; usize::try_from(len).expect("the length fits in usize")];
        build_put(bucket, key, fill_byte, len, Layout::Inline(self.new_blob_id()), Some(body.into()))
    }

    pub fn build_put_part(
        &mut self,
        bucket: BucketId,
        key: &str,
        upload_id: UploadId,
        number: u16,
        fill_byte: u8,
        len: u64,
    ) -> Command {
        let segments = if len == 0 { Vec::new() } else { self.new_segments(len) };
        let part = Part {
            len,
            etag: etag(fill_byte),
            modified_at: Timestamp(0),
            checksum: None,
            segments,
            manifest: None,
            origin_blob_ids: Default::default(),
        };

        Command::PutPart { bucket, key: key.into(), upload_id, part_number: number, part }
    }
}

pub fn build_put(
    bucket: BucketId,
    key: &str,
    fill_byte: u8,
    len: u64,
    layout: Layout,
    body: Option<Bytes>,
) -> PutObject {
    PutObject {
        bucket,
        key: key.into(),
        condition: WriteCondition::default(),
        len,
        etag: etag(fill_byte),
        checksum: None,
        headers: ContentHeaders::default(),
        layout,
        body,
        attributes: VersionAttributes::default(),
        encryption: None,
        assumes_no_default_kms_key: false,
    }
}

pub fn put_account(n: u64, epoch: u64) -> Command {
    let record = Account { display_name: format!("a{n}"), email: format!("a{n}@example.com"), epoch: Epoch(epoch) };
    SetAccount::new(account(n), record).into()
}

/// Uses the superseded command, because a test then does not need the account's main record.
pub fn put_settings(n: u64, settings: AccountSettingsRecord) -> Command {
    Command::PutSettingsV2(legacy::PutSettings { account: account(n), settings })
}

pub fn create_bucket(name: &str, owner: u64, claim: u64) -> Command {
    Command::CreateBucket {
        name: name.into(),
        owner: account(owner),
        claim: ClaimId(claim),
        location: None,
        changes: Vec::new(),
    }
}

pub fn create_versioned_bucket(test_index: &mut TestIndex, name: &str, owner: u64) -> BucketId {
    let bucket = test_index.create_bucket(name, owner);
    test_index.run_ok(Command::ChangeBucket { bucket, change: BucketChange::Versioning { enabled: true } });
    bucket
}

/// Creates a bucket with object lock and no default retention.
pub fn create_object_lock_bucket(test_index: &mut TestIndex, name: &str, owner: u64) -> BucketId {
    let bucket = create_versioned_bucket(test_index, name, owner);
    test_index.run_ok(Command::ChangeBucket { bucket, change: BucketChange::ObjectLock { default_retention: None } });
    bucket
}

pub fn delete_bucket(bucket: BucketId, name: &str) -> Command {
    Command::DeleteBucket { bucket, name: name.into() }
}

pub fn delete_objects(bucket: BucketId, keys: &[&str]) -> Command {
    let object = |key: &&str| DeleteObject { key: (*key).into(), ..DeleteObject::default() };
    Command::DeleteObjects { bucket, objects: keys.iter().map(object).collect(), bypass_governance: false }
}

pub fn create_upload(bucket: BucketId, key: &str, id: UploadId) -> Command {
    let headers = ContentHeaders { content_type: Some("text/plain".into()), ..ContentHeaders::default() };
    Command::CreateUpload {
        bucket,
        key: key.into(),
        upload_id: id,
        headers,
        checksum: None,
        attributes: VersionAttributes::default(),
        encryption: None,
    }
}

pub fn abort_upload(bucket: BucketId, key: &str, id: UploadId) -> Command {
    Command::AbortUpload { bucket, key: key.into(), upload_id: id }
}

pub fn complete_upload(bucket: BucketId, key: &str, id: UploadId, parts: &[(u16, u8)]) -> CompleteUpload {
    let listed_parts =
        parts.iter().map(|&(number, fill_byte)| ListedPart { number, md5: [fill_byte; 16], checksum: None }).collect();
    let condition = WriteCondition::default();
    CompleteUpload {
        bucket,
        key: key.into(),
        upload_id: id,
        condition,
        listed_parts,
        declared_checksum: None,
        declared_len: None,
    }
}

pub fn usage(bytes: u64, objects: u64) -> Usage {
    Usage { bytes, objects }
}
