//! `bulkhead cell replace`: stamps the successor of a cell, moves everything to it, and retires the old cell.
//!
//! The command keeps no state. The control plane records which cell is the successor, and each step is safe to repeat.

use super::blueprint_choice::{self, FIT};
use crate::{
    CliError, Connection, Output,
    blueprint::{self, parse_scheme},
    damage,
    endpoints::{cells, moves, operations, settings, standbys},
    host::growth,
    limits::PROGRESS_POLL_INTERVAL,
    operation::{self, WaitOption},
    progress::Progress,
    prompt::Confirmation,
};
use bulkhead_api::{
    AddStandby, Cell, CellCertificate, CellState, ClosedBy, Operation, OperationState, SetSetting, SettingTarget,
    Standby, StandbyState, is_being_stamped, is_routed, is_routed_or_being_stamped,
};
use bulkhead_hosting::{blueprint_proposal::FitOptions, files::to_toml, protocol::STANDALONE_NAME};
use bulkhead_model::{
    Blueprint, CellId,
    erasure::ErasureScheme,
    text::{format_bytes, format_count},
};
use bulkhead_service::env::Clock;
use clap::Args;
use std::time::Duration;

const CONTINUE_HINT: &str = "Run the same command again to continue the replacement.";
const STANDALONE_NEXT_STEP: &str =
    "Point your clients' DNS name to the new hosts. Then remove the standalone server with `bulkhead host remove`.\n";

#[derive(Debug, Args)]
pub struct ReplaceCommand {
    /// Name of the cell to replace.
    cell: CellId,
    /// Name of the new cell's blueprint, path to a .toml file, or `fit` to use the hosts' spare disks.
    #[arg(long)]
    blueprint: String,
    /// With `fit`, use erasure coding with this scheme: 5+4, 9+6 or 4+2-no-az-margin [default: three copies].
    #[arg(long, value_name = "SCHEME", value_parser = parse_scheme)]
    erasure: Option<ErasureScheme>,
    /// Name of the new cell [default: the next free name of the form c2].
    #[arg(long)]
    name: Option<CellId>,
    /// Check the space and show the plan, but change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    yes: Confirmation,
    #[command(flatten)]
    wait: WaitOption,
}

impl ReplaceCommand {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let old = &self.cell;
        let Cell { state: old_state, certificate, .. } = api.call(cells::SHOW.with_ids(old)).await?;
        let is_standalone = matches!(certificate, CellCertificate::Standalone);
        let all_cells = api.call(cells::LIST).await?;

        let (new, stamping) = if let Some(successor) = all_cells.iter().find(|cell| is_successor_of(cell, old)) {
            self.check_can_continue(api, &old_state, successor).await?;
            let plan = format!("Continuing the replacement of cell {old} with cell {}.\n", successor.cell);
            if self.dry_run {
                return Ok(Output::new(plan + "Nothing was changed.\n", successor));
            }

            self.confirm(&plan)?;
            (successor.cell.clone(), resume_stamping(api, successor).await?)
        } else {
            if is_standalone && is_routed(&old_state) {
                growth::wait_for_hosts(api, self.wait).await?;
            }

            let request = self.successor_request(api, &all_cells).await?;
            let plan = api.call_with_body(moves::PLAN_SUCCESSOR.with_ids(old), &request).await?;
            let text = format_plan(old, &request.name, &plan)?;
            if self.dry_run {
                return Ok(Output::new(text + "Nothing was changed.\n", &plan));
            }

            self.confirm(&text)?;
            let stamping = api.call_with_body(moves::STAMP_SUCCESSOR.with_ids(old), &request).await?;
            (request.name, Some(stamping))
        };

        let is_finished = Box::pin(self.run_steps(api, &new, stamping)).await.map_err(|error| match error {
            CliError::Failed(message) => CliError::Failed(format!("{message}\n{CONTINUE_HINT}")),
            other => other,
        })?;

        let successor = api.call(cells::SHOW.with_ids(&new)).await?;
        if !is_finished {
            return Ok(Output::new(format!("Cell {old} is being replaced. {CONTINUE_HINT}\n"), &successor));
        }

