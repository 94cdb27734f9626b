//! The records and commands of versions that a failover left behind and of replication jobs, which format 14 has brought.

use super::{Lines, account};
use crate::{
    command::{Command, Envelope},
    record::BucketId,
    replication::{LatestJob, Received, ReplicationCommand, Status},
    unsent::{Kept, Origin},
    version::{Version, VersionId},
};
use bulkhead_model::Timestamp;
use bytes::Bytes;

#[test]
fn kept_versions_have_the_bytes_they_were_released_with() {
    let mut lines = Lines(Vec::new());
    let bucket = BucketId(1);
    let time = Timestamp(3);
    let version = Version { id: VersionId(2), is_null: true };
    let failed_over = Some(Timestamp(4));
    let origin = Origin { version, modified: time, failed_over, has_lost_key: true, replica: Some(Status::Replica) };
    lines.add("Origin", &origin);
    let kept = Kept { bucket: "b".into(), key: "k/l".into(), origin };
    lines.0.push(format!("id {}", kept.id()));
    assert_eq!(Kept::parse(&kept.id()), Some(kept));
    let version = Received::Unsent { object: Bytes::from_static(&[1]), body: Some(Bytes::from_static(&[2])) };
    for (name, command) in [
        ("OpenUnsent", ReplicationCommand::OpenUnsent { account: account() }),
        ("Unsent", ReplicationCommand::Receive { bucket, key: "k".into(), version }),
        ("MergeUnsent", ReplicationCommand::MergeUnsent { bucket, id: "k".into() }),
    ] {
        let command = Command::Replica(command);
        lines.add(&format!("Command.{name}"), &Envelope { time, request: None, routed: None, cause: None, command });
    }
    assert_eq!(lines.0, include_str!("v14_unsent.txt").lines().collect::<Vec<_>>());
}

#[test]
fn replication_jobs_have_the_bytes_they_were_released_with() {
    let mut lines = Lines(Vec::new());
    let time = Timestamp(3);
    let command = Command::Replica(ReplicationCommand::BeginJob { account: account() });
    lines.add("BeginJob", &Envelope { time, request: None, routed: None, cause: None, command });
    lines.add("LatestJob", &LatestJob(2));
    assert_eq!(lines.0, ["BeginJob 0e03000029040c313233343536373839303132", "LatestJob 0e02"]);
}
