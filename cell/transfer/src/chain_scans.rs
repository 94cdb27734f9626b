//! Keeps the [scans](bulkhead_transfer::chain_scan) of signed backup chains that run on this node.

use super::{
    TransferService, backup_comparison::BackupComparison, encode_response, error::TransferError, secrets::TransferKey,
};
use bulkhead_cell_limits::moves::{CHAIN_SCAN_IDLE_TIMEOUT, CHAIN_SCANS_MAX, COMPARED_ROWS_PER_PASS_MAX};
use bulkhead_model::AccountId;
use bulkhead_transfer::{
    call::{AccountDigests, TransferFailure},
    chain_scan::{ChainScan, PassOutcome, ScanCall, ScanResponse, ScanResult, ScanTerms, ScannedPage},
    signing::ChainKey,
    terms::ChainPurpose,
    ticket::TicketError,
};
use bytes::Bytes;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::time::Instant;

/// An account has at most one scan of each kind on a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ScanKind {
    Sample,
    Restore,
}

impl ScanKind {
    fn of(terms: &ScanTerms) -> Self {
        if terms.restore.is_some() { Self::Restore } else { Self::Sample }
    }
}

#[derive(Clone)]
struct RunningScan {
    id: u64,
    scan: Arc<Mutex<ChainScan>>,
    comparison: Arc<Mutex<Option<BackupComparison>>>,
    last_used_at: Instant,
}

#[derive(Default)]
pub(super) struct ChainScans(Mutex<BTreeMap<(AccountId, ScanKind), RunningScan>>);

impl ChainScans {
    /// Counts the object that this import has stored, if it belongs to a restore.
    pub(super) fn record_commit(&self, account: AccountId, import_id: u64) {
        let scan = self.0.lock().get(&(account, ScanKind::Restore)).map(|running| Arc::clone(&running.scan));
        if let Some(scan) = scan {
            scan.lock().record_commit(import_id);
        }
    }

    fn finish(&self, account: AccountId, id: u64) -> Option<ScanResult> {
        let mut scans = self.0.lock();
        let (_, finished) = scans.extract_if(.., |key, running| (key.0, running.id) == (account, id)).next()?;
        drop(scans);
        finished.scan.lock().result()
    }
}

impl TransferService {
    pub(super) async fn handle_scan_call(&self, account: AccountId, call: ScanCall) -> Bytes {
        match call {
            ScanCall::Start => encode_response(self.start_scan(account).await),
            ScanCall::Page(page) => encode_response(self.scan_page(account, page).await),
            ScanCall::Chunk(sampled, chunk) => {
                encode_response(self.advance_scan(account, move |scan, _| Ok(scan.add_chunk(sampled, &chunk))).await)
            }
            ScanCall::Finish { id } => encode_response(Ok(self.chain_scans.finish(account, id))),
            ScanCall::StartComparison(expected) => encode_response(self.start_comparison(account, expected.0).await),
            ScanCall::EndPass => encode_response(self.advance_scan(account, end_pass).await),
        }
    }

    async fn start_scan(&self, account: AccountId) -> Result<(), TransferError> {
        let Some((secrets_key, ChainPurpose::Scan(terms))) = self.signed_chain() else {
            return Err(TicketError::NotGranted.into());
        };
        // A node that is cut off from its cell must leave the scan to another.
        self.node.index.linearizable_view(self.deadline()).await?;

        let now = self.node.env.clock.now();
        let mut scans = self.chain_scans.0.lock();
        scans.retain(|_, running| now < running.last_used_at + CHAIN_SCAN_IDLE_TIMEOUT);
        if scans.len() >= CHAIN_SCANS_MAX
            && let Some((&idlest, _)) = scans.iter().min_by_key(|(_, running)| running.last_used_at)
        {
            scans.remove(&idlest);
        }

        let scan = Arc::new(Mutex::new(ChainScan::new(ChainKey::new(secrets_key), terms.clone())));
        scans.insert(
            (account, ScanKind::of(terms)),
            RunningScan { id: terms.id, scan, comparison: Arc::default(), last_used_at: now },
        );
        Ok(())
    }

    async fn start_comparison(&self, account: AccountId, expected: AccountDigests) -> Result<(), TransferError> {
        let (secrets_key, _) = self.signed_chain().ok_or(TicketError::NotGranted)?;
        let secrets_key = TransferKey::from_bytes(secrets_key.0).encryption_key;
        let new = BackupComparison::new(account, secrets_key, expected, COMPARED_ROWS_PER_PASS_MAX, &self.node.env.rng);
        self.advance_scan(account, move |_, comparison| {
            *comparison = Some(new);
            Ok(())
        })
        .await
    }

    async fn scan_page(&self, account: AccountId, page: Box<ScannedPage>) -> Result<ScanResponse, TransferError> {
        let rng = self.node.env.rng.clone();
        self.advance_scan(account, move |scan, comparison| {
            let rows = page.rows.clone();
            let response = scan.add_page(*page, &rng)?;
            if let (ScanResponse::Authentic(_), Some(comparison)) = (&response, comparison) {
                comparison.add_page(&rows)?;
            }
            Ok(response)
        })
        .await
    }

    async fn advance_scan<T: Send + 'static>(
        &self,
        account: AccountId,
        step: impl FnOnce(&mut ChainScan, &mut Option<BackupComparison>) -> Result<T, TransferError> + Send + 'static,
    ) -> Result<T, TransferError> {
        let RunningScan { scan, comparison, .. } = self.running_scan(account)?.ok_or(TicketError::NotGranted)?;
        self.node.env.tasks.run_blocking_work(move || step(&mut scan.lock(), &mut comparison.lock())).await?
    }

    /// Returns `None` if the terms of the caller's job have no scan.
    ///
    /// # Errors
    /// Fails if this node does not have the job's scan.
    pub(super) fn scan_of_job(&self, account: AccountId) -> Result<Option<Arc<Mutex<ChainScan>>>, TransferError> {
        Ok(self.running_scan(account)?.map(|running| running.scan))
    }

    fn running_scan(&self, account: AccountId) -> Result<Option<RunningScan>, TransferError> {
        let Some((_, ChainPurpose::Scan(terms))) = self.signed_chain() else { return Ok(None) };
        let mut scans = self.chain_scans.0.lock();
        let running = scans.get_mut(&(account, ScanKind::of(terms))).filter(|running| running.id == terms.id);
        let running =
            running.ok_or_else(|| TransferFailure::Transient("this node is no longer reading the backup".into()))?;
        running.last_used_at = self.node.env.clock.now();
        Ok(Some(running.clone()))
    }
}

fn end_pass(scan: &mut ChainScan, comparison: &mut Option<BackupComparison>) -> Result<PassOutcome, TransferError> {
    let outcome = comparison.as_mut().ok_or(TicketError::NotGranted)?.end_pass();
    if outcome == PassOutcome::NeedsAnotherPass {
        scan.start_next_pass();
    } else {
        *comparison = None;
    }
    Ok(outcome)
}
