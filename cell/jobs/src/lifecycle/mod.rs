//! Carries out the lifecycle rules of all buckets: one pass a day through the index, in the order of buckets and keys.
//!
//! One node makes the pass, a follower if there is one. It reads its own state, which may lag behind, and proposes deletions. `apply` decides each by
//! the rules and versions that the bucket has by then ([`Command::Expire`]). The progress is in the index, so that another node can take over.

mod plan;

#[cfg(test)]
mod tests;

use super::{Context, IndexError, Job, Progress, blocking, execute};
use bulkhead_cell_index::{
    bookkeeping::{LifecyclePass, LifecycleReport, RuleReport},
    command::{Command, Done, Expired, ExpiredItem},
    day::Days,
    lifecycle::{Day, Lifecycle},
    record::{BucketId, UploadId},
    view::IndexView,
};
use bulkhead_cell_limits::{
    LIFECYCLE_LEADER_WAIT, LIFECYCLE_LEASE, LIFECYCLE_LOOK, LIFECYCLE_TIMEOUT, LIFECYCLE_TRIES,
};
use bulkhead_model::{NodeId, Timestamp};
use bulkhead_replica::StoreError;
use plan::{Page, Position, Rules};
use std::{collections::VecDeque, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// Makes the passes of a node, a page in each step.
pub struct Passes {
    cx: Context,
    days: Days,
    node: NodeId,
    pass: Option<Pass>,
}

/// A pass that this node makes.
struct Pass {
    progress: LifecyclePass,
    day: Day,
    reported: Instant,
    bucket: Option<Bucket>,
    /// The buckets after this one.
    buckets: VecDeque<BucketId>,
}

/// The bucket that a pass is at.
struct Bucket {
    id: BucketId,
    lifecycle: Arc<Lifecycle>,
    began: Timestamp,
    rules: Vec<RuleReport>,
    next: Place,
}

/// Where the next page of a bucket begins: first all versions, then all uploads.
#[derive(Clone)]
enum Place {
    Versions(Option<Position>),
    Uploads(Option<(String, UploadId)>),
}

impl Job for Passes {
    const NAME: &'static str = "lifecycle";
    const YIELDS: bool = true;
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        self.pass = match self.pass.take() {
            Some(pass) => self.advance(pass).await?,
            None => self.begin().await?,
        };
        // With the short days of a test, a pass is due more often.
        let look = LIFECYCLE_LOOK.min(self.days.day().length() / 4);
        Ok(if self.pass.is_some() { Duration::ZERO } else { look })
    }

    fn progress(&self) -> Progress {
        let Some(pass) = &self.pass else { return Progress::default() };
        let rules = || pass.bucket.iter().flat_map(|bucket| &bucket.rules);
        let examined = rules().map(|rule| rule.examined).sum();
        let expired = rules().map(|rule| rule.expired).sum();
        let left = pass.buckets.len() as u64;
        let counts = vec![("examined", examined), ("expired", expired), ("buckets left", left)];
        Progress { doing: "applying lifecycle rules".to_owned(), counts }
    }
}

impl Passes {
    pub fn new(cx: Context, days: Days, node: NodeId) -> Self {
        Self { cx, days, node, pass: None }
    }

    /// Begins or continues a pass, if one is due and left to this node.
    async fn begin(&self) -> Result<Option<Pass>, IndexError> {
        let view = self.cx.index.local();
        let day = self.days.day();
        let clock = &self.cx.env.clock;
        // The index's own time stands still while nothing is written.
        let now = if clock.is_doubted() { view.time()? } else { clock.wall().max(view.time()?) };
        let last = view.lifecycle_pass()?;
        let status = self.cx.index.replica().status();
        let waits = self.cx.index.replica().is_leader() && status.members.len() > 1;
        if !status.ready
            || !self.cx.index.gate().is_confirmed()
            || !is_due(&last, self.node, now, day, waits)
            || view.buckets_with_lifecycle(BucketId(0))?.is_empty()
        {
            return Ok(None);
        }
        let (began, first) = last.next.map_or((now, BucketId(0)), |next| (last.began, next));
        let mut buckets: VecDeque<_> = view.buckets_with_lifecycle(first)?.into();
        // Taken over first, with the bucket that is next.
        let progress = LifecyclePass { began, node: self.node.0, reported: now, next: buckets.pop_front() };
        let mut pass = Pass { progress, day, reported: clock.now(), bucket: None, buckets };
        let is_ours = self.report(&mut pass, None).await?;
        Ok((is_ours && pass.progress.next.is_some()).then_some(pass))
    }

