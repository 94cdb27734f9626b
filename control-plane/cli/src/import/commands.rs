//! Runs an import command, from its confirmation to the deletion of its import key.

use super::{
    AcceptedLosses, DestinationOptions, ImportOptions,
    destination::Target,
    display::Display,
    keys::AccountKeys,
    plan,
    summary::{Summary, format_expirations, has_failed},
};
use crate::{CliError, GlobalOptions, Output, error::format_json_error, prompt::TypedConfirmation};
use bulkhead_import::{
    Findings,
    buckets::{self, BucketState, Occupant},
    hidden_keys::HiddenKeys,
    objects,
    operator::Operator as _,
    pass::{Import, PassReport, Step},
    selection::SourceKind,
};
use bulkhead_model::text::{escape_line, format_bytes, format_count};
use bulkhead_service::{Env, shutdown::wait_for_signal};
use futures::{FutureExt as _, future::LocalBoxFuture};
use std::{collections::BTreeSet, sync::Arc};

/// As a shell reports for SIGINT.
const INTERRUPTED_EXIT_STATUS: u8 = 130;

#[derive(Debug, Clone)]
pub enum Action {
    Plan,
    Run { locks: bool, overwrite: bool, yes: TypedConfirmation },
    Verify { bytes: bool },
    Finish { accepted: AcceptedLosses, yes: TypedConfirmation },
}

/// How a command treats import keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyUse {
    None,
    Shared,
    /// Deletes the keys of other commands first.
    Exclusive,
}

struct Session {
    target: Target,
    /// The account as the operator wrote it, which is also the text that confirms a prompt.
    account_name: String,
    display: Arc<Display>,
    options: objects::Options,
    json: bool,
}

pub async fn run(
    global: &GlobalOptions,
    json: bool,
    options: &ImportOptions,
    action: Action,
) -> Result<Output, CliError> {
    let env = Env::system();
    let mut session = Session::new(global, json, &options.destination, &env).await?;
    session.options.parallel = options.parallel;
    session.options.bytes_per_second = options.bandwidth;
    let hidden_keys = options.hidden_keys.as_deref().map(|file| HiddenKeys::load(file, &options.buckets));
    session.options.hidden_keys = hidden_keys.transpose()?.map(Arc::new);

    let selection = options.select_buckets(&env).await?;
    session.options.source_kind = selection.source_kind().await;
    if selection.has_all_buckets && session.options.source_kind == SourceKind::Minio {
        let message = "MinIO lists only the buckets that this key may use. To be sure of all, use the root credentials";
        session.options.findings.warning("buckets", message);
    }
    session.options.trusts_listings = options.trust_listings;
    if options.trust_listings && session.options.source_kind == SourceKind::MinioAsRoot {
        let message = "the Expires and website redirect headers of copied versions were not compared";
        session.options.findings.warning("--trust-listings", message);
    }
    if selection.is_minio() && options.hidden_keys.is_none() {
        session.options.findings.warning(
            "hidden keys",
            "MinIO does not list the key a/b if the key a exists too, so such objects would be lost. Run `bulkhead \
             import scan-drives` on its servers, and pass the output as --hidden-keys",
        );
    }

    let Target { api, account, .. } = &session.target;
    let import = Import {
        selection: &selection,
        operator: &AccountKeys { api, account: account.account_id, source_name: &selection.source_name },
        should_overwrite: matches!(action, Action::Run { overwrite: true, .. }),
        with_identities: (options.identities || options.no_identities).then_some(options.identities),
        options: &session.options,
        on_step: &|step| session.display.set_step(step),
    };

    let (key_use, work) = match action {
        Action::Plan => (KeyUse::None, plan::run(&session.target, &import).boxed_local()),
        Action::Run { locks, yes, .. } => {
            if locks {
                let warning = "This copies retention and legal holds. Nobody can delete a version under COMPLIANCE \
                               retention, so `bulkhead import cancel` can no longer delete its bucket.";
                yes.confirm(warning, &session.account_name)?;
            }
            (KeyUse::Exclusive, session.copy(&import, locks).boxed_local())
        }
        Action::Verify { bytes } => (KeyUse::Shared, session.verify(&import, bytes).boxed_local()),
        Action::Finish { accepted, yes } => (KeyUse::Exclusive, session.finish(&import, accepted, yes).boxed_local()),
    };

    session.execute(key_use, Some(selection.source_name.clone()), work).await
}

