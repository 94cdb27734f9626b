//! Rollouts of good and bad builds. The cases are functions of `rollouts.py`.

use crate::{
    clients::boto3,
    support::{
        fleet::Fleet,
        suite::{Case, Verdict},
    },
};
use futures::FutureExt;
use std::time::Duration;

/// A case restarts up to 16 processes, one after the other.
const TIMEOUT: Duration = Duration::from_secs(600);

pub const CASES: &[Case] = &[
    ("each_kind_of_bad_build_is_taken_back_from_its_first_node", |fleet| run(fleet, "bad_builds").boxed_local()),
    ("dev_up_after_a_rebuild_upgrades_the_fleet_and_a_rollback_undoes_it", |fleet| run(fleet, "rebuild").boxed_local()),
    ("a_good_build_reaches_all_processes_under_load_though_the_control_plane_dies", |fleet| {
        run(fleet, "good_build").boxed_local()
    }),
];

pub async fn run(fleet: &Fleet, case: &str) -> anyhow::Result<Verdict> {
    boto3::case_within(fleet, "rollouts", &[case], TIMEOUT).await
}
