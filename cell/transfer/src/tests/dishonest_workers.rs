//! Tests of workers that alter, reorder or withhold what they carry in backups, standbys, repairs and replication.

use super::{
    BUCKET, FEED_CONSUMER, LARGE_OBJECT_BYTES, TestCell, account, export_call, import_call, random_body,
    tickets::{COPY_START_EPOCH, IMPORT_GRANT, assert_rejected, cell_id, export_grant, ticket_claims, ticket_key},
};
use crate::damage::chunk_names;
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{
    command::{BucketChange, Command},
    record::BucketId,
};
use bulkhead_index_testing::replication::replication_config;
use bulkhead_model::Timestamp;
use bulkhead_service::env::Rng;
use bulkhead_transfer::{
    CellClient,
    backup::{BackupKey, BackupPage, RestoreObject, RestoreObjectOutcome},
    call::{AccountDigests, AccountStatus, Call, Chunk, ExportedPage, ImportReceipt, TransferFailure},
    chain_scan::{ObjectFilter, ScanCall, ScanResponse, ScanResult, ScanTerms, ScannedPage},
    copy_deletion::RESTORE_FEED_CONSUMER,
    damage::DamageCall,
    page_batch::{ImportedPages, PageBatch},
    replication::{QueuedVersion, ReplicationOutcome, ReplicationQueue, VersionReplicationOutcome},
    signed_digests::{DigestKey, DigestSigner, WithSignedDigests},
    signing::SignedPage,
    standby::StandbyDigests,
    terms::{ChainPurpose, JobTerms},
    ticket::{SealedBackupKey, TicketClaims, TicketError, TicketGrant},
};
use bytes::Bytes;

pub(super) const SECRETS_KEY: BackupKey = BackupKey([9; 32]);

pub(super) fn sealed_key() -> SealedBackupKey {
    ticket_key().seal_backup_key(&Rng::from_seed(1), account(1), &SECRETS_KEY)
}

impl TestCell {
    async fn client_with_claims(&self, claims: TicketClaims) -> CellClient {
        let client = self.worker_client(1, export_grant(), None).await;
        client.renew_ticket(ticket_key().issue(&claims));
        client
    }

    async fn client_with_terms(&self, grant: TicketGrant, terms: JobTerms) -> CellClient {
        let terms = Some(ticket_key().seal_terms(&Rng::from_seed(1), account(1), &terms));
        self.client_with_claims(TicketClaims { terms, ..ticket_claims(1, grant) }).await
    }

    pub(super) async fn chain_client(&self, grant: TicketGrant, purpose: ChainPurpose) -> CellClient {
        self.client_with_terms(grant, JobTerms::SignedChain { secrets_key: SECRETS_KEY, purpose }).await
    }

    /// Returns a client for a transfer from the cell with the id `cell_id()`.
    async fn signing_client(&self, grant: TicketGrant, peer: &Self) -> CellClient {
        let peer_key = Some(peer.public_key().await);
        self.client_with_claims(TicketClaims { peer_key, chunk_signer: Some(cell_id()), ..ticket_claims(1, grant) })
            .await
    }

    /// Exports a page of a signed backup, with the chunks of its blobs.
    async fn signed_backup_page(&self, position: Bytes) -> (BackupPage, SignedPage, Vec<Chunk>) {
        let grant = TicketGrant::Backup { feed_consumer: FEED_CONSUMER.into() };
        let client = self.chain_client(grant, ChainPurpose::Write { account_digest: 1 }).await;
        let feed_consumer = FEED_CONSUMER.into();
        let export =
            Call::ExportBackupSealed { feed_consumer, position, committed_position: Bytes::new(), key: sealed_key() };
        let page: BackupPage = client.call(&export).await.expect("granted");

        let mut chunks = Vec::new();
        for blob in &page.blobs {
            for (index, len) in blob.chunks() {
                let read = Call::ReadChunk { blob: blob.id, index, len };
                let (chunk, signature): (Chunk, u64) = client.call(&read).await.expect("granted");
                chunks.push(Chunk { checksum: signature, ..chunk });
            }
        }

        let rows = page.exported.page.clone().expect("rows");
        let signatures = page.signatures.as_ref().expect("signatures");
        let signed = SignedPage::new(rows, page.inline_bodies.clone(), &page.catalogue, &page.blobs, signatures);
        (page, signed, chunks)
    }
}

async fn assert_altered(client: &CellClient, call: &Call) {
    let response = client.call::<()>(call).await;
    assert!(
        matches!(&response, Err(TransferFailure::Permanent(text)) if text.contains("has altered it")),
        "{response:?}"
    );
}

