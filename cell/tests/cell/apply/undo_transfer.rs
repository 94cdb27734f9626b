//! Undo logs that move with their accounts.

use super::{
    bucket_id,
    encryption::{by_key, create, key},
    histories::{Model, step},
    imports::{change_something, encrypt_some},
    moves::{Copier, order, target},
    sweep,
};
use bulkhead_cell_admin::moves::{
    origins::Reusable,
    undo::{command, export, translate},
};
use bulkhead_cell_index::{
    apply::{Index, shares},
    command::{BucketChange, Command, ObjectChange, PutObject, Refusal},
    copy, format, keys,
    past::{PastBucket, Walk},
    record::{BlobId, Layout, Object},
    residence, rewind,
    testing::{
        MIB, START, World, account, create_bucket, delete, delete_bucket,
        undo::{DAY, begin, finish_with_taken_names, forget, logged, moment, size, whole},
    },
    undo::{self, UndoCommand, UndoSize, transfer::LogTransfer},
};
use bulkhead_model::{Epoch, Timestamp, blueprint::Capacity};
use bulkhead_moves::Order;
use bytes::Bytes;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// A move of account 1, with the steps of the mover and of both cells' handlers.
struct Move<'w> {
    from: &'w mut World,
    to: &'w mut World,
    epoch: Epoch,
    rows: Copier,
    /// The records that were sent, and the blobs whose bytes were copied for them.
    sent: (usize, usize),
}

impl<'w> Move<'w> {
    /// Copies the account's rows. Every move after the first continues from the copy that the one before has left.
    fn begin(from: &'w mut World, to: &'w mut World, epoch: u64) -> Self {
        moment(from);
        to.time = to.time.max(from.time);
        let mut rows = Copier::begin(from, to, epoch, (epoch > 1).then(|| Epoch(epoch - 1)));
        rows.catch_up(from, to);
        Self { from, to, epoch: Epoch(epoch), rows, sent: (0, 0) }
    }

    /// The next command for the target, and whether it completes the log; `None` if the target has all records.
    fn next(&mut self) -> Option<(Command, bool)> {
        let position = keys::undo::position(account(1)).get(&self.to.store).expect("memory");
        let found = export::page(&self.from.store, account(1), position).expect("the source has the account");
        if found.must_advance {
            self.from.must(command(account(1), LogTransfer::Advance));
            return self.next();
        }
        let parcel = found.parcel?;
        self.to.time = self.to.time.max(parcel.page.time);
        if let Some(clear) = translate::clearing(&self.to.store, (account(1), self.epoch), &parcel).expect("a copy") {
            return Some((command(account(1), clear), false));
        }
        self.sent.0 += parcel.page.records.len();
        let fresh = (0..translate::blobs(&parcel.page).expect("its own page")).map(|_| self.to.blob()).collect();
        let reusable = Reusable::new(account(1), [].into());
        let (page, wanted) = translate::page(&self.to.store, parcel.page, fresh, reusable).expect("its own page");
        self.sent.1 += wanted.len();
        Some((command(account(1), LogTransfer::Import { began: self.epoch, page: Box::new(page) }), found.is_last))
    }

    /// Copies all records. Every command is repeated.
    fn records(&mut self) {
        for _ in 0..1_000 {
            let Some((command, is_last)) = self.next() else { return };
            self.to.must(command.clone());
            self.to.must(command);
            if is_last {
                return;
            }
        }
        panic!("the copy of the log does not finish");
    }

    fn catch_up(&mut self) {
        self.records();
        self.to.time = self.to.time.max(self.from.view().time().expect("memory"));
        self.rows.catch_up(self.from, self.to);
    }

    fn fence(&mut self) {
        self.from.must(order(Order::Fence { epoch: self.epoch }, 0));
    }

    fn activate(&mut self, epoch: u64) {
        self.to.must(order(Order::Activate { began: self.epoch, epoch: Epoch(epoch) }, 0));
    }

    fn finish(mut self) -> (usize, usize) {
        self.fence();
        self.catch_up();
        let position = keys::undo::position(account(1)).get(&self.to.store).expect("memory").expect("it has a log");
        self.activate(self.epoch.0 + 1);
        self.from.must(command(account(1), LogTransfer::Keep(position)));
        let served_from = residence::of(&self.to.store, account(1)).expect("memory").served_from;
        self.from.must(order(Order::Keep { epoch: self.epoch }, served_from));
        moment(self.to);
        self.sent
    }
}

/// A source with an account key, and a target that has only kept undo logs since a day later.
fn cells() -> (World, World) {
    let mut world = logged(World::new());
    let mut other = target();
    world.must(create(1, key(1, "root")));
    other.time = START.plus(DAY);
    (world, logged(other))
}

fn earliest(world: &World) -> Timestamp {
    undo::window(&world.store, account(1)).expect("memory").expect("it has a log").since
}

/// An object without its ids of blobs, the ids that decrypt it, and its inline body.
type Portable = (Object, Vec<BlobId>, Option<Bytes>);

