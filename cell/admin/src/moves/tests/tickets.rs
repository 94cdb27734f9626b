//! Tests of what a worker can do with a ticket, through the real route and [`Link`].

use super::{BUCKET, Cell, FLEET_TOKEN, FOLLOWER, LARGE, account, body, create_bucket, put_account};
use crate::moves::{
    Moves,
    error::MoveError,
    export::Parcel,
    secrets::{Message, TransferKey},
    tickets::{Gate, authenticate},
};
use axum::middleware::from_fn_with_state;
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    command::Command,
    format, keys,
    record::{BlobId, BucketId, Layout, Object},
    replication::Destination,
    residence::{MoveCommand, PrivateKey},
};
use bulkhead_model::{CellId, ClaimId, Epoch, Timestamp, error_text::ErrorCode};
use bulkhead_moves::{
    Link, Order,
    backup::{BackupKey, BackupPage},
    call::{self, Call, Exported, Failure, Receipt, Terms},
    damage::DamageCall,
    discard::{DiscardProof, RESTORE_FOLLOWER},
    replication::Queue,
    rescue,
    ticket::{Claims, Grant, PublicKey, Ticket, TicketError, TicketKey},
    undo::UndoCall,
};
use bulkhead_service::{
    auth::Token,
    client::Client,
    env::Rng,
    http::{self as server, Options},
};
use bytes::Bytes;

const BEGAN: Epoch = Epoch(1);
const IMPORT: Grant = Grant::Import { began: BEGAN };

fn export() -> Grant {
    Grant::Export { follower: FOLLOWER.into() }
}

fn name() -> CellId {
    "c1".parse().expect("a label")
}

fn admin_token() -> Token {
    Token::new(&"admin".repeat(8)).expect("long enough")
}

fn issuer() -> TicketKey {
    TicketKey::new(&name(), &admin_token())
}

fn claims(number: u64, grant: Grant) -> Claims {
    Claims { account: account(number), grant, peer: None, expires: Timestamp(u64::MAX) }
}

impl Cell {
    async fn listen(&self) -> [std::net::SocketAddr; 1] {
        let env = &self.moves.cell.env;
        let gate = from_fn_with_state(Gate::new(&name(), admin_token(), env.clock.clone()), authenticate);
        let routes = self.moves.clone().routes::<()>().route_layer(gate);
        [server::serve(env, ([127, 0, 0, 1], 0).into(), Options::new("admin"), routes).await.expect("a port").address]
    }

    async fn public(&self) -> PublicKey {
        self.moves.public_key().await.expect("the cell has the newest format")
    }

    async fn worker(&self, number: u64, grant: Grant, peer: Option<PublicKey>) -> Link {
        self.public().await;
        let ticket = issuer().issue(&Claims { peer, ..claims(number, grant) });
        Link::with_ticket(name(), account(number), Client::new(None, None), &self.listen().await, ticket)
    }

    async fn key_with(&self, peer: &Self, number: Option<u64>) -> TransferKey {
        self.public().await;
        let shared = self.moves.shared_secret(peer.public().await).await.expect("a valid key");
        TransferKey::of_pair(&shared, number.map(account))
    }

    async fn opens(&self, key: TransferKey, page: &[u8]) -> bool {
        let mut parcel: Parcel = format::decode(page).expect("a page");
        let moves = Moves { key, ..self.moves.clone() };
        let opened = moves.unseal(&moves.cell.index.local(), account(1), &mut parcel.page).await;
        assert!(matches!(opened, Ok(()) | Err(MoveError::Secrets)), "{opened:?}");
        opened.is_ok()
    }

    async fn large_object(&self) -> (BucketId, Object, BlobId) {
        let view = self.moves.serving(account(1)).await.expect("served");
        let bucket = view.bucket(BUCKET).expect("readable").expect("created").id;
        let object: Object = view.object(bucket, "large").expect("readable").expect("stored");
        let Layout::Segments(segments) = object.layout.clone() else { panic!("the object is inline") };
        (bucket, object, segments[0].blob)
    }
}

