//! The calls of this subject, as the server and the command line share them.

use crate::http::endpoint::Endpoint;
use bulkhead_model::api::{
    control_plane::{MetricsTarget, ReportTlsCertificates},
    health::Health,
    slo::SloReport,
    usage::UsageReport,
};

pub const ACCOUNT_USAGE: Endpoint<(), UsageReport, 1> =
    Endpoint::get("/v1/accounts/{account}/usage", "Bytes over time, requests and traffic.").query(&[
        ("from", "date or whole hour in UTC; the first of this month by default"),
        ("to", "date or whole hour in UTC; now by default"),
        ("by", "`hour`, `day`, `month` or `total`"),
    ]);
pub const CELL_USAGE: Endpoint<(), UsageReport, 1> =
    Endpoint::get("/v1/cells/{cell}/usage", "What the cell's accounts have used, some at a time.").query(&[
        ("from", "date or whole hour in UTC; the first of this month by default"),
        ("to", "date or whole hour in UTC; now by default"),
        ("by", "`hour`, `day`, `month` or `total`"),
        ("after", "only accounts after this one"),
    ]);
pub const HEALTH: Endpoint<(), Health> = Endpoint::get("/v1/health", "Every problem of the fleet, the worst first.");
pub const SLO: Endpoint<(), SloReport> =
    Endpoint::get("/v1/slo", "Error budgets and breaches of all cells over 28 days.");
pub const ACCOUNT_SLO: Endpoint<(), SloReport, 1> =
    Endpoint::get("/v1/accounts/{account}/slo", "The same for an account and its cell.");
pub const TARGETS: Endpoint<(), Vec<MetricsTarget>> =
    Endpoint::get("/v1/targets", "Where every process has its metrics, for Prometheus' HTTP service discovery.");
pub const REPORT_CERTIFICATES: Endpoint<ReportTlsCertificates, ()> =
    Endpoint::put("/v1/certificates", "Report which TLS certificates a process uses.").machines();