        let next_step = if is_standalone { STANDALONE_NEXT_STEP } else { "" };
        let text = format!(
            "{}\nReplaced cell {old} with cell {new}. Cell {old} is retired, and its disks are free.\n{next_step}",
            super::format_cell(&successor)
        );
        damage::fail_if_drained_accounts_damaged(api, old, Output::new(text, &successor)).await
    }

    fn confirm(&self, plan: &str) -> Result<(), CliError> {
        if !self.yes.will_prompt() {
            eprint!("{plan}");
        }
        self.yes.confirm(plan.trim_end())
    }

    async fn successor_request(&self, api: &Connection, all_cells: &[Cell]) -> Result<moves::StampSuccessor, CliError> {
        let name = match &self.name {
            Some(name) => name.clone(),
            None => next_cell_name(all_cells.iter().map(|cell| cell.cell.as_str()))?,
        };

        if self.blueprint != FIT {
            if self.erasure.is_some() {
                return Err(CliError::Failed(format!(
                    "--erasure requires --blueprint {FIT}; any other blueprint declares its own redundancy"
                )));
            }

            let (blueprint, blueprint_text) = blueprint_choice::resolve(api, &self.blueprint).await?;
            return Ok(moves::StampSuccessor { name, blueprint, blueprint_text });
        }

        if !blueprint_choice::has_hosts(api).await? {
            return Err(CliError::Failed(
                "a blueprint cannot be fitted, because this fleet does not run on hosts; give --blueprint a file, or a \
                 name from `bulkhead blueprint list`"
                    .into(),
            ));
        }

        let old_blueprint = fetch_blueprint(api, &self.cell).await?;
        // A standalone server shares no host with its successor, and was never certified for any rates.
        let predecessor = (!old_blueprint.is_standalone()).then_some((&self.cell, &old_blueprint));
        let options = FitOptions { scheme: self.erasure, predecessor, ..FitOptions::default() };
        let fitted = blueprint_choice::fit(api, options).await?;
        Ok(moves::StampSuccessor { name, blueprint_text: Some(to_toml(&fitted)), blueprint: fitted.name })
    }

    /// Fails if the existing successor is not the cell that the options describe, or if it cannot take over.
    async fn check_can_continue(
        &self,
        api: &Connection,
        old_state: &CellState,
        successor: &Cell,
    ) -> Result<(), CliError> {
        let old = &self.cell;
        let new = &successor.cell;
        if *old_state == CellState::Lost {
            return Err(CliError::Failed(format!("cell {old} cannot be replaced, because it was written off")));
        }
        if is_routed(old_state) && successor.state == (CellState::Closed { by: ClosedBy::Operator }) {
            return Err(CliError::Failed(format!(
                "cell {new}, the successor of {old}, is closed; run `bulkhead cell open {new}` first"
            )));
        }

        let actual = fetch_blueprint(api, new).await?;
        let is_same_blueprint = match blueprint::resolve(&self.blueprint)? {
            (_, Some(text)) => parse_blueprint(&text)? == actual,
            (name, None) => name == FIT || name == actual.name,
        };

        let scheme = actual.erasure_config().map(|config| config.scheme);
        let is_same_scheme = self.erasure.is_none() || self.erasure == scheme;
        if is_same_blueprint && is_same_scheme && self.name.as_ref().is_none_or(|name| name == new) {
            return Ok(());
        }

        let removal = if is_routed(&successor.state) { "drain" } else { "teardown" };
        Err(CliError::Failed(format!(
            "cell {old} already has a successor with other options: cell {new} of blueprint {0}. Continue with \
             `bulkhead cell replace {old} --blueprint {0}`, or run `bulkhead cell {removal} {new}` first",
            actual.name
        )))
    }

    /// Runs the remaining steps. Returns whether all have finished, which is false only with `--wait 0`.
    async fn run_steps(&self, api: &Connection, new: &CellId, stamping: Option<Operation>) -> Result<bool, CliError> {
        let old = &self.cell;
        if let Some(stamping) = stamping {
            let hint = format!(
                "\nCell {old} is unchanged. To choose another blueprint, run `bulkhead cell teardown {new}` first."
            );
            if operation::watch(api, stamping, self.wait, &hint).await?.state != OperationState::Succeeded {
                return Ok(false);
            }
        }

        let state = api.call(cells::SHOW.with_ids(old)).await?.state;
        if state == CellState::Retired {
            return Ok(true);
        }

        if is_routed(&state) {
            copy_settings(api, old, new).await?;

            // Add the standbys before any account moves, because a cell that has an account of an anti-affinity group
            // rejects the standbys of that group.
            add_standbys(api, old, new).await?;
            api.call(moves::DRAIN.with_ids(old)).await?;

            if !remove_rebuilt_standbys(api, old, new, self.wait).await?
                || is_routed(&crate::moves::drain(api, old, self.wait).await?.state)
            {
                return Ok(false);
            }
        }

        let removal = api.call(cells::RETIRE.with_ids(old)).await?;
        Ok(operation::watch(api, removal, self.wait, "").await?.state == OperationState::Succeeded)
    }
}