async fn assert_refused(link: &Link, call: &Call, why: impl ToString) {
    let answer = link.call::<()>(call).await;
    assert!(
        matches!(&answer, Err(Failure::Transient(text)) if text.contains(&why.to_string())),
        "{call:?}: {answer:?}"
    );
}

async fn first_page(source: &Link) -> Bytes {
    let export = Call::Export { follower: FOLLOWER.into(), position: Bytes::new() };
    source.call::<Exported>(&export).await.expect("granted").page.expect("a first page")
}

#[tokio::test]
async fn a_ticket_is_refused_for_another_account_or_cell_after_its_expiry_and_when_altered() {
    let cell = Cell::source().await;
    let valid = claims(1, export());
    let link = cell.worker(1, export(), None).await;
    let fork = link.fork();
    let expired = issuer().issue(&Claims { expires: Timestamp(1), ..valid.clone() });
    let [new, old] = [&issuer().issue(&valid), &expired].map(call::encode);
    let extended: Ticket = call::decode(&[&new[..new.len() - 64], &old[old.len() - 64..]].concat()).expect("a string");
    for (ticket, why) in [
        (issuer().issue(&claims(2, export())), TicketError::OtherAccount),
        (TicketKey::new(&"c2".parse().expect("a label"), &admin_token()).issue(&valid), TicketError::Invalid),
        (TicketKey::new(&name(), &Token::new(FLEET_TOKEN).expect("long enough")).issue(&valid), TicketError::Invalid),
        (expired, TicketError::Expired),
        (extended, TicketError::Invalid),
    ] {
        link.renew(ticket);
        assert_refused(&fork, &Call::Status, why).await;
    }
    link.renew(issuer().issue(&valid));
    assert_eq!(fork.status().await.expect("renewed").objects, 2);
}

#[tokio::test]
async fn no_ticket_allows_a_fence_a_deletion_or_the_calls_of_another_job() {
    let cell = Cell::source().await;
    let follower = || FOLLOWER.to_owned();
    let epoch = BEGAN;
    let began = BEGAN;
    let terms = Terms::default;
    let bytes = Bytes::new;
    let forbidden = [
        Call::Order(Order::Fence { epoch }, terms()),
        Call::Order(Order::Activate { began, epoch }, terms()),
        Call::Order(Order::Discard { began }, terms()),
        Call::ProvenOrder { order: Order::Discard { began }, terms: terms(), proof: DiscardProof::Released },
        Call::ActivateOutdated { began, epoch, terms: terms() },
        Call::Drop { buckets: vec![BUCKET.into()], keys: Vec::new() },
        Call::Forget { step: 0 },
        Call::ProvenForget { step: 0, proof: DiscardProof::Released },
        Call::Pin { follower: follower() },
        Call::Follow { follower: follower() },
        Call::Unfollow { follower: follower() },
        Call::AwaitUploads { epoch },
        Call::AwaitEndpointUploads { epoch },
        Call::Damage(DamageCall::Searched { repaired: Vec::new(), unrecoverable: vec![(1, 0)] }),
        Call::Rescue(rescue::Call::Download { id: String::new(), offset: 0, allow_sse_s3: false }),
        Call::Back { follower: follower(), position: bytes(), stored: bytes(), key: BackupKey([1; 32]) },
        Call::Restore { began, step: 1, page: bytes(), bodies: Vec::new(), lost: Vec::new(), key: BackupKey([1; 32]) },
        Call::BeginReplication,
        Call::Export { follower: "another".into(), position: bytes() },
        Call::Import { began: Epoch(2), step: 1, page: bytes() },
    ];
    for grant in [
        export(),
        IMPORT,
        Grant::SendReplicas { job: 0 },
        Grant::ReceiveReplicas,
        Grant::Backup { follower: follower() },
        Grant::Restore { began },
        Grant::RestoreObjects { bucket: BUCKET.into() },
        Grant::SendUnsent,
        Grant::ReceiveUnsent,
        Grant::ReadDamaged,
        Grant::RepairDamaged,
        Grant::RestoreLockedObjects { bucket: BUCKET.into() },
    ] {
        let link = cell.worker(1, grant, None).await;
        for call in &forbidden {
            assert_refused(&link, call, TicketError::NotGranted).await;
        }
    }
}

