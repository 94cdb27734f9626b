//! `bulkhead apply` and `bulkhead export`: one file that describes a fleet.
//!
//! `apply` first checks the whole file and compares it with the fleet, which gives a [`Plan`]. Only then does it change
//! anything. It keeps no state, so an interrupted run can be repeated. Whatever the file omits is left as it is.

mod accounts;
mod backup_target;
mod backups;
mod certificates;
mod export;
mod export_hosts;
mod host_files;
mod host_wait;
mod hosts;
mod keys;
mod overrides;
mod plan;
mod resources;
mod schema;
mod settings;
mod source;
mod tables;
#[cfg(test)]
mod tests;

pub use export::Export;
pub use plan::Report;

use crate::{
    CliError, Connection, GlobalOptions, Output, account::format_created_account, custom_key::format_saved_key,
    endpoints, user::format_created_key,
};
use bulkhead_api::BackupTarget;
use bulkhead_hosting::{files::write_atomically, host_dir};
use bulkhead_model::text::format_count;
use clap::Args;
use host_files::{CurrentHosts, HostFiles};
use plan::{Change, Plan};
use schema::FleetFile;
use source::Source;
use std::path::{Path, PathBuf};

const RECOVERY_FILE_REMINDER: &str = "backups cannot be restored without their target, key and credentials. After \
    this change, run `bulkhead recovery-file save FILE` and keep the result outside the fleet.";

#[derive(Debug, Args)]
pub struct Apply {
    /// The fleet file, in TOML.
    file: PathBuf,
    /// Show the changes without making them.
    #[arg(long)]
    dry_run: bool,
    /// Only check the file and the files that it refers to. Needs no control plane.
    #[arg(long, conflicts_with = "dry_run")]
    check: bool,
}

impl Apply {
    pub async fn run(self, options: &GlobalOptions) -> Result<Output, CliError> {
        if self.check {
            // The console's TLS may come from outside the file, as it does on AWS.
            let overrides = "router.console.plain_http = true".parse().expect("valid TOML");
            validate_for(&self.file, &CurrentHosts { overrides, ..CurrentHosts::unconfigured() })?;
            return Ok(Output::message(format!("Found no errors in {}.", self.file.display())));
        }

        let (api, mut plan) = read_and_plan(options, &self.file, self.dry_run).await?;
        if plan.outdates_recovery_file {
            plan.warnings.push(RECOVERY_FILE_REMINDER.to_owned());
        }

        if self.dry_run {
            let changes = plan.descriptions();
            let report = Report { dry_run: true, changes, warnings: plan.warnings, ..Report::default() };
            return Ok(Output::formatted(format_report, &report));
        }
        carry_out(&api, plan, std::future::ready(Ok(()))).await
    }
}

/// Checks a file for a new fleet on hosts, with its secrets and certificates. Needs no control plane.
pub fn validate(file: &Path) -> Result<(), CliError> {
    validate_for(file, &CurrentHosts::unconfigured())
}

fn validate_for(file: &Path, hosts: &CurrentHosts) -> Result<(), CliError> {
    let (source, file) = Source::read(file)?;
    let mut files = HostFiles::new(&source, hosts);
    overrides::merge(&file, &mut files)?;
    if let Some(section) = &file.backups {
        backups::desired_target(&source, section, None, Some(&mut files))?;
    }

    settings::parse(&source, &file.settings)?;
    accounts::parse(&source, &file).map(drop)
}

/// Returns the first of the file's `domains`.
pub fn first_domain(file: &Path) -> Result<Option<String>, CliError> {
    let (_, file) = Source::read(file)?;
    Ok(file.domains.into_iter().flatten().next())
}

/// Returns the [names](keys::generated_key_names) of all keys whose secrets the file leaves to be generated.
pub fn generated_key_names(file: &Path) -> Result<Vec<String>, CliError> {
    let (source, file) = Source::read(file)?;
    let names =
        accounts::parse(&source, &file)?.iter().map(keys::generated_key_names).collect::<Result<Vec<_>, _>>()?;
    Ok(names.concat())
}

/// Applies the file for `init`, which saves the recovery file itself. `before_accounts` runs before any key is created.
pub async fn apply_to_new_fleet(
    options: &GlobalOptions,
    file: &Path,
    before_accounts: impl Future<Output = Result<(), CliError>>,
) -> Result<Output, CliError> {
    let (api, plan) = read_and_plan(options, file, false).await?;
    carry_out(&api, plan, before_accounts).await
}

