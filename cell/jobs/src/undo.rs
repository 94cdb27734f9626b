//! Keeps the undo logs within their days, and within the room that tenants leave unused. On the leader only.

use super::{Context, IndexError, Job, Progress, blocking, execute};
use bulkhead_cell_index::{
    command::Command,
    format::FORMAT_OF_UNDO,
    keys,
    undo::{self, DiskShortage, UndoCommand, UndoSize},
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    undo::{
        FORGETTING_COMMANDS_MAX, PUTS_PER_FORGETTING_COMMAND, SHORTAGE_MARGIN_FRACTION, SPACE_RETURNS_AFTER_GRACE,
        UNDO_LOOK, UNDO_SCAN_EVERY,
    },
};
use bulkhead_model::{
    blueprint::Capacity,
    raw_space::{RawBudget, RawUsage},
    settings::UNDO_DAYS,
};
use futures::future::try_join_all;
use std::time::Duration;
use tokio::time::Instant;

pub struct KeepUndoLogs {
    cx: Context,
    capacity: Capacity,
    raw_budget: Option<RawBudget>,
    size: UndoSize,
    /// When to look at all logs again, unless the cell is full before.
    due: Instant,
    /// The bytes that the logs may keep, while they are being shortened because the disks are full.
    disk_limit: Option<u64>,
}

impl KeepUndoLogs {
    pub fn new(cx: Context, capacity: Capacity, raw_budget: Option<RawBudget>) -> Self {
        Self { due: cx.env.clock.now(), cx, capacity, raw_budget, size: UndoSize::default(), disk_limit: None }
    }

    async fn run(&self, command: UndoCommand) -> Result<(), IndexError> {
        execute(&self.cx.index, Command::Undo(command), self.cx.env.clock.now() + COMMIT_TIMEOUT).await.map(drop)
    }
}

impl Job for KeepUndoLogs {
    const NAME: &'static str = "undo logs";
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        let Context { index, settings, chunks, env, grace, .. } = &self.cx;
        let disk_limit = self.disk_limit.take();
        let cell = keys::meta::cell().get(index.local().reader())?.unwrap_or_default();
        self.size = cell.undo.size;
        metrics::gauge!("bulkhead_cell_undo_log_bytes").set(self.size.bytes as f64);
        if !index.replica().is_leader() || index.replica().version() < FORMAT_OF_UNDO {
            return Ok(UNDO_LOOK);
        }
        // The version first: the value is then at least as new.
        let version = settings.version();
        let days = u16::try_from(settings.number(&UNDO_DAYS, None)).unwrap_or(u16::MAX);
        // A setting that is missing may have been lost with the directory, and must not delete any undo log.
        if settings.is_set(&UNDO_DAYS) && days != cell.undo.days && version > cell.undo.settings {
            self.run(UndoCommand::SetDefault { days, settings: version }).await?;
            self.due = env.clock.now();
        }
        let overhead = index.local().replication_overhead(self.raw_budget)?.unwrap_or(0);
        let mut limit = UndoSize {
            bytes: self.capacity.bytes.saturating_sub(cell.stored_bytes() + overhead),
            records: self.capacity.objects.saturating_sub(cell.usage.objects),
        };
        let missing = match chunks.missing_bytes() {
            Some(missing) if self.raw_budget.is_some() => lasting_shortage(missing, index.local().raw_usage()?),
            missing => missing,
        };
        let shortage = missing.map(|missing| DiskShortage {
            bytes: missing.saturating_add(chunks.local().extent_bytes() / SHORTAGE_MARGIN_FRACTION),
            delay: *grace + SPACE_RETURNS_AFTER_GRACE,
        });
        let is_short = shortage.is_some() || self.size.above(limit) != UndoSize::default();
        if cell.undo == undo::CellUndo::default() || !is_short && env.clock.now() < self.due {
            return Ok(UNDO_LOOK);
        }
        let view = index.read(env.clock.now() + COMMIT_TIMEOUT).await?;
        let repeats = (self.capacity.puts_per_second / PUTS_PER_FORGETTING_COMMAND).clamp(1, FORGETTING_COMMANDS_MAX);
        let planned = blocking(&env.tasks, move || {
            let reader = view.reader();
            let now = view.time()?;
            let disk_limit = match shortage {
                Some(shortage) => undo::disk_limit(reader, now, shortage, disk_limit)?,
                None => None,
            };
            limit.bytes = limit.bytes.min(disk_limit.unwrap_or(u64::MAX));
            Ok((undo::due(reader, now, Some(limit), repeats)?, disk_limit))
        });
        let (commands, disk_limit) = planned.await?;
        self.disk_limit = disk_limit;
        if commands.is_empty() {
            self.due = env.clock.now() + UNDO_SCAN_EVERY;
            return Ok(UNDO_LOOK);
        }
        for command in commands {
            if let UndoCommand::Forget { is_early: true, .. } = command {
                metrics::counter!("bulkhead_cell_undo_log_shortenings_total").increment(1);
            }
            try_join_all((0..repeats).map(|_| self.run(command.clone()))).await?;
        }
        Ok(Duration::ZERO)
    }

    fn progress(&self) -> Progress {
        [("bytes", self.size.bytes), ("records", self.size.records)].into()
    }
}

/// The bytes still missing once coded blobs have dropped their copies, which frees space as soon as shortening a log
/// would. `missing` and `usage` both count one copy of each blob.
fn lasting_shortage(missing: u64, usage: RawUsage) -> Option<u64> {
    missing.checked_sub(usage.coded).filter(|rest| *rest > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_that_will_be_dropped_do_not_shorten_undo_logs() {
        let usage = RawUsage { coded: 100, waiting: 500, shards_only: 900, ..RawUsage::default() };
        assert_eq!([60, 100, 130].map(|missing| lasting_shortage(missing, usage)), [None, None, Some(30)]);
    }
}
