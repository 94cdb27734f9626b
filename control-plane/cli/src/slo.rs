//! `bulkhead slo`: reports error budgets and breaches of service level objectives.

use super::{
    CliError, Connection, Output,
    account_ref::AccountRef,
    output::{format_time, render_table},
};
use crate::{account_names::account_label, endpoints::monitoring};
use bulkhead_api::slo::{ErrorBudget, SloBreach, SloReport};

pub async fn show(api: &Connection, account: Option<AccountRef>) -> Result<Output, CliError> {
    let report = api
        .call(account.map_or(monitoring::SLO.without_ids(), |account| monitoring::ACCOUNT_SLO.with_ids(&account)))
        .await?;
    Ok(Output::formatted(format_report, &report))
}

fn format_report(report: &SloReport) -> String {
    let mut rows = Vec::new();
    let mut details = String::new();
    if let Some(account) = &report.account {
        rows.push(budget_row(
            format!("requests of {}", account_label(&account.display_name, account.account_id)),
            "succeed",
            account.availability,
        ));
    }

    for cell_report in &report.cells {
        let cell = &cell_report.cell;
        rows.push(budget_row(format!("probes of {cell}"), "succeed", cell_report.availability));
        rows.push(budget_row(format!("probes of {cell}"), "on time", cell_report.latency));
        details.push_str(&match (cell_report.probed_at, cell_report.breaches.is_empty()) {
            (None, _) => format!(
                "\n{cell}: not probed. Check that `probe_seconds` is above 0 and that all processes have been \
                 upgraded.\n"
            ),
            (Some(probed_at), true) => format!("\n{cell}: no breaches (last probed at {})\n", format_time(probed_at)),
            (Some(probed_at), false) => format!("\n{cell}: breaches (last probed at {})\n", format_time(probed_at)),
        });

        details.extend(cell_report.breaches.iter().map(format_breach));
    }

    let headings = ["source", "objective", "actual", "requests", "bad", "budget left"];
    let budget_table = render_table(headings, rows, "No cells are in service.");
    format!("Objectives from {} to {}\n\n{budget_table}{details}", format_time(report.from), format_time(report.to))
}

fn budget_row(
    measured_traffic: String,
    objective: &str,
    ErrorBudget {
        allowed_fraction: allowed_bad_fraction,
        requests,
        failed_or_slow: bad_requests,
        remaining_fraction: remaining_budget_fraction,
    }: ErrorBudget,
) -> [String; 6] {
    let format_success_percent = |bad_fraction: f64| format!("{}%", ((1.0 - bad_fraction) * 1e6).round() / 1e4);
    let actual_success_percent = remaining_budget_fraction
        .map_or_else(|| "-".to_owned(), |_| format_success_percent(bad_requests as f64 / requests as f64));
    let remaining = match remaining_budget_fraction {
        None => "-".to_owned(),
        Some(remaining) if remaining < 0.0 => format!("NONE ({:.1}x the budget used)", 1.0 - remaining),
        Some(remaining) => format!("{:.0}%", remaining * 100.0),
    };

    [
        measured_traffic,
        format!("{} {objective}", format_success_percent(allowed_bad_fraction)),
        actual_success_percent,
        requests.to_string(),
        bad_requests.to_string(),
        remaining,
    ]
}

fn format_breach(SloBreach { from, to, failed, slow, symptom, cause }: &SloBreach) -> String {
    let cause = cause.as_deref().unwrap_or("unknown; no health problem was reported at the time");
    format!(
        "  {} to {}: {failed} failed, {slow} slow\n    symptom  {symptom}\n    cause    {cause}\n",
        format_time(*from),
        format_time(*to)
    )
}
