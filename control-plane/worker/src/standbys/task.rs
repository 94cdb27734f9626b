//! The tasks that update a standby, and that copy unsent writes after a failover.

use crate::{
    limits::{
        COPY_RETRY_PAUSE,
        standbys::{CANARY_BYTES, COMPARE_EVERY, FOLLOW_PAUSE_MAX, FOLLOW_PAUSE_MIN},
    },
    task::{Run, Task, TaskError},
};
use bulkhead_model::Timestamp;
use bulkhead_moves::{
    Link,
    call::{Chunk, Failure, Status},
    rescue::{Rescue, Search},
    series::{Interruption, Series},
    standby::{self, Digests},
};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::Instant;

/// Sends changes from the first link to the standby in the second. Finishes only if their digests differ, so that no later report replaces that one.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct UpdateStandby {
    pub series: Series,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyReport {
    /// The first round, or the first after a failure, has succeeded.
    Running,
    Stalled(String),
    /// `after` is the time from the start of the task until just before the account's digest was read.
    Digests {
        digests: Digests,
        position: u64,
        after: Duration,
    },
}

impl Task for UpdateStandby {
    const KIND: &'static str = "standby";
    const RUNS_UNATTENDED: bool = true;
    type Report = StandbyReport;

    fn run(self, run: Run<StandbyReport>) -> BoxFuture<'static, Result<StandbyReport, TaskError>> {
        Box::pin(async move {
            let [home, copy] = run.links()?;
            let series = self.series;
            let started = run.env.clock.now();
            let mut follower = Follower {
                run: &run,
                home,
                copy,
                series,
                started,
                status: None,
                compared: None,
                pause: FOLLOW_PAUSE_MIN,
            };
            loop {
                match follower.round().await {
                    Ok(None) => {}
                    Ok(Some(mismatch)) => return Ok(mismatch),
                    Err(Interruption::Retry(why)) => {
                        (run.report)(StandbyReport::Stalled(why));
                        tokio::time::sleep(COPY_RETRY_PAUSE).await;
                    }
                    Err(Interruption::Stop(failure)) => return Err(failure.into()),
                }
            }
        })
    }
}

struct Follower<'a> {
    run: &'a Run<StandbyReport>,
    home: &'a Link,
    copy: &'a Link,
    series: Series,
    started: Instant,
    /// The copy as it was last seen. `None` at first, and after a failure.
    status: Option<Status>,
    /// When the digests were last equal.
    compared: Option<Instant>,
    pause: Duration,
}

impl Follower<'_> {
    /// Transfers some pages. Returns the final report if the digests differ.
    async fn round(&mut self) -> Result<Option<StandbyReport>, Interruption> {
        let Run { env, pace, report, .. } = self.run;
        let is_first = self.status.is_none();
        let status = match self.series.status(self.copy, self.status.take()).await {
            // A permanent failure would have the standby rebuilt, but only this job is over.
            Err(Interruption::Stop(why)) => return Err(Interruption::Stop(Failure::Transient(why.to_string()))),
            status => status?,
        };
        let now = env.clock.now();
        let step = status.step;
        let proves = self.compared.is_none_or(|compared| now >= compared + COMPARE_EVERY);
        let followed =
            Box::pin(standby::follow((self.home, self.copy), self.series.began, status, proves, pace)).await?;
        if let Some(digests) = followed.digests {
            let differs = digests.difference().is_some();
            let position = followed.status.read_to.unwrap_or(0);
            let found = StandbyReport::Digests { digests, position, after: now - self.started };
            if differs {
                return Ok(Some(found));
            }
            let mut bytes = vec![0; CANARY_BYTES];
            env.rng.fill(&mut bytes);
            let written = standby::canary(self.copy, Chunk::new(bytes.into())).await;
            written.map_err(|why| Interruption::Retry(why.to_string()))?;
            self.compared = Some(env.clock.now());
            report(found);
        } else {
            if is_first {
                report(StandbyReport::Running);
            }
            if followed.has_caught_up {
                let is_idle = followed.status.step == step && !proves;
                self.pause = if is_idle { (self.pause * 2).min(FOLLOW_PAUSE_MAX) } else { FOLLOW_PAUSE_MIN };
                tokio::time::sleep(self.pause).await;
            }
        }
        self.status = Some(followed.status);
        Ok(None)
    }
}

/// One page of a [`Rescue`], from the deposed cell in the first link to the serving cell in the second.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CopyUnsent {
    pub search: Option<Search>,
    pub failed_over: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnsentReport {
    Complete,
    /// How many writes could not be copied, and why the first one failed.
    Incomplete {
        count: u64,
        first: String,
    },
}

impl Task for CopyUnsent {
    const KIND: &'static str = "unsent-page";
    /// A stale pass could bring back a version that an operator has merged or deleted.
    const RUNS_UNATTENDED: bool = false;
    type Report = UnsentReport;

    fn run(self, run: Run<UnsentReport>) -> BoxFuture<'static, Result<UnsentReport, TaskError>> {
        Box::pin(async move {
            let [deposed, home] = run.links()?;
            let pass = Rescue { deposed, home, search: self.search, failed_over: self.failed_over };
            let failed = pass.copy_page(&run.pace).await?;
            Ok(failed.map_or(UnsentReport::Complete, |(count, first)| UnsentReport::Incomplete { count, first }))
        })
    }
}
