//! `bulkhead apply` and `bulkhead export`: one file that describes a fleet.
//!
//! `apply` first checks the whole file and [merges](bulkhead_model::api::declarations) it with the fleet, which gives a
//! [`Plan`](plan::Plan). Only then does it change anything. Each change is recorded, so an interrupted run can be
//! repeated.

mod accounts;
mod backup_target;
mod backups;
mod buckets;
mod certificates;
mod current_account;
mod export;
mod export_hosts;
mod fleet_sections;
mod host_files;
mod host_wait;
mod hosts;
mod keys;
#[cfg(test)]
mod merge_tests;
mod overrides;
mod plan;
mod planner;
pub mod restore_target;
mod run;
mod schema;
mod settings;
mod source;
mod statements;
mod tables;
mod test_copy;
#[cfg(test)]
mod tests;
pub mod unattended;
mod users;
mod withdrawals;

pub use export::Export;
pub use plan::Report;

use crate::{
    CliError, GlobalOptions, Output, account::format_created_account, custom_key::format_saved_key,
    declarations::Declaration, user::format_created_key,
};
use bulkhead_model::{api::declarations::DeclarationStatus, text::format_count};
use clap::Args;
use host_files::{CurrentHosts, HostFiles};
use run::Run;
use source::Source;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub struct Apply {
    /// The fleet file, in TOML.
    file: PathBuf,
    /// Show the changes without making them.
    #[arg(long)]
    dry_run: bool,
    /// Also overwrite what was changed by hand. A secret that was revoked stays revoked.
    #[arg(long, conflicts_with = "check")]
    overwrite: bool,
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

        let (source, file) = test_copy::read_file(options, &self.file).await?;
        let run =
            Run { should_overwrite: self.overwrite, is_dry_run: self.dry_run, ..Run::new(options, &source, &file)? };
        apply(&run.for_same_file_as_server().await?, std::future::ready(Ok(()))).await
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
    let (source, file) = test_copy::read_file(options, file).await?;
    apply(&Run::new(options, &source, &file)?, before_accounts).await
}

/// If a change fails after keys have been created, the result is an output with those keys and exit status 1.
async fn apply(run: &Run<'_>, before_accounts: impl Future<Output = Result<(), CliError>>) -> Result<Output, CliError> {
    let mut report = Report { dry_run: run.is_dry_run, ..Report::default() };
    let all_steps = async {
        run.apply(&mut report, before_accounts, |_| Ok(())).await?;
        if !run.is_dry_run {
            // The server or pod that applies the file unattended reports its differences again at its next check.
            Declaration::unattended_fleet_file().set_status(&run.api, None, DeclarationStatus::default()).await?;
            run.declaration.set_status(&run.api, None, run.status(&report)).await?;
        }
        Ok::<(), CliError>(())
    };

    let result = Box::pin(all_steps).await;
    let Err(error) = result else { return Ok(Output::formatted(format_report, &report)) };
    if report.accounts.is_empty() && report.user_keys.is_empty() && report.custom_keys.is_empty() {
        eprint!("{}{}", format_differences(&report.differences), format_warnings(&report.warnings));
        return Err(error);
    }

    eprintln!("bulkhead: {error}");
    report.error = Some(error.to_string());
    Ok(Output::formatted(format_report, &report).with_exit_status(1))
}

fn format_differences(differences: &[String]) -> String {
    if differences.is_empty() {
        return String::new();
    }

    let lines: Vec<String> = differences.iter().map(|difference| format!("  {difference}\n")).collect();
    format!(
        "Left {} between the fleet and the file, because the file has not changed there:\n{}Update the file, or apply it \
         with --overwrite.\n",
        format_count(differences.len(), "difference"),
        lines.concat()
    )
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
        format!("No changes.{}\n", if report.differences.is_empty() { " The fleet matches the file." } else { "" })
    } else if report.dry_run {
        format!("Would make {}", format_changes(&report.changes))
    } else {
        let outcome = if report.error.is_some() { ", and then failed" } else { "" };
        format!("Made {}{outcome}.\n", format_count(report.changes.len(), "change"))
    };
    summary + &format_keys(report) + &format_differences(&report.differences) + &format_warnings(&report.warnings)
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