/// Gives the successor the settings that apply only to the old cell, unless it has a value of its own. Otherwise the
/// accounts could lose a restriction, or keep deleted objects for a shorter time.
async fn copy_settings(api: &Connection, old: &CellId, new: &CellId) -> Result<(), CliError> {
    for setting in api.call(settings::LIST).await? {
        let values = &setting.values;
        let own_value = |cell: &CellId| values.cell_overrides.get(cell).or(values.wave_overrides.get(cell));
        let (Some(old_value), None) = (own_value(old), own_value(new)) else { continue };

        let request = SetSetting {
            value: Some(old_value.value.clone()),
            percent_overrides: old_value.percent_overrides.clone(),
            target: SettingTarget::Cell(new.clone()),
            expected_version: Some(setting.version),
            bake_seconds: Some(0),
        };
        api.call_with_body(settings::SET.with_ids(&setting.name), &request).await?;
        eprintln!("Copied the setting {} from cell {old} to cell {new}.", setting.name);
    }

    Ok(())
}

fn is_successor_of(cell: &Cell, old: &CellId) -> bool {
    let is_live = is_routed_or_being_stamped(&cell.state) || matches!(cell.state, CellState::Failed { .. });
    is_live && cell.successor_of.as_ref() == Some(old)
}

/// Returns the name that follows the highest of the names `c1`, `c2` and so on. A standalone cell comes before `c1`.
fn next_cell_name<'a>(names: impl Iterator<Item = &'a str>) -> Result<CellId, CliError> {
    let number_of = |name: &str| match name {
        STANDALONE_NAME => Some(0),
        name => name.strip_prefix('c')?.parse::<u32>().ok(),
    };
    let highest = names.filter_map(number_of).max().unwrap_or(1);
    let name = format!("c{}", u64::from(highest) + 1);
    name.parse().map_err(|_| CliError::Failed(format!("{name} is not a valid cell name; choose one with --name")))
}

fn parse_blueprint(text: &str) -> Result<Blueprint, CliError> {
    Blueprint::parse(text).map_err(|error| CliError::Failed(format!("the blueprint cannot be read: {error}")))
}

async fn fetch_blueprint(api: &Connection, cell: &CellId) -> Result<Blueprint, CliError> {
    parse_blueprint(&api.call(cells::BLUEPRINT.with_ids(cell)).await?.text)
}

fn format_plan(old: &CellId, new: &CellId, plan: &moves::SuccessorPlan) -> Result<String, CliError> {
    let mut text = format!(
        "This stamps and certifies cell {new} from the following blueprint:\n\n{}\nIt then moves everything in cell \
         {old} to {new}: {} (including copies) with {} and {} used or reserved.\nThe accounts stay online, and the \
         moves cannot be undone. Finally, cell {old} is retired.\n",
        blueprint::format_blueprint(&parse_blueprint(&plan.blueprint_text)?),
        format_count(plan.required.accounts, "account"),
        format_bytes(plan.required.bytes),
        format_count(plan.required.objects, "object"),
    );

    for warning in &plan.warnings {
        text.push_str(&format!("Warning: {warning}\n"));
    }
    Ok(text)
}

