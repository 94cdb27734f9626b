//! A second region, backups, and replication by bucket. The cases are functions of the Python files of these names.

use crate::{clients::boto3, support::suite::Case};
use futures::FutureExt;

pub const REGION_CASES: &[Case] = &[
    ("buckets_are_replicated_as_in_s3_and_a_dead_destination_holds_up_nothing", |fleet| {
        boto3::case(fleet, "replication", "everything").boxed_local()
    }),
    ("an_account_switches_to_its_standby_and_fails_back_through_crashes", |fleet| {
        boto3::case(fleet, "regions", "switchover").boxed_local()
    }),
    ("a_region_is_killed_under_load_and_exactly_the_unsent_changes_are_named", |fleet| {
        boto3::case(fleet, "regions", "disaster").boxed_local()
    }),
];

pub const BACKUP_CASES: &[Case] = &[
    ("backups_go_to_a_bucket_with_object_lock_and_a_full_one_is_named", |fleet| {
        boto3::case(fleet, "backups", "to_a_bucket").boxed_local()
    }),
    ("the_accounts_of_a_lost_cell_come_back_from_their_backups_through_crashes_and_damage", |fleet| {
        boto3::case(fleet, "backups", "lost_cell").boxed_local()
    }),
];
