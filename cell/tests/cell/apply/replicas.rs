//! Replication by bucket: which versions wait, and where replicas take their places.

use super::{
    bucket_id,
    moves::{Copier, target},
};
use bulkhead_cell_index::{
    command::{BucketChange, Command, ObjectChange, PutObject},
    format,
    history::{self, Found},
    keys::{self, replication as queues},
    record::{BucketId, Object},
    replication::{self, Received, ReplicationCommand, Settlement, Status},
    testing::{START, World, audit, delete, replication::rules},
    version::{Marks, Version, VersionId, VersionName},
};
use bulkhead_model::Timestamp;
use bulkhead_replica::Reader as _;

pub(super) fn replicated(world: &mut World) -> BucketId {
    let bucket = world.bucket("one", 1);
    for change in [BucketChange::Versioning { enabled: true }, BucketChange::Replication(Some(rules()))] {
        world.must(Command::ChangeBucket { bucket, change });
    }
    bucket
}

/// The keys in the queue of pending versions, and in that of failed ones.
pub(super) fn waiting(world: &World) -> [Vec<String>; 2] {
    let bucket = bucket_id(world, "one");
    [false, true].map(|has_failed| {
        let prefix = queues::queue(bucket, has_failed);
        let mut cursor = world.store.cursor(keys::replays::FAMILY);
        let mut found = Vec::new();
        cursor.seek(&prefix).expect("memory");
        while let Some((place, _)) = keys::within(&*cursor, &prefix) {
            found.push(queues::version(place).expect("its own key").0);
            cursor.advance().expect("memory");
        }
        found
    })
}

#[test]
fn a_version_waits_until_it_is_settled_as_it_is_now_wherever_its_account_goes() {
    let mut world = World::new();
    let mut other = target();
    let bucket = replicated(&mut world);
    let mut put = |key| {
        let put = world.small(bucket, key, 1, 5);
        world.must(Command::PutObject(put)).and_version().1.expect("the bucket has versions")
    };
    let [first, _, tagged, failed] = ["a1", "b", "a2", "a3"].map(&mut put);
    let change = ObjectChange::Tags(vec![("t".into(), "v".into())]);
    world.must(Command::ChangeObject { bucket, key: "a2".into(), version: None, change });
    world.must(delete(bucket, &["a1", "b"]));
    assert_eq!(waiting(&world), [vec!["a1", "a1", "a2", "a3"], vec![]]);

    let revision = replication::revision(&Marks::default());
    let versions =
        [("a1", first, Status::Completed), ("a2", tagged, Status::Completed), ("a3", failed, Status::Failed)];
    let versions =
        versions.map(|(key, version, status)| Settlement { key: key.into(), version, revision, status: Some(status) });
    world.must(Command::Replica(ReplicationCommand::Settle { bucket, versions: versions.into() }));
    assert_eq!(waiting(&world), [vec!["a1", "a2"], vec!["a3"]], "the marker, and the version whose tags have changed");
    Copier::begin(&mut world, &mut other, 1, None).catch_up(&world, &mut other);
    assert_eq!(waiting(&other), waiting(&world));
}

#[test]
fn replicas_take_their_places_by_their_ids_in_any_order_and_only_once() {
    let id = |number| VersionId::new(Timestamp(START.0 - 10 + number), number);
    for arrivals in [[1, 2, 3, 1], [3, 2, 1, 3], [2, 3, 1, 2], [1, 3, 2, 2]] {
        let mut world = World::new();
        let bucket = replicated(&mut world);
        for number in arrivals {
            let PutObject { len, etag, headers, layout, body, .. } = world.small(bucket, "a", 1, 5);
            let version = Some(Version { id: id(number), is_null: false });
            let modified = id(number).written();
            let checksum = None;
            let parts = Vec::new();
            let marks = Marks::default();
            let encryption = None;
            let replication = Some(Status::Pending);
            let object = Object {
                len,
                etag,
                modified,
                checksum,
                headers,
                layout,
                parts,
                version,
                marks,
                encryption,
                replication,
                manifest: None,
            };
            let version = if number == 2 {
                Received::Marker(id(2))
            } else {
                Received::Replica { object: format::encode(&object).into(), body }
            };
            world.must(Command::Replica(ReplicationCommand::Receive { bucket, key: "a".into(), version }));
        }
        let found = [1, 2, 3]
            .map(|number| history::find(&world.store, bucket, "a", VersionName::Id(id(number))).expect("memory"));
        assert!(
            matches!(
                found,
                [
                    Some(Found::Old(_)),
                    Some(Found::Marker(_)),
                    Some(Found::Current(Object { replication: Some(Status::Replica), .. }))
                ]
            ),
            "{arrivals:?}"
        );
        assert_eq!(waiting(&world), [Vec::<String>::new(), Vec::new()], "replicas are not replicated");
        audit::audit(&world.store);
    }
}
