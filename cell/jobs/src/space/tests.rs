//! Tests the controller's decisions, and its survey of garbage.

use super::{
    plan::{SpaceRequest, decide, history_limit, is_compaction_urgent, majority_request, upload_pace},
    *,
};
use bulkhead_cell_chunks::DiskSpace;
use bulkhead_cell_index::{running_reads::RunningReads, undo::UndoSize};
use bulkhead_cell_limits::GARBAGE_PAGE_ROWS;
use bulkhead_index_testing::{MIB, TestIndex};

/// A node with 3,000 bytes of space, and so with a margin of 600 while nothing is written.
fn node(free_bytes: i64, dead_bytes: u64, garbage_bytes: u64, history_bytes: u64) -> Observation {
    let used_bytes = (3_000 - free_bytes).unsigned_abs() - dead_bytes;
    Observation {
        disks: Some(DiskSpace { free_bytes, dead_bytes, used_bytes, extent_bytes: 16 }),
        are_dead_bytes_known: true,
        nodes_per_az: 1,
        capacity_bytes: 1 << 40,
        stored_bytes: used_bytes - garbage_bytes - history_bytes,
        history_bytes,
        history_body_bytes: history_bytes,
        garbage_bytes,
        ..Observation::default()
    }
}

fn request(observation: Observation) -> SpaceRequest {
    decide(&observation).request.expect("the space is known")
}

fn dropped_history(observation: Observation) -> u64 {
    observation.history_bytes.saturating_sub(request(observation).history_bytes_max)
}

#[test]
fn ample_space_gives_up_nothing() {
    let observation = node(600, 0, 100, 1_000);
    let decision = decide(&observation);
    assert!(!decision.is_space_short && !decision.shortens_journal && decision.compact_index_from_bytes.is_none());
    assert_eq!((dropped_history(observation), request(observation).upload_bytes_per_second_max), (0, u64::MAX));
}

#[test]
fn garbage_and_dead_space_are_given_up_before_history() {
    for (dead_bytes, garbage_bytes, expected) in [(0, 0, 200), (150, 0, 50), (0, 150, 50), (100, 100, 0)] {
        let observation = node(400, dead_bytes, garbage_bytes, 1_000);
        let decision = decide(&observation);
        assert_eq!((dropped_history(observation), decision.shortens_journal), (expected, expected > 0));
        assert!(decision.is_space_short);
    }
}

#[test]
fn no_history_is_dropped_for_spooled_bytes() {
    let dropped_with = |spooled_bytes| dropped_history(Observation { spooled_bytes, ..node(400, 0, 0, 1_000) });
    assert_eq!([0, 150, 200].map(dropped_with), [200, 50, 0]);
}

#[test]
fn dropped_history_is_not_dropped_again_while_it_is_reclaimed() {
    let stages = [node(400, 0, 0, 1_000), node(400, 0, 200, 800), node(400, 200, 0, 800), node(600, 0, 0, 800)];
    assert_eq!(stages.map(|stage| request(stage).history_bytes_max), [800; 4]);
    assert_eq!(dropped_history(node(590, 0, 0, 800)), 10, "more is dropped as soon as the space is used again");
}

#[test]
fn margin_follows_the_write_rate_up_to_half_of_the_space() {
    let dropped_at = |rate| dropped_history(Observation { written_bytes_per_second: rate, ..node(600, 0, 0, 2_000) });
    assert_eq!([0, 10, 1_000].map(dropped_at), [0, 300, 900]);
}

#[test]
fn history_is_kept_if_dropping_it_would_not_help_or_dead_space_is_unknown() {
    let overfull = node(-500, 0, 0, 499);
    assert_eq!((dropped_history(overfull), request(overfull).does_live_data_fit), (0, false));
    assert_eq!(dropped_history(node(-500, 0, 0, 500)), 500);

    let after_start = |free_bytes| Observation { are_dead_bytes_known: false, ..node(free_bytes, 0, 0, 1_000) };
    assert_eq!([200, 150].map(|free_bytes| dropped_history(after_start(free_bytes))), [0, 50]);
    assert_eq!(decide(&Observation { disks: None, ..overfull }).request, None);
}

