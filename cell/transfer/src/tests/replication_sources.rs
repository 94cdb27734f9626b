//! Tests of listing the accounts that use bucket replication, and their replication queues.

use super::{BUCKET, TestCell, random_body};
use crate::replication_sources;
use bulkhead_cell_index::command::{BucketChange, Command};
use bulkhead_index_testing::{account, replication::replication_config};
use bulkhead_model::AccountId;
use bulkhead_transfer::{
    call::Call,
    replication::{self, ReplicationSources},
};

async fn list_replicating_accounts(cell: &TestCell) -> ReplicationSources {
    let listed_sources = cell.call_ok(Call::ReplicationSources { after: None }).await;
    assert_eq!(
        replication_sources::sources_digest(&cell.transfer_service.node.index.local_view()).expect("readable"),
        replication::sources_digest(&listed_sources)
    );
    listed_sources
}

#[tokio::test]
async fn account_is_listed_while_it_has_rules_or_queued_versions() {
    let cell = TestCell::start_source().await;
    let bucket = cell.transfer_service.node.index.local_view().bucket(BUCKET).expect("readable").expect("created").id;
    let change_bucket =
        async |change| cell.transfer_service.execute(Command::ChangeBucket { bucket, change }).await.expect("accepted");
    change_bucket(BucketChange::Versioning { enabled: true }).await;
    assert_eq!(list_replicating_accounts(&cell).await, ReplicationSources::new());
    change_bucket(BucketChange::Replication(Some(replication_config()))).await;
    assert_eq!(list_replicating_accounts(&cell).await, [(account(1), ["two".to_owned()].into())].into());
    assert!(cell.call_ok::<ReplicationSources>(Call::ReplicationSources { after: Some(account(1)) }).await.is_empty());

    cell.put("a", random_body(1, 10)).await;
    change_bucket(BucketChange::Replication(None)).await;
    assert_eq!(list_replicating_accounts(&cell).await, [(account(1), [].into())].into());
    for (account, expected_queues) in [(account(1), 1), (account(2), 0), (AccountId::PROBE, 1)] {
        assert_eq!(
            cell.transfer_service.list_replication_queues(account).await.expect("readable").len(),
            expected_queues,
            "{account}"
        );
    }
}
