//! The parts of backups, restores and repairs that handle tenant data. They run on transfer workers.
//!
//! A task reports what it finds in the cell or the target as a [`Report`]. A failure of the job itself says nothing about the data.

use super::archive::{
    BackupError, ChainHandle, Gaps, SecretsKey,
    damage::Repair,
    reader::{LostBlobs, Reader, Selection},
    writer::{self, Account, Export},
};
use crate::{
    limits::backups::{BACKUP_RETRY_PAUSE, BYTES_REPORTED_EVERY, WRITE_RETRY_PAUSE_FIRST},
    task::{Run, Task, TaskError},
};
use bulkhead_api::{BackupPoint, RestoreOutcome};
use bulkhead_model::Epoch;
use bulkhead_moves::damage::LostChunk;
use futures::{FutureExt as _, future::BoxFuture};
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Report<S> {
    pub state: S,
    pub result: Result<(), BackupError>,
    /// See [`super::archive::Archive::confirm`].
    pub gaps: Gaps,
}

impl<S> Report<S> {
    fn progress(state: S) -> Self {
        Self { state, result: Ok(()), gaps: Gaps::new() }
    }
}

type Running<S> = BoxFuture<'static, Result<Report<S>, TaskError>>;

fn decline(error: BackupError) -> TaskError {
    TaskError::Declined(error.to_string())
}

/// Adds a backup to a chain. Reports a transient failure as progress, and retries until it is stopped.
#[derive(Clone, Serialize, Deserialize)]
pub struct BackUp {
    pub chain: ChainHandle,
    pub secrets: SecretsKey,
    pub account: Account,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Written {
    pub bytes: u64,
    pub point: Option<BackupPoint>,
}

impl Task for BackUp {
    const KIND: &'static str = "back-up";
    const RUNS_UNATTENDED: bool = true;
    const STORES_DATES: bool = true;
    type Report = Report<Written>;

    fn run(self, run: Run<Self::Report>) -> Running<Written> {
        Box::pin(async move {
            let [link] = run.links()?;
            let copied = &AtomicU64::new(0);
            let _memory = run.pace.window.reserve_backup().await;
            let (archive, _) = self.chain.open(&run.env).await.map_err(decline)?;
            archive.check_writable().await.map_err(decline)?;
            let export = Export { link, account: &self.account, secrets: &self.secrets, pace: &run.pace, copied };
            let written = |point| Written { bytes: copied.load(Ordering::Relaxed), point };
            let mut pause = WRITE_RETRY_PAUSE_FIRST;
            loop {
                let mut attempt = writer::write(&archive, &self.chain, &export).boxed();
                let ended = loop {
                    tokio::select! {
                        ended = &mut attempt => break ended,
                        () = run.env.clock.pause(BYTES_REPORTED_EVERY) => (run.report)(Report::progress(written(None))),
                    }
                };
                let report =
                    Report { state: written(ended.clone().ok()), result: ended.map(drop), gaps: archive.gaps() };
                let Err(BackupError::Unavailable(why)) = &report.result else { return Ok(report) };
                tracing::warn!(account = %link.account, why, "the backup was interrupted");
                (run.report)(report);
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(BACKUP_RETRY_PAUSE);
            }
        })
    }
}

/// Reads a chain back, so that older ones can be removed.
#[derive(Clone, Serialize, Deserialize)]
pub struct VerifyChain {
    pub chain: ChainHandle,
}

impl Task for VerifyChain {
    const KIND: &'static str = "verify-backup";
    const RUNS_UNATTENDED: bool = false;
    type Report = Report<()>;

    fn run(self, run: Run<Self::Report>) -> Running<()> {
        Box::pin(async move {
            let (archive, chain) = self.chain.open(&run.env).await.map_err(decline)?;
            let result = chain.verify(&archive).await;
            Ok(Report { state: (), result, gaps: archive.gaps() })
        })
    }
}

/// Fills the copy `began` from a chain. Stops before a page with damaged blobs, because the control plane must first record what is left out.
#[derive(Clone, Serialize, Deserialize)]
pub struct RestoreAccount {
    pub chain: ChainHandle,
    pub secrets: SecretsKey,
    pub began: Epoch,
    /// The outcome so far.
    pub outcome: RestoreOutcome,
    /// The damage that the control plane has recorded last.
    pub skip: Option<LostBlobs>,
    #[serde(default)]
    pub is_drill: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Restoring {
    pub outcome: RestoreOutcome,
    pub has_found_damage: bool,
    /// Set if the task has stopped before a damaged page.
    pub lost: Option<LostBlobs>,
}

impl Restoring {
    fn progress(outcome: &RestoreOutcome) -> Report<Self> {
        Report::progress(Self { outcome: outcome.clone(), has_found_damage: false, lost: None })
    }
}

impl Task for RestoreAccount {
    const KIND: &'static str = "restore-account";
    const RUNS_UNATTENDED: bool = false;
    type Report = Report<Restoring>;

