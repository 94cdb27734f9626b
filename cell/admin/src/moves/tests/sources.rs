//! The lists of replicating accounts and their queues.

use super::{BUCKET, Cell, body};
use crate::moves::sources;
use bulkhead_cell_index::{
    command::{BucketChange, Command},
    testing::{account, replication::rules},
};
use bulkhead_model::AccountId;
use bulkhead_moves::{
    call::Call,
    replication::{self, Sources},
};

async fn listed(cell: &Cell) -> Sources {
    let all = cell.must(Call::ReplicationSources { after: None }).await;
    assert_eq!(sources::revision(&cell.moves.cell.index.local()).expect("readable"), replication::revision(&all));
    all
}

#[tokio::test]
async fn an_account_is_listed_while_it_has_rules_or_queued_versions() {
    let cell = Cell::source().await;
    let bucket = cell.moves.cell.index.local().bucket(BUCKET).expect("readable").expect("created").id;
    let change = async |change| cell.moves.execute(Command::ChangeBucket { bucket, change }).await.expect("accepted");
    change(BucketChange::Versioning { enabled: true }).await;
    assert_eq!(listed(&cell).await, Sources::new());
    change(BucketChange::Replication(Some(rules()))).await;
    assert_eq!(listed(&cell).await, [(account(1), ["two".to_owned()].into())].into());
    assert!(cell.must::<Sources>(Call::ReplicationSources { after: Some(account(1)) }).await.is_empty());

    cell.put("a", body(1, 10)).await;
    change(BucketChange::Replication(None)).await;
    assert_eq!(listed(&cell).await, [(account(1), [].into())].into());
    for (account, queues) in [(account(1), 1), (account(2), 0), (AccountId::PROBE, 1)] {
        assert_eq!(cell.moves.queues(account).await.expect("readable").len(), queues, "{account}");
    }
}
