//! Limits the undo logs, which keep the previous values of recently changed data, to their configured number of days
//! and to the size that the [space controller](crate::space) allows. Runs only on the leader.

use super::{
    IndexError, Job, JobContext, JobProgress, execute, read_blocking,
    space::{SpacePolicy, plan},
};
use bulkhead_cell_index::{
    command::Command,
    keys,
    undo::{self, UndoCommand, UndoSize},
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    space::RECLAIM_TIME,
    undo::{
        EXPIRY_COMMANDS_MAX, PUTS_PER_EXPIRY_COMMAND, RECORDS_EXPIRED_PER_COMMAND, UNDO_POLL_INTERVAL,
        UNDO_SCAN_INTERVAL,
    },
};
use bulkhead_model::{blueprint::Capacity, settings::UNDO_DAYS};
use futures::future::try_join_all;
use std::{collections::VecDeque, time::Duration};
use tokio::time::Instant;

pub struct UndoLogMaintenance {
    cx: JobContext,
    capacity: Capacity,
    undo_logs_size: UndoSize,
    /// When to scan all logs again, unless the cell fills up first.
    next_scan_at: Instant,
    /// The bytes that were deleted from the index in the last [`RECLAIM_TIME`]. Unlike chunks, they are not visible as
    /// garbage until their space is free.
    deleted_index_bytes: VecDeque<(Instant, u64)>,
}

impl UndoLogMaintenance {
    pub fn new(cx: JobContext, capacity: Capacity) -> Self {
        Self {
            next_scan_at: cx.env.clock.now(),
            cx,
            capacity,
            undo_logs_size: UndoSize::default(),
            deleted_index_bytes: VecDeque::new(),
        }
    }

    /// Returns the size that all logs together may have in a cell with `object_count` objects.
    fn size_limit(&self, policy: &SpacePolicy, object_count: u64) -> UndoSize {
        let reclaiming_bytes = self.deleted_index_bytes.iter().map(|(_, bytes)| bytes).sum();
        let bytes_max = policy.history_bytes_max.unwrap_or(u64::MAX).saturating_add(reclaiming_bytes);
        let disk_limit = plan::history_limit(self.undo_logs_size, bytes_max);
        UndoSize {
            bytes: disk_limit.bytes.min(policy.decision.map_or(u64::MAX, |decision| decision.history_body_bytes_max)),
            records: disk_limit.records.min(self.capacity.objects.saturating_sub(object_count)),
        }
    }

    async fn execute_command(&self, command: UndoCommand) -> Result<(), IndexError> {
        execute(&self.cx.index, Command::Undo(command), self.cx.env.clock.now() + COMMIT_TIMEOUT).await.map(drop)
    }
}

impl Job for UndoLogMaintenance {
    const NAME: &'static str = "undo logs";
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        let JobContext { index, settings, stats, env, .. } = &self.cx;
        self.deleted_index_bytes.retain(|(deleted_at, _)| *deleted_at + RECLAIM_TIME > env.clock.now());
        let cell_state = keys::meta::cell_state().get(index.local_view().reader())?.unwrap_or_default();
        self.undo_logs_size = cell_state.undo_logs.size;
        metrics::gauge!("bulkhead_cell_undo_log_bytes").set(self.undo_logs_size.bytes as f64);
        if !index.replica().is_leader() {
            return Ok(UNDO_POLL_INTERVAL);
        }

        // Read the settings version first, so that `days` is at least as new as that version.
        let version = settings.version();
        let days = u16::try_from(settings.number(&UNDO_DAYS, None)).unwrap_or(u16::MAX);

        // Update the default only if the setting is explicitly set. A missing setting may have been lost in a recovery
        // of the control plane's directory, and falling back to the built-in default could delete undo logs.
        if settings.is_set(&UNDO_DAYS)
            && days != cell_state.undo_logs.default_days
            && version > cell_state.undo_logs.settings_version
        {
            self.execute_command(UndoCommand::SetDefaultDays { days, settings_version: version }).await?;
            self.next_scan_at = env.clock.now();
        }

        let policy = stats.space.policy();
        let pause = policy.pause(UNDO_POLL_INTERVAL);
        let limit = self.size_limit(&policy, cell_state.usage.objects);
        let excess = self.undo_logs_size.excess_over(limit);
        let is_scan_due = env.clock.now() >= self.next_scan_at;
        if cell_state.undo_logs == undo::CellUndoState::default() || excess == UndoSize::default() && !is_scan_due {
            return Ok(pause);
        }

        let bytes_per_record = (self.undo_logs_size.bytes / self.undo_logs_size.records.max(1)).max(1);
        let excess_commands = excess.records.max(excess.bytes / bytes_per_record) / RECORDS_EXPIRED_PER_COMMAND as u64;
        let concurrency =
            (self.capacity.puts_per_second / PUTS_PER_EXPIRY_COMMAND).max(excess_commands + 1).min(EXPIRY_COMMANDS_MAX);

        let view = index.linearizable_view(env.clock.now() + COMMIT_TIMEOUT).await?;
        let expiry_time = env.clock.expiry_time_at(view.last_command_time()?);
        let plan_task = read_blocking(&env.tasks, move || {
            let commands = undo::due_commands(view.reader(), expiry_time, Some(limit), concurrency)?;
            let index_bytes = match commands.first() {
                Some(&UndoCommand::ExpireRecords { account, up_to, is_before_retention_ends: true }) => {
                    Some(undo::index_bytes_of_oldest_records(view.reader(), account, up_to, concurrency)?)
                }
                Some(_) | None => None,
            };
            Ok((commands, index_bytes))
        });

        let (commands, shortened_index_bytes) = plan_task.await?;
        let is_done = commands.len() == usize::from(shortened_index_bytes.is_some());
        if is_done {
            self.next_scan_at = env.clock.now() + UNDO_SCAN_INTERVAL;
        }

        for command in commands {
            try_join_all((0..concurrency).map(|_| self.execute_command(command.clone()))).await?;
        }
        if let Some(bytes) = shortened_index_bytes {
            metrics::counter!("bulkhead_cell_undo_log_shortenings_total").increment(1);
            self.deleted_index_bytes.push_back((env.clock.now(), bytes));
        }

        // A small excess is left to accumulate, so that each command deletes many records.
        let has_more = !is_done || shortened_index_bytes.is_some() && excess_commands > 0;
        Ok(if has_more { Duration::ZERO } else { pause })
    }

    fn progress(&self) -> JobProgress {
        [("bytes", self.undo_logs_size.bytes), ("records", self.undo_logs_size.records)].into()
    }
}
