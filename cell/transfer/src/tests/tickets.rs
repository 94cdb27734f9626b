//! Tests of the calls that a ticket (a temporary permission for one account) allows a transfer worker to make, through
//! the real route and [`CellClient`].

use super::{
    BUCKET, FEED_CONSUMER, LARGE_OBJECT_BYTES, MACHINE_TOKEN, TestCell, account, create_bucket, export_call,
    import_call, put_account, random_body,
};
use crate::{
    TransferService,
    error::TransferError,
    export::TransferPage,
    secrets::{MessageKind, TransferKey},
    tickets::{AuthState, authenticate},
};
use axum::middleware::from_fn_with_state;
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    command::Command,
    format, keys,
    move_state::{MoveCommand, TransferPrivateKey},
    record::{BlobId, BucketId, Layout, Object},
    replication::ReplicationDestination,
};
use bulkhead_model::{CellId, ClaimId, Epoch, Timestamp, error_text::TransferErrorCode};
use bulkhead_service::{
    auth::Token,
    client::Client,
    env::Rng,
    http::{self as server, ListenerOptions},
};
use bulkhead_transfer::{
    CellClient, PresenceCommand,
    backup::{BackupKey, BackupPage},
    call::{self, Call, ExportedPage, ImportReceipt, PresenceCommandParams, TransferFailure},
    call::{AccountStatus, Chunk},
    copy_deletion::{DiscardProof, RESTORE_FEED_CONSUMER},
    damage::DamageCall,
    page_batch::{ExportPages, ImportPages, ImportedPages, PageBatch},
    replication::ReplicationQueue,
    ticket::{PublicKey, Ticket, TicketClaims, TicketError, TicketGrant, TicketKey},
    undo::UndoCall,
    unsent_writes,
};
use bytes::Bytes;

pub(super) const COPY_START_EPOCH: Epoch = Epoch(1);
pub(super) const IMPORT_GRANT: TicketGrant = TicketGrant::Import { start_epoch: COPY_START_EPOCH };

pub(super) fn export_grant() -> TicketGrant {
    TicketGrant::Export { feed_consumer: FEED_CONSUMER.into() }
}

pub(super) fn cell_id() -> CellId {
    "c1".parse().expect("the cell id is valid")
}

fn admin_token() -> Token {
    Token::new(&"admin".repeat(8)).expect("long enough")
}

pub(super) fn ticket_key() -> TicketKey {
    TicketKey::new(&cell_id(), &admin_token())
}

pub(super) fn ticket_claims(account_number: u64, grant: TicketGrant) -> TicketClaims {
    TicketClaims {
        account: account(account_number),
        grant,
        peer_key: None,
        expires_at: Timestamp(u64::MAX),
        chunk_signer: None,
        terms: None,
    }
}

impl TestCell {
    async fn listen(&self) -> [std::net::SocketAddr; 1] {
        let env = &self.transfer_service.node.env;
        let auth_layer = from_fn_with_state(AuthState::new(&cell_id(), admin_token(), env.clock.clone()), authenticate);
        let routes = self.transfer_service.clone().routes::<()>().route_layer(auth_layer);
        [server::serve(env, ([127, 0, 0, 1], 0).into(), ListenerOptions::new("admin"), routes)
            .await
            .expect("the server starts")
            .address]
    }

    pub(super) async fn public_key(&self) -> PublicKey {
        self.transfer_service.public_key().await.expect("the cell has a leader")
    }

    pub(super) async fn worker_client(
        &self,
        account_number: u64,
        grant: TicketGrant,
        peer_key: Option<PublicKey>,
    ) -> CellClient {
        self.public_key().await;
        let ticket = ticket_key().issue(&TicketClaims { peer_key, ..ticket_claims(account_number, grant) });
        CellClient::with_ticket(
            cell_id(),
            account(account_number),
            Client::new(None, None),
            &self.listen().await,
            ticket,
        )
    }