pub async fn cancel(
    global: &GlobalOptions,
    json: bool,
    destination: &DestinationOptions,
    names: &BTreeSet<String>,
    keep_objects: bool,
    yes: TypedConfirmation,
) -> Result<Output, CliError> {
    let session = Session::new(global, json, destination, &Env::system()).await?;
    let list = names.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    let warning = if keep_objects {
        format!("This allows writes to {list}, and enables lifecycle rules. The import cannot be resumed afterwards.")
    } else {
        let amount =
            crate::deleted_amount::of_buckets(&session.target.api, session.target.account.account_id, names).await;
        format!("This deletes {list} from account {}, with all imported objects: {amount}.", session.account_name)
    };
    yes.confirm(&warning, &session.account_name)?;

    let work = async {
        session.display.set_step(Step { description: format!("Cancelling the import of {list}"), ..Step::default() });
        let Target { api, account, destination, .. } = &session.target;
        let occupants = buckets::inspect(destination, names).await?;
        let buckets = buckets::cancel(destination, names, keep_objects, &session.options).await?;

        // The next run reports its differences again.
        for occupant in names.iter().filter_map(|name| occupants.get(name)) {
            if let Occupant::Import(import) = occupant {
                let operator = AccountKeys { api, account: account.account_id, source_name: &import.source };
                if let Err(error) = operator.report_differences(Vec::new()).await {
                    session.options.findings.warning("health", format!("may still report this import: {error}"));
                }
            }
        }

        let report = PassReport { buckets, ..PassReport::default() };
        let (verb, state) =
            if keep_objects { ("Closed", BucketState::Finished) } else { ("Deleted", BucketState::Deleted) };
        let count = format_count(report.buckets_in(state).count(), "bucket");
        let conclusion = format!("{verb} {count}. Imported users and keys were kept.");
        Ok(Summary { shows_changes: true, ..Summary::new(report, conclusion) })
    };
    session.execute(KeyUse::Exclusive, None, work.boxed_local()).await
}

impl Session {
    async fn new(
        global: &GlobalOptions,
        json: bool,
        options: &DestinationOptions,
        env: &Env,
    ) -> Result<Self, CliError> {
        let target = Target::find(global, options, env).await?;
        let display = Arc::new(Display::new(json));
        let display_for_findings = display.clone();
        let findings = Findings::new(move |finding| display_for_findings.add_finding(finding));

        let account_name = options.account.to_string();
        Ok(Self { target, account_name, display, options: objects::Options::new(findings), json })
    }

    /// Runs `work` until it is done or a signal arrives, and then deletes the import key.
    async fn execute(
        &self,
        key_use: KeyUse,
        source: Option<String>,
        work: LocalBoxFuture<'_, Result<Summary, CliError>>,
    ) -> Result<Output, CliError> {
        let mut has_key = false;
        let work_with_key = async {
            if key_use == KeyUse::Exclusive {
                self.target.delete_other_keys().await?;
            }
            if key_use != KeyUse::None {
                self.target.create_key().await?;
                has_key = true;
            }
            work.await
        };

        let outcome = tokio::select! {
            biased;
            Ok(()) = wait_for_signal() => None,
            result = self.display.follow(&self.options.progress, work_with_key) => Some(result),
        };
        self.display.clear_bar();

        // The key may exist although its creation failed or was interrupted.
        let was_key_gone = key_use != KeyUse::None && self.delete_key().await == Some(false);
        let Some(result) = outcome else {
            let message = "interrupted; run the command again to continue";
            eprintln!(
                "{}",
                if self.json { format_json_error("other", message) } else { format!("\nbulkhead: {message}") }
            );
            return Ok(Output::already_printed().with_exit_status(INTERRUPTED_EXIT_STATUS));
        };

        let counts = self.options.findings.counts();
        if has_key && was_key_gone && (result.is_err() || counts.errors > 0) {
            return Err(CliError::Failed(
                "stopped, because the import key was deleted, probably by another import command for this account.\n\
                 Run one such command at a time."
                    .into(),
            ));
        }

        let totals = self.options.progress.totals();
        let summary = Summary { source, ..result? };
        Ok(summary.into_output(self.target.account.account_id, totals, counts, self.display.take_findings()))
    }

