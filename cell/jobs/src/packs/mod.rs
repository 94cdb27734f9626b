//! Rewrites packs and sources of ranged copies that are mostly unused, and indexes packs that came from another cell or a backup. On the leader only.
//!
//! Each blob gets one replacement for all its versions, so they keep sharing their bytes. The job stores no progress: a new leader starts a new pass, and a
//! blob that fails is retried in the next one.

mod plan;
#[cfg(test)]
mod tests;

use crate::{Job, Progress, blocking};
use bulkhead_cell_index::{manifest::Source, record::BlobId, relocation::PackCommand, residence};
use bulkhead_cell_limits::packs::{BATCH_BLOBS, PAUSE, SURVEY_BYTES_MAX};
use bulkhead_cell_ops::{
    NodeContext, OpError,
    dedup::{pack, rewrite::Rewriter},
};
use bulkhead_model::AccountId;
use futures::FutureExt as _;
use plan::{Candidate, Survey};
use std::{collections::BTreeMap, time::Duration};

pub struct RewritePacks {
    cell: NodeContext,
    /// Pause between two passes.
    interval: Duration,
    /// The last account that this pass has reached.
    account: Option<AccountId>,
    survey: Option<Survey>,
    passes: u64,
    indexed: u64,
    rewritten: u64,
}

impl RewritePacks {
    pub fn new(cell: NodeContext, interval: Duration) -> Self {
        Self { cell, interval, account: None, survey: None, passes: 0, indexed: 0, rewritten: 0 }
    }

    async fn begin_account(&mut self) -> Result<Duration, OpError> {
        let view = self.cell.index.local();
        let after = self.account;
        let begun = blocking(&self.cell.env.tasks, move || {
            let account = plan::next_account(view.reader(), after)?;
            account.map(|account| Survey::new(view.reader(), account, SURVEY_BYTES_MAX)).transpose()
        });
        self.survey = begun.await?;
        self.account = self.survey.as_ref().map(|survey| survey.account);
        self.passes += u64::from(self.account.is_none());
        Ok(if self.account.is_some() { PAUSE } else { self.interval })
    }

    /// An unreadable pack does not hold up the others, and its error is returned at the end. The same applies to `rewrite`.
    async fn index(&mut self, account: AccountId, packs: Vec<(BlobId, Source)>) -> Result<(), OpError> {
        let rewriter = Rewriter::new(&self.cell, account).await?;
        let mut hints = BTreeMap::new();
        let mut outcome = Ok(());
        for (blob, source) in packs {
            match rewriter.table(source).await {
                Ok(table) => hints.extend([(blob, pack::hints(&table))]),
                Err(error) => outcome = Err(error),
            }
        }
        let count = hints.len() as u64;
        if count > 0 {
            rewriter.commit(PackCommand::Index(hints)).await?;
            metrics::counter!("bulkhead_packs_indexed_total").increment(count);
            self.indexed += count;
        }
        outcome
    }

    async fn rewrite(&mut self, account: AccountId, batch: Vec<Candidate>) -> Result<(), OpError> {
        let rewriter = Rewriter::new(&self.cell, account).await?;
        let mut replacements = BTreeMap::new();
        let mut holders = BTreeMap::new();
        let mut leases = Vec::new();
        let mut dropped = 0;
        let mut outcome = Ok(());
        for Candidate { source, used, holders: own, .. } in batch {
            match rewriter.copy(source, &used).await {
                Ok(Some((replacement, lease))) => {
                    let copied = replacement.new.segment.len;
                    metrics::counter!("bulkhead_pack_rewrite_bytes_total", "outcome" => "copied").increment(copied);
                    dropped += source.segment.len - copied;
                    replacements.insert(source.segment.blob, replacement);
                    holders.extend(own);
                    leases.push(lease);
                }
                Ok(None) => {}
                Err(error) => outcome = Err(error),
            }
        }
        while !holders.is_empty() {
            let replacements = replacements.clone();
            let holders = plan::take_holders(&mut holders);
            rewriter.commit(PackCommand::Relocate { replacements, holders }).await?;
            self.cell.env.clock.pause(PAUSE).await;
        }
        metrics::counter!("bulkhead_pack_rewrite_bytes_total", "outcome" => "dropped").increment(dropped);
        self.rewritten += leases.len() as u64;
        outcome
    }
}

impl Job for RewritePacks {
    const NAME: &'static str = "packs";
    const YIELDS: bool = true;
    type Error = OpError;

    async fn step(&mut self) -> Result<Duration, OpError> {
        if !self.cell.index.replica().is_leader() {
            self.account = None;
            self.survey = None;
            return Ok(self.interval);
        }
        let Some(mut survey) = self.survey.take() else { return self.begin_account().await };
        let view = self.cell.index.local();
        let account = survey.account;
        let planned = blocking(&self.cell.env.tasks, move || {
            // Copies receive the relocations of the cell that serves the account.
            if residence::is_withheld(view.reader(), account)? {
                return Ok((None, Vec::new()));
            }
            let batch = if survey.unindexed.is_empty() { survey.advance(view.reader())? } else { Some(Vec::new()) };
            Ok(match batch {
                Some(batch) => (Some(survey), batch),
                None => (survey.next_round(view.reader())?, Vec::new()),
            })
        });
        let (mut survey, batch) = planned.await?;
        let packs: Vec<_> = std::iter::from_fn(|| survey.as_mut()?.unindexed.pop_first()).take(BATCH_BLOBS).collect();
        self.survey = survey;
        if !packs.is_empty() {
            self.index(account, packs).boxed().await?;
        }
        if !batch.is_empty() {
            self.rewrite(account, batch).boxed().await?;
        }
        Ok(PAUSE)
    }

    fn progress(&self) -> Progress {
        Progress {
            doing: self.account.map(|account| format!("account {account}")).unwrap_or_default(),
            counts: vec![("passes", self.passes), ("indexed", self.indexed), ("rewritten", self.rewritten)],
        }
    }
}
