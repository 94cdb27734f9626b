//! `apply` against a store in memory: each subject's behaviour, and properties of random histories.

mod accounts;
mod buckets;
mod coding;
mod damage;
mod encryption;
mod epochs;
mod events;
mod feeds;
mod histories;
mod imports;
mod metering;
mod moves;
mod named_keys;
mod objects;
mod queues;
mod replays;
mod replica_locks;
mod replicas;
mod restrictions;
mod rewinds;
mod sharing;
mod standbys;
mod tombstones;
mod transitions;
mod undo;
mod undo_transfer;
mod unsent;
mod uploads;
mod versions;
mod versions_model;

use bulkhead_cell_index::{
    command::{BucketChange, Command, Done},
    record::BucketId,
    residence::MoveCommand,
    testing::{World, audit::audit},
};

fn bucket_id(world: &World, name: &str) -> BucketId {
    world.view().bucket(name).expect("memory").expect("it exists").id
}

fn versioned_bucket(world: &mut World, name: &str, owner: u64) -> BucketId {
    let bucket = world.bucket(name, owner);
    world.must(Command::ChangeBucket { bucket, change: BucketChange::Versioning { enabled: true } });
    bucket
}

/// Creates a bucket with object lock and no default retention.
fn locked_bucket(world: &mut World, name: &str, owner: u64) -> BucketId {
    let bucket = versioned_bucket(world, name, owner);
    world.must(Command::ChangeBucket { bucket, change: BucketChange::ObjectLock { default: None } });
    bucket
}

/// Stores an object whose body is inline.
fn put_small(world: &mut World, bucket: BucketId, key: &str, tag: u8, len: u64) -> Done {
    let put = world.small(bucket, key, tag, len);
    world.must(Command::PutObject(put))
}

/// Stores an object whose body is in chunks.
fn put_large(world: &mut World, bucket: BucketId, key: &str, tag: u8, len: u64) -> Done {
    let put = world.large(bucket, key, tag, len);
    world.must(Command::PutObject(put))
}

/// Runs the sweep that follows a move, then audits the store.
fn sweep(world: &mut World) {
    (0..10).for_each(|_| drop(world.must(Command::Move(MoveCommand::Sweep))));
    audit(&world.store);
}