#[test]
fn unfinished_upgrade_drops_history_only_for_the_space_that_must_be_free() {
    let during_upgrade = |free_bytes| Observation { is_upgrade_unfinished: true, ..node(free_bytes, 0, 0, 1_000) };
    assert_eq!([400, 200, 150].map(|free_bytes| dropped_history(during_upgrade(free_bytes))), [0, 0, 50]);
    assert!(!decide(&during_upgrade(200)).shortens_journal);
}

#[test]
fn uploads_to_a_full_disk_wait_while_the_copies_of_coded_blobs_are_freed() {
    let full_disk = |is_reclaiming| Observation { is_reclaiming, ..node(-10, 0, 0, 0) };
    assert_eq!([false, true].map(|is_reclaiming| request(full_disk(is_reclaiming)).does_live_data_fit), [false, true]);
}

#[test]
fn uploads_are_slowed_and_wait_for_garbage_that_is_being_read_or_is_in_the_index() {
    for (garbage_in_use_bytes, index_garbage_bytes) in [(300, 0), (0, 300)] {
        let with_free =
            |bytes| request(Observation { garbage_in_use_bytes, index_garbage_bytes, ..node(bytes, 0, 0, 0) });
        assert!(with_free(100).upload_bytes_per_second_max < u64::MAX);
        assert_eq!([-300, -301].map(|bytes| with_free(bytes).does_live_data_fit), [true, false]);
    }
}

#[test]
fn full_index_disk_drops_only_its_shortfall() {
    let with_index_disk = |bytes| Observation { index_disk_free_bytes: Some(bytes), ..node(1_500, 0, 0, 1_000) };
    assert_eq!([0, -70].map(|bytes| dropped_history(with_index_disk(bytes))), [0, 70]);
}

#[test]
fn uploads_are_slowed_only_while_space_can_be_reclaimed() {
    let rates = [node(400, 0, 0, 1_000), node(-10, 0, 500, 0), node(100, 0, 0, 0), node(-10, 0, 0, 0)]
        .map(|observation| request(observation).upload_bytes_per_second_max);
    assert_eq!(rates, [100, 0, u64::MAX, u64::MAX]);

    let request = Some(request(node(400, 0, 0, 1_000)));
    let node_rates = [0, 30, 60].map(|node_rate| upload_pace(request, node_rate, 60, 4).bytes_per_second);
    assert_eq!(node_rates, [Some(25), Some(50), Some(100)]);
    assert!(upload_pace(None, 0, 0, 3).waits_for_space);
}

#[test]
fn compaction_is_urgent_below_a_third_of_the_margin() {
    let is_urgent = |free_bytes, rate| is_compaction_urgent(node(free_bytes, 0, 0, 0).disks.expect("known"), rate);
    assert_eq!([is_urgent(200, 0), is_urgent(199, 0), is_urgent(299, 10)], [false, true, true]);
}

#[test]
fn history_and_garbage_stay_within_the_capacity() {
    let in_capacity = |garbage_bytes, written_bytes_per_second| {
        let observation = node(2_000, 0, garbage_bytes, 300);
        let stored_bytes = 600;
        let decision =
            decide(&Observation { capacity_bytes: 1_000, stored_bytes, written_bytes_per_second, ..observation });
        (decision.history_body_bytes_max, decision.is_space_short)
    };
    assert_eq!(
        [in_capacity(100, 0), in_capacity(101, 0), in_capacity(0, 9)],
        [(400, false), (400, true), (350, false)]
    );
}

#[test]
fn one_full_or_silent_node_drops_no_history() {
    let fits = |history_bytes_max| {
        Some(SpaceRequest { history_bytes_max, upload_bytes_per_second_max: 1, does_live_data_fit: true })
    };
    let overfull = Some(request(node(-500, 0, 0, 0)));
    for (requests, expected) in [
        ([fits(0), fits(50), fits(90)], Some(50)),
        ([None, fits(50), fits(90)], Some(50)),
        ([overfull, fits(50), fits(90)], Some(50)),
        ([overfull, overfull, fits(90)], Some(u64::MAX)),
        ([None, None, fits(0)], None),
    ] {
        assert_eq!(majority_request(&requests).map(|request| request.history_bytes_max), expected, "{requests:?}");
    }
}

