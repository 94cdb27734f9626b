//! Tests with real clients (aws-cli, boto3, rclone, restic, curl, libraries for tables, SDKs, Terraform), with this crate's own commands, and
//! with malformed requests.

mod accounts;
mod aws;
pub mod boto3;
mod commands;
mod files;
mod libraries;
mod operators;
pub mod sync_tools;
mod web_identity;
mod wire;

use crate::support::suite::Case;
use futures::FutureExt;

pub const CASES: &[Case] = &[
    // First, since they wait for most of two minutes.
    ("terraform_creates_and_destroys_buckets", |fleet| libraries::terraform_buckets(fleet).boxed_local()),
    ("terraform_changes_every_field_of_users_groups_roles_and_policies", |fleet| {
        libraries::terraform_identities(fleet).boxed_local()
    }),
    ("aws_cli_copies_small_and_large_objects_up_and_down", |fleet| aws::copies(fleet).boxed_local()),
    ("aws_cli_copies_one_gibibyte", |fleet| aws::copies_one_gib(fleet).boxed_local()),
    ("aws_cli_syncs_lists_and_removes_small_files", |fleet| aws::syncs(fleet).boxed_local()),
    ("aws_cli_acts_for_users_with_different_rights", |fleet| aws::users(fleet).boxed_local()),
    ("a_url_presigned_by_aws_cli_is_fetched_by_curl", |fleet| aws::presigns(fleet).boxed_local()),
    ("aws_cli_does_not_wait_after_an_empty_object", |fleet| aws::empty_objects(fleet).boxed_local()),
    ("boto3_transfers_and_does_not_wait_after_early_answers", |fleet| boto3::transfers(fleet).boxed_local()),
    ("boto3_reads_and_deletes_versions", |fleet| boto3::versions(fleet, "versions").boxed_local()),
    ("boto3_deletes_lists_of_versions", |fleet| boto3::versions(fleet, "deletions").boxed_local()),
    ("boto3_tags_buckets_and_objects", |fleet| boto3::versions(fleet, "tags").boxed_local()),
    ("boto3_locks_objects", |fleet| boto3::versions(fleet, "locks").boxed_local()),
    ("boto3_sets_lifecycle_rules", |fleet| boto3::versions(fleet, "rules").boxed_local()),
    ("boto3_reads_every_answer_of_iam_and_sts", |fleet| boto3::identities(fleet).boxed_local()),
    ("everyone_reads_a_public_file_and_pages_of_an_allowed_origin_upload", |fleet| boto3::access(fleet).boxed_local()),
    ("chromium_uploads_by_fetch_and_by_form_from_an_allowed_origin_only", |fleet| boto3::browser(fleet).boxed_local()),
    ("the_calls_of_veeam_succeed", |fleet| boto3::versions(fleet, "veeam").boxed_local()),
    ("the_calls_of_commvault_succeed", |fleet| boto3::versions(fleet, "commvault").boxed_local()),
    ("the_calls_of_kopia_succeed", |fleet| boto3::versions(fleet, "kopia").boxed_local()),
    ("the_calls_of_velero_succeed", |fleet| boto3::versions(fleet, "velero").boxed_local()),
    ("the_calls_of_restic_succeed", |fleet| boto3::versions(fleet, "restic").boxed_local()),
    ("the_calls_of_barman_succeed", |fleet| boto3::versions(fleet, "barman").boxed_local()),
    ("encrypted_objects_have_the_sizes_and_ranges_of_their_plain_text", |fleet| {
        boto3::encryption(fleet, "objects").boxed_local()
    }),
    ("objects_are_copied_between_all_kinds_of_encryption", |fleet| boto3::encryption(fleet, "copies").boxed_local()),
    ("encrypted_parts_need_not_be_aligned", |fleet| boto3::encryption(fleet, "parts").boxed_local()),
    ("forms_and_presigned_urls_take_every_kind_of_encryption", |fleet| {
        boto3::encryption(fleet, "browsers").boxed_local()
    }),
    ("the_encryption_of_a_bucket_holds_at_once", |fleet| boto3::encryption(fleet, "configuration").boxed_local()),
    ("encrypted_objects_follow_the_state_of_their_key", |fleet| boto3::encryption(fleet, "keys").boxed_local()),
    ("a_user_needs_rights_to_the_key_of_an_encrypted_object", |fleet| boto3::encryption(fleet, "users").boxed_local()),
    ("policies_judge_the_headers_of_encryption", |fleet| boto3::encryption(fleet, "policies").boxed_local()),
    ("the_calls_of_restic_succeed_with_encryption", |fleet| boto3::encryption(fleet, "restic").boxed_local()),
    ("the_calls_of_velero_succeed_with_encryption", |fleet| boto3::encryption(fleet, "velero").boxed_local()),
    ("the_calls_of_vault_succeed_with_encryption", |fleet| boto3::encryption(fleet, "vault").boxed_local()),
    ("headers_of_encryption_get_the_answers_of_s3", |fleet| boto3::encryption_headers(fleet).boxed_local()),
    ("aws_cli_makes_keys_and_copies_with_encryption", |fleet| boto3::encryption_by_aws_cli(fleet).boxed_local()),
    ("rclone_syncs_and_checks", |fleet| sync_tools::rclone(fleet).boxed_local()),
    ("rclone_reads_and_removes_old_versions", |fleet| sync_tools::rclone_versions(fleet).boxed_local()),
    ("restic_backs_up_checks_and_restores", |fleet| sync_tools::restic(fleet).boxed_local()),
    ("restic_prunes_in_a_bucket_with_default_retention", |fleet| sync_tools::restic_locked(fleet).boxed_local()),
    ("s3cmd_puts_lists_gets_and_deletes", |fleet| sync_tools::s3cmd(fleet).boxed_local()),
    ("pyarrow_writes_copies_and_reads_parquet", |fleet| libraries::tables(fleet, "pyarrow").boxed_local()),
    ("pyiceberg_appends_and_scans", |fleet| libraries::tables(fleet, "pyiceberg").boxed_local()),
    ("delta_rs_appends_by_conditional_writes", |fleet| libraries::tables(fleet, "deltalake").boxed_local()),
    ("duckdb_writes_and_reads_partitions", |fleet| libraries::tables(fleet, "duckdb").boxed_local()),
    ("s3fs_writes_reads_copies_and_removes", |fleet| libraries::tables(fleet, "s3fs").boxed_local()),
    ("the_javascript_sdk_2_works_and_its_urls_do", |fleet| libraries::sdk(fleet, "two").boxed_local()),
    ("the_javascript_sdk_3_works", |fleet| libraries::sdk(fleet, "three").boxed_local()),
    ("terraform_keeps_its_state", |fleet| libraries::terraform(fleet).boxed_local()),
];

