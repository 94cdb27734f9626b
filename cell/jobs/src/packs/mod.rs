//! Reclaims space from mostly unused blobs by copying their used ranges into new blobs. Also adds packs that came from
//! another cell or a backup to the fingerprint index, in which deduplication looks up pieces. Runs only on the leader.
//!
//! A pack is a blob that holds deduplicated pieces of uploads. A pack, or the source of a ranged copy, becomes mostly
//! unused when the remaining objects refer to only small parts of it.
//!
//! Each blob gets one replacement for all the versions that reference it, so they keep sharing their bytes. The job
//! stores no progress: a new leader starts a new pass, and a blob that fails is retried in the next pass.

mod plan;
#[cfg(test)]
mod tests;

use crate::{Job, JobProgress, read_blocking};
use bulkhead_cell_index::{manifest::SourceBlob, move_state, record::BlobId, relocation::PackCommand};
use bulkhead_cell_limits::packs::{BATCH_BLOBS_MAX, SCAN_MEMORY_BYTES_MAX, STEP_PAUSE};
use bulkhead_cell_ops::{
    NodeContext, OpError,
    dedup::{pack, rewrite::PackRewriter},
};
use bulkhead_model::AccountId;
use futures::FutureExt as _;
use plan::{PackScan, RewriteCandidate};
use std::{collections::BTreeMap, time::Duration};

pub struct PackRewriteJob {
    node: NodeContext,
    /// Pause between two passes.
    interval: Duration,
    /// The account that this pass is scanning or has scanned last.
    current_account: Option<AccountId>,
    scan: Option<PackScan>,
    passes: u64,
    indexed_packs: u64,
    rewritten_blobs: u64,
}

impl PackRewriteJob {
    pub fn new(node: NodeContext, interval: Duration) -> Self {
        Self { node, interval, current_account: None, scan: None, passes: 0, indexed_packs: 0, rewritten_blobs: 0 }
    }

    async fn start_next_account(&mut self) -> Result<Duration, OpError> {
        let view = self.node.index.local_view();
        let after = self.current_account;
        let new_scan = read_blocking(&self.node.env.tasks, move || {
            let account = plan::next_account_with_manifests(view.reader(), after)?;
            account.map(|account| PackScan::new(view.reader(), account, SCAN_MEMORY_BYTES_MAX)).transpose()
        });

        self.scan = new_scan.await?;
        self.current_account = self.scan.as_ref().map(|scan| scan.account);
        self.passes += u64::from(self.current_account.is_none());
        Ok(if self.current_account.is_some() { STEP_PAUSE } else { self.interval })
    }

    /// Adds the packs to the fingerprint index. An unreadable pack does not block the others, and its error is returned
    /// at the end. [`Self::rewrite_blobs`] handles errors in the same way.
    async fn index_packs(&mut self, account: AccountId, packs: Vec<(BlobId, SourceBlob)>) -> Result<(), OpError> {
        let rewriter = PackRewriter::new(&self.node, account).await?;
        let mut fingerprints_by_pack = BTreeMap::new();
        let mut outcome = Ok(());
        for (blob, source) in packs {
            match rewriter.read_piece_table(source).await {
                Ok(piece_table) => {
                    fingerprints_by_pack.extend([(blob, pack::indexed_fingerprint_prefixes(&piece_table))])
                }
                Err(error) => outcome = Err(error),
            }
        }

        let count = fingerprints_by_pack.len() as u64;
        if count > 0 {
            rewriter.commit(PackCommand::AddToFingerprintIndex(fingerprints_by_pack)).await?;
            metrics::counter!("bulkhead_packs_indexed_total").increment(count);
            self.indexed_packs += count;
        }

        outcome
    }

    async fn rewrite_blobs(&mut self, account: AccountId, batch: Vec<RewriteCandidate>) -> Result<(), OpError> {
        let rewriter = PackRewriter::new(&self.node, account).await?;
        let mut replacements = BTreeMap::new();
        let mut versions = BTreeMap::new();
        let mut new_blob_leases = Vec::new();
        let mut reclaimed_bytes = 0;
        let mut outcome = Ok(());

        for RewriteCandidate { source, used_ranges, referencing_versions: candidate_versions, .. } in batch {
            match rewriter.copy_used_ranges(source, &used_ranges).await {
                Ok(Some((replacement, lease))) => {
                    let copied_bytes = replacement.new_blob.segment.len;
                    metrics::counter!("bulkhead_pack_rewrite_bytes_total", "outcome" => "copied")
                        .increment(copied_bytes);
                    reclaimed_bytes += source.segment.len - copied_bytes;
                    replacements.insert(source.segment.blob, replacement);
                    versions.extend(candidate_versions);
                    new_blob_leases.push(lease);
                }
                Ok(None) => {}
                Err(error) => outcome = Err(error),
            }
        }

        while !versions.is_empty() {
            let replacements = replacements.clone();
            let versions = plan::take_version_batch(&mut versions);
            rewriter.commit(PackCommand::Relocate { replacements, referencing_versions: versions }).await?;
            self.node.env.clock.sleep_coarse(STEP_PAUSE).await;
        }

        metrics::counter!("bulkhead_pack_rewrite_bytes_total", "outcome" => "dropped").increment(reclaimed_bytes);
        self.rewritten_blobs += new_blob_leases.len() as u64;
        outcome
    }
}

impl Job for PackRewriteJob {
    const NAME: &'static str = "packs";
    const YIELDS_TO_TRAFFIC: bool = true;
    type Error = OpError;

    async fn step(&mut self) -> Result<Duration, OpError> {
        if !self.node.index.replica().is_leader() {
            self.current_account = None;
            self.scan = None;
            return Ok(self.interval);
        }

        let Some(mut scan) = self.scan.take() else { return self.start_next_account().await };
        let view = self.node.index.local_view();
        let account = scan.account;
        let plan_task = read_blocking(&self.node.env.tasks, move || {
            // Skip an account that this cell does not serve. Its copy here receives the rewritten blobs from the cell
            // that serves it.
            if move_state::is_fenced_or_copy(view.reader(), account)? {
                return Ok((None, Vec::new()));
            }

            let batch = if scan.unindexed_packs.is_empty() { scan.advance(view.reader())? } else { Some(Vec::new()) };
            Ok(match batch {
                Some(batch) => (Some(scan), batch),
                None => (scan.next_round(view.reader())?, Vec::new()),
            })
        });

        let (mut scan, batch) = plan_task.await?;
        let packs: Vec<_> =
            std::iter::from_fn(|| scan.as_mut()?.unindexed_packs.pop_first()).take(BATCH_BLOBS_MAX).collect();
        self.scan = scan;
        if !packs.is_empty() {
            self.index_packs(account, packs).boxed().await?;
        }
        if !batch.is_empty() {
            self.rewrite_blobs(account, batch).boxed().await?;
        }
        Ok(STEP_PAUSE)
    }

    fn progress(&self) -> JobProgress {
        JobProgress {
            activity: self.current_account.map(|account| format!("account {account}")).unwrap_or_default(),
            counts: vec![("passes", self.passes), ("indexed", self.indexed_packs), ("rewritten", self.rewritten_blobs)],
        }
    }
}
