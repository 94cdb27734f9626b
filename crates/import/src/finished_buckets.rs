//! Remembers which buckets have been finished, so that one which is deleted afterwards is not imported again.

use crate::{
    Error, Result,
    buckets::BucketState,
    operator::{Operator, Record},
    pass::{Import, PassReport},
};
use bulkhead_model::api::declarations::{ItemUpdates, Merge};

const FINISHED: &str = "finished";

/// # Errors
/// Fails unless the record can be read and saved.
pub(crate) fn require_writable(merge: &Merge) -> Result<()> {
    if merge.is_writable() {
        return Ok(());
    }
    Err(Error::Usage(
        "cannot read what earlier passes have imported, because an upgrade or a recovery of the control plane is not \
         finished. See `bulkhead health`, and run the command again afterwards"
            .into(),
    ))
}

impl<O: Operator> Import<'_, O> {
    /// Marks the new buckets that were finished earlier as deleted.
    pub(crate) async fn omit_deleted_buckets(&self, report: &mut PassReport) -> Result<()> {
        let merge = self.operator.load_record(Record::FinishedBuckets, self.should_overwrite).await?;
        require_writable(&merge)?;
        if self.should_overwrite {
            return Ok(());
        }

        let finished = merge.latest_items("");
        for bucket in report.buckets.iter_mut().filter(|bucket| bucket.state == BucketState::New) {
            if finished.contains(&bucket.name) {
                bucket.state = BucketState::Deleted;
                let message = "was deleted here after its import. To import it again, add --overwrite";
                self.options.findings.warning(&bucket.name, message);
            }
        }
        Ok(())
    }

    pub(crate) async fn record_finished_buckets(&self, report: &PassReport) -> Result<()> {
        let finished = report.buckets_in(BucketState::Finished).map(|bucket| (bucket, Some(FINISHED.to_owned())));
        let open = report.buckets_in(BucketState::Open).map(|bucket| (bucket, None));
        let updates: ItemUpdates = finished.chain(open).map(|(bucket, value)| (bucket.name.clone(), value)).collect();
        self.operator.save_record(Record::FinishedBuckets, &updates).await
    }
}
