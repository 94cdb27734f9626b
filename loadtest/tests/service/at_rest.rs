//! Encryption at rest: what the disks of a cell have, and its root keys. The cases are functions of `at_rest.py`.

use crate::{
    clients::boto3,
    support::{
        fleet::Fleet,
        suite::{Case, Verdict},
    },
};
use futures::FutureExt;

pub const CASES: &[Case] = &[
    ("no_file_has_plain_text_after_a_compaction_and_a_crash", |fleet| run(fleet, "marks").boxed_local()),
    ("no_request_fails_while_the_root_key_is_rotated", |fleet| run(fleet, "rotation").boxed_local()),
    ("a_lost_or_wrong_root_key_is_named_at_the_start", |fleet| run(fleet, "wrong_keys").boxed_local()),
    ("an_outage_of_vault_is_felt_only_by_keys_that_are_not_in_memory", |fleet| run(fleet, "vault").boxed_local()),
];

async fn run(fleet: &Fleet, case: &str) -> anyhow::Result<Verdict> {
    boto3::case(fleet, "at_rest", case).await
}