fn with_other_bytes(chunk: &Chunk) -> Chunk {
    Chunk::new(random_body(9, chunk.bytes.len()))
}

#[tokio::test]
async fn account_is_restored_only_from_signed_pages_in_their_order() {
    let (source, target) = TestCell::start_pair().await;
    target.call_ok::<()>(Call::AddPermanentFeedConsumer { feed_consumer: RESTORE_FEED_CONSUMER.into() }).await;
    let (first, first_signed, chunks) = source.signed_backup_page(Bytes::new()).await;
    source.put("later", random_body(3, 10)).await;
    let (_, second_signed, _) = source.signed_backup_page(first.exported.position).await;

    let start_epoch = COPY_START_EPOCH;
    let client = target.chain_client(TicketGrant::Restore { start_epoch }, ChainPurpose::Read).await;
    let restore = |step, page| Call::RestoreSigned { start_epoch, step, page, lost_blobs: Vec::new() };

    let mut altered_rows = first_signed.clone();
    altered_rows.rows = second_signed.rows.clone();
    let mut altered_body = first_signed.clone();
    altered_body.inline_bodies[0].1 = random_body(4, 116);
    let mut moved_forward = second_signed.clone();
    moved_forward.previous_position.clear();
    for page in [altered_rows, altered_body, moved_forward] {
        assert_altered(&client, &restore(1, page)).await;
    }

    let SignedPage { rows: page, inline_bodies: bodies, .. } = first_signed.clone();
    let unsigned =
        Call::RestoreSealed { start_epoch, step: 1, page, bodies, lost_blobs: Vec::new(), key: sealed_key() };
    assert_rejected(&client, &unsigned, TicketError::NotGranted).await;
    client.call::<ImportReceipt>(&restore(1, second_signed.clone())).await.expect("ignored");
    assert_eq!(target.status().await.import_step, 0, "the first page was left out");

    let Ok(ImportReceipt::NeedsChunks { import_id, .. }) = client.call(&restore(1, first_signed)).await else {
        panic!("the page has a large object");
    };
    let write = |index, chunk| Call::WriteChunk { import_id, blob_index: 0, index, chunk };
    for chunk in [with_other_bytes(&chunks[0]), chunks[1].clone(), Chunk::unrecoverable_placeholder()] {
        assert_altered(&client, &write(0, chunk)).await;
    }

    for (index, chunk) in (0..).zip(chunks) {
        client.call::<()>(&write(index, chunk)).await.expect("authentic");
    }
    client.call::<AccountStatus>(&Call::CommitImport { import_id }).await.expect("all chunks are stored");
    client.call::<ImportReceipt>(&restore(2, second_signed)).await.expect("authentic");
    target.activate(2).await;
    assert!(target.has_object_with_body("large", &random_body(1, LARGE_OBJECT_BYTES)).await);
    assert!(target.has_object_with_body("later", &random_body(3, 10)).await);
}

const RESTORE_STARTED_AT: Timestamp = Timestamp(u64::MAX);

/// A scan of a chain with two pages. The first has `large` and `small`, and the second has a newer `small`.
struct ScanFixture {
    cell: TestCell,
    pages: [BackupPage; 2],
    chunks: Vec<Chunk>,
}

impl ScanFixture {
    async fn new() -> Self {
        let (cell, _target) = TestCell::start_pair().await;
        let (first, _, chunks) = cell.signed_backup_page(Bytes::new()).await;
        cell.put("small", random_body(3, 10)).await;
        let (second, ..) = cell.signed_backup_page(first.exported.position.clone()).await;
        Self { cell, pages: [first, second], chunks }
    }

    /// Starts a restore of this bucket and prefix, or a scan that samples chunks.
    async fn start(&self, selection: Option<(&str, &str)>) -> CellClient {
        let restore = selection.map(|(bucket, prefix)| {
            (ObjectFilter { bucket: bucket.into(), prefix: prefix.into(), is_single_key: false }, RESTORE_STARTED_AT)
        });
        let terms = ScanTerms { id: 7, end_position: self.pages[1].exported.position.to_vec(), restore };
        let grant = TicketGrant::RestoreObjects { bucket: BUCKET.into() };
        let client = self.cell.chain_client(grant, ChainPurpose::Scan(terms)).await;
        client.call::<()>(&Call::Scan(ScanCall::Start)).await.expect("granted");
        client
    }

    fn page(&self, index: usize) -> ScannedPage {
        let page = self.pages[index].clone();
        ScannedPage {
            rows: page.exported.page.expect("rows"),
            inline_bodies: page.inline_bodies,
            catalogue: page.catalogue,
            blobs: page.blobs.into_iter().map(|blob| (blob, 0)).collect(),
            signatures: page.signatures.expect("signatures"),
        }
    }