    async fn shared_transfer_key(&self, peer: &Self, account_number: Option<u64>) -> TransferKey {
        self.public_key().await;
        let shared_secret = self.transfer_service.shared_secret(peer.public_key().await).await.expect("a valid key");
        TransferKey::for_cell_pair(&shared_secret, account_number.map(account))
    }

    async fn can_decrypt(&self, key: TransferKey, page: &[u8]) -> bool {
        let mut transfer_page: TransferPage = format::decode(page).expect("a page");
        let transfer_service = TransferService { transfer_key: key, ..self.transfer_service.clone() };
        let result = transfer_service
            .reencrypt_for_cell(&transfer_service.node.index.local_view(), account(1), &mut transfer_page.page)
            .await;
        assert!(matches!(result, Ok(()) | Err(TransferError::UndecryptableSecrets)), "{result:?}");
        result.is_ok()
    }

    pub(super) async fn large_object(&self) -> (BucketId, Object, BlobId) {
        let view = self.transfer_service.view_if_account_is_served(account(1)).await.expect("served");
        let bucket = view.bucket(BUCKET).expect("readable").expect("created").id;
        let object: Object = view.object(bucket, "large").expect("readable").expect("stored");
        let Layout::Segments(segments) = object.layout.clone() else { panic!("the object is inline") };
        (bucket, object, segments[0].blob)
    }
}

pub(super) async fn assert_rejected(client: &CellClient, call: &Call, expected_error: impl ToString) {
    let response = client.call::<()>(call).await;
    assert!(
        matches!(&response, Err(TransferFailure::Transient(text)) if text.contains(&expected_error.to_string())),
        "{call:?}: {response:?}"
    );
}

pub(super) async fn first_page(source: &CellClient) -> Bytes {
    source
        .call::<PageBatch>(&export_call(Bytes::new()))
        .await
        .expect("granted")
        .pages
        .remove(0)
        .page
        .expect("a first page")
}

#[tokio::test]
async fn expired_altered_or_other_cell_or_account_ticket_is_rejected() {
    let cell = TestCell::start_source().await;
    let valid_claims = ticket_claims(1, export_grant());
    let client = cell.worker_client(1, export_grant(), None).await;
    let cloned_client = client.independent_clone();
    let expired_ticket = ticket_key().issue(&TicketClaims { expires_at: Timestamp(1), ..valid_claims.clone() });
    let [valid_bytes, expired_bytes] = [&ticket_key().issue(&valid_claims), &expired_ticket].map(call::encode);
    let tampered_ticket: Ticket =
        call::decode(&[&valid_bytes[..valid_bytes.len() - 64], &expired_bytes[expired_bytes.len() - 64..]].concat())
            .expect("the ticket decodes");

    for (ticket, expected_error) in [
        (ticket_key().issue(&ticket_claims(2, export_grant())), TicketError::OtherAccount),
        (
            TicketKey::new(&"c2".parse().expect("the cell id is valid"), &admin_token()).issue(&valid_claims),
            TicketError::Invalid,
        ),
        (
            TicketKey::new(&cell_id(), &Token::new(MACHINE_TOKEN).expect("long enough")).issue(&valid_claims),
            TicketError::Invalid,
        ),
        (expired_ticket, TicketError::Expired),
        (tampered_ticket, TicketError::Invalid),
    ] {
        client.renew_ticket(ticket);
        assert_rejected(&cloned_client, &Call::Status, expected_error).await;
    }

    client.renew_ticket(ticket_key().issue(&valid_claims));
    assert_eq!(cloned_client.status().await.expect("renewed").objects, 2);
}