    /// Applies the rules to one more page. Returns the pass, unless it is complete or another node makes it now.
    async fn advance(&self, mut pass: Pass) -> Result<Option<Pass>, IndexError> {
        let Some(id) = pass.progress.next else { return Ok(None) };
        let done = self.page(&mut pass, id).await?.map(|report| (id, report));
        if done.is_some() {
            pass.progress.next = pass.buckets.pop_front();
        }
        let is_due = done.is_some() || self.cx.env.clock.now() >= pass.reported + LIFECYCLE_LEASE / 3;
        let is_ours = !is_due || self.report(&mut pass, done).await?;
        Ok((is_ours && pass.progress.next.is_some()).then_some(pass))
    }

    /// Applies the rules to one more page of a bucket. Returns the report of the bucket if that was the last one.
    async fn page(&self, pass: &mut Pass, id: BucketId) -> Result<Option<LifecycleReport>, IndexError> {
        let view = self.cx.index.local();
        let may_act = view.bucket_state(id)?.map(|state| self.cx.index.gate().may_act(view.reader(), state.owner));
        if may_act.transpose()? == Some(false) {
            pass.bucket = None;
            return Ok(Some(LifecycleReport::default()));
        }

        let mut bucket = match pass.bucket.take() {
            Some(bucket) => bucket,
            None => match view.lifecycle(id)? {
                Some(lifecycle) => Bucket::new(id, lifecycle, view.time()?),
                None => return Ok(Some(LifecycleReport::default())),
            },
        };
        let next = match bucket.next.clone() {
            Place::Versions(after) => {
                let read =
                    move |view: &IndexView, rules: &Rules<'_>| plan::versions(view.reader(), id, rules, after.as_ref());
                let next = self.expire(&mut bucket, pass.day, read).await?;
                Some(next.map_or(Place::Uploads(None), |next| Place::Versions(Some(next))))
            }
            Place::Uploads(after) => {
                let read =
                    move |view: &IndexView, rules: &Rules<'_>| plan::uploads(view.reader(), id, rules, after.as_ref());
                self.expire(&mut bucket, pass.day, read).await?.map(|next| Place::Uploads(Some(next)))
            }
        };
        if let Some(next) = next {
            pass.bucket = Some(Bucket { next, ..bucket });
            return Ok(None);
        }
        self.remove_if_spent(id).await?;
        let Bucket { lifecycle, began, rules, .. } = bucket;
        let ended = self.cx.index.local().time()?;
        Ok(Some(LifecycleReport { revision: lifecycle.revision, began, ended, rules }))
    }

