//! Stamps a cell of a new fleet. If the machines are too slow for its blueprint, offers one with the measured rates.

use super::{
    capacity, measured_rates,
    options::{GENERATED_BLUEPRINT_NAME, InitPlan},
};
use crate::{
    CliError, Connection, blueprint,
    endpoints::{cells, hosts},
    limits::MEASURED_RATE_ATTEMPTS_MAX,
    operation::{self, WaitOption},
    prompt,
};
use bulkhead_api::{
    Cell, CellState, StampCell,
    certificate::{Certificate, CertificateStatement},
    is_routed,
};
use bulkhead_hosting::files::to_toml;
use bulkhead_model::{Blueprint, CellId, Timestamp, text::format_bytes};

const FIRST_CELL: &str = "c1";

fn retry_hint(name: &CellId) -> String {
    format!("\nRun this command again to retry. To use another blueprint, first run `bulkhead cell teardown {name}`.")
}

pub struct CellStamper<'a> {
    pub api: &'a Connection,
    pub plan: &'a InitPlan,
    pub wait: WaitOption,
    pub may_prompt: bool,
    pub accepts_measured_rates: bool,
    /// Whether this run was given a size or a redundancy.
    pub has_specified_capacity: bool,
}

/// A load test that the cell has failed.
struct FailedLoadTest {
    statement: CertificateStatement,
    blueprint: Blueprint,
    report_location: String,
}