/// Returns the operation that stamps the successor, or `None` if that has finished. Retries a failed successor.
async fn resume_stamping(api: &Connection, successor: &Cell) -> Result<Option<Operation>, CliError> {
    if matches!(successor.state, CellState::Failed { .. }) {
        return api.call(cells::RESUME.with_ids(&successor.cell)).await.map(Some);
    }

    match successor.last_operation_id.filter(|_| is_being_stamped(&successor.state)) {
        Some(id) => api.call(operations::SHOW.with_ids(&id)).await.map(Some),
        None => Ok(None),
    }
}

/// Returns the standbys in a cell that can be rebuilt elsewhere. The drain reports the others.
async fn movable_standbys(api: &Connection, cell: &CellId) -> Result<Vec<Standby>, CliError> {
    let mut all_standbys = api.call(standbys::LIST).await?;
    all_standbys.retain(|standby| {
        standby.cell == *cell
            && standby.serving_cell.is_some()
            && matches!(standby.state, StandbyState::Copying | StandbyState::Following)
    });
    Ok(all_standbys)
}

async fn add_standbys(api: &Connection, old: &CellId, new: &CellId) -> Result<(), CliError> {
    let request = AddStandby { region: None, cell: Some(new.clone()) };
    for standby in movable_standbys(api, old).await? {
        api.call_with_body(standbys::ADD.with_ids(&standby.account_id), &request).await?;
    }
    Ok(())
}

/// Removes each standby in `old` once the account could fail over to `new`. Returns whether all have been removed.
async fn remove_rebuilt_standbys(
    api: &Connection,
    old: &CellId,
    new: &CellId,
    wait: WaitOption,
) -> Result<bool, CliError> {
    let clock = Clock::system();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let progress = Progress::start();

    for Standby { account_id, .. } in movable_standbys(api, old).await? {
        let mut printed_status = None;
        loop {
            let account_standbys = api.call(standbys::LIST_FOR_ACCOUNT.with_ids(&account_id)).await?;
            let standby_in = |cell: &CellId| account_standbys.iter().find(|standby| standby.cell == *cell);
            let Some(old_standby) = standby_in(old).filter(|standby| standby.state != StandbyState::Deleting) else {
                break;
            };
            let new_standby = standby_in(new).ok_or_else(|| {
                CliError::Failed(format!("account {account_id} has a standby in cell {old}, but none in cell {new}"))
            })?;

            // Check the old standby too. One that is not in sync may have writes that the account has lost, and
            // removing it would give them up.
            let Some(status) = [new_standby, old_standby].into_iter().find_map(describe_unless_in_sync) else {
                api.call(standbys::REMOVE.with_ids(&account_id, old)).await?;
                break;
            };

            if wait.wait == 0 {
                return Ok(false);
            }
            if clock.now() >= deadline {
                return Err(wait.timeout_error("the move of the standbys", "`bulkhead account standby`"));
            }

            if printed_status.as_ref() != Some(&status) {
                progress.log(clock.wall_time(), &api.add_account_names(&status).await);
                printed_status = Some(status);
            }
            tokio::time::sleep(PROGRESS_POLL_INTERVAL).await;
        }
    }

    Ok(true)
}

fn describe_unless_in_sync(standby: &Standby) -> Option<String> {
    let reason = match (&standby.stalled_reason, standby.state) {
        (Some(reason), _) => reason.as_str(),
        (None, StandbyState::Following) => return None,
        (None, StandbyState::Copying | StandbyState::Deposed | StandbyState::Deleting) => "it is not complete yet",
    };
    Some(format!("Waiting for the standby of account {} in cell {}: {reason}", standby.account_id, standby.cell))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_name_follows_the_highest_number() {
        let next = |names: &[&str]| next_cell_name(names.iter().copied()).expect("a valid name").to_string();
        assert_eq!(next(&["c1"]), "c2");
        assert_eq!(next(&["c10", "c2", "cold", "trial-30"]), "c11");
        assert_eq!(next(&["main"]), "c2");
        assert_eq!(next(&["standalone"]), "c1");
    }
}
