//! Applies random sequences of operations to a versioned bucket, and compares the results with a simple model of S3's
//! rules, which keeps one list of versions per key.

use super::{
    index_with_bucket, put_inline,
    versions::{delete_version, set_versioning},
};
use bulkhead_cell_index::{
    command::{BucketChange, Command, CommandResponse, ObjectChange},
    list::VersionsQuery,
    record::BucketId,
    version::{ClientVersionId, Retention, RetentionMode},
};
use bulkhead_index_testing::{TestIndex, consistency, delete_objects};
use bulkhead_model::Timestamp;
use proptest::prelude::*;
use std::collections::BTreeMap;

const KEYS: [&str; 3] = ["a", "a\u{0}", "b"];
const RETENTION_MS: u64 = 1_000;

#[derive(Debug, Clone)]
enum Step {
    SetVersioning {
        enabled: bool,
    },
    Put {
        key_index: usize,
        etag_byte: u8,
    },
    Delete {
        key_index: usize,
    },
    /// Deletes the version at `version_index` in the key's list, or a nonexistent version if `version_index` is out of
    /// range.
    DeleteVersion {
        key_index: usize,
        version_index: usize,
    },
    LockVersion {
        key_index: usize,
        version_index: usize,
    },
    AdvanceTime,
}

fn step_strategy() -> impl Strategy<Value = Step> {
    let key_index_strategy = || 0..KEYS.len();
    prop_oneof![
        2 => any::<bool>().prop_map(|enabled| Step::SetVersioning { enabled }),
        8 => (key_index_strategy(), 1..9_u8).prop_map(|(key_index, etag_byte)| Step::Put { key_index, etag_byte }),
        4 => key_index_strategy().prop_map(|key_index| Step::Delete { key_index }),
        6 => (key_index_strategy(), 0..5_usize).prop_map(|(key_index, version_index)| Step::DeleteVersion { key_index, version_index }),
        2 => (key_index_strategy(), 0..5_usize).prop_map(|(key_index, version_index)| Step::LockVersion { key_index, version_index }),
        1 => Just(Step::AdvanceTime),
    ]
}

#[derive(Debug, Clone, PartialEq)]
struct ModelVersion {
    version_id: ClientVersionId,
    /// `None` if this version is a delete marker.
    etag_byte: Option<u8>,
    locked_until_ms: u64,
}

/// A minimal model of S3's versioning rules.
#[derive(Debug, Default)]
struct Model {
    /// `None` if versioning was never enabled.
    versioning_enabled: Option<bool>,
    is_object_lock_enabled: bool,
    /// The versions of each key, newest first.
    versions_by_key: BTreeMap<usize, Vec<ModelVersion>>,
}

impl Model {
    /// Adds a version or delete marker as the newest entry. `version_id` is the id that the command returned.
    fn add_version(&mut self, key_index: usize, version_id: ClientVersionId, etag_byte: Option<u8>) {
        let versions = self.versions_by_key.entry(key_index).or_default();
        if self.versioning_enabled != Some(true) {
            versions.retain(|version| version.version_id != ClientVersionId::Null);
        }
        versions.insert(0, ModelVersion { version_id, etag_byte, locked_until_ms: 0 });
    }

    fn version_id(&self, key_index: usize, version_index: usize) -> ClientVersionId {
        let version = self.versions_by_key.get(&key_index).and_then(|versions| versions.get(version_index));
        version.map_or(ClientVersionId::Id(bulkhead_cell_index::version::VersionId(version_index as u128)), |version| {
            version.version_id
        })
    }