#[tokio::test]
async fn no_ticket_allows_fencing_deletion_or_calls_of_other_jobs() {
    let cell = TestCell::start_source().await;
    let feed_consumer = || FEED_CONSUMER.to_owned();
    let epoch = COPY_START_EPOCH;
    let start_epoch = COPY_START_EPOCH;
    let parameters = PresenceCommandParams::default;
    let empty_bytes = Bytes::new;

    let forbidden_calls = [
        Call::ChangePresence(PresenceCommand::Fence { epoch }, parameters()),
        Call::ChangePresence(PresenceCommand::Activate { start_epoch, epoch }, parameters()),
        Call::ChangePresence(PresenceCommand::Discard { start_epoch }, parameters()),
        Call::ChangePresenceWithProof {
            presence_command: PresenceCommand::Discard { start_epoch },
            params: parameters(),
            proof: DiscardProof::ReleasedByAdmin,
        },
        Call::ActivateOutdated { start_epoch, epoch, params: parameters() },
        Call::DeleteFromCopy { buckets: vec![BUCKET.into()], keys: Vec::new() },
        Call::DeleteCopy { step: 0 },
        Call::DeleteCopyWithProof { step: 0, proof: DiscardProof::ReleasedByAdmin },
        Call::AddPermanentFeedConsumer { feed_consumer: feed_consumer() },
        Call::AddFeedConsumer { feed_consumer: feed_consumer() },
        Call::RemoveFeedConsumer { feed_consumer: feed_consumer() },
        Call::AwaitUploads { epoch },
        Call::AwaitEndpointUploads { epoch },
        Call::Damage(DamageCall::ReportRepairResults { repaired: Vec::new(), unrecoverable: vec![(1, 0)] }),
        Call::UnsentWrite(unsent_writes::UnsentWriteCall::Download {
            id: String::new(),
            offset: 0,
            allow_sse_s3: false,
        }),
        Call::BeginReplication,
        Call::Scan(bulkhead_transfer::chain_scan::ScanCall::Finish { id: 0 }),
        Call::Export { feed_consumer: "another".into(), position: empty_bytes() },
        Call::ExportPages(ExportPages::single_page("another".into(), empty_bytes())),
        Call::ImportPages(ImportPages {
            start_epoch: Epoch(2),
            expected_import_step: 0,
            position: empty_bytes(),
            pages: Vec::new(),
            staged_import_id: None,
        }),
    ];

    for grant in [
        export_grant(),
        IMPORT_GRANT,
        TicketGrant::SendReplicas { job_number: 0 },
        TicketGrant::ReceiveReplicas,
        TicketGrant::Backup { feed_consumer: feed_consumer() },
        TicketGrant::Restore { start_epoch },
        TicketGrant::RestoreObjects { bucket: BUCKET.into() },
        TicketGrant::SendUnsentWrites,
        TicketGrant::ReceiveUnsentWrites,
        TicketGrant::ReadChunksForRepair,
        TicketGrant::RepairLostChunks,
        TicketGrant::RestoreLockedObjects { bucket: BUCKET.into() },
        TicketGrant::AuthenticateBackup,
    ] {
        let client = cell.worker_client(1, grant, None).await;
        for call in &forbidden_calls {
            assert_rejected(&client, call, TicketError::NotGranted).await;
        }
    }
}

#[tokio::test]
async fn ticket_reads_only_its_accounts_chunks_even_after_overwrite() {
    let (source, _target) = TestCell::start_pair().await;
    let own_client = source.worker_client(1, export_grant(), None).await;
    let other_account_client = source.worker_client(2, export_grant(), None).await;
    let (_, _, blob) = source.large_object().await;
    let read_call = Call::ReadChunk { blob: blob.into(), index: 0, len: 100 };
    let chunk = own_client.read_chunk(blob.into(), (0, 100)).await.expect("the account's own chunk");
    assert_rejected(&other_account_client, &read_call, TicketError::NotOwned).await;

    first_page(&own_client).await;
    source.put("large", random_body(3, 1)).await;
    let state = keys::blobs::row(blob)
        .get(source.transfer_service.view_if_account_is_served(account(1)).await.expect("served").reader());
    assert!(matches!(state, Ok(Some(BlobState::Released { .. }))));
    assert_eq!(own_client.call(&read_call).await, Ok(chunk));
    assert_rejected(&other_account_client, &read_call, TicketError::NotOwned).await;
}

