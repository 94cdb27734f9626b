//! Supervises the worker job that sends an account's changes to its standby. The job regularly reports the digests
//! (checksums) of the account and of the standby, which this module compares.
//!
//! The cells sign their digests, so a standby is neither recorded as verified nor rebuilt on a worker's word.

use crate::{
    context::Context, dispatch::Job, limits::standbys::COMPARISON_REPORT_AGE_MAX, transfers::moves::controller::jobs,
};
use bulkhead_api::SyncPoint;
use bulkhead_model::{CellId, Epoch, Timestamp};
use bulkhead_service::env::Clock;
use bulkhead_transfer::{
    CellClient, call::TransferFailure, import_session::ImportSession, signed_digests::DigestKey, standby,
};
use bulkhead_worker::standbys::task::{StandbyReport, UpdateStandby};
use tokio::time::Instant;

pub(super) struct UpdateJob {
    source_cell: CellId,
    copy_epoch: Epoch,
    job: Job<UpdateStandby>,
    pub(super) digest_key: DigestKey,
    /// When the job was created. No worker can have started running it earlier.
    created_at: Instant,
    /// Whether the last sync point is older than `COMPARISON_REPORT_AGE_MAX`. That happens when another worker has
    /// taken over the job, because the elapsed time in its reports restarts at zero. The job is then replaced, which
    /// makes the times of sync points accurate again and stops the old worker.
    has_stale_sync_point: bool,
}

impl UpdateJob {
    pub fn start(
        cx: &Context,
        (source, copy_client): (&CellClient, &CellClient),
        import_session: ImportSession,
    ) -> Self {
        let mut digest_key = DigestKey([0; 32]);
        cx.env.rng.fill(&mut digest_key.0);
        let copy_epoch = import_session.start_epoch;
        let created_at = cx.env.clock.now();
        let job = jobs::create_export_job(
            cx,
            copy_client.account,
            (&source.cell, &copy_client.cell),
            copy_epoch,
            Some(digest_key),
            UpdateStandby { import_session },
        );

        Self { source_cell: source.cell.clone(), copy_epoch, job, digest_key, created_at, has_stale_sync_point: false }
    }

    pub fn can_continue(&self, source_cell: &CellId, copy_epoch: Epoch) -> bool {
        (&self.source_cell, self.copy_epoch) == (source_cell, copy_epoch) && !self.has_stale_sync_point
    }

    /// Cancel-safe.
    pub async fn next_report(&mut self) -> Result<StandbyReport, TransferFailure> {
        jobs::next_report(&mut self.job).await
    }

    /// Returns a sync point (a verified change feed position and its time) if the report shows that the standby's
    /// digests match the account's.
    pub async fn evaluate(
        &mut self,
        report: Result<StandbyReport, TransferFailure>,
        (source, copy_client): (&CellClient, &CellClient),
        clock: &Clock,
    ) -> Result<Option<SyncPoint>, TransferFailure> {
        let report = match report {
            // A permanent failure causes a rebuild, so only the cells can declare one.
            Err(TransferFailure::Permanent(reason)) => {
                standby::check_can_update(source, copy_client).await?;
                return Err(TransferFailure::Transient(reason));
            }
            report => report?,
        };

        let signed_limit = match &report {
            StandbyReport::Digests { digests, .. } => {
                let statement = digests.authenticate(&self.digest_key).ok_or_else(|| {
                    TransferFailure::Transient(
                        "the cells have not signed the checksums that the worker reported".into(),
                    )
                })?;
                Some(SyncPoint { feed_position: statement.next_feed_entry, at: statement.read_at })
            }
            StandbyReport::Running | StandbyReport::Stalled(_) => None,
        };

        let sync_point = report_to_sync_point(report, self.created_at, clock)?;
        self.has_stale_sync_point =
            sync_point.is_some_and(|sync_point| sync_point.at.plus(COMPARISON_REPORT_AGE_MAX) < clock.wall_time());

        // The signed time exposes a repeated report, and the reported time corrects a node's clock that is ahead.
        Ok(sync_point
            .zip(signed_limit)
            .map(|(reported, signed)| SyncPoint { at: signed.at.min(reported.at), ..signed }))
    }
}

/// Converts a report to a sync point if its digests match. The sync point's time is the job's creation time plus the
/// elapsed time in the report, so that neither a late report nor a worker's wall clock can make it appear more recent.
pub(super) fn report_to_sync_point(
    report: StandbyReport,
    created_at: Instant,
    clock: &Clock,
) -> Result<Option<SyncPoint>, TransferFailure> {
    match report {
        StandbyReport::Running => Ok(None),
        StandbyReport::Stalled(reason) => Err(TransferFailure::Transient(reason)),
        StandbyReport::Digests { digests, position, elapsed } => {
            if let Some(difference) = digests.first_difference() {
                return Err(TransferFailure::Permanent(difference.into()));
            }
            let now = clock.wall_time();
            let age = (clock.now() - created_at).saturating_sub(elapsed);
            let age_ms = u64::try_from(age.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
            Ok(Some(SyncPoint { feed_position: position, at: Timestamp(now.0.saturating_sub(age_ms)) }))
        }
    }
}