/// Account 1's objects at a moment, by bucket and key.
fn past(world: &World, at: Timestamp) -> BTreeMap<(String, String), Portable> {
    assert_eq!(undo::refuses(&world.store, account(1), at, world.time).expect("memory"), None);
    let mut found = BTreeMap::new();
    let mut from = String::new();
    while let Some(name) = rewind::next_bucket(&world.store, account(1), &from).expect("memory") {
        let [_, now] = rewind::bucket(&world.store, account(1), &name, at).expect("memory");
        let bucket = PastBucket { account: account(1), name: name.clone(), id: now.map(|now| now.id), at };
        let mut walk = Walk::new(&world.store, &bucket);
        walk.seek(b"").expect("memory");
        while let Some(compared) = walk.step().expect("memory") {
            let Some(then) = compared.then else { continue };
            let mut object: Object = format::decode(&then).expect("its own bytes");
            let blobs = shares::blobs(&std::mem::replace(&mut object.layout, Layout::Segments(Vec::new())));
            let body = blobs.iter().find(|(_, segment)| segment.is_none());
            let body = body.map(|(blob, _)| world.view().inline_body(*blob).expect("it is referenced"));
            let origins = object.encryption.take().map(|of| blobs.iter().map(|(blob, _)| of.origin(*blob)).collect());
            found.insert((name.clone(), compared.key), (object, origins.unwrap_or_default(), body));
        }
        from = format!("{name}\0");
    }
    found
}

fn put(world: &mut World, key: &str, tag: u8) {
    let bucket = bucket_id(world, "b");
    let put = PutObject { encryption: Some(by_key(1)), ..world.large(bucket, key, tag, MIB) };
    world.must(Command::PutObject(put));
}

