//! The phases of erasure coding, and what may be freed in each.

use super::put_large;
use bulkhead_cell_index::{
    bytes::{
        Bytes,
        Verdict::{self, Free, Kept, Needed},
    },
    coding::{
        self,
        CodingCommand::{self, Dequeue, DropCopies, MarkCoded},
        CodingUsage, Due, Queue,
    },
    command::Command,
    keys,
    record::{BlobId, BucketId},
    testing::{MIB, START, World, audit::audit, delete},
};
use bulkhead_model::erasure::{Erasure, Scheme};
use std::time::Duration;

const GRACE: Duration = Duration::from_secs(60);

fn store(world: &mut World, len: u64) -> (BucketId, BlobId) {
    let bucket = world.bucket("bucket", 1);
    let put = world.large(bucket, "k", 1, len);
    let blob = put.layout.first_blob().expect("one segment");
    world.must(Command::PutObject(put));
    (bucket, blob)
}

fn run(world: &mut World, command: CodingCommand) {
    world.must(Command::Coding(command));
    audit(&world.store);
}

/// The verdicts on copies and shards, and the cell's raw MiB.
fn state(world: &World, blob: BlobId) -> (Verdict, Verdict, u64) {
    let verdicts = Bytes::new(world.view(), GRACE).and_then(|bytes| bytes.verdicts(blob)).expect("memory");
    let usage = coding::usage(&world.store).expect("memory");
    (verdicts.copies, verdicts.shards, usage.raw_bytes(Scheme::FivePlusFour) / MIB)
}

#[test]
fn copies_become_free_only_by_both_commands_in_order_and_then_stay_free() {
    let mut world = World::coded(Erasure::default());
    let (_, blob) = store(&mut world, 5 * MIB);
    let due = START.plus(Duration::from_secs(86_400));
    assert_eq!(keys::coding::due(blob).get(&world.store).expect("memory"), Some(Due(due)));
    for (command, expected) in [
        (DropCopies(vec![blob]), (Needed, Kept, 15)),
        (MarkCoded(vec![blob, blob]), (Needed, Needed, 24)),
        (MarkCoded(vec![blob]), (Needed, Needed, 24)),
        (DropCopies(vec![blob, blob]), (Free, Needed, 9)),
        (MarkCoded(vec![blob]), (Free, Needed, 9)),
    ] {
        world.time = world.time.plus(GRACE);
        world.reopen();
        run(&mut world, command.clone());
        assert_eq!(state(&world, blob), expected, "after {command:?}");
    }
    let dropped = |world: &World| Queue::Dropped.page(&world.store, Queue::start(), 9).expect("memory");
    let since = dropped(&world)[0].0;
    run(&mut world, Dequeue(vec![(since, blob)]));
    assert_eq!((dropped(&world).len(), state(&world, blob)), (0, (Free, Needed, 9)));
}

#[test]
fn a_blob_deleted_in_any_phase_keeps_that_phase_for_readers_and_then_leaves_nothing() {
    for (steps, expected) in [(0, (Kept, Kept, 15)), (1, (Kept, Kept, 24)), (2, (Free, Kept, 9))] {
        let mut world = World::coded(Erasure::default());
        let (bucket, blob) = store(&mut world, 5 * MIB);
        let commands = [MarkCoded(vec![blob]), DropCopies(vec![blob])];
        commands[..steps].iter().for_each(|command| run(&mut world, command.clone()));
        world.must(delete(bucket, &["k"]));
        commands.iter().for_each(|command| run(&mut world, command.clone()));
        assert_eq!(state(&world, blob), expected);
        assert_eq!(keys::coding::blob(blob).get(&world.store).expect("memory").is_some(), steps > 0);

        world.time = START.plus(GRACE);
        world.reopen();
        world.must(Command::ExpireGarbage { rows: vec![(START, blob)] });
        commands.iter().for_each(|command| run(&mut world, command.clone()));
        assert_eq!(state(&world, blob), (Free, Free, 0));
        assert_eq!(coding::usage(&world.store).expect("memory"), CodingUsage::default());
    }
}

#[test]
fn small_blobs_and_replicated_cells_are_never_coded() {
    for (mut world, len, is_counted) in [(World::coded(Erasure::default()), MIB - 1, true), (World::new(), MIB, false)]
    {
        let (bucket, blob) = store(&mut world, len);
        run(&mut world, MarkCoded(vec![blob]));
        run(&mut world, DropCopies(vec![blob]));
        assert_eq!(state(&world, blob).0, Needed);
        put_large(&mut world, bucket, "k", 2, len);
        audit(&world.store);
        assert_eq!(keys::coding::usage().get(&world.store).expect("memory").is_some(), is_counted);
    }
}