#[test]
fn history_of_empty_objects_is_limited_by_its_records() {
    let limit = history_limit(UndoSize { bytes: 0, records: 100 }, 40 * 512);
    assert_eq!(limit, UndoSize { bytes: u64::MAX, records: 40 });
    let limit = history_limit(UndoSize { bytes: 100 * 4_096, records: 100 }, 40 * (4_096 + 512));
    assert_eq!(limit, UndoSize { bytes: 40 * 4_096, records: u64::MAX });
}

fn report_of_garbage_before(time: u64) -> Option<NodeReport> {
    let unread_garbage = UnreadGarbage { released_before: Timestamp(time), ..UnreadGarbage::default() };
    Some(NodeReport { unread_garbage, ..NodeReport::default() })
}

fn unread_before(reports: [Option<NodeReport>; 3], missed_rounds: [u32; 3]) -> Option<u64> {
    unread_by_all(reports.into(), missed_rounds, Timestamp(10)).map(|unread| unread.released_before.0)
}

#[test]
fn garbage_is_unread_only_if_every_responding_node_says_so() {
    let report = report_of_garbage_before;
    let times = [report(7), None, report(11)].map(|other| unread_before([report(9), report(8), other], [0; 3]));
    assert_eq!(times, [Some(7), None, Some(0)]);
}

#[test]
fn majority_stops_waiting_for_the_reads_of_a_silent_node() {
    let report = report_of_garbage_before;
    let rounds = MISSED_ROUNDS_UNTIL_READS_ARE_IGNORED;
    assert_eq!(unread_before([report(9), report(8), None], [0, 0, rounds - 1]), None);
    assert_eq!(unread_before([report(9), report(8), None], [0, 0, rounds]), Some(8));
    assert_eq!(unread_before([report(9), None, None], [0, rounds, rounds]), None, "this node may be cut off");
}

#[test]
fn survey_counts_unfreed_garbage_and_lists_what_is_being_read() {
    let mut test_index = TestIndex::new();
    let bucket = test_index.create_bucket("b", 1);
    let garbage_count = GARBAGE_PAGE_ROWS as u64 + 10;
    for _ in 0..=garbage_count {
        test_index.time = test_index.time.plus(Duration::from_millis(1));
        let put = test_index.build_chunked_put(bucket, "k", 1, MIB);
        test_index.run_ok(Command::PutObject(put));
    }

    let liveness = || BlobLiveness::new(test_index.view(), Duration::from_hours(4)).expect("in-memory read");
    let rows = liveness().released_blobs(Default::default(), usize::MAX).expect("in-memory read");
    let reads = Arc::<RunningReads>::default();
    let pin = reads.pin([rows[GARBAGE_PAGE_ROWS].1.blob]);
    let mut survey = GarbageSurvey::default();
    let freeable_count = |survey: &mut GarbageSurvey, oldest_view_time| {
        survey.check_reads(&liveness(), &reads, oldest_view_time).expect("in-memory read");
        let liveness = liveness().with_unread_garbage(Arc::new(survey.unread.clone()));
        rows.iter().filter(|(released_at, segment)| liveness.can_free(segment.blob, *released_at)).count() as u64
    };

    assert_eq!(freeable_count(&mut survey, rows[5].0), 5, "an open view may show the later blobs");
    assert_eq!(freeable_count(&mut survey, liveness().now()), garbage_count - 2, "one is pinned and one is too new");
    drop(pin);
    assert_eq!(freeable_count(&mut survey, liveness().now()), garbage_count - 1);

    for _ in 0..2 {
        assert!(survey.count(&liveness()).expect("in-memory read"));
        assert_eq!(survey.unfreed_raw_bytes(Timestamp(0)), 3 * garbage_count * MIB);
    }
    assert_eq!(survey.unfreed_raw_bytes(liveness().now().plus(Duration::from_secs(1))), 3 * MIB);
}
