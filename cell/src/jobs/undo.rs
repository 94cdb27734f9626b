//! Keeps the undo logs within their days, and within the room that tenants leave unused. On the leader only.

use super::{Context, IndexError, Job, Progress, blocking, execute};
use crate::{
    limits::{
        COMMIT_TIMEOUT,
        undo::{UNDO_LOOK, UNDO_SCAN_EVERY},
    },
    meta::{
        command::Command,
        format::FORMAT_OF_UNDO,
        keys,
        undo::{self, Shortage, UndoCommand, UndoSize},
    },
};
use bulkhead_model::{blueprint::Capacity, settings::UNDO_DAYS};
use std::time::Duration;
use tokio::time::Instant;

pub struct KeepUndoLogs {
    cx: Context,
    capacity: Capacity,
    size: UndoSize,
    /// When to look at all logs again, unless the cell is full before.
    due: Instant,
}

impl KeepUndoLogs {
    pub fn new(cx: Context, capacity: Capacity) -> Self {
        Self { due: cx.env.clock.now(), cx, capacity, size: UndoSize::default() }
    }

    async fn run(&self, command: UndoCommand) -> Result<(), IndexError> {
        execute(&self.cx.index, Command::Undo(command), self.cx.env.clock.now() + COMMIT_TIMEOUT).await.map(drop)
    }
}

impl Job for KeepUndoLogs {
    const NAME: &'static str = "undo logs";
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        let Context { index, settings, chunks, env, .. } = &self.cx;
        let cell = keys::meta::cell().get(index.local().reader())?.unwrap_or_default();
        self.size = cell.undo.size;
        metrics::gauge!("bulkhead_cell_undo_log_bytes").set(self.size.bytes as f64);
        if !index.replica().is_leader() || index.replica().version() < FORMAT_OF_UNDO {
            return Ok(UNDO_LOOK);
        }
        // The version first: the value is then at least as new.
        let (version, days) =
            (settings.version(), u16::try_from(settings.number(&UNDO_DAYS, None)).unwrap_or(u16::MAX));
        if days != cell.undo.days && version > cell.undo.settings {
            self.run(UndoCommand::SetDefault { days, settings: version }).await?;
            self.due = env.clock.now();
        }
        let shortage: Option<Shortage> = if cell.usage.objects + self.size.records > self.capacity.objects {
            Some(|size| size.records)
        } else if cell.usage.bytes + self.size.bytes > self.capacity.bytes || chunks.is_room_scarce() {
            Some(|size| size.bytes)
        } else {
            None
        };
        if cell.undo == undo::CellUndo::default() || shortage.is_none() && env.clock.now() < self.due {
            return Ok(UNDO_LOOK);
        }
        let view = index.read(env.clock.now() + COMMIT_TIMEOUT).await?;
        let commands = blocking(&env.tasks, move || undo::due(view.reader(), view.time()?, shortage)).await?;
        if commands.is_empty() {
            self.due = env.clock.now() + UNDO_SCAN_EVERY;
            return Ok(UNDO_LOOK);
        }
        for command in commands {
            if let UndoCommand::Forget { is_early: true, .. } = command {
                metrics::counter!("bulkhead_cell_undo_log_shortenings_total").increment(1);
            }
            self.run(command).await?;
        }
        Ok(Duration::ZERO)
    }

    fn progress(&self) -> Progress {
        [("bytes", self.size.bytes), ("records", self.size.records)].into()
    }
}