    fn request(&self, page_index: usize, key: &str) -> RestoreObject {
        let page = self.page(page_index);
        let objects = &page.catalogue.buckets[0].objects;
        let index = objects.iter().position(|(candidate, _)| candidate == key).expect("in the page");
        RestoreObject {
            bucket: BUCKET.into(),
            key: key.into(),
            object: objects[index].1.clone().expect("a current object"),
            inline_body: (key == "small").then(|| page.inline_bodies[0].1.clone()),
            started_at: RESTORE_STARTED_AT,
            verify_cursor: 0,
            sealed_backup_key: None,
            signature: Some(page.signatures.objects[0][index]),
        }
    }

    async fn finish(&self) -> Option<ScanResult> {
        self.cell.call_ok(Call::Scan(ScanCall::Finish { id: 7 })).await
    }
}

async fn send_page(client: &CellClient, page: ScannedPage) -> ScanResponse {
    client.call(&Call::Scan(ScanCall::Page(Box::new(page)))).await.expect("the next page")
}

fn restore_call(request: RestoreObject) -> Call {
    Call::RestoreObject(Box::new(request))
}

#[tokio::test]
async fn object_is_restored_only_if_it_is_signed_and_selected() {
    let fixture = ScanFixture::new().await;
    fixture.cell.put("small", random_body(5, 10)).await;
    let request = fixture.request(1, "small");

    assert_altered(&fixture.start(Some(("other", ""))).await, &restore_call(request.clone())).await;
    let client = fixture.start(Some((BUCKET, "large"))).await;
    send_page(&client, fixture.page(1)).await;
    assert_rejected(&client, &restore_call(request.clone()), "does not expect this object").await;

    let client = fixture.start(Some((BUCKET, ""))).await;
    send_page(&client, fixture.page(1)).await;
    for altered in [
        RestoreObject { key: "public".into(), ..request.clone() },
        RestoreObject { inline_body: Some(random_body(4, 26)), ..request.clone() },
        RestoreObject { signature: None, ..request.clone() },
    ] {
        assert_altered(&client, &restore_call(altered)).await;
    }
    let with_other_time = restore_call(RestoreObject { started_at: Timestamp(u64::MAX - 1), ..request.clone() });
    assert_rejected(&client, &with_other_time, TicketError::NotGranted).await;
    assert!(fixture.cell.has_object_with_body("small", &random_body(5, 10)).await);

    client.call::<RestoreObjectOutcome>(&restore_call(request)).await.expect("authentic");
    assert!(fixture.cell.has_object_with_body("small", &random_body(3, 10)).await);
}

#[tokio::test]
async fn restore_rejects_an_older_version_from_the_same_chain() {
    let fixture = ScanFixture::new().await;
    let client = fixture.start(Some((BUCKET, ""))).await;

    let older_page_first = Call::Scan(ScanCall::Page(Box::new(fixture.page(0))));
    assert_rejected(&client, &older_page_first, "expects another page").await;
    let without_newer_version = ScannedPage { catalogue: Default::default(), ..fixture.page(1) };
    assert_eq!(send_page(&client, without_newer_version).await, ScanResponse::Altered);

    for index in [1, 0] {
        send_page(&client, fixture.page(index)).await;
        assert_rejected(&client, &restore_call(fixture.request(0, "small")), "does not expect this object").await;
    }
    assert!(fixture.cell.has_object_with_body("small", &random_body(3, 10)).await);
}

#[tokio::test]
async fn cell_counts_the_objects_that_a_restore_leaves_out() {
    let fixture = ScanFixture::new().await;
    let restore_small_object = async || {
        let client = fixture.start(Some((BUCKET, ""))).await;
        send_page(&client, fixture.page(1)).await;
        client.call::<RestoreObjectOutcome>(&restore_call(fixture.request(1, "small"))).await.expect("selected");
        client
    };

    restore_small_object().await;
    assert_eq!(fixture.finish().await, None, "a page was left out");

    // The worker starts to restore the large object, but sends no chunks.
    fixture.cell.put("large", random_body(6, 10)).await;
    let client = restore_small_object().await;
    send_page(&client, fixture.page(0)).await;
    let request = fixture.request(0, "large");
    client.call::<RestoreObjectOutcome>(&restore_call(request.clone())).await.expect("selected");
    let only_small = ScanResult { restored_objects: 1, restored_bytes: 10, skipped_objects: 1 };
    assert_eq!(fixture.finish().await, Some(only_small));

    let client = restore_small_object().await;
    send_page(&client, fixture.page(0)).await;
    let response = client.call(&restore_call(request)).await;
    let Ok(RestoreObjectOutcome::Storing(ImportReceipt::NeedsChunks { import_id, .. })) = response else {
        panic!("the object was overwritten: {response:?}");
    };
    for (index, chunk) in (0..).zip(fixture.chunks.clone()) {
        client.call::<()>(&Call::WriteChunk { import_id, blob_index: 0, index, chunk }).await.expect("authentic");
    }
    client.call::<AccountStatus>(&Call::CommitImport { import_id }).await.expect("all chunks are stored");
    let both = ScanResult { restored_objects: 2, restored_bytes: LARGE_OBJECT_BYTES as u64 + 10, skipped_objects: 0 };
    assert_eq!(fixture.finish().await, Some(both));
}

