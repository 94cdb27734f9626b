//! Keeps the [scans](bulkhead_transfer::chain_scan) of signed backup chains that run on this node.

use super::{TransferService, encode_response, error::TransferError};
use bulkhead_cell_limits::moves::{CHAIN_SCAN_IDLE_TIMEOUT, CHAIN_SCANS_MAX};
use bulkhead_model::AccountId;
use bulkhead_transfer::{
    call::TransferFailure,
    chain_scan::{ChainScan, ScanCall, ScanResponse, ScanResult, ScanTerms},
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

struct RunningScan {
    id: u64,
    scan: Arc<Mutex<ChainScan>>,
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
            ScanCall::Page(page) => {
                let rng = self.node.env.rng.clone();
                encode_response(self.advance_scan(account, move |scan| scan.add_page(*page, &rng)).await)
            }
            ScanCall::Chunk(sampled, chunk) => {
                encode_response(self.advance_scan(account, move |scan| Ok(scan.add_chunk(sampled, &chunk))).await)
            }
            ScanCall::Finish { id } => encode_response(Ok(self.chain_scans.finish(account, id))),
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
        scans.insert((account, ScanKind::of(terms)), RunningScan { id: terms.id, scan, last_used_at: now });
        Ok(())
    }

    async fn advance_scan(
        &self,
        account: AccountId,
        step: impl FnOnce(&mut ChainScan) -> Result<ScanResponse, TransferFailure> + Send + 'static,
    ) -> Result<ScanResponse, TransferError> {
        let scan = self.scan_of_job(account)?.ok_or(TicketError::NotGranted)?;
        Ok(self.node.env.tasks.run_blocking_work(move || step(&mut scan.lock())).await??)
    }

    /// Returns `None` if the terms of the caller's job have no scan.
    ///
    /// # Errors
    /// Fails if this node does not have the job's scan.
    pub(super) fn scan_of_job(&self, account: AccountId) -> Result<Option<Arc<Mutex<ChainScan>>>, TransferError> {
        let Some((_, ChainPurpose::Scan(terms))) = self.signed_chain() else { return Ok(None) };
        let mut scans = self.chain_scans.0.lock();
        let running = scans.get_mut(&(account, ScanKind::of(terms))).filter(|running| running.id == terms.id);
        let running =
            running.ok_or_else(|| TransferFailure::Transient("this node is no longer reading the backup".into()))?;
        running.last_used_at = self.node.env.clock.now();
        Ok(Some(Arc::clone(&running.scan)))
    }
}