    /// Returns whether the key existed, or `None` if it could not be deleted.
    async fn delete_key(&self) -> Option<bool> {
        let result = tokio::select! {
            result = self.target.delete_key() => result,
            Ok(()) = wait_for_signal() => Err(CliError::Failed("interrupted".into())),
        };

        let command = self.target.key_deletion_command();
        let warn = |error: &CliError| {
            self.options.findings.warning("import key", format!("may still exist; run `{command}` ({error})"));
        };
        result.inspect_err(warn).ok()
    }

    async fn copy(&self, import: &Import<'_, AccountKeys<'_>>, locks: bool) -> Result<Summary, CliError> {
        let report = import.run(&self.target.destination, locks).await?;

        let totals = self.options.progress.totals();
        let copied =
            format!("{} ({})", format_count(totals.copied_versions, "version"), format_bytes(totals.copied_bytes));
        let next_step = if self.options.findings.counts().errors > 0 {
            "The copy is incomplete. Fix the errors above, and run the command again.".to_owned()
        } else if report.buckets_in(BucketState::Open).next().is_none() {
            "No bucket is left to import. Finished buckets are never changed.".to_owned()
        } else if !locks && totals.locked_versions > 0 {
            let versions = format_count(totals.locked_versions, "version");
            format!("The source has locks on {versions}. To copy them, add --locks after any rehearsal.")
        } else {
            "To cut over, stop writes to the source, repeat this command, and run `bulkhead import finish`.".to_owned()
        };

        Ok(Summary { shows_changes: true, ..Summary::new(report, format!("Copied {copied}.\n{next_step}")) })
    }

    async fn verify(&self, import: &Import<'_, AccountKeys<'_>>, bytes: bool) -> Result<Summary, CliError> {
        let report = import.verify(&self.target.destination, bytes).await?;

        let counts = self.options.findings.counts();
        let mut conclusion = if counts.errors > 0 {
            "The comparison is incomplete. Fix the errors above, and run the command again.".to_owned()
        } else if counts.differences > 0 {
            format!("The two sides differ. To fix that, run `{}`.", self.run_command())
        } else {
            let buckets = format_count(report.buckets_in(BucketState::Open).count(), "bucket");
            let exception = match (counts.skipped > 0, !report.kept_changes.is_empty()) {
                (true, true) => ", except for what cannot be imported and the kept differences above",
                (true, false) => ", except for what cannot be imported",
                (false, true) => ", except for the kept differences above",
                (false, false) => "",
            };
            format!("Found no difference in what was compared in {buckets}{exception}.")
        };

        let trusts_listings = self.options.trusts_listings && self.options.source_kind == SourceKind::MinioAsRoot;
        let omissions = [
            (self.lacks_scan(), "keys that MinIO does not list (add --hidden-keys)"),
            (!bytes, "the data of objects (add --bytes)"),
            (trusts_listings, "Expires and website redirect headers (omit --trust-listings)"),
            (report.identities.is_none(), "users and keys"),
            (report.buckets_in(BucketState::Finished).next().is_some(), "finished buckets"),
        ];
        let not_compared: Vec<_> =
            omissions.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect();
        if !not_compared.is_empty() {
            conclusion += &format!("\nNot compared: {}.", not_compared.join("; "));
        }

        Ok(Summary { not_compared, ..Summary::new(report, conclusion) })
    }

