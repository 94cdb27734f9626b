//! Compares the index with a reference model on random sequences of commands (histories). The results and the storage
//! usage must match, and all replicas must reach the same state.

use bulkhead_cell_index::{
    command::{Command, CommandEnvelope, CommandResponse, DeleteObject, EtagMatch, Outcome, PutObject, WriteCondition},
    record::{BucketId, Etag},
};
use bulkhead_index_testing::{
    MIB, START_TIME, TestIndex, abort_upload, account, complete_upload, consistency, create_bucket, create_upload,
    delete_bucket, etag, upload_id, usage,
};
use bulkhead_model::{NodeId, RequestId, Timestamp};
use proptest::prelude::*;
use std::collections::BTreeMap;

const BUCKET_NAMES: [&str; 2] = ["one", "two"];
const KEYS: [&str; 4] = ["a", "a/b", "a/c", "\u{0}b"];

/// One step of a history. `bucket_index` and `key` are indexes into [`BUCKET_NAMES`] and [`KEYS`]. `etag_byte` is the
/// byte from which a test ETag is built. `is_large` stores the body in chunks instead of inline.
#[derive(Debug, Clone)]
pub enum Step {
    CreateBucket { bucket_index: usize, owner: u64 },
    DeleteBucket { bucket_index: usize },
    Put { bucket_index: usize, key: usize, len: u64, etag_byte: u8, is_large: bool, only_if_absent: bool },
    Delete { bucket_index: usize, keys: Vec<usize>, etag_byte: Option<u8> },
    CreateUpload { bucket_index: usize, key: usize, upload: u64 },
    PutPart { bucket_index: usize, key: usize, upload: u64, number: u16, len: u64, etag_byte: u8 },
    Complete { bucket_index: usize, key: usize, upload: u64, skipped_part: u16 },
    Abort { bucket_index: usize, key: usize, upload: u64 },
    OpenNewEpoch,
}

pub fn step_strategy() -> impl Strategy<Value = Step> {
    let bucket_index = || 0..BUCKET_NAMES.len();
    let key = || 0..KEYS.len();
    let upload_number = || 0..2u64;
    prop_oneof![
        1 => (bucket_index(), 1..=2u64).prop_map(|(bucket_index, owner)| Step::CreateBucket { bucket_index, owner }),
        1 => bucket_index().prop_map(|bucket_index| Step::DeleteBucket { bucket_index }),
        5 => (bucket_index(), key(), 0..50u64, 1..4u8, any::<bool>(), any::<bool>())
            .prop_map(|(bucket_index, key, len, etag_byte, is_large, only_if_absent)| Step::Put { bucket_index, key, len, etag_byte, is_large, only_if_absent }),
        3 => (bucket_index(), prop::collection::vec(key(), 1..4), prop::option::of(1..4u8))
            .prop_map(|(bucket_index, keys, etag_byte)| Step::Delete { bucket_index, keys, etag_byte }),
        2 => (bucket_index(), key(), upload_number()).prop_map(|(bucket_index, key, upload)| Step::CreateUpload { bucket_index, key, upload }),
        6 => (bucket_index(), key(), upload_number(), 1..4u16, prop_oneof![Just(0), Just(9), Just(5 * MIB)], 1..4u8)
            .prop_map(|(bucket_index, key, upload, number, len, etag_byte)| Step::PutPart { bucket_index, key, upload, number, len, etag_byte }),
        2 => (bucket_index(), key(), upload_number(), 0..4u16).prop_map(|(bucket_index, key, upload, skipped_part)| Step::Complete { bucket_index, key, upload, skipped_part }),
        1 => (bucket_index(), key(), upload_number()).prop_map(|(bucket_index, key, upload)| Step::Abort { bucket_index, key, upload }),
        1 => Just(Step::OpenNewEpoch),
    ]
}

type Parts = BTreeMap<u16, (u64, u8)>;

#[derive(Debug, Default)]
struct ModelBucket {
    id: Option<BucketId>,
    owner: u64,
    /// The length and ETag of each object, by its index in [`KEYS`].
    objects: BTreeMap<usize, (u64, Etag)>,
    uploads: BTreeMap<(usize, u64), Parts>,
}

#[derive(Debug, Default)]
pub(super) struct ReferenceModel {
    buckets: [ModelBucket; 2],
    last_claim: u64,
}

