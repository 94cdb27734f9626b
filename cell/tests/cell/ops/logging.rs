//! Tests that access logs are delivered exactly once, and only to their target bucket, however often the node crashes.

use super::harness::TestCell;
use bulkhead_cell_index::access_logging::{LogKeyFormat, LoggingConfig};
use bulkhead_cell_jobs::{Job as _, log_delivery::LogDelivery};
use bulkhead_cell_ops::journal::{Journals, access::AccessLogEntry};
use bulkhead_index_testing::account;
use bulkhead_model::Timestamp;
use std::{sync::Arc, time::Duration};

#[tokio::test(flavor = "multi_thread")]
async fn access_logs_are_delivered_once_to_owner_despite_crashes() {
    let cell = TestCell::start_with_bucket().await;
    let dir = tempfile::tempdir().expect("a directory");
    let open_journals = || Arc::new(Journals::new(dir.path(), &[7; 32]));
    let journals = open_journals();
    let timestamp = Timestamp(86_400_000 + 5_000);

    for (owner, target, key_format, line) in [
        (1, "bucket", None, "first"),
        (1, "deleted", None, "dropped"),
        (2, "bucket", None, "of a former owner"),
        (1, "bucket", Some(LogKeyFormat::ByEventTime), "partitioned"),
        (1, "bucket", None, "second"),
    ] {
        let logging = LoggingConfig { target_bucket: target.into(), prefix: "p/".into(), key_format };
        let entry = AccessLogEntry {
            at: timestamp,
            owner: account(owner),
            bucket: "source".into(),
            logging,
            line: line.into(),
        };
        journals.access_logs.journal.append(timestamp, &entry);
    }

    for steps_before_crash in 1..10 {
        let mut job = LogDelivery::new(cell.node(0).clone(), open_journals(), "here".into());
        for _ in 0..steps_before_crash {
            job.step().await.expect("the cell is up");
        }
    }

    assert_eq!(journals.access_logs.journal.files().expect("readable"), []);
    let partitioned_key_prefix = format!("p/{}/here/source/1970/01/02/1970-01-02-00-00-00", account(1));
    for (key, lines) in [("p/1970-01-02-00-00-05", "first\nsecond\n"), (&partitioned_key_prefix, "partitioned\n")] {
        let key = format!("{key}-{}", hex::encode_upper(&blake3::hash(lines.as_bytes()).as_bytes()[..8]));
        assert_eq!(cell.get(1, &key).await.expect("delivered"), lines);
    }

    let view = cell.node(0).index.linearizable_view(cell.nodes[0].env.clock.now() + Duration::from_secs(60)).await;
    assert_eq!(view.expect("a majority").cell_usage().expect("readable").objects, 2);
}