#[tokio::test]
async fn a_ticket_reads_only_the_chunks_of_its_account_even_after_their_release() {
    let (source, _target) = Cell::pair().await;
    let own = source.worker(1, export(), None).await;
    let other = source.worker(2, export(), None).await;
    let (_, _, blob) = source.large_object().await;
    let read = Call::ReadChunk { blob: blob.into(), index: 0, len: 100 };
    let chunk = own.chunk(blob.into(), (0, 100)).await.expect("the account's own chunk");
    assert_refused(&other, &read, TicketError::NotOwned).await;

    first_page(&own).await;
    source.put("large", body(3, 1)).await;
    let state = keys::blobs::row(blob).get(source.moves.serving(account(1)).await.expect("served").reader());
    assert!(matches!(state, Ok(Some(BlobState::Released { .. }))));
    assert_eq!(own.call(&read).await, Ok(chunk));
    assert_refused(&other, &read, TicketError::NotOwned).await;
}

#[tokio::test]
async fn a_ticket_does_not_reach_the_replicas_of_another_account() {
    let cell = Cell::source().await;
    let (BucketId(bucket), object, _) = cell.large_object().await;
    let peer = Some(cell.public().await);
    let role = (account(1), "/", "role", "id", Vec::<String>::new(), BUCKET);
    let to = Destination { bucket: "other".into(), account: None, key: None, class: None, names_owner: false };
    let replica = call::encode(&(format::FORMAT_OF_REPLICAS, role, to, "large", object.version().id, None::<()>));
    let replica = cell.key_with(&cell, None).await.sign(Message::Replica, replica);
    let other = cell.worker(2, Grant::SendReplicas { job: 0 }, peer).await;
    for call in [
        Call::Queued { queue: Queue { account: account(1), bucket, has_failed: false }, after: Bytes::new() },
        Call::Settle { bucket, versions: Vec::new() },
        Call::ReadFlattened { replica, blob: 0, index: 0 },
    ] {
        assert_refused(&other, &call, TicketError::NotOwned).await;
    }
}

#[tokio::test]
async fn a_new_replication_job_revokes_the_earlier_tickets_of_its_account() {
    let cell = Cell::source().await;
    let (BucketId(bucket), _, blob) = cell.large_object().await;
    let settle = Call::Settle { bucket, versions: Vec::new() };
    let begin =
        async || cell.worker(1, Grant::SendReplicas { job: cell.must(Call::BeginReplication).await }, None).await;
    let old = begin().await;
    let new = begin().await;
    assert_eq!(new.call(&settle).await, Ok(()));
    for call in [
        settle,
        Call::Queues,
        Call::Queued { queue: Queue { account: account(1), bucket, has_failed: false }, after: Bytes::new() },
        Call::ReadChunk { blob: blob.into(), index: 0, len: 100 },
    ] {
        assert_refused(&old, &call, TicketError::Revoked).await;
        assert_eq!(old.call_with_code::<()>(&call).await.map_err(|coded| coded.code), Err(ErrorCode::TicketRevoked));
    }
    let other = cell.worker(2, Grant::SendReplicas { job: 0 }, None).await;
    assert_eq!(other.call(&Call::Queues).await, Ok(Vec::<Queue>::new()));
}

#[tokio::test]
async fn exported_keys_open_neither_with_the_fleet_token_nor_in_a_third_cell() {
    // The third cell even has the cell key of the target.
    let (source, target) = Cell::pair().await;
    let third = Cell::start(2, FLEET_TOKEN).await;
    let peer = Some(target.public().await);
    let signed = first_page(&source.worker(1, export(), peer).await).await;
    let page = &signed[..signed.len() - 32];
    assert!(target.opens(target.key_with(&source, Some(1)).await, page).await);
    assert!(!target.opens(target.moves.key.clone(), page).await);
    assert!(!third.opens(third.key_with(&source, Some(1)).await, page).await);

    let unpaired = first_page(&source.worker(1, export(), None).await).await;
    assert!(!target.opens(target.moves.key.clone(), &unpaired[..unpaired.len() - 32]).await);

    let leader = Link::new(name(), account(1), Client::new(Some(&admin_token()), None), &source.listen().await);
    assert!(target.opens(target.moves.key.clone(), &first_page(&leader).await).await, "as older cells need");
    let sample: Bytes = leader.paired(target.public().await).call(&Call::Sample).await.expect("allowed");
    assert!(target.opens(target.key_with(&source, Some(1)).await, &sample).await);

    target.moves.execute(Command::Move(MoveCommand::CreatePrivateKey(PrivateKey(vec![1])))).await.expect("ignored");
    assert_eq!(Some(target.public().await), peer, "the first key stays");
}