/// Applies the file for `bulkhead server`, and returns the lines to log. Keys that were generated are added to
/// `keys_file`, because the log must not contain secrets.
///
/// # Errors
/// Fails if the file is invalid, or if a change fails.
pub async fn apply_at_server_start(
    options: &GlobalOptions,
    file: &Path,
    keys_file: &Path,
) -> Result<Vec<String>, CliError> {
    let earlier_keys = host_dir::read_text(keys_file)?.unwrap_or_default();
    let mut saved_keys = String::new();
    let save_keys = |report: &Report| {
        let keys = format_keys(report);
        if keys != saved_keys {
            write_atomically(keys_file, &format!("{earlier_keys}{keys}"))?;
            saved_keys = keys;
        }
        Ok(())
    };
    let report = apply_and_save_keys(options, file, save_keys).await?;

    let mut lines: Vec<_> = report.changes.iter().map(|change| format!("{}: {change}", file.display())).collect();
    if !saved_keys.is_empty() {
        lines.push(format!("The new access keys are in {}.", keys_file.display()));
    }
    lines.extend(report.warnings.iter().map(|warning| format!("Warning: {warning}")));
    Ok(lines)
}

/// Applies the file, and calls `save_keys` after each change, even after one that has failed.
pub async fn apply_and_save_keys(
    options: &GlobalOptions,
    file: &Path,
    mut save_keys: impl FnMut(&Report) -> Result<(), CliError>,
) -> Result<Report, CliError> {
    let (api, plan) = read_and_plan(options, file, false).await?;
    let mut report = Report { warnings: plan.warnings, ..Report::default() };
    for change in plan.changes {
        let result = Box::pin(make_changes(&api, vec![change], &mut report)).await;
        save_keys(&report)?;
        result?;
    }

    report.warnings.extend(plan.outdates_recovery_file.then(|| RECOVERY_FILE_REMINDER.to_owned()));
    Ok(report)
}

async fn read_and_plan(options: &GlobalOptions, file: &Path, dry_run: bool) -> Result<(Connection, Plan), CliError> {
    let (source, file) = Source::read(file)?;

    // An idempotency key covers only one request.
    let options = GlobalOptions { idempotency_key: None, ..options.clone() };
    let api = options.connect()?;
    let plan = compute_plan(&api, &options, &source, &file, dry_run).await?;
    Ok((api, plan))
}

/// Makes the changes. If one fails after keys have been created, the result is an output with those keys and exit
/// status 1.
async fn carry_out(
    api: &Connection,
    mut plan: Plan,
    before_accounts: impl Future<Output = Result<(), CliError>>,
) -> Result<Output, CliError> {
    let descriptions = plan.descriptions();
    if !descriptions.is_empty() {
        eprint!("Making {}", format_changes(&descriptions));
    }

    let account_changes = plan.changes.split_off(plan.fleet_change_count);
    let fleet_changes = plan.changes;
    let mut report = Report { warnings: plan.warnings, ..Report::default() };
    let all_steps = async {
        make_changes(api, fleet_changes, &mut report).await?;
        before_accounts.await?;
        make_changes(api, account_changes, &mut report).await
    };

    let result = Box::pin(all_steps).await;
    let Err(error) = result else { return Ok(Output::formatted(format_report, &report)) };
    if report.accounts.is_empty() && report.user_keys.is_empty() {
        eprint!("{}", format_warnings(&report.warnings));
        return Err(error);
    }

    eprintln!("bulkhead: {error}");
    report.error = Some(error.to_string());
    Ok(Output::formatted(format_report, &report).with_exit_status(1))
}

async fn make_changes(api: &Connection, changes: Vec<Change>, report: &mut Report) -> Result<(), CliError> {
    for Change { position, descriptions, action } in changes {
        action.run(api, report).await.map_err(|error| {
            CliError::Failed(format!(
                "{position}: {error}\nThe changes before this one were made. To continue, apply the file again."
            ))
        })?;
        report.changes.extend(descriptions);
    }

    Ok(())
}

