//! Tests of transferring objects that share blobs.

use super::{BUCKET, Cell, LARGE, body};
use crate::moves::{error::MoveError, export::Parcel, translate};
use bulkhead_cell_index::{
    command::{Command, PutObject, Refusal},
    format, keys,
    manifest::{Manifest, Run},
    record::{BucketId, Layout, Object},
    residence::MoveCommand,
    sharing::{References, ShareCommand},
    testing::{account, audit, create_bucket, delete, delete_bucket, put, sharing::duplicates},
};
use bulkhead_cell_limits::DROPPED_ROWS_PER_COMMAND;
use bulkhead_cell_ops::range::chunk_id;
use bulkhead_model::Epoch;
use bulkhead_moves::{
    Order,
    call::{Call, Failure, Status},
    discard::DiscardProof,
};

/// Sorts after [`BUCKET`], so its rows come later in a page.
const LATER: &str = "zzz";

impl Cell {
    pub(super) fn bucket_id(&self, name: &str) -> BucketId {
        let view = self.moves.cell.index.local();
        keys::buckets::by_name(name).get(view.reader()).expect("readable").expect("the bucket exists").id
    }

    pub(super) fn record(&self, key: &str) -> Object {
        self.moves.cell.index.local().object(self.bucket_id(BUCKET), key).expect("readable").expect("the object exists")
    }

    pub(super) async fn apply(&self, command: Command) {
        self.moves.execute(command).await.expect("the command is accepted");
    }

    /// Stores an object that references blobs of [`BUCKET`].
    pub(super) async fn share(
        &self,
        bucket: &str,
        key: &str,
        Object { len, layout, encryption, manifest, .. }: Object,
    ) {
        let put = Box::new(PutObject { encryption, ..put(self.bucket_id(bucket), key, 1, len, layout, None) });
        let references = References { source: Some(self.bucket_id(BUCKET)), ..References::default() };
        self.apply(Command::Share(ShareCommand::PutObject { put, manifest, references })).await;
    }

    async fn parcel(&self, source: &Self) -> Parcel {
        format::decode(&self.next_page(source).await.expect("a page")).expect("the page decodes")
    }

    async fn assert_equals(&self, source: &Self) {
        assert_eq!(source.digests().await.difference(&self.digests().await), None);
        audit::references(self.moves.cell.index.local().reader());
    }
}

/// An object of zeros whose record takes 12 bytes for each run.
fn sparse(like: Object, runs: usize) -> Object {
    let manifest = Manifest { pieces: Vec::new(), runs: vec![Run { source: None, offset: u64::MAX, len: 1 }; runs] };
    Object { len: runs as u64, layout: Layout::Segments(Vec::new()), manifest: Some(Box::new(manifest)), ..like }
}

#[tokio::test]
async fn a_shared_blob_is_transferred_and_inspected_once() {
    let (source, target) = Cell::pair().await;
    for (round, chunks) in [("same page", 3), ("later page", 0)] {
        for key in ["large", "small"] {
            source.share(BUCKET, &format!("{key}, {round}"), source.record(key)).await;
        }
        assert_eq!(target.catch_up(&source).await, chunks, "{round}");
    }
    target.assert_equals(&source).await;
    assert!(duplicates(target.moves.cell.index.local().reader(), account(1)).is_empty());
    assert_eq!(target.inspect().await.expect("intact") / LARGE as u64, 1);
    target.damage();
    assert!(matches!(target.inspect().await, Err(Failure::Transient(_))));
}

#[tokio::test]
async fn a_kept_copy_follows_an_object_into_another_bucket_without_a_transfer() {
    for deletes_bucket in [false, true] {
        let (old, new) = Cell::pair().await;
        new.take_over(&old).await;
        new.apply(create_bucket(LATER, 1, 2)).await;
        new.share(LATER, "renamed", new.record("large")).await;
        new.apply(delete(new.bucket_id(BUCKET), &["large", "small"])).await;
        if deletes_bucket {
            new.apply(delete_bucket(new.bucket_id(BUCKET), BUCKET)).await;
        }
        assert_eq!(old.catch_up(&new).await, 0);
        old.order(Order::Prepare { began: Epoch(2), keeps: Some(Epoch(1)) }).await.expect("the move back begins");
        old.assert_equals(&new).await;
        assert_eq!(old.inspect().await.expect("intact") / LARGE as u64, 1);
    }
}