    fn lacks_scan(&self) -> bool {
        self.options.source_kind != SourceKind::Other && self.options.hidden_keys.is_none()
    }

    /// Returns why the import must not be finished, each reason with its remedy.
    fn refusals(&self, report: &PassReport, accepted: &AcceptedLosses) -> Vec<String> {
        let counts = self.options.findings.counts();
        let mut reasons = Vec::new();
        if counts.errors > 0 {
            reasons.push("of the errors above. Fix them, and run the command again.".to_owned());
        } else if has_failed(counts) {
            let command = self.run_command();
            reasons.push(format!("the two sides differ. Stop all writes to the source, and run `{command}` first."));
        }
        if counts.skipped > 0 && !accepted.accept_skipped {
            reasons.push("some things cannot be imported. To finish without them, add --accept-skipped.".to_owned());
        }

        if report.kept_changes.iter().any(|change| !change.allows_no_more) && !accepted.accept_kept_changes {
            reasons.push(
                "the kept differences above may allow more than the source does. Undo them with `bulkhead import run \
                 --overwrite`, or add --accept-kept-changes."
                    .to_owned(),
            );
        }

        let has_open_bucket = report.buckets_in(BucketState::Open).next().is_some();
        if has_open_bucket && self.lacks_scan() && !accepted.accept_unscanned_drives {
            reasons.push(
                "MinIO's drives have not been scanned for the keys that it does not list. Run `bulkhead import \
                 scan-drives`, and pass its output to `run` and `finish` as --hidden-keys. To lose any such keys, add \
                 --accept-unscanned-drives."
                    .to_owned(),
            );
        }

        for target in report.targets_without_receiver.iter().filter(|name| !accepted.accept_no_receiver.contains(name))
        {
            let target = escape_line(target);
            reasons.push(format!(
                "the events for {target} have no confirmed receiver; see the warning above. If an application reads \
                 them from a queue, or they are not needed, add --accept-no-receiver {target}."
            ));
        }
        reasons
    }

    async fn finish(
        &self,
        import: &Import<'_, AccountKeys<'_>>,
        accepted: AcceptedLosses,
        yes: TypedConfirmation,
    ) -> Result<Summary, CliError> {
        let destination = &self.target.destination;
        let mut report = import.verify_exclusively(destination).await?;

        let refusals = self.refusals(&report, &accepted);
        if !refusals.is_empty() {
            let lines: Vec<_> = refusals.iter().map(|reason| format!("Not finished, because {reason}")).collect();
            return Ok(Summary { refusals, ..Summary::new(report, lines.join("\n")) });
        }

        let open_count = report.buckets_in(BucketState::Open).count();
        if open_count == 0 {
            return Ok(Summary::new(report, "No bucket is left to finish.".into()));
        }

        let expirations = import.preview_expirations(destination, &report).await?;
        self.display.print(&format_expirations(&expirations));

        let buckets = format_count(open_count, "bucket");
        let warning = format!(
            "This allows writes to {buckets}, and enables lifecycle rules. Later changes in the source cannot be \
             imported."
        );
        self.display.confirm(yes, warning, self.account_name.clone()).await?;
        import.close(destination, &mut report).await;

        let conclusion = if report.buckets_in(BucketState::Open).next().is_some() {
            "Some buckets are still open. Run the command again.".to_owned()
        } else {
            format!("Finished {buckets}. You can now point your applications at Bulkhead.")
        };
        Ok(Summary { expirations: Some(expirations), ..Summary::new(report, conclusion) })
    }

    /// The command that fixes differences.
    fn run_command(&self) -> &'static str {
        let has_locks = self.options.progress.totals().locked_versions > 0;
        if has_locks { "bulkhead import run --locks" } else { "bulkhead import run" }
    }
}
