//! Limits the undo logs, which keep the previous values of recently changed data, to their configured number of days
//! and to the capacity that tenants leave unused. Runs only on the leader.

use super::{IndexError, Job, JobContext, JobProgress, execute, read_blocking};
use bulkhead_cell_index::{
    command::Command,
    keys,
    undo::{self, DiskShortage, UndoCommand, UndoSize},
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    undo::{
        EXPIRY_COMMANDS_MAX, PUTS_PER_EXPIRY_COMMAND, RECLAIM_DELAY_AFTER_GRACE, SHORTAGE_MARGIN_DIVISOR,
        UNDO_POLL_INTERVAL, UNDO_SCAN_INTERVAL,
    },
};
use bulkhead_model::{
    blueprint::Capacity,
    raw_space::{RawSpaceBudget, RawSpaceUsage},
    settings::UNDO_DAYS,
};
use futures::future::try_join_all;
use std::time::Duration;
use tokio::time::Instant;

pub struct UndoLogMaintenance {
    cx: JobContext,
    capacity: Capacity,
    raw_space_budget: Option<RawSpaceBudget>,
    undo_logs_size: UndoSize,
    /// When to scan all logs again, unless the cell fills up first.
    next_scan_at: Instant,
    /// The bytes that the logs may keep, while they are being shortened because the disks are full.
    bytes_max_during_shortage: Option<u64>,
}

impl UndoLogMaintenance {
    pub fn new(cx: JobContext, capacity: Capacity, raw_space_budget: Option<RawSpaceBudget>) -> Self {
        Self {
            next_scan_at: cx.env.clock.now(),
            cx,
            capacity,
            raw_space_budget,
            undo_logs_size: UndoSize::default(),
            bytes_max_during_shortage: None,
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
        let JobContext { index, settings, chunks, env, grace_period, .. } = &self.cx;
        let bytes_max_during_shortage = self.bytes_max_during_shortage.take();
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

        let overhead = index.local_view().replication_overhead(self.raw_space_budget)?.unwrap_or(0);
        let mut limit = UndoSize {
            bytes: self.capacity.bytes.saturating_sub(cell_state.stored_bytes() + overhead),
            records: self.capacity.objects.saturating_sub(cell_state.usage.objects),
        };

        let shortage_bytes = match chunks.bytes_to_free() {
            Some(shortage_bytes) if self.raw_space_budget.is_some() => {
                shortage_after_dropping_copies(shortage_bytes, index.local_view().raw_usage()?)
            }
            shortage_bytes => shortage_bytes,
        };

        let shortage = shortage_bytes.map(|shortage_bytes| DiskShortage {
            bytes_to_free: shortage_bytes.saturating_add(chunks.local_store().extent_bytes() / SHORTAGE_MARGIN_DIVISOR),
            reclaim_delay: *grace_period + RECLAIM_DELAY_AFTER_GRACE,
        });

        let is_over_limit = shortage.is_some() || self.undo_logs_size.excess_over(limit) != UndoSize::default();
        if cell_state.undo_logs == undo::CellUndoState::default()
            || !is_over_limit && env.clock.now() < self.next_scan_at
        {
            return Ok(UNDO_POLL_INTERVAL);
        }

        let view = index.linearizable_view(env.clock.now() + COMMIT_TIMEOUT).await?;
        let concurrency = (self.capacity.puts_per_second / PUTS_PER_EXPIRY_COMMAND).clamp(1, EXPIRY_COMMANDS_MAX);
        let now = view.last_command_time()?;
        let expiry_time = env.clock.expiry_time_at(now);
        let plan_task = read_blocking(&env.tasks, move || {
            let reader = view.reader();
            let bytes_max_during_shortage = match shortage {
                Some(shortage) => undo::bytes_max_during_shortage(reader, now, shortage, bytes_max_during_shortage)?,
                None => None,
            };
            limit.bytes = limit.bytes.min(bytes_max_during_shortage.unwrap_or(u64::MAX));
            Ok((undo::due_commands(reader, expiry_time, Some(limit), concurrency)?, bytes_max_during_shortage))
        });

        let (commands, bytes_max_during_shortage) = plan_task.await?;
        self.bytes_max_during_shortage = bytes_max_during_shortage;
        if commands.is_empty() {
            self.next_scan_at = env.clock.now() + UNDO_SCAN_INTERVAL;
            return Ok(UNDO_POLL_INTERVAL);
        }

        for command in commands {
            if let UndoCommand::ExpireRecords { is_before_retention_ends: true, .. } = command {
                metrics::counter!("bulkhead_cell_undo_log_shortenings_total").increment(1);
            }
            try_join_all((0..concurrency).map(|_| self.execute_command(command.clone()))).await?;
        }

        Ok(Duration::ZERO)
    }

    fn progress(&self) -> JobProgress {
        [("bytes", self.undo_logs_size.bytes), ("records", self.undo_logs_size.records)].into()
    }
}

/// Returns the shortage of disk space that remains once erasure-coded blobs have dropped their full copies. Dropping
/// them frees space as quickly as shortening an undo log would. `shortage_bytes` and `usage` both count one copy of
/// each blob.
fn shortage_after_dropping_copies(shortage_bytes: u64, usage: RawSpaceUsage) -> Option<u64> {
    shortage_bytes.checked_sub(usage.copies_and_shards).filter(|remaining_bytes| *remaining_bytes > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_that_will_be_dropped_do_not_shorten_undo_logs() {
        let usage = RawSpaceUsage {
            copies_and_shards: 100,
            awaiting_coding: 500,
            shards_only: 900,
            ..RawSpaceUsage::default()
        };
        assert_eq!(
            [60, 100, 130].map(|shortage_bytes| shortage_after_dropping_copies(shortage_bytes, usage)),
            [None, None, Some(30)]
        );
    }
}
