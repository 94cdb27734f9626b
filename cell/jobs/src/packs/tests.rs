//! Surveys and relocations in an index in memory.

use super::plan::{self, Candidate, Survey};
use bulkhead_cell_index::{
    command::{BucketChange, Command, PutObject, Refusal},
    encryption::{AccountKey, AccountKeyId, Encryption, KeyCommand, KeyKind, RootKeyName},
    feed::{self, FeedCommand, FeedPage},
    keys,
    manifest::{Assembly, Run, Source},
    record::{BucketId, Layout},
    relocation::{PackCommand, Ranges, Replacement},
    sharing::{self, References, ShareCommand},
    testing::{MIB, World, account, audit::audit, delete, put, undo},
};
use bulkhead_cell_limits::packs::{HOLDERS_PER_COMMAND, SURVEY_BYTES_MAX, SURVEY_CANDIDATE_BYTES};
use std::{collections::BTreeSet, ops::Range};

const KEY: AccountKeyId = AccountKeyId([1; 8]);

/// A bucket of account 1. Sizes and offsets are in MiB, and the hint of a pack is its number.
struct Tenant {
    world: World,
    bucket: BucketId,
}

impl Tenant {
    fn new(mut world: World) -> Self {
        let key = AccountKey { id: KEY, root: RootKeyName("a".into()), wrapped: vec![1].into() };
        world.must(Command::Key(KeyCommand::Create { account: account(1), key }));
        Self { bucket: world.bucket("one", 1), world }
    }

    fn pack(&mut self, len: u64) -> Source {
        let segment = self.world.segments(len * MIB)[0];
        Source { segment, origin: segment.blob, pieces: 1 }
    }

    fn put(&mut self, key: &str, pack: Source, range: Range<u64>) {
        let blob = pack.segment.blob;
        let len = (range.end - range.start) * MIB;
        let Assembly { segments, manifest, .. } =
            [Run { source: Some(pack), offset: range.start * MIB, len }].into_iter().collect();
        let plain = put(self.bucket, key, 1, len, Layout::Segments(segments), None);
        let put = Box::new(PutObject { encryption: Some(Encryption::new(KEY, KeyKind::Account)), ..plain });
        let new = (!self.is_live(pack)).then(|| (blob, vec![blob.number])).into_iter().collect();
        let references = References { new, source: None };
        self.world.must(Command::Share(ShareCommand::PutObject { put, manifest, references }));
    }

    fn is_live(&self, pack: Source) -> bool {
        sharing::live(&self.world.store, account(1), pack.segment.blob).expect("memory").is_some()
    }

    fn is_indexed(&self, pack: Source) -> bool {
        sharing::hinted(&self.world.store, account(1), pack.segment.blob.number).expect("memory") == Some(pack)
    }

    fn place(&self, key: &str) -> (Source, u64) {
        let object = keys::objects::row(self.bucket, key).get(&self.world.store).expect("memory").expect("exists");
        let run = object.runs(0..1)[0];
        (run.source.expect("not zeros"), run.offset / MIB)
    }

    /// Returns the candidates and the number of rounds.
    fn survey(&self, memory: usize) -> (Vec<Candidate>, usize) {
        let store = &self.world.store;
        let mut found = Vec::new();
        let mut rounds = 0;
        let mut next = Some(Survey::new(store, account(1), memory).expect("memory"));
        while let Some(mut survey) = next {
            while let Some(batch) = survey.advance(store).expect("memory") {
                found.extend(batch);
            }
            next = survey.next_round(store).expect("memory");
            rounds = rounds + 1;
        }
        (found, rounds)
    }

    /// The replacement of the first candidate, and the commands that relocate its versions.
    fn plan(&mut self) -> (Source, Vec<Command>) {
        let Candidate { source, used, mut holders, .. } = self.survey(SURVEY_BYTES_MAX).0.remove(0);
        let (new, mut commands) = (self.pack(used.bytes() / MIB), Vec::new());
        let replacement = Replacement { kept: used, new, hints: vec![new.segment.blob.number] };
        while !holders.is_empty() {
            let replacements = [(source.segment.blob, replacement.clone())].into();
            let holders = plan::take_holders(&mut holders);
            commands.push(Command::Pack(PackCommand::Relocate { replacements, holders }));
        }
        (new, commands)
    }

    fn run_twice(&mut self, commands: &[Command]) {
        for command in commands.iter().chain(commands) {
            self.world.must(command.clone());
        }
        audit(&self.world.store);
    }
}

#[test]
fn only_blobs_that_are_less_than_half_used_are_rewritten() {
    let mut tenant = Tenant::new(World::new());
    let whole = tenant.pack(16);
    tenant.put("a", whole, 0..16);
    tenant.put("b", whole, 0..16);
    assert_eq!(plan::next_account(&tenant.world.store, None).expect("memory"), None);
    let half = tenant.pack(16);
    let less = tenant.pack(16);
    for (key, pack, range) in
        [("c", whole, 0..1), ("d", half, 0..4), ("e", half, 9..13), ("f", less, 0..6), ("g", less, 1..7)]
    {
        tenant.put(key, pack, range);
    }
    let found = tenant.survey(SURVEY_BYTES_MAX).0;
    assert_eq!(found.iter().map(|one| (one.source, one.used.bytes())).collect::<Vec<_>>(), [(less, 7 * MIB)]);
}

