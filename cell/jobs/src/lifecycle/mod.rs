//! Applies the lifecycle rules of all buckets in one pass a day through the index, in the order of buckets and keys.
//!
//! One node runs the pass, preferably a Raft follower. It reads its local copy of the index, which may lag behind, and
//! proposes deletions and storage class transitions. The state machine checks each deletion against the bucket's
//! current rules and versions when it applies [`Command::ExpireByLifecycle`]. The progress is stored in the index, so
//! that another node can take over.

#[cfg(test)]
mod tests;

use super::{IndexError, Job, JobContext, JobProgress, execute, read_blocking};
use bulkhead_cell_index::{
    bookkeeping::{LifecyclePass, LifecycleReport, LifecycleRuleReport},
    bucket_import,
    command::{Command, CommandResponse, ExpirationTarget, LifecycleActionOutcome},
    day_length::DayLengthSource,
    lifecycle::{DayLength, Lifecycle},
    lifecycle_plan::{self, LifecyclePage, RuleContext, VersionPosition},
    record::{BucketId, UploadId},
    view::IndexView,
};
use bulkhead_cell_limits::{
    LIFECYCLE_ATTEMPTS, LIFECYCLE_LEADER_WAIT, LIFECYCLE_LEASE, LIFECYCLE_POLL_INTERVAL, LIFECYCLE_TIMEOUT,
};
use bulkhead_model::{NodeId, Timestamp};
use bulkhead_raft_store::StoreError;
use std::{collections::VecDeque, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// Runs a node's lifecycle passes, one page per step.
pub struct LifecycleJob {
    cx: JobContext,
    day_length: DayLengthSource,
    node: NodeId,
    pass: Option<RunningPass>,
}

/// A pass that this node is running.
struct RunningPass {
    progress: LifecyclePass,
    day_length: DayLength,
    progress_saved_at: Instant,
    current_bucket: Option<BucketProgress>,
    /// The buckets that follow the current one.
    remaining_buckets: VecDeque<BucketId>,
}

/// The progress of a pass in its current bucket.
struct BucketProgress {
    id: BucketId,
    lifecycle: Arc<Lifecycle>,
    started_at: Timestamp,
    rule_reports: Vec<LifecycleRuleReport>,
    next: PagePosition,
}

/// Where the next page of a bucket starts. All versions are processed first, then all incomplete multipart uploads.
#[derive(Clone)]
enum PagePosition {
    Versions(Option<VersionPosition>),
    Uploads(Option<(String, UploadId)>),
}

impl Job for LifecycleJob {
    const NAME: &'static str = "lifecycle";
    const YIELDS_TO_TRAFFIC: bool = true;
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        self.pass = match self.pass.take() {
            Some(pass) => self.advance(pass).await?,
            None => self.start_if_due().await?,
        };
        // Tests shorten the length of a day, so poll at least four times per day.
        let poll_interval = LIFECYCLE_POLL_INTERVAL.min(self.day_length.day_length().duration() / 4);
        Ok(if self.pass.is_some() { Duration::ZERO } else { poll_interval })
    }

    fn progress(&self) -> JobProgress {
        let Some(pass) = &self.pass else { return JobProgress::default() };
        let rules = || pass.current_bucket.iter().flat_map(|bucket| &bucket.rule_reports);
        let examined = rules().map(|rule| rule.examined_count).sum();
        let expired = rules().map(|rule| rule.expired_count).sum();
        let remaining_buckets = pass.remaining_buckets.len() as u64;
        let counts = vec![("examined", examined), ("expired", expired), ("buckets left", remaining_buckets)];
        JobProgress { activity: "applying lifecycle rules".to_owned(), counts }
    }
}

impl LifecycleJob {
    pub fn new(cx: JobContext, day_length: DayLengthSource, node: NodeId) -> Self {
        Self { cx, day_length, node, pass: None }
    }

