//! Golden bytes of transfer workers, which version 12 added.

use super::Lines;
use crate::directory::{
    command::workers::WorkerCommand,
    record::workers::{StalledReplication, WorkerRecord},
};
use bulkhead_model::{AccountId, Timestamp};

#[test]
fn workers_have_the_bytes_they_were_released_with() {
    let mut lines = Lines::default();
    let admin = ([127, 0, 0, 1], 1).into();
    let record = WorkerRecord { region: Some("r".into()), admin, build: "b".into(), down_since: Some(Timestamp(300)) };
    lines.add("WorkerRecord", &record);
    lines.command("NoteWorker", WorkerCommand::NoteWorker { name: "w".into(), record });
    lines.command("RemoveWorker", WorkerCommand::RemoveWorker { name: "w".into() });
    let account = AccountId::new(123_456_789_012).expect("in range");
    let stalled = StalledReplication { accounts: 2, listed: vec![(account, "w".into())] };
    lines.add("StalledReplication", &stalled);
    lines.command("NoteStalledReplication", WorkerCommand::NoteStalledReplication(stalled));
    lines.assert_pinned(include_str!("workers.txt"));
}