/// Rewinds account 1 in `cell`. Bucket names are unique in a fleet, so it cannot claim those of other accounts in `source`.
fn rewind_after_move(cell: &mut World, source: &World, at: Timestamp) -> rewind::Rewind {
    begin(cell, whole(at)).expect("within the window");
    finish_with_taken_names(cell, |name| {
        source.view().bucket(name).expect("memory").is_some_and(|bucket| bucket.owner != account(1))
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn every_moment_is_the_same_after_a_move_and_a_move_back_and_all_blobs_are_freed_in_the_end(
        steps in prop::collection::vec((step(), prop::option::of((0..2_usize, 0..4_usize, 0..6_u8)), 0..4_u8), 1..60),
        wanted in any::<prop::sample::Index>(),
    ) {
        let (mut world, mut other) = cells();
        let mut model = Model::default();
        let mut moving = Move::begin(&mut world, &mut other, 1);
        let mut moments = vec![START];
        for (step, then, next) in &steps {
            let (mut command, _) = model.take(moving.from, step);
            encrypt_some(&mut command);
            let outcome = moving.from.run(command);
            model.learn(moving.from, step, &outcome);
            then.iter().for_each(|then| change_something(moving.from, *then));
            match next {
                0 => {}
                1 => moving.catch_up(),
                _ => moments.push(moment(moving.from)),
            }
        }
        let all = |world: &World| moments.iter().map(|at| past(world, *at)).collect::<Vec<_>>();
        let expected = all(moving.from);
        moving.finish();
        forget(&mut other, None);
        prop_assert_eq!(&all(&other), &expected);
        rewind_after_move(&mut other, &world, *wanted.get(&moments));
        forget(&mut world, None);
        Move::begin(&mut other, &mut world, 2).finish();
        prop_assert_eq!(&all(&world), &expected);
        other.must(order(Order::Discard { began: Epoch(2) }, 0));
        for cell in [&mut world, &mut other] {
            sweep(cell);
            cell.time = cell.time.plus(8 * DAY);
            forget(cell, None);
            sweep(cell);
            prop_assert_eq!(size(cell, 1), UndoSize::default());
        }
    }
}

#[test]
fn records_share_bytes_with_versions_and_each_other_and_a_move_back_sends_only_new_records() {
    let (mut world, mut other) = cells();
    let bucket = world.bucket("b", 1);
    for (key, tag) in [("overwritten", 1), ("versioned", 2)] {
        put(&mut world, key, tag);
    }
    for n in 0..600 {
        moment(&mut world);
        let change = ObjectChange::Tags(vec![("n".into(), n.to_string())]);
        world.must(Command::ChangeObject { bucket, key: "overwritten".into(), version: None, change });
    }
    let good = moment(&mut world);
    put(&mut world, "overwritten", 3);
    world.must(Command::ChangeBucket { bucket, change: BucketChange::Versioning { enabled: true } });
    put(&mut world, "versioned", 4);
    let expected = past(&world, good);
    assert_eq!(Move::begin(&mut world, &mut other, 1).finish(), (603, 1));
    assert_eq!(size(&other, 1).bytes, MIB);
    put(&mut other, "versioned", 5);
    forget(&mut world, None);
    assert_eq!(Move::begin(&mut other, &mut world, 2).finish(), (1, 0));
    assert_eq!(past(&world, good), expected);
    sweep(&mut world);
    sweep(&mut other);
}

/// Cells whose source has overwritten an object, and a moment before that.
fn overwritten() -> (World, World, Timestamp) {
    let (mut world, other) = cells();
    world.bucket("b", 1);
    put(&mut world, "k", 1);
    let good = moment(&mut world);
    put(&mut world, "k", 2);
    (world, other, good)
}

#[test]
fn a_deleted_bucket_keeps_its_history_after_a_move_back_to_a_cell_where_another_account_took_its_name() {
    let (mut world, mut other, good) = overwritten();
    let expected = past(&world, good);
    let bucket = bucket_id(&world, "b");
    world.must(delete(bucket, &["k"]));
    world.must(delete_bucket(bucket, "b"));
    world.must(create_bucket("b", 2, 500));
    let theirs = bucket_id(&world, "b");
    Move::begin(&mut world, &mut other, 1).finish();
    let rewound = rewind_after_move(&mut other, &world, good);
    Move::begin(&mut other, &mut world, 2).finish();
    assert_eq!(rewound.counts.failed, 1);
    assert_eq!(bucket_id(&world, "b"), theirs);
    assert_eq!(past(&world, good), expected);
}

#[test]
fn a_copy_that_is_activated_without_the_rows_and_records_of_one_fence_offers_no_earlier_moment() {
    let failovers: [fn(&mut Move<'_>) -> u64; 3] = [
        |moving| {
            moving.catch_up();
            2
        },
        |moving| {
            put(moving.from, "k", 3);
            moving.fence();
            moving.records();
            2
        },
        |moving| {
            moving.fence();
            moving.catch_up();
            moving.from.must(order(Order::Resume { epoch: Epoch(3) }, 0));
            4
        },
    ];
    for failover in failovers {
        let (mut world, mut other, _) = overwritten();
        let mut moving = Move::begin(&mut world, &mut other, 1);
        let epoch = failover(&mut moving);
        moving.activate(epoch);
        assert_eq!(earliest(&other), other.view().time().expect("memory"));
        other.time = other.time.plus(DAY);
        forget(&mut other, None);
        assert_eq!(size(&other, 1), UndoSize::default());
    }
}

#[test]
fn a_copy_whose_log_was_shortened_or_is_left_from_a_discarded_copy_gets_all_records_again() {
    for is_discarded in [false, true] {
        let (mut world, mut other, good) = overwritten();
        let expected = past(&world, good);
        Move::begin(&mut world, &mut other, 1).finish();
        if is_discarded {
            world.must(order(Order::Discard { began: Epoch(1) }, 0));
        } else {
            forget(&mut world, Some(UndoSize::default()));
        }
        Move::begin(&mut other, &mut world, 2).finish();
        assert_eq!(past(&world, good), expected);
        sweep(&mut world);
    }
}

#[test]
fn a_late_page_from_before_the_source_shortened_its_log_does_not_clear_the_copy() {
    let (mut world, mut other, _) = overwritten();
    let mut moving = Move::begin(&mut world, &mut other, 1);
    let late = export::page(&moving.from.store, account(1), None).expect("served").parcel.expect("a first page");
    let to = moment(moving.from);
    moving.from.must(Command::Undo(UndoCommand::Forget { account: account(1), to, is_early: true }));
    put(moving.from, "k", 3);
    moving.fence();
    moving.catch_up();
    assert_eq!(size(&other, 1).records, 1);
    assert!(translate::clearing(&other.store, (account(1), Epoch(1)), &late).expect("a copy").is_none());
}

#[test]
fn a_page_whose_shared_blob_was_released_meanwhile_is_not_imported() {
    let (mut world, mut other, _) = overwritten();
    let mut moving = Move::begin(&mut world, &mut other, 1);
    let good = moment(moving.from);
    put(moving.from, "k", 3);
    moment(moving.from);
    moving.fence();
    let (late, _) = moving.next().expect("there are records");
    moving.rows.catch_up(moving.from, moving.to);
    moving.to.must(late);
    assert_eq!(size(moving.to, 1), UndoSize::default());
    moving.finish();
    assert_eq!(past(&other, good), past(&world, good));
    sweep(&mut other);
}

#[test]
fn a_cell_with_fewer_days_or_without_room_refuses_the_log() {
    let (mut world, mut other, _) = overwritten();
    other.index = Index::new(Capacity::holding(MIB, 1_000, 100));
    let mut moving = Move::begin(&mut world, &mut other, 1);
    moving.fence();
    let (import, _) = moving.next().expect("there are records");
    assert!(matches!(other.refused(import), Refusal::CellFull { .. }));
    assert_eq!(copy::buckets(&other.store, account(1)).expect("memory").len(), 1);

    other.must(Command::Undo(UndoCommand::SetDefault { days: 1, settings: 2 }));
    let parcel = export::page(&world.store, account(1), None).expect("fenced").parcel.expect("there are records");
    let refused = translate::clearing(&other.store, (account(1), Epoch(1)), &parcel).expect_err("6 days would be lost");
    assert!(refused.to_string().contains("1-day undo log retention is shorter than the source's 7-day"), "{refused}");
}