#[tokio::test]
async fn a_damaged_blob_is_not_reused() {
    let (source, target) = Cell::pair().await;
    target.catch_up(&source).await;
    let blob = target.record("large").layout.first_blob().expect("the object has a blob");
    target.damage();
    target.moves.cell.chunks.note_lost(chunk_id(blob, 0), false);
    for (key, chunks) in [("second", 3), ("third", 0)] {
        source.share(BUCKET, key, source.record("large")).await;
        assert_eq!(target.catch_up(&source).await, chunks);
    }
    target.take_over(&source).await;
    assert!(target.has("third", &body(1, LARGE)).await);
}

#[tokio::test]
async fn the_remains_of_a_discarded_copy_are_not_reused() {
    let (source, target) = Cell::pair().await;
    // These rows are deleted before the large object.
    for n in 0..3 * DROPPED_ROWS_PER_COMMAND {
        source.share(BUCKET, &n.to_string(), source.record("small")).await;
    }
    target.catch_up(&source).await;
    target.must::<Status>(Call::ProvenForget { step: target.status().await.step, proof: DiscardProof::Released }).await;
    target.begin_copy(&source).await;
    assert_eq!(target.catch_up(&source).await, 3);
    target.assert_equals(&source).await;
}

#[tokio::test]
async fn a_page_is_refused_if_its_blob_was_released_after_the_translation() {
    for key in ["large", "small"] {
        let (source, target) = Cell::pair().await;
        target.catch_up(&source).await;
        source.share(BUCKET, "copy", source.record(key)).await;
        let parcel = target.parcel(&source).await;
        let reusable = Some(target.moves.reusable(account(1)));
        let stale = translate::page(target.moves.cell.index.local().reader(), parcel, Vec::new(), reusable);
        source.apply(delete(source.bucket_id(BUCKET), &[key, "copy"])).await;
        target.catch_up(&source).await;

        let step = target.status().await.step + 1;
        let page = Box::new(stale.expect("no new blob").page);
        let import = MoveCommand::ImportShared { account: account(1), began: Epoch(1), step, page };
        let refused = target.moves.execute(Command::Move(import)).await.expect_err("the blob is gone");
        assert!(matches!(refused, MoveError::Refused(Refusal::NotShared)), "{refused}");
        assert!(matches!(Failure::from(refused), Failure::Transient(_)));
    }
}

#[tokio::test]
async fn a_target_with_format_13_gets_a_blob_for_each_copy() {
    let (source, target) = Cell::pair().await;
    source.share(BUCKET, "copy", source.record("large")).await;
    let parcel = target.parcel(&source).await;
    let fresh = (1..=3_u128).map(Into::into).collect();
    let translated = translate::page(target.moves.cell.index.local().reader(), parcel, fresh, None).expect("a page");
    assert_eq!(translated.wanted.len(), 2);
    assert!(translated.page.formats().max() < Some(format::V14));
}

#[tokio::test]
async fn a_record_of_three_megabytes_moves_and_an_invalid_manifest_does_not() {
    let (source, target) = Cell::pair().await;
    source.share(BUCKET, "sparse", sparse(source.record("large"), 250_000)).await;
    target.catch_up(&source).await;
    target.assert_equals(&source).await;

    let valid = sparse(source.record("large"), 2);
    source.share(BUCKET, "short", valid.clone()).await;
    let mut parcel = target.parcel(&source).await;
    parcel.page.buckets[0].rows[0].value = Some(format::encode(&Object { len: 3, ..valid }).into());
    let refused = target.import(target.status().await.step + 1, parcel.encode()).await;
    assert_eq!(refused.err(), Some(MoveError::from(Refusal::NotImported).into()));
}
