//! Tests that a backup continues only in the history that started it, and that a scan finds a chain which mixes two.

use super::{
    BUCKET, FEED_CONSUMER, TestCell, account, create_bucket,
    dishonest_workers::{SECRETS_KEY, sealed_key},
    random_body,
};
use crate::{backup_comparison::BackupComparison, secrets::TransferKey};
use bulkhead_cell_index::keys;
use bulkhead_cell_limits::moves::FEED_POSITION_SAVE_ENTRIES;
use bulkhead_index_testing::{delete_bucket, delete_objects};
use bulkhead_model::tagged::Tagged;
use bulkhead_service::env::Rng;
use bulkhead_transfer::{
    backup::{BackupPage, ExportBackup, FeedWitness},
    call::{Call, TransferFailure},
    chain_scan::{PassOutcome, ScanCall, ScanResponse, ScanTerms, ScannedPage},
    terms::ChainPurpose,
    ticket::TicketGrant,
};
use bytes::Bytes;
use futures::StreamExt as _;

/// A backup chain in memory.
struct TestChain {
    cell: TestCell,
    pages: Vec<BackupPage>,
    position: Bytes,
    witness: Option<FeedWitness>,
}

impl TestChain {
    /// Starts a cell, and makes a full backup.
    async fn start() -> Self {
        let cell = TestCell::start_source().await;
        cell.call_ok::<()>(Call::AddPermanentFeedConsumer { feed_consumer: FEED_CONSUMER.into() }).await;
        cell.digests().await;

        let mut chain = Self { cell, pages: Vec::new(), position: Bytes::new(), witness: None };
        chain.back_up().await;
        chain
    }

    async fn export(&self, witness: Option<FeedWitness>) -> Result<(BackupPage, FeedWitness), TransferFailure> {
        let grant = TicketGrant::Backup { feed_consumer: FEED_CONSUMER.into() };
        let client = self.cell.chain_client(grant, ChainPurpose::Write { account_digest: 1 }).await;
        let request = ExportBackup {
            feed_consumer: FEED_CONSUMER.into(),
            position: self.position.clone(),
            witness,
            committed_position: self.position.clone(),
            key: sealed_key(),
        };
        client.call(&Call::ExportBackup(Tagged(request))).await
    }

    /// Returns whether the page is the last.
    async fn add_page(&mut self) -> bool {
        let (page, witness) = self.export(self.witness).await.expect("the history is the same");
        let is_last = page.exported.is_last;
        self.position = page.exported.position.clone();
        self.witness = Some(witness);
        self.pages.extend(page.exported.page.is_some().then_some(page));
        is_last
    }

    async fn back_up(&mut self) {
        while !self.add_page().await {}
    }

    async fn put_and_back_up(&mut self, key: &str) {
        self.cell.put(key, random_body(self.pages.len() as u64, 10)).await;
        self.back_up().await;
    }

    /// Compares some of the pages with the last backup. Also returns the number of passes.
    fn compare(&self, is_included: impl Fn(usize) -> bool, rows_per_pass_max: usize) -> (PassOutcome, usize) {
        let expected = self.pages.last().and_then(|page| page.digests.clone()).expect("a complete backup");
        let key = TransferKey::from_bytes(SECRETS_KEY.0).encryption_key;
        let mut comparison = BackupComparison::new(account(1), key, expected, rows_per_pass_max, &Rng::from_seed(1));

        for pass_count in 1..1_000 {
            for (_, page) in self.pages.iter().enumerate().rev().filter(|(number, _)| is_included(*number)) {
                comparison.add_page(page.exported.page.as_ref().expect("rows")).expect("a valid page");
            }
            let outcome = comparison.end_pass();
            if outcome != PassOutcome::NeedsAnotherPass {
                return (outcome, pass_count);
            }
        }
        panic!("the comparison does not finish");
    }
}

#[tokio::test]
async fn backup_continues_only_with_a_witness_of_the_same_history() {
    let mut chain = TestChain::start().await;
    let mut other_chain = TestChain::start().await;
    chain.put_and_back_up("in this history").await;
    other_chain.put_and_back_up("in the other history").await;
    let witness = chain.witness.expect("a witness");

    let at_same_position = FeedWitness { feed_end: witness.feed_end, ..other_chain.witness.expect("a witness") };
    let without_changes = FeedWitness { last_entry_hash: None, ..witness };
    // The pages of a half-written backup can hold changes that lie beyond its position.
    let beyond_position = FeedWitness { feed_end: witness.feed_end + 1, ..witness };
    for other_witness in [Some(at_same_position), Some(without_changes), Some(beyond_position), None] {
        let result = chain.export(other_witness).await;
        assert!(
            matches!(&result, Err(TransferFailure::Permanent(reason)) if reason.contains("another history")),
            "{other_witness:?}: {result:?}"
        );
    }

    chain.put_and_back_up("later").await;
}

