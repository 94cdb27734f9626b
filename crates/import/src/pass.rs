//! The order of the steps of `run`, `verify` and `finish`.
//!
//! No step changes a finished bucket, because applications may have written to it since.

use crate::{
    Destination, Error, Mode, Result,
    buckets::{self, BucketReport, BucketState, Occupant},
    identities::{Identities, IdentityCounts, KeptChange},
    objects,
    operator::Operator,
    selection::Selection,
    settings::Settings,
};
use bulkhead_model::{api::import::RuleExpirations, text::format_count};
use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering::Relaxed,
};

/// What lifecycle rules would delete, by bucket and rule id.
pub type Expirations = BTreeMap<String, BTreeMap<String, RuleExpirations>>;

/// What a command is doing, for a progress display.
#[derive(Debug, Clone, Default)]
pub struct Step {
    pub description: String,
    /// The approximate size of all buckets of the pass.
    pub total_bytes: Option<u64>,
    /// Whether the step reads the data of versions, and not only listings.
    pub reads_data: bool,
}

#[derive(Debug, Clone, Default, Serialize)]
pub struct PassReport {
    /// Ordered by name.
    pub buckets: Vec<BucketReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identities: Option<IdentityCounts>,
    /// The differences between the identities of both sides that a pass leaves as they are.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kept_changes: Vec<KeptChange>,
    /// The targets of the source's event rules whose events would reach nobody after the cutover.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub targets_without_receiver: BTreeSet<String>,
}

impl PassReport {
    pub fn buckets_in(&self, state: BucketState) -> impl Iterator<Item = &BucketReport> {
        self.buckets.iter().filter(move |bucket| bucket.state == state)
    }
}

/// The import of a source into an account.
pub struct Import<'a, O> {
    pub selection: &'a Selection,
    pub operator: &'a O,
    /// Whether to include users and keys. By default they are included until a bucket of this source is finished.
    pub with_identities: Option<bool>,
    /// Whether to undo what was changed or deleted by hand in the destination.
    pub should_overwrite: bool,
    pub options: &'a objects::Options,
    pub on_step: &'a (dyn Fn(Step) + Send + Sync),
}