impl ReferenceModel {
    /// The command of a step, and whether the model expects it to succeed.
    pub fn next_command(&mut self, test_index: &mut TestIndex, step: &Step) -> (Command, bool) {
        match *step {
            Step::CreateBucket { bucket_index, owner } => {
                self.last_claim += 1;
                (
                    create_bucket(BUCKET_NAMES[bucket_index], owner, self.last_claim),
                    self.buckets[bucket_index].id.is_none(),
                )
            }
            Step::DeleteBucket { bucket_index } => {
                let bucket = &mut self.buckets[bucket_index];
                let id = bucket.id.unwrap_or(BucketId(0));
                let should_succeed = bucket.id.is_some() && bucket.objects.is_empty();
                if should_succeed {
                    *bucket = ModelBucket::default();
                }
                (delete_bucket(id, BUCKET_NAMES[bucket_index]), should_succeed)
            }
            Step::Put { bucket_index, key, len, etag_byte, is_large, only_if_absent } => {
                let bucket = &mut self.buckets[bucket_index];
                let id = bucket.id.unwrap_or(BucketId(0));
                let put = if is_large {
                    test_index.build_chunked_put(id, KEYS[key], etag_byte, len)
                } else {
                    test_index.build_inline_put(id, KEYS[key], etag_byte, len)
                };

                let if_none_match = only_if_absent.then_some(EtagMatch::Any);
                let condition = WriteCondition { if_match: None, if_none_match };
                let should_succeed = bucket.id.is_some() && !(only_if_absent && bucket.objects.contains_key(&key));
                if should_succeed {
                    bucket.objects.insert(key, (len, etag(etag_byte)));
                }
                (Command::PutObject(PutObject { condition, ..put }), should_succeed)
            }
            Step::Delete { bucket_index, ref keys, etag_byte } => {
                let bucket = &mut self.buckets[bucket_index];
                let if_match = etag_byte.map(|etag_byte| EtagMatch::OneOf(vec![etag(etag_byte)]));
                let condition = WriteCondition { if_match, if_none_match: None };
                let object = |key: &usize| DeleteObject {
                    key: KEYS[*key].into(),
                    condition: condition.clone(),
                    ..DeleteObject::default()
                };

                let objects = keys.iter().map(object).collect();
                for key in keys {
                    if bucket.objects.get(key).is_some_and(|(_, stored_etag)| {
                        etag_byte.is_none_or(|etag_byte| etag(etag_byte) == *stored_etag)
                    }) {
                        bucket.objects.remove(key);
                    }
                }

                (
                    Command::DeleteObjects {
                        bucket: bucket.id.unwrap_or(BucketId(0)),
                        objects,
                        bypass_governance: false,
                    },
                    bucket.id.is_some(),
                )
            }
            Step::OpenNewEpoch => (Command::OpenUploadEpoch { node: NodeId(1) }, true),
            ref other => self.next_upload_command(test_index, other),
        }
    }

    fn next_upload_command(&mut self, test_index: &mut TestIndex, step: &Step) -> (Command, bool) {
        match *step {
            Step::CreateUpload { bucket_index, key, upload: upload_number } => {
                let bucket = &mut self.buckets[bucket_index];
                if bucket.id.is_some() {
                    bucket.uploads.entry((key, upload_number)).or_default();
                }
                (
                    create_upload(bucket.id.unwrap_or(BucketId(0)), KEYS[key], upload_id(upload_number)),
                    bucket.id.is_some(),
                )
            }
            Step::PutPart { bucket_index, key, upload: upload_number, number, len, etag_byte } => {
                let bucket = &mut self.buckets[bucket_index];
                let command = test_index.build_put_part(
                    bucket.id.unwrap_or(BucketId(0)),
                    KEYS[key],
                    upload_id(upload_number),
                    number,
                    etag_byte,
                    len,
                );

                let parts = bucket.uploads.get_mut(&(key, upload_number));
                let should_succeed = parts.is_some();
                parts.map(|parts| parts.insert(number, (len, etag_byte)));
                (command, should_succeed)
            }
            Step::Complete { bucket_index, key, upload: upload_number, skipped_part } => {
                let bucket = &mut self.buckets[bucket_index];
                let id = bucket.id.unwrap_or(BucketId(0));
                let parts = bucket.uploads.get(&(key, upload_number)).cloned();
                let mut listed_parts: Vec<_> = parts.clone().unwrap_or_default().into_iter().collect();
                listed_parts.retain(|(number, _)| *number != skipped_part);

                let has_valid_sizes = listed_parts.iter().rev().skip(1).all(|(_, (len, _))| *len >= 5 * MIB);
                let should_succeed = parts.is_some() && !listed_parts.is_empty() && has_valid_sizes;
                let part_etags: Vec<_> =
                    listed_parts.iter().map(|(number, (_, etag_byte))| (*number, *etag_byte)).collect();
                if should_succeed {
                    bucket.uploads.remove(&(key, upload_number));
                    let md5s = part_etags.iter().flat_map(|(_, etag_byte)| [*etag_byte; 16]).collect::<Vec<_>>();
                    let md5 = <md5::Md5 as md5::Digest>::digest(md5s).into();
                    let len = listed_parts.iter().map(|(_, (len, _))| len).sum();
                    bucket.objects.insert(key, (len, Etag { md5, part_count: u32::try_from(part_etags.len()).ok() }));
                }

                (
                    Command::CompleteUpload(complete_upload(id, KEYS[key], upload_id(upload_number), &part_etags)),
                    should_succeed,
                )
            }
            Step::Abort { bucket_index, key, upload: upload_number } => {
                let bucket = &mut self.buckets[bucket_index];
                let should_succeed = bucket.uploads.remove(&(key, upload_number)).is_some();
                (abort_upload(bucket.id.unwrap_or(BucketId(0)), KEYS[key], upload_id(upload_number)), should_succeed)
            }
            ref other => unreachable!("{other:?} is not about uploads"),
        }
    }

