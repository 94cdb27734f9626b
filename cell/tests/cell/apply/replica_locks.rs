//! What the source of a replica can and cannot do to the replica's locks.

use super::locked_bucket;
use bulkhead_cell_index::{
    command::{Command, ObjectChange, PutObject},
    format,
    list::ListQuery,
    record::{BucketId, Object},
    replication::{Received, ReplicationCommand},
    testing::{START, World, audit},
    version::{Marks, Retention, RetentionMode, Version, VersionId},
};
use bulkhead_model::Timestamp;

/// A bucket with object lock that receives one version.
struct Destination {
    world: World,
    bucket: BucketId,
    /// Sends the command of format 13.
    is_old: bool,
}

impl Destination {
    fn new() -> Self {
        let mut world = World::new();
        let bucket = locked_bucket(&mut world, "vault", 2);
        Self { world, bucket, is_old: false }
    }

    /// Delivers the version with these marks, and returns those of the replica.
    fn receive(&mut self, marks: Marks) -> Marks {
        let PutObject { len, etag, headers, layout, body, .. } = self.world.small(self.bucket, "k", 1, 5);
        let modified = START;
        let version = Some(Version { id: VersionId::new(START, 1), is_null: false });
        let checksum = None;
        let parts = Vec::new();
        let encryption = None;
        let replication = None;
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
        let object = format::encode(&object).into();
        let version = if self.is_old { Received::Replica { object, body } } else { Received::Version { object, body } };
        self.world.must(Command::Replica(ReplicationCommand::Receive {
            bucket: self.bucket,
            key: "k".into(),
            version,
        }));
        self.world.view().object(self.bucket, "k").expect("memory").expect("it was received").marks
    }

    fn change(&mut self, change: ObjectChange) {
        self.world.must(Command::ChangeObject { bucket: self.bucket, key: "k".into(), version: None, change });
    }
}

fn held(legal_hold: bool) -> Marks {
    Marks { legal_hold, ..Marks::default() }
}

#[test]
fn the_source_cannot_remove_the_owners_legal_hold_or_shorten_a_retention() {
    let until = |ms| Some(Retention { mode: RetentionMode::Governance, until: Timestamp(START.0 + ms) });
    let mut vault = Destination::new();
    vault.receive(held(false));
    vault.change(ObjectChange::LegalHold(true));
    vault.change(ObjectChange::Retention { retention: until(5_000), bypass: false });
    for (legal_hold, retention, expected) in
        [(false, None, until(5_000)), (true, until(1_000), until(5_000)), (false, until(9_000), until(9_000))]
    {
        let source = Marks { tags: vec![("t".into(), format!("{retention:?}"))], legal_hold, retention, ..held(false) };
        assert_eq!(vault.receive(source.clone()), Marks { legal_hold: true, retention: expected, ..source });
    }
}

#[test]
fn the_source_removes_its_own_legal_hold_unless_the_owner_has_placed_one_too() {
    let mut vault = Destination::new();
    for on in [true, true, false, true] {
        assert_eq!(vault.receive(held(on)), held(on));
    }
    let listed = vault.world.view().list_objects(vault.bucket, &ListQuery { max_keys: 1, ..ListQuery::default() });
    assert_eq!(listed.expect("a held replica can be listed").objects.len(), 1);
    vault.change(ObjectChange::LegalHold(true));
    assert_eq!(vault.receive(held(false)), held(true));
    audit::audit(&vault.world.store);
}

#[test]
fn a_replica_of_format_13_keeps_its_meaning() {
    let mut vault = Destination { is_old: true, ..Destination::new() };
    vault.receive(held(false));
    vault.change(ObjectChange::LegalHold(true));
    assert_eq!(vault.receive(held(false)), held(false));
}