#[tokio::test]
async fn worker_cannot_skip_the_damaged_part_of_an_existing_object() {
    let fixture = ScanFixture::new().await;
    fixture.cell.corrupt_first_chunk();
    let client = fixture.start(Some((BUCKET, "large"))).await;
    for index in [1, 0] {
        send_page(&client, fixture.page(index)).await;
    }

    let request = RestoreObject { verify_cursor: LARGE_OBJECT_BYTES as u64 - 1, ..fixture.request(0, "large") };
    assert_rejected(&client, &restore_call(request), "its copy is damaged").await;
}

#[tokio::test]
async fn chain_is_confirmed_only_with_all_sampled_chunks() {
    let fixture = ScanFixture::new().await;
    for sent_chunks in [2, 3] {
        let client = fixture.start(None).await;
        send_page(&client, fixture.page(1)).await;
        let ScanResponse::Authentic(wanted) = send_page(&client, fixture.page(0)).await else { panic!("altered") };
        assert_eq!(wanted.len(), 3);

        let send = async |index: usize, chunk| client.call(&Call::Scan(ScanCall::Chunk(wanted[index], chunk))).await;
        assert_eq!(send(2, with_other_bytes(&fixture.chunks[2])).await, Ok(ScanResponse::Altered));
        for (index, chunk) in fixture.chunks[..sent_chunks].iter().enumerate() {
            assert_eq!(send(index, chunk.clone()).await, Ok(ScanResponse::Authentic(Vec::new())));
        }
        assert_eq!(fixture.finish().await.is_some(), sent_chunks == 3);
    }
}

#[tokio::test]
async fn comparison_is_authentic_only_if_both_cells_signed_it_at_one_position() {
    let (source, target) = TestCell::start_caught_up_pair().await;
    let key = DigestKey([3; 32]);
    let primary = source.client_with_terms(export_grant(), JobTerms::SignedDigests(key, DigestSigner::Primary)).await;
    let standby = target.client_with_terms(IMPORT_GRANT, JobTerms::SignedDigests(key, DigestSigner::Standby)).await;

    let read_primary = async || {
        source.digests().await;
        let position = target.status().await.position;
        let call = Call::ExportWithDigests { feed_consumer: FEED_CONSUMER.into(), position };
        let export: WithSignedDigests<(ExportedPage, Option<AccountDigests>)> =
            primary.call(&call).await.expect("granted");
        WithSignedDigests { response: export.response.1.expect("the last page"), signed: export.signed }
    };
    let read_standby = async || {
        target.digests().await;
        standby.call::<WithSignedDigests<AccountDigests>>(&Call::GetDigests).await.expect("granted")
    };
    let is_authentic = |reported: [&WithSignedDigests<AccountDigests>; 2], signed: [&WithSignedDigests<_>; 2]| {
        let mut digests = StandbyDigests::new(&reported[0].response, &reported[1].response);
        digests.signed = Some(Box::new(signed.map(|digests| digests.signed.clone().expect("signed"))));
        assert!(digests.authenticate(&DigestKey([4; 32])).is_none(), "signed for another job");
        digests.authenticate(&key).is_some()
    };

    let old_primary = &read_primary().await;
    let old_standby = &read_standby().await;
    assert!(is_authentic([old_primary, old_standby], [old_primary, old_standby]));

    source.put("later", random_body(3, 10)).await;
    let new_primary = &read_primary().await;
    assert!(!is_authentic([new_primary, old_standby], [new_primary, old_standby]), "a mismatch of two positions");
    assert!(!is_authentic([new_primary, new_primary], [new_primary, new_primary]), "the primary with itself");

    target.catch_up(&source).await;
    let new_standby = &read_standby().await;
    assert!(is_authentic([new_primary, new_standby], [new_primary, new_standby]));
    assert!(!is_authentic([new_primary, old_standby], [new_primary, new_standby]), "an invented mismatch");
}

