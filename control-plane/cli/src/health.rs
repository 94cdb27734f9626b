//! `bulkhead health`: lists the fleet's problems and reports their severity in the exit status.

use super::{CliError, Connection, Output, output::format_time};
use crate::endpoints::monitoring;
use bulkhead_api::health::{CellForecast, HealthReport, Problem, Severity};
use bulkhead_model::{
    Timestamp,
    text::{format_count, format_duration},
};
use std::{cmp::Reverse, time::Duration};

/// The exit status during an outage, and when the health cannot be determined. Monitoring systems read it as
/// "critical".
pub const EXIT_STATUS_CRITICAL: u8 = 2;

pub async fn show(api: &Connection) -> Result<Output, CliError> {
    let health = api.call(monitoring::HEALTH).await?;
    let exit_status = match health.worst_severity() {
        None => 0,
        Some(Severity::Warning) => 1,
        Some(Severity::Outage) => EXIT_STATUS_CRITICAL,
    };
    Ok(Output::new(api.add_account_names(&format_health(&health)).await, &health).with_exit_status(exit_status))
}

fn format_health(health: &HealthReport) -> String {
    let mut summary = format!("Checked at {}: {}.\n", format_time(health.at), health.checked_summary);
    if !health.backup_summary.is_empty() {
        summary = format!("{summary}Backups: {}.\n", health.backup_summary);
    }
    summary.push_str(&format_forecasts(health));
    summary.extend(health.notices.iter().map(|notice| format!("Notice: {notice}.\n")));
    if health.problems.is_empty() {
        return format!("No problems found. {summary}");
    }

    let format_problem =
        |Problem { severity, subject, description, tenant_impact, since, recommended_action, kind }: &Problem| {
            let severity = severity.name().to_uppercase();
            format!(
                "{severity}  {subject}: {description}\n  since    {}\n  impact   {tenant_impact}\n  action   \
                 {recommended_action}\n  runbook  docs/operators/runbooks.md#{}\n\n",
                format_time(*since),
                kind.name()
            )
        };

    let problems_text: String = health.problems.iter().map(format_problem).collect();
    problems_text + &summary
}

/// Returns one line for each of the cells that will be full first.
fn format_forecasts(health: &HealthReport) -> String {
    const FORECASTS_MAX: usize = 10;
    let format_forecast = |forecast: &CellForecast| {
        let estimate = match forecast.full_at() {
            Some(at) => {
                let time_left = Duration::from_millis(at.0.saturating_sub(health.at.0));
                format!("at its recent growth, it will be full in about {}", format_duration(time_left))
            }
            None if forecast.has_enough_history => "it is not growing steadily".into(),
            None => "its growth is not known yet".into(),
        };
        format!("Capacity: cell {} is {}% full; {estimate}.\n", forecast.cell, forecast.used_percent)
    };

    let mut forecasts: Vec<_> = health.forecasts.iter().collect();
    forecasts
        .sort_by_key(|forecast| (forecast.full_at().unwrap_or(Timestamp(u64::MAX)), Reverse(forecast.used_percent)));
    forecasts.into_iter().take(FORECASTS_MAX).map(format_forecast).collect()
}

/// Returns one line for each of the most severe problems, to append to the output of other commands.
pub async fn format_most_severe_problems(api: &Connection) -> String {
    const PROBLEMS_MAX: usize = 3;
    let health: HealthReport = match api.call(monitoring::HEALTH).await {
        Ok(health) => health,
        Err(error) => return format!("\nCould not check the fleet's health: {error}\n"),
    };

    let format_problem = |problem: &Problem| {
        format!("{}  {}: {}\n", problem.severity.name().to_uppercase(), problem.subject, problem.description)
    };
    let mut text: String = health.problems.iter().take(PROBLEMS_MAX).map(format_problem).collect();
    if !text.is_empty() {
        text = format!(
            "\n{text}{} found. Run `bulkhead health` for details.\n",
            format_count(health.problems.len(), "problem")
        );
    }
    api.add_account_names(&text).await
}
