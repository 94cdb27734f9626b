//! Random histories of versioned buckets compared with a naive model of S3's rules: one list of versions per key.

use super::{
    put_small,
    versions::{delete_version, versioning},
};
use bulkhead_cell_index::{
    command::{BucketChange, Command, Done, ObjectChange},
    list::VersionsQuery,
    record::BucketId,
    testing::{World, audit, delete},
    version::{Retention, RetentionMode, VersionName},
};
use bulkhead_model::Timestamp;
use proptest::prelude::*;
use std::collections::BTreeMap;

const KEYS: [&str; 3] = ["a", "a\u{0}", "b"];
const LOCK_MS: u64 = 1_000;

#[derive(Debug, Clone)]
enum Step {
    Versioning {
        enabled: bool,
    },
    Put {
        key: usize,
        tag: u8,
    },
    Delete {
        key: usize,
    },
    /// Deletes the version at this place of the key's list, or one that does not exist.
    DeleteObject {
        key: usize,
        at: usize,
    },
    Lock {
        key: usize,
        at: usize,
    },
    Wait,
}

fn step() -> impl Strategy<Value = Step> {
    let key = || 0..KEYS.len();
    prop_oneof![
        2 => any::<bool>().prop_map(|enabled| Step::Versioning { enabled }),
        8 => (key(), 1..9_u8).prop_map(|(key, tag)| Step::Put { key, tag }),
        4 => key().prop_map(|key| Step::Delete { key }),
        6 => (key(), 0..5_usize).prop_map(|(key, at)| Step::DeleteObject { key, at }),
        2 => (key(), 0..5_usize).prop_map(|(key, at)| Step::Lock { key, at }),
        1 => Just(Step::Wait),
    ]
}

#[derive(Debug, Clone, PartialEq)]
struct Modelled {
    name: VersionName,
    /// `None` is a delete marker.
    tag: Option<u8>,
    locked_until: u64,
}

/// The rules of S3, as simply as possible.
#[derive(Debug, Default)]
struct Model {
    /// `None`: versioning was never enabled.
    enabled: Option<bool>,
    has_lock: bool,
    /// The newest first.
    keys: BTreeMap<usize, Vec<Modelled>>,
}

impl Model {
    /// Puts a version or marker on top. `name` is that of the outcome.
    fn add(&mut self, key: usize, name: VersionName, tag: Option<u8>) {
        let versions = self.keys.entry(key).or_default();
        if self.enabled != Some(true) {
            versions.retain(|version| version.name != VersionName::Null);
        }
        versions.insert(0, Modelled { name, tag, locked_until: 0 });
    }

    fn name(&self, key: usize, at: usize) -> VersionName {
        let version = self.keys.get(&key).and_then(|versions| versions.get(at));
        version.map_or(VersionName::Id(bulkhead_cell_index::version::VersionId(at as u128)), |version| version.name)
    }

