//! Tests of searching backups for lost chunks.

use super::{BackupFixture, account, cell::OBJECT_BYTES};
use crate::backups::task::RepairChunks;
use bulkhead_model::api::control_plane::DamagedObject;
use bulkhead_transfer::damage::{LostChunk, PortableChunkName};

fn lost_chunk(blob: u128) -> LostChunk {
    let key = blob.to_string();
    let cell = "c1".parse().expect("a valid name");
    let name =
        PortableChunkName { bucket: "bucket".into(), key: key.clone(), blob: key.clone(), index: 0, len: OBJECT_BYTES };
    let object = DamagedObject {
        account_id: account(),
        bucket: None,
        key,
        version_id: None,
        cell,
        is_unrecoverable: false,
        is_deleted: false,
    };

    LostChunk { id: (blob, 0), object, portable_name: Some(name), is_unused: false }
}

#[tokio::test]
async fn failed_inline_search_is_reported_only_if_chunk_remains_lost() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    fixture.cell.lock().inline_bodies.push((9, "inline".into()));
    fixture.start_unsigned_chain(&repository, "0").await;
    fixture.cell.lock().inline_bodies.clear();

    let point = fixture.put_and_back_up(&repository, "1").await.expect("backed up");
    let chain = repository.chain_handle(&repository.load_chain(account(), &point).await.expect("a chain"));
    for (lost_chunks, expected) in
        [(vec![lost_chunk(1)], None), (vec![lost_chunk(1), lost_chunk(9)], Some("cell c1: cannot search"))]
    {
        let report =
            fixture.run_task(RepairChunks { lost_chunks, chain: Some(chain.clone()) }).await.expect("accepted");
        let error = report.result.err().map(|error| error.to_string());
        assert_eq!((report.state, error.as_deref()), (vec![(1, 0)], expected));
    }
}