#[tokio::test]
async fn lost_chunk_is_repaired_only_with_its_own_bytes() {
    let (source, target) = TestCell::start_caught_up_pair().await;
    let (_, page, chunks) = source.signed_backup_page(Bytes::new()).await;
    let (_, _, blob) = source.large_object().await;
    let id = (blob.into(), 0);
    let name_of = |index| {
        let view = source.transfer_service.node.index.local_view();
        let owner = chunk_names::find_owner(view.reader(), ChunkId { blob: blob.into(), index });
        owner.expect("readable").and_then(|owner| owner.chunk_name).expect("a name")
    };

    let from_backup = source.chain_client(TicketGrant::RepairLostChunks, ChainPurpose::Read).await;
    let write = |chunk| Call::Damage(DamageCall::Write { id, name: name_of(0), chunk });
    let write_from_page =
        |chunk| Call::Damage(DamageCall::WriteFromSignedPage { id, name: name_of(0), chunk, page: page.clone() });
    assert_rejected(&from_backup, &write(with_other_bytes(&chunks[0])), TicketError::NotGranted).await;
    for chunk in [with_other_bytes(&chunks[0]), chunks[1].clone()] {
        assert_rejected(&from_backup, &write_from_page(chunk), "corrupted in transit").await;
    }
    from_backup.call::<()>(&write_from_page(chunks[0].clone())).await.expect("authentic");

    let reader = target.signing_client(TicketGrant::ReadChunksForRepair, &source).await;
    let read = async |index| {
        reader
            .call::<Option<Chunk>>(&Call::Damage(DamageCall::Read(name_of(index))))
            .await
            .expect("granted")
            .expect("intact")
    };
    let from_cell = source.signing_client(TicketGrant::RepairLostChunks, &target).await;
    for chunk in [with_other_bytes(&chunks[0]), read(1).await] {
        assert_rejected(&from_cell, &write(chunk), "corrupted in transit").await;
    }
    from_cell.call::<()>(&write(read(0).await)).await.expect("authentic");
}

#[tokio::test]
async fn page_between_cells_cannot_be_left_out() {
    let (source, target) = TestCell::start_pair().await;
    let sender = source.signing_client(export_grant(), &target).await;
    let receiver = target.signing_client(IMPORT_GRANT, &source).await;
    let export =
        async |position| sender.call::<PageBatch>(&export_call(position)).await.expect("granted").pages.remove(0);
    let first = export(Bytes::new()).await;
    source.put("later", random_body(3, 10)).await;
    let second = export(first.position).await.page.expect("a change");

    let import = import_call(0, target.status().await.position, second);
    assert!(receiver.call::<ImportedPages>(&import).await.is_err());

    assert_eq!(target.status().await.import_step, 0);
}

#[tokio::test]
async fn version_stays_queued_without_a_receipt() {
    let cell = TestCell::start_source().await;
    let (bucket @ BucketId(bucket_id), ..) = cell.large_object().await;
    for change in [BucketChange::Versioning { enabled: true }, BucketChange::Replication(Some(replication_config()))] {
        cell.transfer_service.execute(Command::ChangeBucket { bucket, change }).await.expect("accepted");
    }
    cell.put("a", random_body(1, 10)).await;

    let grant = TicketGrant::SendReplicas { job_number: 0 };
    let client = cell.client_with_terms(grant.clone(), JobTerms::ReplicaReceipts).await;
    let queue = ReplicationQueue { account: account(1), bucket_id, is_failed_queue: false };
    let read_queue = async || {
        client.call::<Vec<QueuedVersion>>(&Call::ReadQueue { queue, after: Bytes::new() }).await.expect("granted")
    };
    let QueuedVersion { position, attributes_hash, .. } = read_queue().await.remove(0);
    let record = |outcome| Call::RecordReplicationOutcomes {
        bucket: bucket_id,
        versions: vec![VersionReplicationOutcome { position: position.clone(), attributes_hash, outcome }],
        receipts: [7].into(),
    };

    for outcome in [ReplicationOutcome::Completed, ReplicationOutcome::Dropped] {
        client.call::<()>(&record(outcome)).await.expect("granted");
        assert_eq!(read_queue().await.len(), 1, "{outcome:?}");
    }

    let client_without_terms = cell.worker_client(1, grant, None).await;
    client_without_terms.call::<()>(&record(ReplicationOutcome::Completed)).await.expect("granted");
    assert_eq!(read_queue().await, []);
}