#[test]
fn a_survey_that_runs_out_of_memory_continues_in_further_rounds() {
    let mut tenant = Tenant::new(World::new());
    let packs: Vec<_> = (0..100).map(|_| tenant.pack(16)).collect();
    // The long keys fill more than one page.
    for n in 0..300 {
        tenant.put(&format!("{n:01000}"), packs[n * 37 % 100], 1..2);
    }
    let (found, rounds) = tenant.survey(50 * SURVEY_CANDIDATE_BYTES);
    assert_eq!(found.iter().map(|one| one.source).collect::<Vec<_>>(), packs);
    assert!(rounds > 5, "{rounds}");
    assert!(tenant.survey(SURVEY_CANDIDATE_BYTES).0.is_empty());
}

#[test]
fn all_versions_share_the_replacement() {
    let mut tenant = Tenant::new(World::new());
    let change = BucketChange::Versioning { enabled: true };
    tenant.world.must(Command::ChangeBucket { bucket: tenant.bucket, change });
    let old = tenant.pack(16);
    (0..HOLDERS_PER_COMMAND).for_each(|_| tenant.put("a", old, 3..5));
    tenant.put("b", old, 9..11);
    tenant.put("c", old, 10..12);
    let (new, commands) = tenant.plan();
    tenant.world.must(delete(tenant.bucket, &["b"]));
    tenant.run_twice(&commands);
    assert_eq!([tenant.place("a"), tenant.place("c")], [(new, 0), (new, 3)]);
    assert!(!tenant.is_live(old) && tenant.is_indexed(new));
    assert!(tenant.survey(SURVEY_BYTES_MAX).0.is_empty());
}

#[test]
fn an_outdated_plan_loses_no_bytes_and_revives_no_blob() {
    let mut tenant = Tenant::new(World::new());
    let old = tenant.pack(16);
    for key in ["before", "behind", "deleted", "same"] {
        tenant.put(key, old, 3..5);
    }
    let (new, commands) = tenant.plan();
    // The clock stands still, so the new objects have the version ids of the old ones.
    tenant.put("before", old, 2..4);
    tenant.put("behind", old, 4..6);
    tenant.world.must(delete(tenant.bucket, &["deleted"]));
    tenant.run_twice(&commands);
    assert_eq!(["before", "behind", "same"].map(|key| tenant.place(key)), [(old, 2), (old, 4), (new, 0)]);
    tenant.put("same", old, 3..5);
    assert_eq!(tenant.world.refused(commands[0].clone()), Refusal::NotShared);
}

#[test]
fn a_relocation_is_not_a_change_for_rewinds_and_failovers() {
    let mut tenant = Tenant::new(undo::logged(World::new()));
    let old = tenant.pack(16);
    tenant.put("deleted", old, 0..15);
    tenant.put("kept", old, 3..5);
    let before = undo::moment(&mut tenant.world);
    tenant.world.must(Command::Feed(FeedCommand::Follow { account: account(1), follower: "f".into() }));
    let first = feed::next(&tenant.world.store, account(1)).expect("memory").expect("it is followed");
    tenant.world.must(delete(tenant.bucket, &["deleted"]));
    let records = undo::size(&tenant.world, 1).records;
    let (new, commands) = tenant.plan();
    tenant.run_twice(&commands);
    assert_eq!(undo::size(&tenant.world, 1).records, records);
    assert!(tenant.is_live(old) && !tenant.is_indexed(old));
    let Ok(FeedPage::Entries(entries)) = feed::read(&tenant.world.store, account(1), first, 1 << 20) else {
        panic!("the account is followed")
    };
    assert_eq!(entries.iter().map(|(_, entry)| entry.is_relocation).collect::<Vec<_>>(), [false, true]);
    assert_eq!(undo::go_back(&mut tenant.world, undo::whole(before)).counts.restored, 1);
    assert_eq!([tenant.place("deleted"), tenant.place("kept")], [(old, 0), (new, 0)]);
}

proptest::proptest! {
    #[test]
    fn ranges_are_a_set_of_bytes(added in proptest::collection::vec((0..60u64, 1..9u64), 0..20)) {
        let mut ranges = Ranges::default();
        let mut bytes = BTreeSet::new();
        for (start, len) in added {
            let new = (start..start + len).filter(|byte| bytes.insert(*byte)).count() as u64;
            proptest::prop_assert_eq!(ranges.overlaps(&(start..start + len)), new < len);
            proptest::prop_assert_eq!(ranges.add(start..start + len), new);
        }
        proptest::prop_assert!(ranges.as_slice().is_sorted_by(|one, next| one.end < next.start));
        proptest::prop_assert!(ranges.as_slice().iter().flat_map(Clone::clone).eq(bytes));
    }
}