#[tokio::test]
async fn ticket_cannot_access_replicas_of_another_account() {
    let cell = TestCell::start_source().await;
    let (BucketId(bucket), object, _) = cell.large_object().await;
    let peer_key = Some(cell.public_key().await);
    let role = (account(1), "/", "role", "id", Vec::<String>::new(), BUCKET);
    let destination = ReplicationDestination {
        bucket: "other".into(),
        expected_owner: None,
        kms_key: None,
        storage_class: None,
        overrides_owner: false,
    };
    let replica =
        call::encode(&(format::REPLICATION_MIN_FORMAT, role, destination, "large", object.version().id, None::<()>));
    let replica = cell.shared_transfer_key(&cell, None).await.sign(MessageKind::Replica, replica);
    let other_account_client = cell.worker_client(2, TicketGrant::SendReplicas { job_number: 0 }, peer_key).await;

    for call in [
        Call::ReadQueue {
            queue: ReplicationQueue { account: account(1), bucket_id: bucket, is_failed_queue: false },
            after: Bytes::new(),
        },
        Call::RecordReplicationOutcomes { bucket, versions: Vec::new(), receipts: [].into() },
        Call::ReadFlattened { replica, blob: 0, index: 0 },
    ] {
        assert_rejected(&other_account_client, &call, TicketError::NotOwned).await;
    }
}

#[tokio::test]
async fn new_replication_job_revokes_earlier_tickets_of_account() {
    let cell = TestCell::start_source().await;
    let (BucketId(bucket), _, blob) = cell.large_object().await;
    let record_outcomes_call = Call::RecordReplicationOutcomes { bucket, versions: Vec::new(), receipts: [].into() };
    let start_job = async || {
        cell.worker_client(
            1,
            TicketGrant::SendReplicas { job_number: cell.call_ok(Call::BeginReplication).await },
            None,
        )
        .await
    };
    let old_client = start_job().await;
    let new_client = start_job().await;
    assert_eq!(new_client.call(&record_outcomes_call).await, Ok(()));

    for call in [
        record_outcomes_call,
        Call::ListReplicationQueues,
        Call::ReadQueue {
            queue: ReplicationQueue { account: account(1), bucket_id: bucket, is_failed_queue: false },
            after: Bytes::new(),
        },
        Call::ReadChunk { blob: blob.into(), index: 0, len: 100 },
    ] {
        assert_rejected(&old_client, &call, TicketError::Revoked).await;
        assert_eq!(
            old_client.call_with_error_code::<()>(&call).await.map_err(|coded| coded.code),
            Err(TransferErrorCode::TicketRevoked)
        );
    }

    let other_account_client = cell.worker_client(2, TicketGrant::SendReplicas { job_number: 0 }, None).await;
    assert_eq!(other_account_client.call(&Call::ListReplicationQueues).await, Ok(Vec::<ReplicationQueue>::new()));
}

#[tokio::test]
async fn exported_keys_cannot_be_decrypted_by_machine_token_or_third_cell() {
    // Give the third cell the same cell key as the target, to show that the cell key is not enough to decrypt the page.
    let (source, target) = TestCell::start_pair().await;
    let third_cell = TestCell::start(2, MACHINE_TOKEN).await;
    let peer_key = Some(target.public_key().await);
    let signed_page = first_page(&source.worker_client(1, export_grant(), peer_key).await).await;
    let page = &signed_page[..signed_page.len() - 32];
    assert!(target.can_decrypt(target.shared_transfer_key(&source, Some(1)).await, page).await);
    assert!(!target.can_decrypt(target.transfer_service.transfer_key.clone(), page).await);
    assert!(!third_cell.can_decrypt(third_cell.shared_transfer_key(&source, Some(1)).await, page).await);

    let page_without_peer_key = first_page(&source.worker_client(1, export_grant(), None).await).await;
    assert!(
        !target
            .can_decrypt(
                target.transfer_service.transfer_key.clone(),
                &page_without_peer_key[..page_without_peer_key.len() - 32]
            )
            .await
    );

    let admin_client =
        CellClient::new(cell_id(), account(1), Client::new(Some(&admin_token()), None), &source.listen().await);
    assert!(
        target.can_decrypt(target.transfer_service.transfer_key.clone(), &first_page(&admin_client).await).await,
        "without a peer, the page is encrypted with the machine token"
    );

    let sample: Bytes =
        admin_client.with_peer_key(target.public_key().await).call(&Call::ExportSample).await.expect("allowed");
    assert!(target.can_decrypt(target.shared_transfer_key(&source, Some(1)).await, &sample).await);

    target
        .transfer_service
        .execute(Command::Move(MoveCommand::CreateTransferPrivateKey(TransferPrivateKey(vec![1]))))
        .await
        .expect("a second private key is accepted but ignored");
    assert_eq!(Some(target.public_key().await), peer_key, "the cell keeps its first key pair");
}