/// Cases that close a cell, or measure the cluster.
pub const COMMAND_CASES: &[Case] = &[
    ("accounts_are_placed_in_both_cells", |fleet| accounts::placed(fleet).boxed_local()),
    ("an_account_sees_only_its_own_buckets", |fleet| accounts::isolated(fleet).boxed_local()),
    ("requests_that_two_servers_may_read_differently_are_refused", |fleet| wire::smuggling(fleet).boxed_local()),
    ("an_expectation_is_answered_before_the_body", |fleet| wire::expectations(fleet).boxed_local()),
    ("racers_have_exactly_one_winner", |fleet| commands::racers(fleet).boxed_local()),
    ("a_delimiter_listing_touches_as_many_keys_as_prefixes", |fleet| commands::listing(fleet).boxed_local()),
    ("a_large_object_passes_through_little_memory", |fleet| commands::bigobject(fleet).boxed_local()),
    ("a_growing_bucket_is_measured", |fleet| commands::growth(fleet).boxed_local()),
    ("the_benchmark_runs", |fleet| commands::bench(fleet).boxed_local()),
];

/// Cases with outside tools that create accounts, and so run one at a time.
pub const ACCOUNT_CASES: &[Case] = &[
    ("an_account_uses_a_bucket_of_another_cell", |fleet| accounts::guests(fleet).boxed_local()),
    ("encrypted_objects_are_copied_between_cells", |fleet| accounts::encrypted(fleet).boxed_local()),
    ("operators_manage_users_and_see_what_decides_about_their_requests", |fleet| {
        operators::access(fleet).boxed_local()
    }),
    ("a_pod_lists_a_bucket_with_the_token_of_its_identity_provider", |fleet| web_identity::all(fleet).boxed_local()),
];
