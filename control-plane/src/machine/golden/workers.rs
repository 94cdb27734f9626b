//! Golden bytes of transfer workers, which version 12 added.

use super::Lines;
use crate::directory::{command::workers::WorkerCommand, record::workers::WorkerRecord};
use bulkhead_model::Timestamp;

#[test]
fn workers_have_the_bytes_they_were_released_with() {
    let (mut lines, admin) = (Lines::default(), ([127, 0, 0, 1], 1).into());
    let record = WorkerRecord { region: Some("r".into()), admin, build: "b".into(), down_since: Some(Timestamp(300)) };
    lines.add("WorkerRecord", &record);
    lines.command("NoteWorker", WorkerCommand::NoteWorker { name: "w".into(), record });
    lines.command("RemoveWorker", WorkerCommand::RemoveWorker { name: "w".into() });
    lines.assert_pinned(include_str!("workers.txt"));
}