impl CellStamper<'_> {
    /// Does nothing if the fleet has ever had a cell in service.
    pub async fn stamp_first(&self) -> Result<(), CliError> {
        let name: CellId = FIRST_CELL.parse().expect("a valid cell name");
        let all_cells = self.api.call(cells::LIST).await?;
        if self.has_specified_capacity && !all_cells.is_empty() {
            eprintln!("The fleet already has a cell, so --size and --erasure have no effect.");
        }
        if all_cells.iter().any(|cell| is_routed(&cell.state) || cell.state == CellState::Retired) {
            return Ok(());
        }

        let (blueprint, blueprint_text) = self.first_blueprint(all_cells.iter().find(|cell| cell.cell == name)).await?;
        self.stamp(name, blueprint, blueprint_text).await
    }

    /// Stamps a cell and waits for its certification. `blueprint_text` is needed unless the control plane has it.
    pub async fn stamp(&self, name: CellId, blueprint: String, blueprint_text: Option<String>) -> Result<(), CliError> {
        let retry_hint = retry_hint(&name);
        let mut request = StampCell { name, blueprint, region: None, blueprint_text };
        let mut attempts_left = MEASURED_RATE_ATTEMPTS_MAX;
        loop {
            let stamping = self.api.call_with_body(cells::STAMP, &request).await?;
            let started_at = stamping.started_at;
            let Err(error) = operation::watch(self.api, stamping, self.wait, &retry_hint).await else { return Ok(()) };
            let Some(load_test) = self.find_failed_load_test(&request.name, started_at).await else {
                return Err(error);
            };

            let measured_blueprint = self.offer_measured_rates(&request.name, &load_test, attempts_left)?;
            attempts_left -= 1;

            let teardown = self.api.call(cells::TEAR_DOWN.with_ids(&request.name)).await?;
            operation::watch(self.api, teardown, self.wait, "").await?;
            request.blueprint_text = Some(to_toml(&measured_blueprint));
            request.blueprint = measured_blueprint.name;
        }
    }

    /// Returns the blueprint's name, and its text unless the control plane has it.
    async fn first_blueprint(&self, existing: Option<&Cell>) -> Result<(String, Option<String>), CliError> {
        let (name, text) = blueprint::resolve(&self.plan.blueprint)?;
        if let Some(existing) = existing {
            let is_derived = existing.blueprint != name && measured_rates::original_name(&existing.blueprint) == name;
            if is_derived || (existing.blueprint == name && text.is_none()) {
                return Ok((existing.blueprint.clone(), None));
            }
        }

        let all_hosts = self.api.call(hosts::LIST).await?;
        if self.plan.blueprint != GENERATED_BLUEPRINT_NAME {
            eprintln!("\n{}\n{}", capacity::format_disks(&all_hosts), capacity::PERMANENCE_NOTE);
            return Ok((name, text));
        }

        let fitted_blueprint = capacity::choose_blueprint(&all_hosts, self.plan, self.may_prompt)?;
        eprint!("\nThe blueprint for these machines:\n{}", blueprint::format_blueprint(&fitted_blueprint));
        Ok((name, Some(to_toml(&fitted_blueprint))))
    }

    /// Returns `None` unless the cell has failed a load test that finished after `since`.
    async fn find_failed_load_test(&self, name: &CellId, since: Timestamp) -> Option<FailedLoadTest> {
        let cell = self.api.call(cells::SHOW.with_ids(name)).await.ok()?;
        if !matches!(cell.state, CellState::Failed { .. }) {
            return None;
        }

        // The result is kept by the control plane node that was the leader at the time.
        let mut load_tests = Vec::new();
        let connections: Vec<_> = self.api.per_node_connections().collect();
        for (address, connection) in connections {
            let Ok(result) = connection.call(cells::LAST_CERTIFICATION.with_ids(name)).await else { continue };
            let Ok(Certificate { statement, .. }) = Certificate::parse(result.certificate.as_bytes()) else { continue };
            let Ok(blueprint) = Blueprint::parse(&result.blueprint) else { continue };
            if statement.issued_at >= since && blueprint.hash() == cell.blueprint_hash {
                let report_location = format!("{} on {}", result.report_file.display(), address.ip());
                load_tests.push(FailedLoadTest { statement, blueprint, report_location });
            }
        }

        let latest = load_tests.into_iter().max_by_key(|load_test| load_test.statement.issued_at)?;
        latest.statement.check_criteria().is_err().then_some(latest)
    }

    /// Explains the failure. Returns the blueprint for the next attempt, if there is one and the operator accepts it.
    fn offer_measured_rates(
        &self,
        name: &CellId,
        load_test: &FailedLoadTest,
        attempts_left: u32,
    ) -> Result<Blueprint, CliError> {
        let retry_hint = retry_hint(name);
        let FailedLoadTest { statement, blueprint: failed_blueprint, report_location } = load_test;
        let details = format!(
            "{}The full report is {report_location}.",
            measured_rates::format_missed_criteria(&statement.criteria)
        );
        if !measured_rates::failed_only_on_speed(&statement.criteria) {
            return Err(CliError::Failed(format!(
                "cell {name} failed its load test, and slow machines do not explain the result.\n{details}\n\
                 Check the disks and the network.{retry_hint}"
            )));
        }

        let served_rate = measured_rates::served_rate(statement);
        eprintln!(
            "\nCell {name} failed its load test: these machines are slower than blueprint {} declares.\nThey \
             served {served_rate} of {} requests per second, and missed these limits:\n{details}",
            failed_blueprint.name,
            failed_blueprint.capacity.requests_per_second()
        );

        let blueprint = measured_rates::derive_blueprint(failed_blueprint, served_rate);
        if attempts_left == 0 || blueprint.check_feasible().is_err() {
            return Err(CliError::Failed(format!(
                "these machines are too slow or too busy for a cell. Stop other programs on them, or use faster \
                 disks.{retry_hint}"
            )));
        }

        let capacity = &blueprint.capacity;
        eprintln!(
            "\nBlueprint {} has the same size, and the measured rates with a margin: {} PUTs, {} GETs and {} per \
             second,\nwith a p99 latency of {} ms and a more tolerant load test.",
            blueprint.name,
            capacity.puts_per_second,
            capacity.gets_per_second,
            format_bytes(capacity.bytes_per_second),
            blueprint.slo.put_p99_ms
        );

        let question = "Remove the failed cell, which is empty, and stamp it from this blueprint?";
        if self.accepts_measured_rates || (self.may_prompt && prompt::prompt_yes_or_no(question, false)?) {
            return Ok(blueprint);
        }

        Err(CliError::Failed(format!(
            "these machines are slower than blueprint {} declares. To accept lower rates, run this command again with \
             --accept-measured-rates.",
            failed_blueprint.name
        )))
    }
}