#[tokio::test]
async fn worker_can_deliver_page_but_not_alter_or_redirect_it() {
    let (source, target) = TestCell::start_pair().await;
    let page = first_page(&source.worker_client(1, export_grant(), Some(target.public_key().await)).await).await;
    let peer_key = Some(source.public_key().await);
    let position = target.status().await.position;
    let import = |page| import_call(0, position.clone(), page);
    let mut altered_page = page.to_vec();
    altered_page[page.windows(5).position(|text| text == b"small").expect("the object's key")] = b'S';

    for (account_number, grant, call) in [
        (1, IMPORT_GRANT, import(altered_page.into())),
        (
            1,
            IMPORT_GRANT,
            import(target.next_page(&source).await.expect("a page that is encrypted with the machine token")),
        ),
        (2, IMPORT_GRANT, import(page.clone())),
        (1, IMPORT_GRANT, Call::Undo(UndoCall::Import { start_epoch: COPY_START_EPOCH, page: page.clone() })),
        (1, TicketGrant::ReceiveReplicas, Call::StoreReplica { replica: page.clone() }),
        (1, TicketGrant::ReceiveUnsentWrites, unsent_writes::UnsentWriteCall::Store { version: page.clone() }.into()),
    ] {
        assert_rejected(&target.worker_client(account_number, grant, peer_key).await, &call, TicketError::NotAuthentic)
            .await;
    }

    let ImportedPages { receipt, .. } =
        target.worker_client(1, IMPORT_GRANT, peer_key).await.call(&import(page)).await.expect("unaltered");
    assert_eq!(target.complete_import(&source, receipt).await, 3);
    target.complete_move_from(&source).await;
    assert!(target.has_object_with_body("large", &random_body(1, LARGE_OBJECT_BYTES)).await);
}

#[tokio::test]
async fn worker_of_the_previous_release_gets_single_pages() {
    let (source, target) = TestCell::start_pair().await;
    let export = Call::Export { feed_consumer: FEED_CONSUMER.into(), position: Bytes::new() };
    let sender = source.worker_client(1, export_grant(), Some(target.public_key().await)).await;

    let exported: ExportedPage = sender.call(&export).await.expect("granted");

    assert!(exported.page.is_some() && exported.is_last);
}

#[tokio::test]
async fn worker_cannot_alter_swap_or_withhold_chunks() {
    let (source, target) = TestCell::start_pair().await;
    let signing_client = async |cell: &TestCell, grant, peer: &TestCell| {
        let peer_key = Some(peer.public_key().await);
        let client = cell.worker_client(1, export_grant(), peer_key).await;
        let chunk_signer = Some(cell_id());
        client.renew_ticket(ticket_key().issue(&TicketClaims { peer_key, chunk_signer, ..ticket_claims(1, grant) }));
        client
    };
    let sender = signing_client(&source, export_grant(), &target).await;
    let receiver = signing_client(&target, IMPORT_GRANT, &source).await;
    let unsigned_receiver = target.worker_client(1, IMPORT_GRANT, Some(source.public_key().await)).await;

    let import = import_call(0, target.status().await.position, first_page(&sender).await);
    let Ok(ImportedPages { receipt: ImportReceipt::NeedsChunks { import_id, blobs }, .. }) =
        receiver.call(&import).await
    else {
        panic!("the page has a large object");
    };
    let mut chunks = Vec::new();
    for chunk in blobs[0].chunks() {
        chunks.push(sender.read_chunk(blobs[0].id, chunk).await.expect("granted"));
    }

    let write = |index, chunk| Call::WriteChunk { import_id, blob_index: 0, index, chunk };
    let altered = Chunk::new(random_body(9, chunks[0].bytes.len()));
    for chunk in [altered, chunks[1].clone(), Chunk::unrecoverable_placeholder()] {
        assert_rejected(&receiver, &write(0, chunk.clone()), "corrupted in transit").await;
        assert_rejected(&unsigned_receiver, &write(0, chunk), "corrupted in transit").await;
    }

    for (index, chunk) in (0..).zip(chunks) {
        receiver.call::<()>(&write(index, chunk)).await.expect("authentic");
    }
    receiver.call::<AccountStatus>(&Call::CommitImport { import_id }).await.expect("all chunks are stored");
    target.complete_move_from(&source).await;
    assert!(target.has_object_with_body("large", &random_body(1, LARGE_OBJECT_BYTES)).await);
}