async fn compute_plan(
    api: &Connection,
    options: &GlobalOptions,
    source: &Source,
    file: &FleetFile,
    dry_run: bool,
) -> Result<Plan, CliError> {
    let desired_settings = settings::parse(source, &file.settings)?;
    let declared_accounts = accounts::parse(source, file)?;
    let overview = api.call(endpoints::backups::OVERVIEW).await?;

    let mut plan = Plan::default();
    let mut current_hosts = None;
    if file.first_host_key().is_some() || file.backups.is_some() {
        current_hosts = CurrentHosts::fetch(api, options).await?;
    }

    let current_target = overview.target.as_ref();
    let target = match (&current_hosts, file.first_host_key(), &file.backups) {
        (Some(current), ..) => plan_hosts(api, source, file, current, current_target, dry_run, &mut plan).await?,
        (None, Some(key), _) => {
            let reason = "this requires a fleet on hosts (see `bulkhead init`) that runs this build; in other fleets, \
                          edit each process's configuration file";
            return Err(source.error(&[key], reason));
        }
        (None, None, Some(section)) => Some(backups::desired_target(source, section, current_target, None)?),
        (None, None, None) => None,
    };

    let current_settings = api.call(endpoints::settings::LIST).await?;
    settings::plan(desired_settings, &current_settings, &mut plan)?;

    let cells = api.call(endpoints::cells::LIST).await?;
    if let Some(target) = target {
        backups::plan_target(source, target, &overview, &cells, dry_run, &mut plan)?;
    }

    plan.fleet_change_count = plan.changes.len();
    let existing_accounts = api.list_accounts().await?;
    for account in &declared_accounts {
        account.plan(api, &existing_accounts, &cells, &mut plan).await?;
    }

    backups::plan_accounts(source, file, &overview, &existing_accounts, &mut plan)?;
    Ok(plan)
}

/// Plans the hosts' configuration. Returns the desired backup target, whose files are part of it.
async fn plan_hosts(
    api: &Connection,
    source: &Source,
    file: &FleetFile,
    current: &CurrentHosts,
    current_target: Option<&BackupTarget>,
    dry_run: bool,
    plan: &mut Plan,
) -> Result<Option<BackupTarget>, CliError> {
    let mut files = HostFiles::new(source, current);
    let merged_overrides = overrides::merge(file, &mut files)?;
    let target = match &file.backups {
        Some(section) => Some(backups::desired_target(source, section, current_target, Some(&mut files))?),
        None => None,
    };

    let all_hosts = api.call(endpoints::hosts::LIST).await?;
    let files_of =
        |target: &BackupTarget| (target.key_file.clone(), target.credentials_file.clone(), target.ca_file.clone());
    let has_new_files = target.is_some() && target.as_ref().map(files_of) != current_target.map(files_of);
    let has_moved = target.as_ref().zip(current_target).is_some_and(|(new, old)| new.location != old.location);
    plan.outdates_recovery_file = has_new_files || has_moved;
    if has_new_files
        && let Some(host) = all_hosts.iter().find(|host| host.roles.control_plane && host_wait::has_old_agent(host))
    {
        let reason = format!("the agent of host {} is too old to receive the files for backups", host.name);
        return Err(source.error(&["backups"], format!("{reason}; upgrade its package and restart bulkhead-host")));
    }

    hosts::plan(file, merged_overrides, files, &all_hosts, plan).await?;
    if dry_run {
        plan.warnings.extend(host_wait::warnings(&all_hosts));
    }
    Ok(target)
}

fn format_changes(descriptions: &[String]) -> String {
    let mut text = format!("{}:\n", format_count(descriptions.len(), "change"));
    for description in descriptions {
        text.push_str(&format!("  {description}\n"));
    }
    text
}

fn format_warnings(warnings: &[String]) -> String {
    let lines: Vec<String> = warnings.iter().map(|warning| format!("Warning: {warning}\n")).collect();
    lines.concat()
}

fn format_report(report: &Report) -> String {
    let summary = if report.changes.is_empty() && report.error.is_none() {
        "No changes. The fleet matches the file.\n".to_owned()
    } else if report.dry_run {
        format!("Would make {}", format_changes(&report.changes))
    } else {
        let outcome = if report.error.is_some() { ", and then failed" } else { "" };
        format!("Made {}{outcome}.\n", format_count(report.changes.len(), "change"))
    };
    summary + &format_keys(report) + &format_warnings(&report.warnings)
}

fn format_keys(report: &Report) -> String {
    let mut text = String::new();
    for account in &report.accounts {
        text.push_str(&format!("\n{}", format_created_account(account)));
    }
    for new_key in &report.user_keys {
        text.push_str(&format!("\nIn account {}:\n{}", new_key.account_id, format_created_key(&new_key.key)));
    }
    for saved in &report.custom_keys {
        text.push_str(&format!("\nIn account {}:\n{}", saved.key.account_id, format_saved_key(saved)));
    }
    text
}
