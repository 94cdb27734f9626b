//! Golden bytes of the records and commands for transfer workers, which directory format 12 added. The labels in the
//! golden file never change, so some are former names of types and variants.

use super::GoldenLines;
use crate::directory::{
    command::workers::WorkerCommand,
    record::workers::{StalledReplication, WorkerRecord},
};
use bulkhead_model::{AccountId, Timestamp};

#[test]
fn worker_encodings_match_release() {
    let mut lines = GoldenLines::default();
    let admin = ([127, 0, 0, 1], 1).into();
    let record = WorkerRecord {
        region: Some("r".into()),
        admin_address: admin,
        build: "b".into(),
        down_since: Some(Timestamp(300)),
    };
    lines.add("WorkerRecord", &record);
    lines.add_command("NoteWorker", WorkerCommand::RecordWorker { name: "w".into(), record });
    lines.add_command("RemoveWorker", WorkerCommand::RemoveWorker { name: "w".into() });

    let account = AccountId::new(123_456_789_012).expect("in range");
    let stalled = StalledReplication { account_count: 2, account_errors: vec![(account, "w".into())] };
    lines.add("StalledReplication", &stalled);
    lines.add_command("NoteStalledReplication", WorkerCommand::RecordStalledReplication(stalled));
    lines.assert_matches(include_str!("workers.txt"));
}