#[tokio::test]
async fn witness_covers_the_whole_feed_and_outlives_the_entries_that_were_read() {
    let mut chain = TestChain::start().await;
    let cell = &chain.cell;
    let put = |number: u64| async move { cell.put(&number.to_string(), random_body(number, 1)).await };
    futures::stream::iter(0..=FEED_POSITION_SAVE_ENTRIES).for_each_concurrent(16, put).await;

    chain.add_page().await;
    assert_eq!(chain.witness.expect("a witness").feed_end, chain.cell.status().await.feed_end);
    for _ in 0..3 {
        chain.back_up().await;
    }

    let view = chain.cell.transfer_service.node.index.local_view();
    let feed = keys::feeds::feed(account(1)).get(view.reader()).expect("readable").expect("a feed");
    assert_eq!(feed.consumers[0].next_entry, feed.next_entry - 1);
}

#[tokio::test]
async fn comparison_finds_missing_changes_in_any_number_of_passes() {
    let mut chain = TestChain::start().await;
    let service = chain.cell.transfer_service.clone();
    let bucket_id = || service.node.index.local_view().bucket(BUCKET).expect("readable").expect("a bucket").id;

    service.execute(create_bucket("second", 1, 2)).await.expect("created");
    service.execute(delete_objects(bucket_id(), &["large", "small"])).await.expect("deleted");
    service.execute(delete_bucket(bucket_id(), BUCKET)).await.expect("deleted");
    service.execute(create_bucket(BUCKET, 1, 3)).await.expect("created again");
    for key in ["a", "b", "c", "a"] {
        chain.put_and_back_up(key).await;
    }
    let page_with_overwrite = chain.pages.len() - 1;
    service.execute(delete_objects(bucket_id(), &["b"])).await.expect("deleted");
    chain.back_up().await;

    for rows_per_pass_max in [3, 1_000] {
        let (outcome, pass_count) = chain.compare(|_| true, rows_per_pass_max);
        assert_eq!((outcome, pass_count > 1), (PassOutcome::Equal, rows_per_pass_max == 3));

        for (missing_page, subject) in [(0, "settings"), (page_with_overwrite, "bucket bucket")] {
            let (outcome, _) = chain.compare(|number| number != missing_page, rows_per_pass_max);
            assert!(matches!(&outcome, PassOutcome::Different(text) if text.contains(subject)), "{outcome:?}");
        }
    }
}

#[tokio::test]
async fn scan_compares_authentic_pages_with_the_digests_of_the_backup() {
    let mut chain = TestChain::start().await;
    let first_digests = chain.cell.digests().await;
    chain.put_and_back_up("small").await;

    for (expected, is_equal) in [(chain.cell.digests().await, true), (first_digests, false)] {
        let terms = ScanTerms { id: 7, end_position: chain.position.to_vec(), restore: None };
        let client = chain.cell.chain_client(TicketGrant::AuthenticateBackup, ChainPurpose::Scan(terms)).await;
        client.call::<()>(&Call::Scan(ScanCall::Start)).await.expect("granted");
        client.call::<()>(&Call::Scan(ScanCall::StartComparison(Tagged(expected)))).await.expect("granted");

        for page in chain.pages.iter().rev().cloned() {
            let page = ScannedPage {
                rows: page.exported.page.expect("rows"),
                inline_bodies: page.inline_bodies,
                catalogue: page.catalogue,
                blobs: page.blobs.into_iter().map(|blob| (blob, 0)).collect(),
                signatures: page.signatures.expect("signatures"),
            };
            client.call::<ScanResponse>(&Call::Scan(ScanCall::Page(Box::new(page)))).await.expect("the next page");
        }

        let outcome: PassOutcome = client.call(&Call::Scan(ScanCall::EndPass)).await.expect("granted");
        assert_eq!(outcome == PassOutcome::Equal, is_equal, "{outcome:?}");
    }
}
