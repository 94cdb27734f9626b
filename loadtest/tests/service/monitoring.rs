//! What operators and tenants can find out about a running fleet. The cases are functions of `monitoring.py`.

use crate::{
    clients::boto3,
    support::{
        fleet::Fleet,
        suite::{Case, Verdict},
        tool::TIMEOUT,
    },
};
use futures::FutureExt;
use tokio::process::Command;

pub const CASES: &[Case] = &[
    ("access_logs_arrive_in_s3s_format_also_after_a_crash", |fleet| run(fleet, &["access_logs"]).boxed_local()),
    ("an_operator_finds_who_deleted_an_object_and_stops_the_key", |fleet| run(fleet, &["audit"]).boxed_local()),
    ("a_cell_that_is_down_uses_its_own_budget_and_the_breach_has_its_cause", |fleet| {
        run(fleet, &["slo"]).boxed_local()
    }),
    ("mistakes_of_operators_get_answers_that_help", |fleet| run(fleet, &["mistakes"]).boxed_local()),
    ("every_panel_has_data_and_a_dead_router_fires_its_alert", |fleet| dashboards(fleet).boxed_local()),
];

async fn dashboards(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let found = Command::new("../.ci/prometheus").output().await?;
    if !found.status.success() {
        return Ok(Verdict::Skipped("Prometheus is not installed".into()));
    }
    run(fleet, &["dashboards", String::from_utf8(found.stdout)?.trim()]).await
}

async fn run(fleet: &Fleet, case: &[&str]) -> anyhow::Result<Verdict> {
    boto3::case_within(fleet, "monitoring", case, TIMEOUT).await
}
