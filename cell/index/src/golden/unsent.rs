//! Golden tests for the records and commands of unsent writes (which had not reached the standby before a failover) and
//! of replication jobs. Format 14 added both. The labels must match the golden file, so some are former names of the
//! types and commands.

use super::{GoldenLines, account};
use crate::{
    command::{Command, CommandEnvelope},
    record::BucketId,
    replication::{IncomingVersion, LatestReplicationJob, ReplicationCommand, ReplicationStatus},
    unsent::{UnsentMetadata, UnsentVersion},
    version::{Version, VersionId},
};
use bulkhead_model::Timestamp;
use bytes::Bytes;

#[test]
fn unsent_versions_match_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let bucket = BucketId(1);
    let time = Timestamp(3);
    let version = Version { id: VersionId(2), name: crate::version::VersionName::Null };
    let failed_over_at = Some(Timestamp(4));
    let metadata = UnsentMetadata {
        version,
        modified_at: time,
        failed_over_at,
        has_lost_kms_key: true,
        replica_status: Some(ReplicationStatus::Replica),
    };
    lines.add("Origin", &metadata);

    let unsent_version = UnsentVersion { bucket: "b".into(), key: "k/l".into(), metadata };
    lines.0.push(format!("id {}", unsent_version.hidden_bucket_key()));
    assert_eq!(UnsentVersion::parse(&unsent_version.hidden_bucket_key()), Some(unsent_version));

    let version = IncomingVersion::Unsent { object: Bytes::from_static(&[1]), body: Some(Bytes::from_static(&[2])) };
    for (name, command) in [
        ("OpenUnsent", ReplicationCommand::CreateUnsentWritesBucket { account: account() }),
        ("Unsent", ReplicationCommand::StoreVersion { bucket, key: "k".into(), version }),
        ("MergeUnsent", ReplicationCommand::MergeUnsentWrite { bucket, unsent_key: "k".into() }),
    ] {
        let command = Command::Replication(command);
        lines.add(&format!("Command.{name}"), &CommandEnvelope::new(time, command));
    }

    lines.assert_matches(include_str!("v14_unsent.txt"));
}

#[test]
fn replication_jobs_match_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let time = Timestamp(3);
    let command = Command::Replication(ReplicationCommand::StartJob { account: account() });
    lines.add("BeginJob", &CommandEnvelope::new(time, command));
    lines.add("LatestJob", &LatestReplicationJob(2));
    lines.assert_matches("BeginJob 0e03000029040c313233343536373839303132\nLatestJob 0e02");
}