    /// Starts or continues a pass, if one is due and this node should run it.
    async fn start_if_due(&self) -> Result<Option<RunningPass>, IndexError> {
        let view = self.cx.index.local_view();
        let day_length = self.day_length.day_length();
        let clock = &self.cx.env.clock;

        // The time of the index does not advance while nothing is written, so also use the wall clock, provided that
        // this node's clock is known to agree with its peers.
        let now = if clock.may_be_wrong() {
            view.last_command_time()?
        } else {
            clock.wall_time().max(view.last_command_time()?)
        };
        let last_pass = view.lifecycle_pass()?;
        let status = self.cx.index.replica().status();
        let defers_to_followers = self.cx.index.replica().is_leader() && status.members.len() > 1;

        if !status.is_ready
            || !self.cx.index.ownership_gate().has_checked_routes()
            || !is_due(&last_pass, self.node, now, day_length, defers_to_followers)
            || view.buckets_with_lifecycle(BucketId(0))?.is_empty()
        {
            return Ok(None);
        }

        let (started_at, first_bucket) =
            last_pass.next_bucket.map_or((now, BucketId(0)), |next| (last_pass.started_at, next));
        let mut buckets: VecDeque<_> = view.buckets_with_lifecycle(first_bucket)?.into();
        // Take ownership of the pass first, and record the next bucket.
        let progress =
            LifecyclePass { started_at, node: self.node.0, reported_at: now, next_bucket: buckets.pop_front() };
        let mut pass = RunningPass {
            progress,
            day_length,
            progress_saved_at: clock.now(),
            current_bucket: None,
            remaining_buckets: buckets,
        };
        let still_owns_pass = self.save_progress(&mut pass, None).await?;
        Ok((still_owns_pass && pass.progress.next_bucket.is_some()).then_some(pass))
    }

    /// Applies the rules to one more page. Returns the pass, unless it is complete or another node has taken it over.
    async fn advance(&self, mut pass: RunningPass) -> Result<Option<RunningPass>, IndexError> {
        let Some(id) = pass.progress.next_bucket else { return Ok(None) };
        let finished_bucket = self.process_page(&mut pass, id).await?.map(|report| (id, report));
        if finished_bucket.is_some() {
            pass.progress.next_bucket = pass.remaining_buckets.pop_front();
        }

        let is_save_due =
            finished_bucket.is_some() || self.cx.env.clock.now() >= pass.progress_saved_at + LIFECYCLE_LEASE / 3;
        let still_owns_pass = !is_save_due || self.save_progress(&mut pass, finished_bucket).await?;
        Ok((still_owns_pass && pass.progress.next_bucket.is_some()).then_some(pass))
    }

