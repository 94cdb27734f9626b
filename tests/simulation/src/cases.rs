//! The simulation test cases: the seeds and scenarios that `make test` runs.
//!
//! In test names, "coding" means erasure coding. Each string passed to `replay` specifies one run of the fleet
//! simulation: a seed, followed by the events to inject.

use crate::{
    cell_layout,
    coding::{overwrites::SmallSpace, scenarios::CodingScenario},
    faults,
    fleet::runner::{self, replay, run_scenarios},
    run_seed_range, run_seeds, spawn_seed, wait_for_seed,
};
use libtest_mimic::Trial;

type Case = (&'static str, fn() -> Result<(), String>);

const CELL_CASES: &[Case] = &[
    ("the_same_seed_gives_the_same_run", same_seed_gives_same_run),
    ("no_answer_is_lost_stale_or_corrupt_whatever_fails", faults_cause_no_lost_stale_or_corrupt_data),
    ("nothing_is_lost_with_several_disks_and_nine_nodes", nothing_is_lost_with_several_disks_and_nine_nodes),
    ("nine_nodes_ignore_the_wrong_clocks_of_one_az", || run_seed_range(182, 1)),
    ("standalone_cell_loses_nothing_in_crashes_and_power_cuts", || {
        run_seed_range(faults::STANDALONE_SEEDS.start, if is_extended_test_run() { 32 } else { 4 })
    }),
    ("leased_reads_are_linearizable_with_slow_clocks_and_pauses", || {
        run_seed_range(faults::LEASE_SEEDS.start, if is_extended_test_run() { 64 } else { 8 })
    }),
    ("coding_loses_nothing_whatever_fails", erasure_coding_loses_no_data_under_faults),
    ("an_account_moves_whatever_fails", account_moves_succeed_under_faults),
    ("coding_survives_a_crash_or_power_cut_at_each_step", || run_seed_range(CodingScenario::Crashes.first_seed(), 3)),
    ("coding_leaves_nothing_of_a_deleted_blob", || run_seed_range(CodingScenario::Deletions.first_seed(), 1)),
    ("coding_keeps_the_copies_until_all_shards_are_durable", || {
        run_seed_range(CodingScenario::MissingDisk.first_seed(), 2)
    }),
    ("coding_survives_an_az_and_a_disk_or_four_disks", || {
        run_seed_range(CodingScenario::DiskAndAzLosses.first_seed(), 1)
    }),
    ("coding_accepts_no_wrong_shard", || run_seed_range(CodingScenario::WrongShard.first_seed(), 1)),
    ("coding_that_is_behind_never_overfills_a_cell", || {
        run_seed_range(CodingScenario::CodingFallsBehind.first_seed(), 1)
    }),
    ("overwrites_are_never_refused_while_the_live_data_fits", || {
        run_seed_range(CodingScenario::Overwrites(SmallSpace::StandaloneDisk).first_seed(), 5)
    }),
    ("coding_follows_a_lifecycle_transition", || run_seed_range(CodingScenario::LifecycleTransition.first_seed(), 1)),
    ("coding_survives_replacements_in_cells_of_three_and_nine", || {
        run_seed_range(CodingScenario::ReplacementsInThreeNodeCell.first_seed(), 2)
    }),
];

const FLEET_CASES: &[Case] = &[
    ("same_seed_gives_same_fleet_run", runner::same_seed_gives_same_fleet_run),
    ("fleet_invariants_hold_under_operator_commands", runner::fleet_invariants_hold_under_operator_commands),
    ("lost_disk_is_reported_rebuilt_and_replaced", || {
        replay([
            "1 0:several-disks:0:0 0:hang-disk:0:1000 0:empty-disk:0:1000 0:add-disk:0:1000",
            "3 0:several-disks:0:0 0:add-disk:0:1000 1000:crash:0:1000 12000:fail-disk:0:1000 \
             12000:unmount-disk:0:1000",
        ])
    }),
    ("objects_whose_bytes_survive_a_disaster_are_recovered", || {
        runner::run_disaster_seeds(if is_extended_test_run() { 300 } else { 6 })
    }),
    ("backups_rewinds_and_moves_work_while_garbage_is_freed_early", || {
        replay(with_extended_extras(&["1 0:short-space:0:0"], &["12 0:short-space:0:0"]))
    }),
    ("health_reports_an_unusable_root_key", || replay(["3 0:key-service-fails:0:1"])),
    ("move_waits_for_chunks_on_unmounted_disks", || {
        replay(["1 0:several-disks:0:0 0:start-without-disks:0:1000 5000:move:0:1000"])
    }),
    ("nine_nodes_survive_an_az_replacements_and_an_upgrade", || {
        replay(with_extended_extras(
            &["1 0:new-large-cell:0:0 0:several-disks:0:0"],
            &["2 0:new-large-cell:0:0 0:five-voters:0:0"],
        ))
    }),
    ("standalone_cell_survives_crashes_and_drains_into_a_fleet", || replay(["1 0:standalone:0:0"])),
    ("backups_survive_snapshots_copies_and_wrong_clocks", || {
        runner::run_timeline_seeds(if is_extended_test_run() { 300 } else { 4 })
    }),
    ("old_cell_of_nine_voters_keeps_its_placement", || replay(["1 0:old-large-cell:0:0"])),
    ("coding_works_with_transfers_and_lost_disks", || {
        replay([
            "1 0:erasure-coding:0:0 0:degrade-coded-cell:0:0 5000:backup:0:1000 5000:add-standby:0:1000 \
             9000:move:0:1000",
            "2 0:erasure-coding:0:0 0:empty-disk:0:1000",
            "3 0:erasure-coding:0:0 0:backup:0:1000 6000:damage-chunk:0:1000",
            "5 0:erasure-coding:0:0 0:damage-chunk:0:1000",
        ])
    }),
    ("coding_survives_replacements_by_the_operator", || replay(["1 0:erasure-coding:0:0", "4 0:erasure-coding:0:0"])),
    ("old_cell_endpoint_works_during_and_after_a_move", || run_scenarios(&["endpoint-move"])),
    ("cell_endpoint_stops_serving_an_account_that_has_failed_over", || {
        run_scenarios(&["endpoint-cut-off", "endpoint-returns"])
    }),
    ("cell_endpoints_work_without_routers_and_control_plane", || run_scenarios(&["endpoint-alone"])),
    ("workers_continue_without_the_control_plane", || {
        replay(with_extended_extras(&["1 0:workers-alone:0:0"], &["24 0:workers-alone:0:0"]))
    }),
    ("workers_may_die_at_any_step", || {
        replay(["1 0:workers-die-moving:0:0", "1 0:workers-die-following:0:0", "1 0:workers-die-backing-up:0:0"])
    }),
    ("workers_with_outdated_jobs_do_no_harm", || {
        replay([
            "1 0:workers-stale:0:0",
            "2 0:workers-replicas:0:0",
            "1 0:workers-backups:0:0",
            "1 0:workers-rewind:0:0",
        ])
    }),
    ("workers_outside_the_allowed_regions_carry_no_data", || replay(["1 0:workers-residency:0:0"])),
    ("workers_are_preferred_to_the_control_plane", || replay(["3 0:workers-built-in:0:0"])),
];

const EXTENDED_CASES: &[Case] = &[("fleet_runs_that_once_failed_pass", runner::regression_runs_pass)];

pub fn all_test_cases() -> Vec<Trial> {
    let cases = with_extended_extras(&[CELL_CASES, FLEET_CASES].concat(), EXTENDED_CASES);
    cases.into_iter().map(|(name, case)| Trial::test(name, move || Ok(case()?))).collect()
}

/// Whether the extended tests are enabled, as in `make release-check`. They run more seeds for each fault profile than
/// CI does.
pub fn is_extended_test_run() -> bool {
    std::env::var_os("SIM_LONG").is_some()
}

/// Returns `always`, followed by `extended_only` if the extended tests are enabled.
pub fn with_extended_extras<T: Clone>(always: &[T], extended_only: &[T]) -> Vec<T> {
    if is_extended_test_run() { [always, extended_only].concat() } else { always.to_vec() }
}

fn same_seed_gives_same_run() -> Result<(), String> {
    let seeds = with_extended_extras(
        &[cell_layout::FIRST_SEED_WITH_CODING, faults::FIRST_SEED_WITH_MOVES],
        &[2, 3, 4, 6, 8, 9, cell_layout::FIRST_SEED_WITH_DISKS, faults::LEASE_SEEDS.start],
    );

    for seed in seeds {
        let first = spawn_seed(seed)?;
        let second = spawn_seed(seed)?;
        let first = wait_for_seed(seed, first)?;
        let second = wait_for_seed(seed, second)?;
        if first != second {
            return Err(format!("seed {seed} ran twice and differs:\n{first}{second}"));
        }
    }

    Ok(())
}

/// Runs random faults against a cell. The seeds used in CI are chosen to cover every fault profile.
fn faults_cause_no_lost_stale_or_corrupt_data() -> Result<(), String> {
    if is_extended_test_run() {
        return run_seed_range(1, 6 * faults::PROFILE_CYCLE.len() as u64);
    }
    run_seeds(&[2, 3, 4, 5, 6, 7, 8, 9, 13]).map(drop)
}

/// The seeds used in CI include cells of three nodes, and cells of nine nodes with three, five and nine voters.
fn nothing_is_lost_with_several_disks_and_nine_nodes() -> Result<(), String> {
    let first_seed = cell_layout::FIRST_SEED_WITH_DISKS;
    if is_extended_test_run() {
        run_seed_range(first_seed, faults::PROFILE_CYCLE.len() as u64)?;
        return run_seed_range(faults::FIRST_SEED_WITH_MOVES + first_seed, 2);
    }
    run_seeds(&[0, 1, 2, 3, 4, 7, faults::FIRST_SEED_WITH_MOVES + 1].map(|offset| first_seed + offset)).map(drop)
}

/// The four seeds used in CI cover all erasure-coding schemes.
fn erasure_coding_loses_no_data_under_faults() -> Result<(), String> {
    let offsets: Vec<u64> = with_extended_extras(&[0, 2, 4, 5], &[1, 3]);
    let coding_seeds: Vec<u64> =
        offsets.into_iter().map(|offset| cell_layout::FIRST_SEED_WITH_CODING + offset).collect();
    if !matches!(run_seeds(&coding_seeds)?.get("blobs_coded"), Some(1..)) {
        return Err("no blob was coded while the faults lasted".into());
    }
    run_seed_range(
        faults::FIRST_SEED_WITH_MOVES + cell_layout::FIRST_SEED_WITH_CODING,
        if is_extended_test_run() { 2 } else { 1 },
    )
}

fn account_moves_succeed_under_faults() -> Result<(), String> {
    run_seed_range(faults::FIRST_SEED_WITH_MOVES, if is_extended_test_run() { 16 } else { 3 })
}