#[tokio::test]
async fn a_worker_can_deliver_a_page_but_cannot_alter_or_redirect_it() {
    let (source, target) = Cell::pair().await;
    let page = first_page(&source.worker(1, export(), Some(target.public().await)).await).await;
    let peer = Some(source.public().await);
    let import = |page| Call::Import { began: BEGAN, step: 1, page };
    let mut altered = page.to_vec();
    altered[page.windows(5).position(|text| text == b"small").expect("the object's key")] = b'S';
    for (number, grant, call) in [
        (1, IMPORT, import(altered.into())),
        (1, IMPORT, import(target.next_page(&source).await.expect("a page for the fleet token"))),
        (2, IMPORT, import(page.clone())),
        (1, IMPORT, Call::Undo(UndoCall::Import { began: BEGAN, page: page.clone() })),
        (1, Grant::ReceiveReplicas, Call::Deliver { replica: page.clone() }),
        (1, Grant::ReceiveUnsent, rescue::Call::Store { version: page.clone() }.into()),
    ] {
        assert_refused(&target.worker(number, grant, peer).await, &call, TicketError::NotAuthentic).await;
    }
    let receipt = target.worker(1, IMPORT, peer).await.call(&import(page)).await.expect("unaltered");
    assert_eq!(target.complete(&source, receipt).await, 3);
    target.take_over(&source).await;
    assert!(target.has("large", &body(1, LARGE)).await);
}

#[tokio::test]
async fn a_restore_ticket_needs_the_sealed_key_and_changes_no_other_copy() {
    let (source, target) = Cell::pair().await;
    let key = |number| issuer().seal(&Rng::from_seed(number), account(number), &BackupKey([9; 32]));
    let back = |key| Call::BackSealed { follower: FOLLOWER.into(), position: Bytes::new(), stored: Bytes::new(), key };
    let reader = source.worker(1, Grant::Backup { follower: FOLLOWER.into() }, None).await;
    assert_refused(&reader, &back(key(2)), TicketError::NotAuthentic).await;
    let BackupPage { exported, bodies, .. } = reader.call(&back(key(1))).await.expect("granted");
    let page = exported.page.expect("a first page");
    assert!(target.opens(TransferKey::of([9; 32]), &page).await, "the format of backups is unchanged");

    let restore = |page| Call::RestoreSealed {
        began: BEGAN,
        step: 1,
        page,
        bodies: bodies.clone(),
        lost: Vec::new(),
        key: key(1),
    };
    let writer = target.worker(1, Grant::Restore { began: BEGAN }, None).await;
    assert_refused(&writer, &restore(page.clone()), "not being restored").await;
    target.must::<()>(Call::Pin { follower: RESTORE_FOLLOWER.into() }).await;

    target.moves.execute(put_account(2, 1)).await.expect("a new account");
    target.moves.execute(create_bucket("other", 2, 2)).await.expect("a new bucket");
    for order in [Order::Fence { epoch: BEGAN }, Order::Keep { epoch: BEGAN }] {
        target.moves.order(account(2), (order, Terms::default()), None).await.expect("the account becomes a copy");
    }
    let mut altered: Parcel = format::decode(&page).expect("a page");
    altered.page.buckets[0].name = "other".into();
    altered.page.buckets[0].head.as_mut().expect("the bucket exists").bucket.claim = ClaimId(3);
    assert_refused(&writer, &restore(altered.encode()), "has a bucket named other").await;
    altered.page.last_bucket = u64::MAX;
    assert_refused(&writer, &restore(altered.encode()), TicketError::NotAuthentic).await;
    assert!(matches!(writer.call(&restore(page)).await, Ok(Receipt::Needs { .. })));
}
