//! `bulkhead slo`: reports error budgets and breaches of service level objectives.

use super::{
    CliError, Connection, Output,
    output::{table, time},
    who::Who,
};
use crate::{endpoints::monitoring, names::label};
use bulkhead_api::slo::{Breach, Budget, SloReport};

pub async fn show(api: &Connection, account: Option<Who>) -> Result<Output, CliError> {
    let report =
        api.call(account.map_or(monitoring::SLO.target(), |account| monitoring::ACCOUNT_SLO.of(&account))).await?;
    Ok(Output::of(text, &report))
}

fn text(report: &SloReport) -> String {
    let mut rows = Vec::new();
    let mut details = String::new();
    if let Some(own) = &report.account {
        rows.push(row(
            format!("requests of {}", label(&own.display_name, own.account_id)),
            "succeed",
            own.availability,
        ));
    }
    for one in &report.cells {
        let cell = &one.cell;
        rows.push(row(format!("probes of {cell}"), "succeed", one.availability));
        rows.push(row(format!("probes of {cell}"), "on time", one.latency));
        details.push_str(&match (one.probed_at, one.breaches.is_empty()) {
            (None, _) => format!(
                "\n{cell}: not probed. Check that `probe_seconds` is above 0 and that all processes have been upgraded.\n"
            ),
            (Some(at), true) => format!("\n{cell}: no breaches (last probed at {})\n", time(at)),
            (Some(at), false) => format!("\n{cell}: breaches (last probed at {})\n", time(at)),
        });
        details.extend(one.breaches.iter().map(breach));
    }
    let head = ["source", "objective", "actual", "requests", "bad", "budget left"];
    let budgets = table(head, rows, "No cells are in service.");
    format!("Objectives from {} to {}\n\n{budgets}{details}", time(report.from), time(report.to))
}

fn row(measured: String, objective: &str, Budget { allowed, requests, bad, left }: Budget) -> [String; 6] {
    let good = |bad: f64| format!("{}%", ((1.0 - bad) * 1e6).round() / 1e4);
    let reached = left.map_or_else(|| "-".to_owned(), |_| good(bad as f64 / requests as f64));
    let left = match left {
        None => "-".to_owned(),
        Some(left) if left < 0.0 => format!("NONE ({:.1}x the budget used)", 1.0 - left),
        Some(left) => format!("{:.0}%", left * 100.0),
    };
    [measured, format!("{} {objective}", good(allowed)), reached, requests.to_string(), bad.to_string(), left]
}

fn breach(Breach { from, to, failed, slow, symptom, cause }: &Breach) -> String {
    let cause = cause.as_deref().unwrap_or("unknown; no health problem was reported at the time");
    format!(
        "  {} to {}: {failed} failed, {slow} slow\n    symptom  {symptom}\n    cause    {cause}\n",
        time(*from),
        time(*to)
    )
}
