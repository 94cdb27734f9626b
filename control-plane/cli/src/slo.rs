//! `bulkhead slo`: error budgets and breaches, as a report to print.

use super::{
    CliError, Connection, Output,
    output::{table, time},
    who::Who,
};
use crate::endpoints::monitoring;
use bulkhead_model::api::slo::{Breach, Budget, SloReport};

pub async fn show(api: &Connection, account: Option<Who>) -> Result<Output, CliError> {
    let report =
        api.call(account.map_or(monitoring::SLO.target(), |account| monitoring::ACCOUNT_SLO.of(&account))).await?;
    Ok(Output::of(text, &report))
}

fn text(report: &SloReport) -> String {
    let mut rows = Vec::new();
    let mut details = String::new();
    if let Some(own) = &report.account {
        rows.push(row(format!("requests of {} {}", own.account_id, own.display_name), "succeed", own.availability));
    }
    for one in &report.cells {
        let cell = &one.cell;
        rows.push(row(format!("probes of {cell}"), "succeed", one.availability));
        rows.push(row(format!("probes of {cell}"), "in time", one.latency));
        details.push_str(&match (one.probed_at, one.breaches.is_empty()) {
            (None, _) => format!(
                "\n{cell} was not probed. Probes need this build in all processes, and a `probe_seconds` above 0.\n"
            ),
            (Some(at), true) => format!("\n{cell} had no breach until {}.\n", time(at)),
            (Some(at), false) => format!("\nBreaches of {cell} until {}:\n", time(at)),
        });
        details.extend(one.breaches.iter().map(breach));
    }
    let head = ["measured", "objective", "reached", "requests", "bad", "budget left"];
    let budgets = table(head, rows, "No cell serves accounts.");
    format!("Objectives from {} to {}\n\n{budgets}{details}", time(report.from), time(report.to))
}

fn row(measured: String, objective: &str, Budget { allowed, requests, bad, left }: Budget) -> [String; 6] {
    let good = |bad: f64| format!("{}%", ((1.0 - bad) * 1e6).round() / 1e4);
    let reached = left.map_or_else(|| "-".to_owned(), |_| good(bad as f64 / requests as f64));
    let left = match left {
        None => "-".to_owned(),
        Some(left) if left < 0.0 => format!("NONE, used {:.1} times", 1.0 - left),
        Some(left) => format!("{:.0}%", left * 100.0),
    };
    [measured, format!("{} {objective}", good(allowed)), reached, requests.to_string(), bad.to_string(), left]
}

fn breach(Breach { from, to, failed, slow, symptom, cause }: &Breach) -> String {
    let cause = cause.as_deref().unwrap_or("not known: `bulkhead health` showed none then");
    format!(
        "  {} to {}: {failed} failed, {slow} slow\n    seen   {symptom}\n    cause  {cause}\n",
        time(*from),
        time(*to)
    )
}