    /// Deletes a hidden bucket whose last version has expired, because it counts among the account's buckets.
    async fn remove_if_spent(&self, bucket: BucketId) -> Result<(), IndexError> {
        let state = self.cx.index.local().bucket_state(bucket)?;
        let spent =
            state.filter(|state| bulkhead_cell_index::unsent::is_hidden(&state.name) && state.usage.objects == 0);
        let Some(state) = spent else { return Ok(()) };
        match self.execute(Command::DeleteBucket { bucket, name: state.name }).await {
            // The bucket has got another version, or is gone already.
            Ok(_) | Err(IndexError::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Reads a page on another thread, applies the actions that are due, and adds to the report. Returns where the next page begins.
    async fn expire<P: Send + 'static>(
        &self,
        bucket: &mut Bucket,
        day: Day,
        read: impl FnOnce(&IndexView, &Rules<'_>) -> Result<Page<P>, StoreError> + Send + 'static,
    ) -> Result<Option<P>, IndexError> {
        let view = self.cx.index.local();
        let lifecycle = Arc::clone(&bucket.lifecycle);
        let work = move || read(&view, &Rules { lifecycle: &lifecycle, now: view.time()?, day });
        let page = blocking(&self.cx.env.tasks, work).await?;
        let rules = &mut bucket.rules;
        for (rule, examined) in rules.iter_mut().zip(&page.examined) {
            rule.examined += examined;
        }
        metrics::counter!("bulkhead_lifecycle_examined_total").increment(page.examined.iter().sum());
        for due in batches(page.due) {
            let (items, places): (Vec<Expired>, Vec<usize>) = due.into_iter().unzip();
            let command = Command::Expire { bucket: bucket.id, revision: bucket.lifecycle.revision, items };
            let outcomes = self.submit(command, &places, rules).await?;
            for (outcome, place) in outcomes.into_iter().zip(places) {
                record(&mut rules[place], outcome);
            }
        }
        // Deletions take precedence. A version that a lock has kept still changes its class.
        if !page.transitions.is_empty() {
            let places: Vec<_> = page.transitions.iter().map(|item| item.rule).collect();
            let command =
                Command::Transition { bucket: bucket.id, revision: bucket.lifecycle.revision, items: page.transitions };
            let outcomes = self.submit(command, &places, rules).await?;
            let done = outcomes.iter().filter(|outcome| matches!(outcome, ExpiredItem::Done { .. })).count();
            metrics::counter!("bulkhead_lifecycle_transitioned_total").increment(done as u64);
        }
        Ok(page.next)
    }

    /// Runs a command whose items belong to the rules at `places`. Returns no outcomes unless the cell confirms it.
    async fn submit(
        &self,
        command: Command,
        places: &[usize],
        rules: &mut [RuleReport],
    ) -> Result<Vec<ExpiredItem>, IndexError> {
        match self.execute(command).await {
            Ok(Done::Expired(outcomes)) => Ok(outcomes),
            // The bucket is gone.
            Ok(_) | Err(IndexError::Refused(_)) => Ok(Vec::new()),
            Err(IndexError::Submit(error)) => {
                tracing::warn!(%error, "could not apply lifecycle rules; the next pass will retry");
                places.iter().for_each(|place| rules[*place].left += 1);
                Ok(Vec::new())
            }
            Err(error) => Err(error),
        }
    }

    /// Saves the progress. Returns whether it is still this node that makes the pass.
    async fn report(&self, pass: &mut Pass, done: Option<(BucketId, LifecycleReport)>) -> Result<bool, IndexError> {
        let left: u64 = done.iter().flat_map(|(_, report)| &report.rules).map(|rule| rule.left).sum();
        metrics::counter!("bulkhead_lifecycle_left_total").increment(left);
        self.execute(Command::ReportLifecycle { pass: pass.progress.clone(), done }).await?;
        pass.reported = self.cx.env.clock.now();
        let view = self.cx.index.read(pass.reported + LIFECYCLE_TIMEOUT).await?;
        let is_ours = view.lifecycle_pass()?.node == pass.progress.node;
        if !is_ours {
            tracing::info!("another node makes the lifecycle pass");
        }
        Ok(is_ours)
    }

    async fn execute(&self, command: Command) -> Result<Done, IndexError> {
        let mut tries = 0;
        loop {
            match execute(&self.cx.index, command.clone(), self.cx.env.clock.now() + LIFECYCLE_TIMEOUT).await {
                // Repeating it is harmless: what is deleted does not match any more.
                Err(IndexError::Submit(_)) if tries + 1 < LIFECYCLE_TRIES => {
                    tries += 1;
                    sleep(self.cx.env.rng.jitter(Duration::from_secs(1))).await;
                }
                outcome => return outcome,
            }
        }
    }
}

impl Bucket {
    fn new(id: BucketId, lifecycle: Lifecycle, began: Timestamp) -> Self {
        let names = lifecycle.rules.iter().map(|rule| rule.id.clone());
        let rules = names.map(|rule| RuleReport { rule, ..RuleReport::default() }).collect();
        Self { id, lifecycle: Arc::new(lifecycle), began, rules, next: Place::Versions(None) }
    }
}

/// Whether `node` should begin a pass or continue the last one. A pass is continued until it is complete, and the next begins on a later day. A node
/// that `waits` leaves the beginning to others for a while. Pure.
fn is_due(last: &LifecyclePass, node: NodeId, now: Timestamp, day: Day, waits: bool) -> bool {
    if last.next.is_some() {
        return !last.is_held(node.0, now);
    }
    let today = day.start(now);
    let waited = Duration::from_millis(now.0 - today.0);
    last.began < today && (!waits || waited >= LIFECYCLE_LEADER_WAIT.min(day.length() / 2))
}

/// Cuts a page into commands. An upload has one for itself, since it may have ten thousand parts.
fn batches(due: Vec<(Expired, usize)>) -> Vec<Vec<(Expired, usize)>> {
    let (uploads, objects): (Vec<_>, Vec<_>) =
        due.into_iter().partition(|(item, _)| matches!(item, Expired::Upload { .. }));
    let uploads = uploads.into_iter().map(|upload| vec![upload]);
    Some(objects).filter(|objects| !objects.is_empty()).into_iter().chain(uploads).collect()
}

fn record(rule: &mut RuleReport, outcome: ExpiredItem) {
    match outcome {
        ExpiredItem::Done { freed } => {
            rule.expired += 1;
            rule.freed_bytes += freed;
            metrics::counter!("bulkhead_lifecycle_expired_total").increment(1);
            metrics::counter!("bulkhead_lifecycle_freed_bytes_total").increment(freed);
        }
        ExpiredItem::Locked => {
            rule.locked += 1;
            metrics::counter!("bulkhead_lifecycle_locked_total").increment(1);
        }
        ExpiredItem::Changed => {}
    }
}