#[tokio::test]
async fn restore_ticket_needs_encrypted_key_and_cannot_alter_other_accounts() {
    let (source, target) = TestCell::start_pair().await;
    let encrypted_backup_key = |account_number| {
        ticket_key().seal_backup_key(&Rng::from_seed(account_number), account(account_number), &BackupKey([9; 32]))
    };
    let backup_call = |key| Call::ExportBackupSealed {
        feed_consumer: FEED_CONSUMER.into(),
        position: Bytes::new(),
        committed_position: Bytes::new(),
        key,
    };

    let backup_client =
        source.worker_client(1, TicketGrant::Backup { feed_consumer: FEED_CONSUMER.into() }, None).await;
    assert_rejected(&backup_client, &backup_call(encrypted_backup_key(2)), TicketError::NotAuthentic).await;
    let BackupPage { exported, inline_bodies: bodies, .. } =
        backup_client.call(&backup_call(encrypted_backup_key(1))).await.expect("granted");
    let page = exported.page.expect("a first page");
    assert!(target.can_decrypt(TransferKey::from_bytes([9; 32]), &page).await, "the format of backups is unchanged");

    let restore = |page| Call::RestoreSealed {
        start_epoch: COPY_START_EPOCH,
        step: 1,
        page,
        bodies: bodies.clone(),
        lost_blobs: Vec::new(),
        key: encrypted_backup_key(1),
    };

    let restore_client = target.worker_client(1, TicketGrant::Restore { start_epoch: COPY_START_EPOCH }, None).await;
    assert_rejected(&restore_client, &restore(page.clone()), "not being restored").await;
    target.call_ok::<()>(Call::AddPermanentFeedConsumer { feed_consumer: RESTORE_FEED_CONSUMER.into() }).await;

    target.transfer_service.execute(put_account(2, 1)).await.expect("a new account");
    target.transfer_service.execute(create_bucket("other", 2, 2)).await.expect("a new bucket");
    for presence_command in
        [PresenceCommand::Fence { epoch: COPY_START_EPOCH }, PresenceCommand::KeepAsCopy { epoch: COPY_START_EPOCH }]
    {
        target
            .transfer_service
            .change_presence(
                account(2),
                (presence_command, PresenceCommandParams::default()),
                DiscardProof::IncompleteOrRestored,
            )
            .await
            .expect("the account becomes a copy");
    }

    let mut altered_page: TransferPage = format::decode(&page).expect("a page");
    altered_page.page.buckets[0].name = "other".into();
    altered_page.page.buckets[0].bucket_metadata.as_mut().expect("the bucket exists").bucket.claim_id = ClaimId(3);
    assert_rejected(&restore_client, &restore(altered_page.encode()), "has a bucket named other").await;
    altered_page.page.last_bucket_id = u64::MAX;
    assert_rejected(&restore_client, &restore(altered_page.encode()), TicketError::NotAuthentic).await;
    assert!(matches!(restore_client.call(&restore(page)).await, Ok(ImportReceipt::NeedsChunks { .. })));
}
