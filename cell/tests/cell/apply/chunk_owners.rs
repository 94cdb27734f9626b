//! Tests that a damaged chunk can be traced to its object (its "owner"), and then located in a copy of the account and
//! in an exported page of the account's rows, as stored in a backup. Chunk ids differ between cells, so chunks are
//! matched by a portable name that is the same in every copy.

use super::{
    encryption::{account_key, account_key_encryption, create_key_command},
    index_with_bucket, index_with_undo_log_and_bucket,
    moves::{AccountCopier, FEED_CONSUMER, target_cell},
};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{
    command::{BucketChange, Command, PutObject},
    record::BucketId,
};
use bulkhead_cell_transfer::{damage::chunk_names, export};
use bulkhead_index_testing::{
    MIB, TestIndex, account, create_upload, delete_bucket, delete_objects, undo::advance_time, upload_id,
};

/// Writes a version of the key `k`, always with the same size and ETag. Returns its first chunk.
fn put_version(test_index: &mut TestIndex, bucket: BucketId, is_encrypted: bool) -> ChunkId {
    let put = PutObject {
        encryption: is_encrypted.then(|| account_key_encryption(1)),
        ..test_index.build_chunked_put(bucket, "k", 1, MIB)
    };
    let chunk = ChunkId { blob: put.layout.first_blob().expect("the object has a blob").into(), index: 0 };
    test_index.time = test_index.time.plus(std::time::Duration::from_secs(1));
    test_index.run_ok(Command::PutObject(put));
    chunk
}

#[test]
fn each_version_maps_to_its_own_chunk_in_copy_and_backup() {
    for is_encrypted in [true, false] {
        let mut source = TestIndex::new();
        let mut target = target_cell();
        source.run_ok(create_key_command(1, account_key(1, "root")));

        let bucket = source.create_bucket("one", 1);
        source.run_ok(Command::ChangeBucket { bucket, change: BucketChange::Versioning { enabled: true } });
        let chunks = [(); 2].map(|()| put_version(&mut source, bucket, is_encrypted));
        target.time = source.time;
        AccountCopier::start(&mut source, &mut target, 1, None).catch_up(&source, &mut target);

        let page = export::export_page(&source.store, account(1), FEED_CONSUMER, Default::default())
            .expect("the feed consumer is registered")
            .transfer_page;
        let later_chunk = put_version(&mut source, bucket, is_encrypted);

        let owner = |test_index: &TestIndex, chunk| {
            chunk_names::find_owner(&test_index.store, chunk).expect("in-memory read").expect("referenced")
        };
        assert_ne!(owner(&source, chunks[0]).version_id, owner(&source, chunks[1]).version_id);
        for chunk in chunks {
            let chunk_owner = owner(&source, chunk);
            assert_eq!(
                (chunk_owner.account, chunk_owner.bucket.as_deref(), chunk_owner.key.as_str()),
                (account(1), Some("one"), "k")
            );

            let chunk_name = chunk_owner.chunk_name.clone().expect("a chunk of an object version has a name");
            let copied_chunk = chunk_names::find_chunk_id(&target.store, account(1), &chunk_name)
                .expect("in-memory read")
                .expect("it was copied");
            assert_eq!(owner(&target, copied_chunk), chunk_owner);
            assert_eq!(
                chunk_names::find_chunk_id(&target.store, account(2), &chunk_name).expect("in-memory read"),
                None
            );
            assert_eq!(
                chunk_names::find_source_blob_ids(&page, &[chunk_name]).expect("the page is complete"),
                [Some(chunk.blob)]
            );
        }

        let chunk_name = owner(&source, later_chunk).chunk_name.expect("a chunk of an object version has a name");
        assert_eq!(chunk_names::find_chunk_id(&target.store, account(1), &chunk_name).expect("in-memory read"), None);
        assert_eq!(chunk_names::find_source_blob_ids(&page, &[chunk_name]).expect("the page is complete"), [None]);
    }
}

#[test]
fn chunk_of_deleted_object_has_no_owner() {
    let (mut test_index, bucket) = index_with_bucket("one");
    let chunk = put_version(&mut test_index, bucket, false);
    let owner = chunk_names::find_owner(&test_index.store, chunk).expect("in-memory read").expect("referenced");
    assert_eq!(owner.version_id.as_deref(), Some("null"));
    test_index.run_ok(delete_objects(bucket, &["k"]));
    assert_eq!(chunk_names::find_owner(&test_index.store, chunk).expect("in-memory read"), None);
}

#[test]
fn chunk_keeps_its_name_in_undo_log_of_deleted_bucket() {
    let (mut test_index, bucket) = index_with_undo_log_and_bucket("one");
    let chunk = put_version(&mut test_index, bucket, false);
    let original_owner =
        chunk_names::find_owner(&test_index.store, chunk).expect("in-memory read").expect("referenced");
    advance_time(&mut test_index);
    test_index.run_ok(delete_objects(bucket, &["k"]));
    test_index.run_ok(delete_bucket(bucket, "one"));

    let chunk_name = original_owner.chunk_name.clone().expect("a chunk of an object version has a name");
    assert_eq!(
        chunk_names::find_owner(&test_index.store, chunk).expect("in-memory read"),
        Some(chunk_names::ChunkOwner { version_id: None, ..original_owner })
    );
    assert_eq!(
        chunk_names::find_chunk_id(&test_index.store, account(1), &chunk_name).expect("in-memory read"),
        Some(chunk)
    );
}

#[test]
fn chunk_of_part_is_found_in_copy_and_backup() {
    let mut source = TestIndex::new();
    let mut target = target_cell();
    source.run_ok(create_key_command(1, account_key(1, "root")));

    let bucket = source.create_bucket("one", 1);
    let mut create_command = create_upload(bucket, "k", upload_id(1));
    let Command::CreateUpload { encryption, .. } = &mut create_command else { panic!("expected CreateUpload") };
    *encryption = Some(account_key_encryption(1));
    source.run_ok(create_command);

    let put_part_command = source.build_put_part(bucket, "k", upload_id(1), 1, 1, MIB);
    let Command::PutPart { part: stored_part, .. } = &put_part_command else { panic!("expected PutPart") };
    let chunk = ChunkId { blob: stored_part.segments[0].blob.into(), index: 0 };
    source.run_ok(put_part_command);
    target.time = source.time;
    AccountCopier::start(&mut source, &mut target, 1, None).catch_up(&source, &mut target);

    let chunk_owner = chunk_names::find_owner(&source.store, chunk).expect("in-memory read").expect("referenced");
    let chunk_name = chunk_owner.chunk_name.clone().expect("the part is encrypted");
    let copied_chunk = chunk_names::find_chunk_id(&target.store, account(1), &chunk_name)
        .expect("in-memory read")
        .expect("it was copied");
    assert_eq!(chunk_names::find_owner(&target.store, copied_chunk).expect("in-memory read"), Some(chunk_owner));
    let page = export::export_page(&source.store, account(1), FEED_CONSUMER, Default::default())
        .expect("the feed consumer is registered")
        .transfer_page;
    assert_eq!(
        chunk_names::find_source_blob_ids(&page, &[chunk_name]).expect("the page is complete"),
        [Some(chunk.blob)]
    );
}