    /// Applies the step to both the model and the cell's index, and compares the outcomes.
    fn apply_step(&mut self, test_index: &mut TestIndex, bucket: BucketId, step: &Step) -> Result<(), TestCaseError> {
        match *step {
            Step::SetVersioning { enabled } => {
                let outcome = test_index.run(set_versioning(bucket, enabled));
                prop_assert_eq!(outcome.is_ok(), enabled || !self.is_object_lock_enabled);
                if outcome.is_ok() {
                    self.versioning_enabled = Some(enabled);
                }
            }
            Step::Put { key_index, etag_byte } => {
                let version =
                    put_inline(test_index, bucket, KEYS[key_index], etag_byte, etag_byte.into()).split_version().1;
                prop_assert_eq!(version.is_some(), self.versioning_enabled == Some(true));
                self.add_version(
                    key_index,
                    version.map_or(ClientVersionId::Null, ClientVersionId::Id),
                    Some(etag_byte),
                );
            }
            Step::Delete { key_index } => match test_index.run_ok(delete_objects(bucket, &[KEYS[key_index]])) {
                CommandResponse::ObjectsDeleted(_) => {
                    prop_assert_eq!(self.versioning_enabled, None);
                    self.versions_by_key.remove(&key_index);
                }
                CommandResponse::VersionsDeleted(outcomes) => {
                    let deleted = outcomes[0].clone().expect("adding a delete marker is never refused");
                    self.add_version(key_index, deleted.version.expect("a delete marker has a version id"), None);
                }
                other => panic!("{other:?}"),
            },
            Step::DeleteVersion { key_index, version_index } => {
                let version_id = self.version_id(key_index, version_index);
                let now = test_index.time.0;
                let versions = self.versions_by_key.entry(key_index).or_default();
                let is_deletable =
                    versions.iter().all(|version| version.version_id != version_id || version.locked_until_ms <= now);
                let result = test_index.run_ok(delete_version(bucket, KEYS[key_index], Some(version_id), false));

                let is_ok = match result {
                    CommandResponse::ObjectsDeleted(outcomes) => outcomes[0].is_ok(),
                    CommandResponse::VersionsDeleted(outcomes) => outcomes[0].is_ok(),
                    other => panic!("{other:?}"),
                };

                prop_assert_eq!(is_ok, is_deletable);
                if is_deletable {
                    versions.retain(|version| version.version_id != version_id);
                }
            }
            Step::LockVersion { key_index, version_index } => {
                self.lock_version(test_index, bucket, (key_index, version_index))?
            }
            Step::AdvanceTime => test_index.time = Timestamp(test_index.time.0 + RETENTION_MS / 2),
        }

        Ok(())
    }

    fn lock_version(
        &mut self,
        test_index: &mut TestIndex,
        bucket: BucketId,
        (key_index, version_index): (usize, usize),
    ) -> Result<(), TestCaseError> {
        if self.versioning_enabled != Some(true) {
            return Ok(());
        }

        test_index
            .run_ok(Command::ChangeBucket { bucket, change: BucketChange::ObjectLock { default_retention: None } });
        self.is_object_lock_enabled = true;
        let version_id = self.version_id(key_index, version_index);
        let until = test_index.time.0 + RETENTION_MS;
        let retention = Some(Retention { mode: RetentionMode::Compliance, until: Timestamp(until) });
        let change = ObjectChange::Retention { retention, bypass_governance: false };
        let command = Command::ChangeObject { bucket, key: KEYS[key_index].into(), version: Some(version_id), change };
        let model_version = self
            .versions_by_key
            .entry(key_index)
            .or_default()
            .iter_mut()
            .find(|version| version.version_id == version_id);
        let model_version = model_version.filter(|version| version.etag_byte.is_some());
        prop_assert_eq!(test_index.run(command).is_ok(), model_version.is_some());
        if let Some(model_version) = model_version {
            model_version.locked_until_ms = until;
        }
        Ok(())
    }

    fn assert_matches_index(&self, test_index: &TestIndex, bucket: BucketId) -> Result<(), TestCaseError> {
        let mut listed = Vec::new();
        let mut listing_marker = None;
        loop {
            let (key_marker, version_marker) = listing_marker.clone().unzip();
            let query = VersionsQuery {
                key_marker: key_marker.as_deref(),
                version_marker,
                max_versions: 2,
                ..VersionsQuery::default()
            };

            let page = test_index.view().list_versions(bucket, &query).expect("in-memory read");
            listed.extend(page.versions);
            let Some(next) = page.next_marker else { break };
            listing_marker = Some((next.key, ClientVersionId::Id(next.version.expect("there are no common prefixes"))));
        }

        let actual = listed.iter().map(|entry| {
            (
                entry.key.as_str(),
                entry.version.client_version_id(),
                entry.is_latest,
                entry.object_head.as_ref().map(|head| head.etag.md5[0]),
            )
        });

        let expected = self.versions_by_key.iter().flat_map(|(key_index, versions)| {
            versions.iter().enumerate().map(|(version_index, version)| {
                (KEYS[*key_index], version.version_id, version_index == 0, version.etag_byte)
            })
        });

        prop_assert_eq!(actual.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        for (key_index, versions) in &self.versions_by_key {
            let object = test_index.view().object(bucket, KEYS[*key_index]).expect("in-memory read");
            let etag_byte = versions.first().and_then(|version| version.etag_byte);
            prop_assert_eq!(object.map(|object| object.etag.md5[0]), etag_byte, "{:?}", KEYS[*key_index]);
        }

        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn versions_follow_the_rules_of_s3(steps in prop::collection::vec(step_strategy(), 1..40)) {
        let (mut test_index, bucket) = index_with_bucket("b");
        let mut model = Model::default();
        for step in &steps {
            model.apply_step(&mut test_index, bucket, step)?;
            model.assert_matches_index(&test_index, bucket)?;
            consistency::assert_consistent(&test_index.store);
        }
    }
}
