//! Applies the declarations of a server or a pod. Nobody waits for the result, so it goes into the health report.

pub use super::{
    keys::{SecretState, fetch_secret_state},
    plan::Report,
};
pub use crate::limits::DECLARATION_CHECK_INTERVAL as CHECK_INTERVAL;

use super::{
    accounts::DeclaredAccount,
    format_keys,
    run::Run,
    schema::{self, Bucket, FleetFile},
    source::Source,
    test_copy,
};
use crate::{CliError, GlobalOptions, declarations::Declaration};
use bulkhead_api::Account;
use bulkhead_hosting::{files::write_atomically, host_dir};
use bulkhead_model::api::declarations::DeclarationStatus;
use std::{collections::BTreeMap, path::Path};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pass {
    Apply,
    /// Also overwrites what was changed by hand.
    Overwrite,
    /// Only reports the differences.
    Check,
}

fn new_run<'a>(
    options: &GlobalOptions,
    source: &'a Source,
    file: &'a FleetFile,
    pass: Pass,
) -> Result<Run<'a>, CliError> {
    Ok(Run {
        declaration: Declaration::unattended_fleet_file(),
        should_overwrite: pass == Pass::Overwrite,
        is_dry_run: pass == Pass::Check,
        is_unattended: true,
        ..Run::new(options, source, file)?
    })
}

/// Applies a fleet file, and calls `save_keys` after each change. Any error is in the report.
pub async fn apply_file(
    options: &GlobalOptions,
    file: &Path,
    pass: Pass,
    save_keys: impl FnMut(&Report) -> Result<(), CliError>,
) -> Report {
    let mut report = Report::default();
    let apply = async {
        let (source, declared) = test_copy::read_file(options, file).await?;
        let run = new_run(options, &source, &declared, pass)?;
        Box::pin(run.apply(&mut report, std::future::ready(Ok(())), save_keys)).await?;

        if pass == Pass::Check {
            report.differences.extend(report.changes.drain(..).map(|change| format!("not applied yet: {change}")));
        }
        run.declaration.set_status(&run.api, None, run.status(&report)).await
    };

    if let Err(error) = apply.await {
        let reporting_error = report_file_error(options, file, &error).await.err();
        let note = reporting_error.map(|error| format!("\nThis is not in the health report: {error}"));
        report.error = Some(format!("{error}{}", note.unwrap_or_default()));
    }
    report
}

/// Adds to the health report that a fleet file cannot be applied.
///
/// # Errors
/// Fails if the control plane cannot be reached.
pub async fn report_file_error(options: &GlobalOptions, file: &Path, error: &CliError) -> Result<(), CliError> {
    let subject = file.display().to_string();
    let status = DeclarationStatus { subject, error: Some(error.to_string()), ..DeclarationStatus::default() };
    Declaration::unattended_fleet_file().set_status(&options.connect()?, None, status).await
}

/// Returns a function for [`apply_file`] that adds generated keys to `keys_file`, because no log may contain them.
///
/// # Errors
/// Fails if the file exists and cannot be read.
pub fn save_keys_to(keys_file: &Path) -> Result<impl FnMut(&Report) -> Result<(), CliError>, CliError> {
    let earlier_keys = host_dir::read_text(keys_file)?.unwrap_or_default();
    let mut saved_keys = String::new();
    Ok(move |report: &Report| {
        let keys = format_keys(report);
        if keys != saved_keys {
            write_atomically(keys_file, &format!("{earlier_keys}{keys}"))?;
            saved_keys = keys;
        }
        Ok(())
    })
}

/// A list of buckets for an existing account, each with the statements that its policy must have.
pub struct BucketList<'a> {
    /// The name of the list in messages.
    pub name: &'a str,
    pub declaration: Declaration,
    pub policies: BTreeMap<String, Option<String>>,
}

impl BucketList<'_> {
    /// Applies the list as if it were a fleet file. The caller sets the status.
    ///
    /// # Errors
    /// Fails if the account cannot be read. The errors of single changes are in the report.
    pub async fn apply(self, options: &GlobalOptions, account: &Account, pass: Pass) -> Result<Report, CliError> {
        let to_table = |policy: Option<String>| Bucket { policy: policy.map(Into::into), ..Bucket::default() };
        let buckets = self.policies.into_iter().map(|(name, policy)| (name, to_table(policy))).collect();
        let table = schema::Account { email: account.email.clone(), buckets, ..schema::Account::default() };
        let source = Source::named(self.name);
        let declared = DeclaredAccount { source: &source, label: &account.display_name, table: &table };

        let file = FleetFile::default();
        let run = Run { declaration: self.declaration, ..new_run(options, &source, &file, pass)? };
        let mut planner = run.planner(&declared, account).await?;
        planner.declares_whole_policies = false;
        run.plan_resources(&mut planner, account).await?;

        let mut report = Report::default();
        run.carry_out(planner.finish(), &mut report, &mut |_| Ok(())).await?;
        Ok(report)
    }
}
