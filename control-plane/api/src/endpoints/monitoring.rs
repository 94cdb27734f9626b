//! API endpoints for usage, health and metrics.

use crate::{
    MetricsTarget,
    health::{ClockConfirmation, HealthReport},
    slo::SloReport,
};
use bulkhead_model::api::{control_plane::ReportTlsCertificates, typed_endpoint::Endpoint, usage::UsageReport};

pub const ACCOUNT_USAGE: Endpoint<(), UsageReport, 1> =
    Endpoint::get("/v1/accounts/{account}/usage", "Get an account's storage, requests and traffic over time.")
        .with_query_params(&[
            ("from", "date or whole hour in UTC; the first of this month by default"),
            ("to", "date or whole hour in UTC; now by default"),
            ("by", "`hour`, `day`, `month` or `total`"),
        ]);
pub const CELL_USAGE: Endpoint<(), UsageReport, 1> =
    Endpoint::get("/v1/cells/{cell}/usage", "List the usage of the cell's accounts, one page at a time.")
        .with_query_params(&[
            ("from", "date or whole hour in UTC; the first of this month by default"),
            ("to", "date or whole hour in UTC; now by default"),
            ("by", "`hour`, `day`, `month` or `total`"),
            ("after", "start the list after this account id"),
        ]);
pub const HEALTH: Endpoint<(), HealthReport> =
    Endpoint::get("/v1/health", "List the fleet's problems, most severe first.");
pub const CONFIRM_CLOCK: Endpoint<(), ClockConfirmation> = Endpoint::post(
    "/v1/clock/confirm",
    "Trust the machines' clocks after a jump, so that things expire by them again.",
)
.require_admin();
pub const SLO: Endpoint<(), SloReport> =
    Endpoint::get("/v1/slo", "Get the error budgets and breaches of all cells over 28 days.");
pub const ACCOUNT_SLO: Endpoint<(), SloReport, 1> =
    Endpoint::get("/v1/accounts/{account}/slo", "Get the error budgets and breaches of an account and its cell.");
pub const TARGETS: Endpoint<(), Vec<MetricsTarget>> =
    Endpoint::get("/v1/targets", "List all metrics endpoints for Prometheus HTTP service discovery.");
pub const REPORT_CERTIFICATES: Endpoint<ReportTlsCertificates, ()> =
    Endpoint::put("/v1/certificates", "Report which TLS certificates a process uses.").allow_machine_token();