impl<O: Operator> Import<'_, O> {
    /// Claims and opens all buckets, and then makes one pass that copies the differences.
    pub async fn run(&self, destination: &Destination, locks: bool) -> Result<PassReport> {
        let occupants = self.inspect(destination).await?;
        let mut report = self.classify(&occupants);
        self.omit_deleted_buckets(&mut report).await?;

        for bucket in &mut report.buckets {
            if matches!(bucket.state, BucketState::New | BucketState::Open) {
                self.open(destination, bucket, !occupants.contains_key(&bucket.name)).await?;
            }
        }
        self.record_finished_buckets(&report).await?;

        self.pass(destination, &occupants, &mut report, objects::Mode::Copy { locks }).await;
        Ok(report)
    }

    /// Makes one pass that changes nothing.
    pub async fn verify(&self, destination: &Destination, bytes: bool) -> Result<PassReport> {
        let occupants = self.inspect(destination).await?;
        let mut report = self.classify(&occupants);
        self.omit_deleted_buckets(&mut report).await?;

        self.pass(destination, &occupants, &mut report, objects::Mode::Verify { locks: true, bytes }).await;
        Ok(report)
    }

    /// Like [`Import::verify`], but first takes over the open buckets, so that nobody can change them afterwards.
    pub async fn verify_exclusively(&self, destination: &Destination) -> Result<PassReport> {
        let occupants = self.inspect(destination).await?;
        let mut report = self.classify(&occupants);
        self.omit_deleted_buckets(&mut report).await?;

        for bucket in report.buckets.iter_mut().filter(|bucket| bucket.state == BucketState::Open) {
            self.open(destination, bucket, false).await?;
            if bucket.state == BucketState::Open
                && let Err(error) = self.settings().resolve_targets(&bucket.name, destination).await
            {
                self.options.findings.error(&bucket.name, error);
            }
        }

        self.pass(destination, &occupants, &mut report, objects::Mode::Verify { locks: true, bytes: false }).await;

        self.report_outdated_scan();
        if self.options.findings.counts().errors == 0 {
            self.warn_about_uploads(&report).await;
        }
        Ok(report)
    }

    /// A key that was written after the scan could be hidden, and nothing else would reveal it.
    fn report_outdated_scan(&self) {
        let scanned_at = self.options.hidden_keys.as_ref().and_then(|keys| keys.scanned_at);
        if scanned_at.is_some_and(|scanned_at| scanned_at.0 < self.options.newest_write.load(Relaxed)) {
            let message = "the source was written after its drives were scanned. Stop all writes, run `bulkhead import \
                scan-drives` again, and then `bulkhead import run`";
            self.options.findings.error("hidden keys", message);
        }
    }

    pub async fn preview_expirations(&self, destination: &Destination, report: &PassReport) -> Result<Expirations> {
        let mut expirations = Expirations::new();
        for bucket in report.buckets.iter().filter(|bucket| bucket.state == BucketState::Open) {
            self.announce(format!("Evaluating the lifecycle rules of {}", bucket.name), None);
            expirations.insert(bucket.name.clone(), buckets::preview_expirations(destination, &bucket.name).await?);
        }

        expirations.retain(|_, rules| !rules.is_empty());
        Ok(expirations)
    }

    /// Finishes the open buckets. Stops at the first failure.
    pub async fn close(&self, destination: &Destination, report: &mut PassReport) {
        for bucket in report.buckets.iter_mut().filter(|bucket| bucket.state == BucketState::Open) {
            self.announce(format!("Finishing {}", bucket.name), None);
            match buckets::close(destination, &bucket.name, &self.selection.source_name).await {
                Ok(()) => bucket.state = BucketState::Finished,
                Err(error) => {
                    self.options.findings.error(&bucket.name, error);
                    break;
                }
            }
        }

        if let Err(error) = self.record_finished_buckets(report).await {
            self.options
                .findings
                .error("finished buckets", format!("{error}. Run `bulkhead import run` to record them"));
        }
        self.report_kept_changes(report).await;
    }

    /// Tells `bulkhead health` about the differences. They no longer matter when no bucket is open.
    async fn report_kept_changes(&self, report: &PassReport) {
        let has_open_bucket = report.buckets_in(BucketState::Open).next().is_some();
        let changes = report.kept_changes.iter().filter(|_| has_open_bucket);
        let differences = changes.map(|change| format!("{} {}", change.subject, change.description)).collect();
        if let Err(error) = self.operator.report_differences(differences).await {
            self.options.findings.warning("health", format!("its report of this import may be out of date: {error}"));
        }
    }

    async fn inspect(&self, destination: &Destination) -> Result<BTreeMap<String, Occupant>> {
        self.announce("Looking up the buckets".into(), None);
        buckets::inspect(destination, &self.selection.buckets).await
    }

    /// Reports the buckets that cannot be imported, and the open ones that the source no longer lists.
    pub(crate) fn classify(&self, occupants: &BTreeMap<String, Occupant>) -> PassReport {
        let Selection { source_name, buckets: names, has_all_buckets, .. } = self.selection;
        let findings = &self.options.findings;

        let mut reports = Vec::new();
        for name in names {
            let state = buckets::classify(name, occupants.get(name), source_name);
            let state = state.inspect_err(|reason| findings.error(name, reason)).unwrap_or(BucketState::Blocked);
            reports.push(BucketReport::new(name, state));
        }

        for (name, occupant) in occupants.iter().filter(|(name, _)| *has_all_buckets && !names.contains(*name)) {
            if buckets::classify(name, Some(occupant), source_name) == Ok(BucketState::Open) {
                findings.error(
                    name,
                    "the source no longer lists this bucket. Delete the copy with `bulkhead import cancel`, or add \
                     --keep-objects to that command to keep it",
                );
                reports.push(BucketReport::new(name, BucketState::Blocked));
            }
        }

        reports.sort_by(|left, right| left.name.cmp(&right.name));
        PassReport { buckets: reports, ..PassReport::default() }
    }

    async fn open(&self, destination: &Destination, bucket: &mut BucketReport, is_missing: bool) -> Result<()> {
        self.announce(format!("Opening {}", bucket.name), None);
        let mut result = if is_missing { buckets::create(destination, &bucket.name).await } else { Ok(()) };
        if result.is_ok() {
            result = buckets::open(destination, &bucket.name, &self.selection.source_name).await;
        }

        match result {
            Ok(()) => bucket.state = BucketState::Open,
            Err(error) if affects_all_buckets(&error) => return Err(error),
            Err(error) => {
                self.options.findings.error(&bucket.name, error);
                bucket.state = BucketState::Blocked;
            }
        }
        Ok(())
    }

    async fn pass(
        &self,
        destination: &Destination,
        occupants: &BTreeMap<String, Occupant>,
        report: &mut PassReport,
        mode: objects::Mode,
    ) {
        let findings = &self.options.findings;
        let (verb, access_mode) = match mode {
            objects::Mode::Copy { .. } => ("Copying", Mode::Apply(destination)),
            objects::Mode::Verify { .. } => ("Comparing", Mode::Compare(destination)),
        };

        for bucket in report.buckets_in(BucketState::New) {
            findings.difference(&bucket.name, "the bucket has not been imported");
        }

        self.sync_identities(occupants, report, access_mode).await;

        let sizes = self.selection.approximate_sizes().await;
        let reads_data = !matches!(mode, objects::Mode::Verify { bytes: false, .. });
        let total_bytes = report.buckets_in(BucketState::Open).filter_map(|bucket| sizes.get(&bucket.name)).sum();
        for bucket in report.buckets.iter_mut().filter(|bucket| bucket.state == BucketState::Open) {
            let description = format!("{verb} {}", bucket.name);
            (self.on_step)(Step { description, total_bytes: Some(total_bytes), reads_data });

            let error = match self.pass_over_bucket(destination, bucket, mode, access_mode).await {
                Ok(targets) => {
                    report.targets_without_receiver.extend(targets);
                    continue;
                }
                Err(error) => error,
            };
            if affects_all_buckets(&error) {
                return findings.error(&bucket.name, format!("{error}. The pass ended here"));
            }
            findings.error(&bucket.name, error);
        }
    }

    /// Returns the bucket's event targets that have no receiver.
    async fn pass_over_bucket(
        &self,
        destination: &Destination,
        bucket: &mut BucketReport,
        mode: objects::Mode,
        access_mode: Mode<'_>,
    ) -> Result<BTreeSet<String>> {
        let settings = self.settings();
        settings.sync(&bucket.name, access_mode).await?;

        bucket.totals =
            objects::run_pass(&self.selection.source, destination, &bucket.name, mode, self.options).await?;

        // The source's bucket may be larger than its quota, so the quota comes last.
        if matches!(mode, objects::Mode::Copy { .. }) {
            settings.apply_quota(&bucket.name, destination).await?;
        }
        settings.targets_without_receiver(&bucket.name, destination).await
    }

    pub(crate) async fn sync_identities(
        &self,
        occupants: &BTreeMap<String, Occupant>,
        report: &mut PassReport,
        mode: Mode<'_>,
    ) {
        let Selection { source, source_name, dialect, .. } = self.selection;
        let findings = &self.options.findings;
        if self.with_identities == Some(false) {
            return;
        }
        let Some(dialect) = *dialect else {
            return findings.warning("users and keys", "left out, because only those of MinIO can be imported");
        };

        let is_finished = |(name, occupant): (&String, _)| {
            buckets::classify(name, Some(occupant), source_name) == Ok(BucketState::Finished)
        };
        let has_finished =
            occupants.iter().any(is_finished) || report.buckets_in(BucketState::Deleted).next().is_some();
        let is_unfinished = |bucket: &BucketReport| matches!(bucket.state, BucketState::New | BucketState::Open);
        let blocked_count = report.buckets_in(BucketState::Blocked).count();
        let reason_to_omit = match self.with_identities {
            Some(_) => None,
            // The source may have withdrawn access to the buckets that are still being imported.
            None if has_finished && report.buckets.iter().any(is_unfinished) => {
                let message = "left out, because a finished bucket shows that they may have changed here. Choose \
                    --identities or --no-identities";
                return findings.skipped("users and keys", message);
            }
            None if has_finished => {
                Some("a finished bucket shows that they may have changed here. To include them, add --identities")
            }
            // The account or the URL is probably wrong.
            None if blocked_count > 0 && blocked_count == report.buckets.len() => Some("no bucket can be imported"),
            None => None,
        };
        if let Some(reason) = reason_to_omit {
            return findings.warning("users and keys", format!("left out, because {reason}"));
        }

        self.announce("Reading users and keys".into(), None);
        let should_overwrite = self.should_overwrite;
        let identities =
            Identities { source, dialect, source_name, operator: self.operator, should_overwrite, findings };
        match identities.sync(mode).await {
            Ok((counts, kept_changes)) => (report.identities, report.kept_changes) = (Some(counts), kept_changes),
            Err(error) => return findings.error("users and keys", error),
        }
        if matches!(mode, Mode::Apply(_)) {
            self.report_kept_changes(report).await;
        }
    }

    pub(crate) async fn warn_about_uploads(&self, report: &PassReport) {
        for bucket in report.buckets_in(BucketState::New).chain(report.buckets_in(BucketState::Open)) {
            let message = match objects::count_open_uploads(&self.selection.source, &bucket.name).await {
                Ok(0) => continue,
                Ok(count) => format!("{} will not be copied", format_count(count, "unfinished multipart upload")),
                Err(error) => format!("unfinished multipart uploads are not copied, and cannot be counted: {error}"),
            };
            self.options.findings.warning(&bucket.name, message);
        }
    }

    pub(crate) fn settings(&self) -> Settings<'_> {
        Settings { source: &self.selection.source, dialect: self.selection.dialect, findings: &self.options.findings }
    }

    pub(crate) fn announce(&self, description: String, total_bytes: Option<u64>) {
        (self.on_step)(Step { description, total_bytes, reads_data: false });
    }
}

/// Whether a side is down despite all retries, or no longer accepts its key.
pub(crate) fn affects_all_buckets(error: &Error) -> bool {
    matches!(error, Error::Connection { .. }) || error.code() == Some("InvalidAccessKeyId")
}
