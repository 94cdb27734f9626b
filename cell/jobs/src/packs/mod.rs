//! Reclaims space from mostly unused blobs by copying their used ranges into new blobs. Also adds packs that came from
//! another cell or a backup to the deduplication index. Runs only on the leader.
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
use bulkhead_cell_limits::packs::{BATCH_BLOBS_MAX, STEP_PAUSE, SURVEY_BYTES_MAX};
use bulkhead_cell_ops::{
    NodeContext, OpError,
    dedup::{pack, rewrite::Rewriter},
};
use bulkhead_model::AccountId;
use futures::FutureExt as _;
use plan::{PackSurvey, RewriteCandidate};
use std::{collections::BTreeMap, time::Duration};

pub struct PackRewriteJob {
    cell: NodeContext,
    /// Pause between two passes.
    interval: Duration,
    /// The last account that this pass has reached.
    account: Option<AccountId>,
    survey: Option<PackSurvey>,
    passes: u64,
    indexed_packs: u64,
    rewritten_blobs: u64,
}

impl PackRewriteJob {
    pub fn new(cell: NodeContext, interval: Duration) -> Self {
        Self { cell, interval, account: None, survey: None, passes: 0, indexed_packs: 0, rewritten_blobs: 0 }
    }

    async fn start_next_account(&mut self) -> Result<Duration, OpError> {
        let view = self.cell.index.local_view();
        let after = self.account;
        let new_survey = read_blocking(&self.cell.env.tasks, move || {
            let account = plan::next_account_with_manifests(view.reader(), after)?;
            account.map(|account| PackSurvey::new(view.reader(), account, SURVEY_BYTES_MAX)).transpose()
        });

        self.survey = new_survey.await?;
        self.account = self.survey.as_ref().map(|survey| survey.account);
        self.passes += u64::from(self.account.is_none());
        Ok(if self.account.is_some() { STEP_PAUSE } else { self.interval })
    }

    /// Adds the packs to the deduplication index. An unreadable pack does not block the others, and its error is
    /// returned at the end. [`Self::rewrite_blobs`] handles errors in the same way.
    async fn index_packs(&mut self, account: AccountId, packs: Vec<(BlobId, SourceBlob)>) -> Result<(), OpError> {
        let rewriter = Rewriter::new(&self.cell, account).await?;
        let mut hints = BTreeMap::new();
        let mut outcome = Ok(());
        for (blob, source) in packs {
            match rewriter.read_table(source).await {
                Ok(table) => hints.extend([(blob, pack::fingerprint_hints(&table))]),
                Err(error) => outcome = Err(error),
            }
        }

        let count = hints.len() as u64;
        if count > 0 {
            rewriter.commit(PackCommand::IndexFingerprints(hints)).await?;
            metrics::counter!("bulkhead_packs_indexed_total").increment(count);
            self.indexed_packs += count;
        }

        outcome
    }

    async fn rewrite_blobs(&mut self, account: AccountId, batch: Vec<RewriteCandidate>) -> Result<(), OpError> {
        let rewriter = Rewriter::new(&self.cell, account).await?;
        let mut replacements = BTreeMap::new();
        let mut holders = BTreeMap::new();
        let mut leases = Vec::new();
        let mut dropped_bytes = 0;
        let mut outcome = Ok(());

        for RewriteCandidate { source, used_ranges, referencing_versions: candidate_holders, .. } in batch {
            match rewriter.copy(source, &used_ranges).await {
                Ok(Some((replacement, lease))) => {
                    let copied_bytes = replacement.new_blob.segment.len;
                    metrics::counter!("bulkhead_pack_rewrite_bytes_total", "outcome" => "copied")
                        .increment(copied_bytes);
                    dropped_bytes += source.segment.len - copied_bytes;
                    replacements.insert(source.segment.blob, replacement);
                    holders.extend(candidate_holders);
                    leases.push(lease);
                }
                Ok(None) => {}
                Err(error) => outcome = Err(error),
            }
        }

        while !holders.is_empty() {
            let replacements = replacements.clone();
            let holders = plan::take_version_batch(&mut holders);
            rewriter.commit(PackCommand::Relocate { replacements, referencing_versions: holders }).await?;
            self.cell.env.clock.sleep_coarse(STEP_PAUSE).await;
        }

        metrics::counter!("bulkhead_pack_rewrite_bytes_total", "outcome" => "dropped").increment(dropped_bytes);
        self.rewritten_blobs += leases.len() as u64;
        outcome
    }
}

impl Job for PackRewriteJob {
    const NAME: &'static str = "packs";
    const YIELDS_TO_TRAFFIC: bool = true;
    type Error = OpError;

    async fn step(&mut self) -> Result<Duration, OpError> {
        if !self.cell.index.replica().is_leader() {
            self.account = None;
            self.survey = None;
            return Ok(self.interval);
        }

        let Some(mut survey) = self.survey.take() else { return self.start_next_account().await };
        let view = self.cell.index.local_view();
        let account = survey.account;
        let plan_task = read_blocking(&self.cell.env.tasks, move || {
            // Skip an account that this cell does not serve. Its copy here receives the rewritten blobs from the cell
            // that serves it.
            if move_state::is_fenced_or_copy(view.reader(), account)? {
                return Ok((None, Vec::new()));
            }

            let batch =
                if survey.unindexed_packs.is_empty() { survey.advance(view.reader())? } else { Some(Vec::new()) };
            Ok(match batch {
                Some(batch) => (Some(survey), batch),
                None => (survey.next_round(view.reader())?, Vec::new()),
            })
        });

        let (mut survey, batch) = plan_task.await?;
        let packs: Vec<_> =
            std::iter::from_fn(|| survey.as_mut()?.unindexed_packs.pop_first()).take(BATCH_BLOBS_MAX).collect();
        self.survey = survey;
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
            activity: self.account.map(|account| format!("account {account}")).unwrap_or_default(),
            counts: vec![("passes", self.passes), ("indexed", self.indexed_packs), ("rewritten", self.rewritten_blobs)],
        }
    }
}