    /// Copies the ids that the index has assigned into the model.
    pub(super) fn record_ids(&mut self, test_index: &mut TestIndex, step: &Step, outcome: &Outcome) {
        match (step, outcome) {
            (Step::CreateBucket { bucket_index, owner }, Ok(CommandResponse::BucketCreated { bucket })) => {
                self.buckets[*bucket_index] =
                    ModelBucket { id: Some(*bucket), owner: *owner, ..ModelBucket::default() };
            }
            (Step::OpenNewEpoch, Ok(CommandResponse::UploadEpochOpened { epoch })) => test_index.upload_epoch = *epoch,
            (_, Ok(_) | Err(_)) => {}
        }
    }

    fn assert_matches(&self, test_index: &TestIndex) {
        for (bucket_name, bucket) in BUCKET_NAMES.iter().zip(&self.buckets) {
            let stored = test_index.view().bucket(bucket_name).expect("in-memory read");
            assert_eq!(stored.as_ref().map(|stored| stored.id), bucket.id, "{bucket_name}");
            let Some(id) = bucket.id else { continue };
            assert_eq!(stored.map(|stored| stored.owner), Some(account(bucket.owner)));

            let mut bytes = 0;
            for (index, key) in KEYS.iter().enumerate() {
                let object = test_index.view().object(id, key).expect("in-memory read");
                assert_eq!(
                    object.map(|object| (object.len, object.etag)),
                    bucket.objects.get(&index).copied(),
                    "{key:?}"
                );
                bytes += bucket.objects.get(&index).map_or(0, |(len, _)| *len);
            }

            bytes += bucket.uploads.values().flat_map(Parts::values).map(|(len, _)| len).sum::<u64>();
            let expected = Some(usage(bytes, bucket.objects.len() as u64));
            assert_eq!(test_index.view().bucket_usage(id).expect("in-memory read"), expected, "{bucket_name}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn random_history_matches_model_and_is_deterministic(
        steps in prop::collection::vec(step_strategy(), 1..60),
        clock_offsets_ms in prop::collection::vec(0..2_000u64, 60),
    ) {
        let mut test_index = TestIndex::new();
        let mut second_replica = TestIndex::new();
        let mut model = ReferenceModel::default();
        for (index, step) in steps.iter().enumerate() {
            let (command, should_succeed) = model.next_command(&mut test_index, step);
            let time = Timestamp(START_TIME.0 + clock_offsets_ms[index]);
            let envelope = CommandEnvelope { request_id: Some(RequestId(index as u128)), ..CommandEnvelope::new(time, command) };
            let outcome = test_index.apply(&envelope);
            prop_assert_eq!(outcome.is_ok(), should_succeed, "{:?} gave {:?}", step, outcome);
            model.record_ids(&mut test_index, step, &outcome);
            prop_assert_eq!(&second_replica.apply(&envelope), &outcome);
            let before = test_index.store.clone();
            if outcome.is_ok() {
                prop_assert_eq!(test_index.apply(&envelope), outcome);
                prop_assert_eq!(&test_index.store, &before);
            }
            model.assert_matches(&test_index);
            consistency::assert_consistent(&test_index.store);
        }
        prop_assert_eq!(&test_index.store, &second_replica.store);
    }
}