    /// Applies the rules to one more page of a bucket. Returns the bucket's report if that was the last page.
    async fn process_page(&self, pass: &mut RunningPass, id: BucketId) -> Result<Option<LifecycleReport>, IndexError> {
        let view = self.cx.index.local_view();
        let may_process_account = view
            .bucket_state(id)?
            .map(|state| self.cx.index.ownership_gate().may_act_on_account(view.reader(), state.owner));
        // The rules of a bucket have no effect until its import is finished.
        if may_process_account.transpose()? == Some(false) || bucket_import::is_open(view.reader(), id)? {
            pass.current_bucket = None;
            return Ok(Some(LifecycleReport::default()));
        }

        let mut bucket = match pass.current_bucket.take() {
            Some(bucket) => bucket,
            None => match view.lifecycle(id)? {
                Some(lifecycle) => BucketProgress::new(id, lifecycle, view.last_command_time()?),
                None => return Ok(Some(LifecycleReport::default())),
            },
        };

        let next = match bucket.next.clone() {
            PagePosition::Versions(after) => {
                let read_page = move |view: &IndexView, rule_context: &RuleContext<'_>| {
                    lifecycle_plan::plan_versions(view.reader(), id, rule_context, after.as_ref())
                };
                let next = self.apply_rules_to_page(&mut bucket, pass.day_length, read_page).await?;
                Some(next.map_or(PagePosition::Uploads(None), |next| PagePosition::Versions(Some(next))))
            }
            PagePosition::Uploads(after) => {
                let read_page = move |view: &IndexView, rule_context: &RuleContext<'_>| {
                    lifecycle_plan::plan_uploads(view.reader(), id, rule_context, after.as_ref())
                };
                self.apply_rules_to_page(&mut bucket, pass.day_length, read_page)
                    .await?
                    .map(|next| PagePosition::Uploads(Some(next)))
            }
        };

        if let Some(next) = next {
            pass.current_bucket = Some(BucketProgress { next, ..bucket });
            return Ok(None);
        }

        self.remove_if_empty_hidden_bucket(id).await?;
        let BucketProgress { lifecycle, started_at, rule_reports: rules, .. } = bucket;
        let finished_at = self.cx.index.local_view().last_command_time()?;
        Ok(Some(LifecycleReport { revision: lifecycle.revision, started_at, finished_at, rules }))
    }

    /// If this is the hidden bucket that holds an account's unsent writes after a failover, deletes it once its last
    /// version has expired. Otherwise it would keep counting towards the account's number of buckets.
    async fn remove_if_empty_hidden_bucket(&self, bucket: BucketId) -> Result<(), IndexError> {
        let state = self.cx.index.local_view().bucket_state(bucket)?;
        let empty_hidden_bucket = state
            .filter(|state| bulkhead_cell_index::unsent::is_hidden_bucket(&state.name) && state.usage.objects == 0);
        let Some(state) = empty_hidden_bucket else { return Ok(()) };
        match self.execute(Command::DeleteBucket { bucket, name: state.name }).await {
            // The bucket has received another version, or has already been deleted.
            Ok(_) | Err(IndexError::Rejected(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Reads a page on another thread, applies the actions that are due, and adds to the report. Returns where the next
    /// page begins.
    async fn apply_rules_to_page<P: Send + 'static>(
        &self,
        bucket: &mut BucketProgress,
        day_length: DayLength,
        read_page: impl FnOnce(&IndexView, &RuleContext<'_>) -> Result<LifecyclePage<P>, StoreError> + Send + 'static,
    ) -> Result<Option<P>, IndexError> {
        let view = self.cx.index.local_view();
        let lifecycle = Arc::clone(&bucket.lifecycle);
        let now = self.cx.env.clock.expiry_time_at(view.last_command_time()?);
        let work = move || read_page(&view, &RuleContext { lifecycle: &lifecycle, now, day_length });
        let page = read_blocking(&self.cx.env.tasks, work).await?;
        let rule_reports = &mut bucket.rule_reports;
        for (rule, examined_count) in rule_reports.iter_mut().zip(&page.examined_per_rule) {
            rule.examined_count += examined_count;
        }

        metrics::counter!("bulkhead_lifecycle_examined_total").increment(page.examined_per_rule.iter().sum());
        for batch in split_into_batches(page.expirations) {
            let (items, rule_indexes): (Vec<ExpirationTarget>, Vec<usize>) = batch.into_iter().unzip();
            let command = Command::ExpireByLifecycle { bucket: bucket.id, revision: bucket.lifecycle.revision, items };
            let outcomes = self.submit(command, &rule_indexes, rule_reports).await?;
            for (outcome, rule_index) in outcomes.into_iter().zip(rule_indexes) {
                record_expiration_outcome(&mut rule_reports[rule_index], outcome);
            }
        }

        // Transitions run after deletions, so that deletions take precedence. A version that Object Lock protected from
        // deletion is still transitioned.
        if !page.transitions.is_empty() {
            let rule_indexes: Vec<_> = page.transitions.iter().map(|item| item.rule_index).collect();
            let command = Command::TransitionStorageClass {
                bucket: bucket.id,
                revision: bucket.lifecycle.revision,
                items: page.transitions,
            };
            let outcomes = self.submit(command, &rule_indexes, rule_reports).await?;
            let transitioned_count =
                outcomes.iter().filter(|outcome| matches!(outcome, LifecycleActionOutcome::Applied { .. })).count();
            metrics::counter!("bulkhead_lifecycle_transitioned_total").increment(transitioned_count as u64);
        }

        Ok(page.next_position)
    }

    /// Submits an `ExpireByLifecycle` or `TransitionStorageClass` command. `rule_indexes` gives the rule of each item
    /// in the command. Returns the outcome of each item, or an empty list if the command was rejected or not committed.
    async fn submit(
        &self,
        command: Command,
        rule_indexes: &[usize],
        rule_reports: &mut [LifecycleRuleReport],
    ) -> Result<Vec<LifecycleActionOutcome>, IndexError> {
        match self.execute(command).await {
            Ok(CommandResponse::LifecycleActionsApplied(outcomes)) => Ok(outcomes),
            // The bucket was deleted.
            Ok(_) | Err(IndexError::Rejected(_)) => Ok(Vec::new()),
            Err(IndexError::Submit(error)) => {
                tracing::warn!(%error, "could not apply lifecycle rules; the next pass will retry");
                rule_indexes.iter().for_each(|rule_index| rule_reports[*rule_index].remaining_count += 1);
                Ok(Vec::new())
            }
            Err(error) => Err(error),
        }
    }

    /// Saves the progress. Returns whether this node still owns the pass.
    async fn save_progress(
        &self,
        pass: &mut RunningPass,
        finished_bucket: Option<(BucketId, LifecycleReport)>,
    ) -> Result<bool, IndexError> {
        let remaining_count: u64 =
            finished_bucket.iter().flat_map(|(_, report)| &report.rules).map(|rule| rule.remaining_count).sum();
        metrics::counter!("bulkhead_lifecycle_left_total").increment(remaining_count);
        self.execute(Command::RecordLifecycleProgress { pass: pass.progress.clone(), bucket_report: finished_bucket })
            .await?;
        pass.progress_saved_at = self.cx.env.clock.now();

        let view = self.cx.index.linearizable_view(pass.progress_saved_at + LIFECYCLE_TIMEOUT).await?;
        let still_owns_pass = view.lifecycle_pass()?.node == pass.progress.node;
        if !still_owns_pass {
            tracing::info!("another node makes the lifecycle pass");
        }
        Ok(still_owns_pass)
    }

    async fn execute(&self, command: Command) -> Result<CommandResponse, IndexError> {
        let mut attempts = 0;
        loop {
            match execute(&self.cx.index, command.clone(), self.cx.env.clock.now() + LIFECYCLE_TIMEOUT).await {
                // Retrying is harmless, because items that were already deleted no longer match.
                Err(IndexError::Submit(_)) if attempts + 1 < LIFECYCLE_ATTEMPTS => {
                    attempts += 1;
                    sleep(self.cx.env.rng.jitter(Duration::from_secs(1))).await;
                }
                outcome => return outcome,
            }
        }
    }
}

impl BucketProgress {
    fn new(id: BucketId, lifecycle: Lifecycle, started_at: Timestamp) -> Self {
        let rule_ids = lifecycle.rules.iter().map(|rule| rule.id.clone());
        let rules = rule_ids.map(|rule_id| LifecycleRuleReport { rule_id, ..LifecycleRuleReport::default() }).collect();
        Self { id, lifecycle: Arc::new(lifecycle), started_at, rule_reports: rules, next: PagePosition::Versions(None) }
    }
}

/// Returns whether `node` should start a pass or continue the last one. A pass is continued until it is complete, and
/// the next one starts on a later day. If `defers_to_followers` is set, the node waits a while so that another node can
/// start the pass.
fn is_due(
    last_pass: &LifecyclePass,
    node: NodeId,
    now: Timestamp,
    day_length: DayLength,
    defers_to_followers: bool,
) -> bool {
    if last_pass.next_bucket.is_some() {
        return !last_pass.is_leased_to_other_node(node.0, now);
    }
    let day_start = day_length.start_of_day(now);
    let time_since_day_start = Duration::from_millis(now.0 - day_start.0);
    last_pass.started_at < day_start
        && (!defers_to_followers || time_since_day_start >= LIFECYCLE_LEADER_WAIT.min(day_length.duration() / 2))
}

/// Splits the due items of a page into batches, one for each command. Each multipart upload gets its own batch, since
/// it may have ten thousand parts.
fn split_into_batches(due_items: Vec<(ExpirationTarget, usize)>) -> Vec<Vec<(ExpirationTarget, usize)>> {
    let (uploads, objects): (Vec<_>, Vec<_>) =
        due_items.into_iter().partition(|(item, _)| matches!(item, ExpirationTarget::Upload { .. }));
    let uploads = uploads.into_iter().map(|upload| vec![upload]);
    Some(objects).filter(|objects| !objects.is_empty()).into_iter().chain(uploads).collect()
}

fn record_expiration_outcome(rule_report: &mut LifecycleRuleReport, outcome: LifecycleActionOutcome) {
    match outcome {
        LifecycleActionOutcome::Applied { freed_bytes } => {
            rule_report.expired_count += 1;
            rule_report.freed_bytes += freed_bytes;
            metrics::counter!("bulkhead_lifecycle_expired_total").increment(1);
            metrics::counter!("bulkhead_lifecycle_freed_bytes_total").increment(freed_bytes);
        }
        LifecycleActionOutcome::Locked => {
            rule_report.locked_count += 1;
            metrics::counter!("bulkhead_lifecycle_locked_total").increment(1);
        }
        LifecycleActionOutcome::ChangedConcurrently => {}
    }
}