    fn run(self, run: Run<Self::Report>) -> Running<Restoring> {
        Box::pin(async move {
            let [link] = run.links()?;
            let mut outcome = self.outcome;
            let (archive, chain) = self.chain.open(&run.env).await.map_err(decline)?;
            let reader = Reader::new(&archive, &chain, link, run.pace.clone(), self.is_drill);
            let progress = |outcome: &RestoreOutcome| (run.report)(Restoring::progress(outcome));
            let ended = reader.import((self.began, &self.secrets), self.skip, &mut outcome, &progress).await;
            let state =
                Restoring { outcome, has_found_damage: reader.has_found_damage(), lost: ended.clone().ok().flatten() };
            Ok(Report { state, result: ended.map(drop), gaps: archive.gaps() })
        })
    }
}

/// Restores objects into a bucket. The reported counts include objects that an earlier attempt restored.
#[derive(Clone, Serialize, Deserialize)]
pub struct RestoreObjects {
    pub chain: ChainHandle,
    pub wanted: Selection,
}

impl Task for RestoreObjects {
    const KIND: &'static str = "restore-objects";
    const RUNS_UNATTENDED: bool = false;
    type Report = Report<Restoring>;

    fn run(self, run: Run<Self::Report>) -> Running<Restoring> {
        self.restore(run, false)
    }
}

/// Also restores retention and legal holds. This is a separate kind of task, so that older workers decline it.
#[derive(Clone, Serialize, Deserialize)]
pub struct RestoreLockedObjects(pub RestoreObjects);

impl Task for RestoreLockedObjects {
    const KIND: &'static str = "restore-locked-objects";
    const RUNS_UNATTENDED: bool = false;
    type Report = Report<Restoring>;

    fn run(self, run: Run<Self::Report>) -> Running<Restoring> {
        self.0.restore(run, true)
    }
}

impl RestoreObjects {
    fn restore(self, run: Run<Report<Restoring>>, keeps_locks: bool) -> Running<Restoring> {
        Box::pin(async move {
            let [link] = run.links()?;
            let mut outcome = RestoreOutcome::default();
            let (archive, chain) = self.chain.open(&run.env).await.map_err(decline)?;
            let reader = Reader::new(&archive, &chain, link, run.pace.clone(), true);
            let progress = |outcome: &RestoreOutcome| (run.report)(Restoring::progress(outcome));
            let result = reader.put_back(&self.wanted, keeps_locks, &mut outcome, &progress).await;
            let state = Restoring { outcome, has_found_damage: reader.has_found_damage(), lost: None };
            Ok(Report { state, result, gaps: archive.gaps() })
        })
    }
}

/// Repairs lost chunks in the job's last cell. Reports the ids of those that it has repaired.
#[derive(Clone, Serialize, Deserialize)]
pub struct RepairChunks {
    pub lost: Vec<LostChunk>,
    /// The chain to search. Without one, the job's first cell is searched.
    pub chain: Option<ChainHandle>,
}

impl Task for RepairChunks {
    const KIND: &'static str = "repair-chunks";
    const RUNS_UNATTENDED: bool = false;
    type Report = Report<Vec<(u128, u32)>>;

    fn run(self, run: Run<Self::Report>) -> Running<Vec<(u128, u32)>> {
        Box::pin(async move {
            let Some(handle) = self.chain else {
                let [source, link] = run.links()?;
                let mut repair = Repair { link: link.clone(), lost: self.lost, repaired: Vec::new() };
                let result = repair.search_cell(source).await;
                return Ok(Report { state: repair.repaired, result, gaps: Gaps::new() });
            };
            let [link] = run.links()?;
            let (archive, chain) = handle.open(&run.env).await.map_err(decline)?;
            let mut repair = Repair { link: link.clone(), lost: self.lost, repaired: Vec::new() };
            let result = repair.search_chain(&archive, &chain).await;
            Ok(Report { state: repair.repaired, result, gaps: archive.gaps() })
        })
    }
}