    /// Runs the step in both, and compares the outcomes.
    fn take(&mut self, world: &mut World, bucket: BucketId, step: &Step) -> Result<(), TestCaseError> {
        match *step {
            Step::Versioning { enabled } => {
                let outcome = world.run(versioning(bucket, enabled));
                prop_assert_eq!(outcome.is_ok(), enabled || !self.has_lock);
                if outcome.is_ok() {
                    self.enabled = Some(enabled);
                }
            }
            Step::Put { key, tag } => {
                let version = put_small(world, bucket, KEYS[key], tag, tag.into()).and_version().1;
                prop_assert_eq!(version.is_some(), self.enabled == Some(true));
                self.add(key, version.map_or(VersionName::Null, VersionName::Id), Some(tag));
            }
            Step::Delete { key } => match world.must(delete(bucket, &[KEYS[key]])) {
                Done::ObjectsDeleted(_) => {
                    prop_assert_eq!(self.enabled, None);
                    self.keys.remove(&key);
                }
                Done::VersionsDeleted(outcomes) => {
                    let deleted = outcomes[0].clone().expect("markers are never refused");
                    self.add(key, deleted.version.expect("a marker has a name"), None);
                }
                other => panic!("{other:?}"),
            },
            Step::DeleteObject { key, at } => {
                let name = self.name(key, at);
                let now = world.time.0;
                let versions = self.keys.entry(key).or_default();
                let is_free = versions.iter().all(|version| version.name != name || version.locked_until <= now);
                let done = world.must(delete_version(bucket, KEYS[key], Some(name), false));
                let is_ok = match done {
                    Done::ObjectsDeleted(outcomes) => outcomes[0].is_ok(),
                    Done::VersionsDeleted(outcomes) => outcomes[0].is_ok(),
                    other => panic!("{other:?}"),
                };
                prop_assert_eq!(is_ok, is_free);
                if is_free {
                    versions.retain(|version| version.name != name);
                }
            }
            Step::Lock { key, at } => self.lock(world, bucket, (key, at))?,
            Step::Wait => world.time = Timestamp(world.time.0 + LOCK_MS / 2),
        }
        Ok(())
    }

    fn lock(&mut self, world: &mut World, bucket: BucketId, (key, at): (usize, usize)) -> Result<(), TestCaseError> {
        if self.enabled != Some(true) {
            return Ok(());
        }
        world.must(Command::ChangeBucket { bucket, change: BucketChange::ObjectLock { default: None } });
        self.has_lock = true;
        let name = self.name(key, at);
        let until = world.time.0 + LOCK_MS;
        let retention = Some(Retention { mode: RetentionMode::Compliance, until: Timestamp(until) });
        let change = ObjectChange::Retention { retention, bypass: false };
        let command = Command::ChangeObject { bucket, key: KEYS[key].into(), version: Some(name), change };
        let found = self.keys.entry(key).or_default().iter_mut().find(|version| version.name == name);
        let found = found.filter(|version| version.tag.is_some());
        prop_assert_eq!(world.run(command).is_ok(), found.is_some());
        if let Some(found) = found {
            found.locked_until = until;
        }
        Ok(())
    }

    fn compare(&self, world: &World, bucket: BucketId) -> Result<(), TestCaseError> {
        let mut listed = Vec::new();
        let mut marker = None;
        loop {
            let (key_marker, version_marker) = marker.clone().unzip();
            let query = VersionsQuery {
                key_marker: key_marker.as_deref(),
                version_marker,
                max_versions: 2,
                ..VersionsQuery::default()
            };
            let page = world.view().list_versions(bucket, &query).expect("memory");
            listed.extend(page.versions);
            let Some(next) = page.next else { break };
            marker = Some((next.key, VersionName::Id(next.version.expect("there are no common prefixes"))));
        }
        let shown = listed.iter().map(|listed| {
            (
                listed.key.as_str(),
                listed.version.name(),
                listed.is_latest,
                listed.head.as_ref().map(|head| head.etag.md5[0]),
            )
        });
        let expected = self.keys.iter().flat_map(|(key, versions)| {
            versions.iter().enumerate().map(|(at, version)| (KEYS[*key], version.name, at == 0, version.tag))
        });
        prop_assert_eq!(shown.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        for (key, versions) in &self.keys {
            let object = world.view().object(bucket, KEYS[*key]).expect("memory");
            let tag = versions.first().and_then(|version| version.tag);
            prop_assert_eq!(object.map(|object| object.etag.md5[0]), tag, "{:?}", KEYS[*key]);
        }
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn versions_follow_the_rules_of_s3(steps in prop::collection::vec(step(), 1..40)) {
        let mut world = World::new();
        let bucket = world.bucket("b", 1);
        let mut model = Model::default();
        for step in &steps {
            model.take(&mut world, bucket, step)?;
            model.compare(&world, bucket)?;
            audit::audit(&world.store);
        }
    }
}
