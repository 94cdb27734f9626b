//! A damaged chunk is traced to its object, and found again in a copy and in a page of a backup.

use super::{
    encryption::{by_key, create, key},
    moves::{Copier, FOLLOWER, target},
};
use bulkhead_cell_admin::moves::{damage::names, export};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{
    command::{BucketChange, Command, PutObject},
    record::BucketId,
    testing::{
        MIB, World, account, create_upload, delete, delete_bucket,
        undo::{logged, moment},
        upload,
    },
};

/// Writes a version of the key `k`, always with the same size and ETag. Returns its first chunk.
fn put(world: &mut World, bucket: BucketId, is_encrypted: bool) -> ChunkId {
    let put = PutObject { encryption: is_encrypted.then(|| by_key(1)), ..world.large(bucket, "k", 1, MIB) };
    let chunk = ChunkId { blob: put.layout.first_blob().expect("it has one").into(), index: 0 };
    world.time = world.time.plus(std::time::Duration::from_secs(1));
    world.must(Command::PutObject(put));
    chunk
}

#[test]
fn each_version_has_its_own_chunk_in_a_copy_and_in_a_backup() {
    for is_encrypted in [true, false] {
        let mut from = World::new();
        let mut to = target();
        from.must(create(1, key(1, "root")));
        let bucket = from.bucket("one", 1);
        from.must(Command::ChangeBucket { bucket, change: BucketChange::Versioning { enabled: true } });
        let chunks = [(); 2].map(|()| put(&mut from, bucket, is_encrypted));
        to.time = from.time;
        Copier::begin(&mut from, &mut to, 1, None).catch_up(&from, &mut to);
        let page = export::page(&from.store, account(1), FOLLOWER, Default::default()).expect("it is followed").parcel;
        let later = put(&mut from, bucket, is_encrypted);

        let owner = |world: &World, chunk| names::of(&world.store, chunk).expect("memory").expect("referenced");
        assert_ne!(owner(&from, chunks[0]).version_id, owner(&from, chunks[1]).version_id);
        for chunk in chunks {
            let found = owner(&from, chunk);
            assert_eq!((found.account, found.bucket.as_deref(), found.key.as_str()), (account(1), Some("one"), "k"));
            let name = found.name.clone().expect("a version has it");
            let in_copy = names::find(&to.store, account(1), &name).expect("memory").expect("it was copied");
            assert_eq!(owner(&to, in_copy), found);
            assert_eq!(names::find(&to.store, account(2), &name).expect("memory"), None);
            assert_eq!(names::find_in_page(&page, &[name]).expect("a whole page"), [Some(chunk.blob)]);
        }
        let name = owner(&from, later).name.expect("a version has it");
        assert_eq!(names::find(&to.store, account(1), &name).expect("memory"), None);
        assert_eq!(names::find_in_page(&page, &[name]).expect("a whole page"), [None]);
    }
}

#[test]
fn the_chunk_of_a_deleted_object_has_no_owner() {
    let mut world = World::new();
    let bucket = world.bucket("one", 1);
    let chunk = put(&mut world, bucket, false);
    let owner = names::of(&world.store, chunk).expect("memory").expect("referenced");
    assert_eq!(owner.version_id.as_deref(), Some("null"));
    world.must(delete(bucket, &["k"]));
    assert_eq!(names::of(&world.store, chunk).expect("memory"), None);
}

#[test]
fn a_chunk_keeps_its_name_in_the_undo_log_of_a_deleted_bucket() {
    let mut world = logged(World::new());
    let bucket = world.bucket("one", 1);
    let chunk = put(&mut world, bucket, false);
    let before = names::of(&world.store, chunk).expect("memory").expect("referenced");
    moment(&mut world);
    world.must(delete(bucket, &["k"]));
    world.must(delete_bucket(bucket, "one"));
    let name = before.name.clone().expect("a version has it");
    assert_eq!(names::of(&world.store, chunk).expect("memory"), Some(names::Owner { version_id: None, ..before }));
    assert_eq!(names::find(&world.store, account(1), &name).expect("memory"), Some(chunk));
}

#[test]
fn the_chunk_of_a_part_is_found_in_a_copy_and_in_a_backup() {
    let mut from = World::new();
    let mut to = target();
    from.must(create(1, key(1, "root")));
    let bucket = from.bucket("one", 1);
    let mut begin = create_upload(bucket, "k", upload(1));
    let Command::CreateUpload { encryption, .. } = &mut begin else { panic!("it begins an upload") };
    *encryption = Some(by_key(1));
    from.must(begin);
    let part = from.part(bucket, "k", upload(1), 1, 1, MIB);
    let Command::PutPart { part: stored, .. } = &part else { panic!("it puts a part") };
    let chunk = ChunkId { blob: stored.segments[0].blob.into(), index: 0 };
    from.must(part);
    to.time = from.time;
    Copier::begin(&mut from, &mut to, 1, None).catch_up(&from, &mut to);

    let found = names::of(&from.store, chunk).expect("memory").expect("referenced");
    let name = found.name.clone().expect("the part is encrypted");
    let in_copy = names::find(&to.store, account(1), &name).expect("memory").expect("it was copied");
    assert_eq!(names::of(&to.store, in_copy).expect("memory"), Some(found));
    let page = export::page(&from.store, account(1), FOLLOWER, Default::default()).expect("it is followed").parcel;
    assert_eq!(names::find_in_page(&page, &[name]).expect("a whole page"), [Some(chunk.blob)]);
}
