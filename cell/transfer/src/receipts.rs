//! Receipts, with which a transfer worker proves that it has delivered a replica.
//!
//! The source puts a secret into each replica, encrypted for the destination's cell. That cell returns the receipt,
//! which is derived from the secret, once the replica is durable. Without this, a worker could mark a version as
//! replicated, after which a lifecycle rule could delete its only copy.

use super::{TransferService, error::TransferError, replicas::SourceBucket};
use bulkhead_cell_index::{keys, record::BucketId};
use bulkhead_cell_ops::encryption::Secret;
use bulkhead_model::AccountId;
use bulkhead_transfer::{
    call::{self, AccountStatus},
    replication::{ReplicationOutcome, VersionReplicationOutcome, WithReceipt},
    signing,
    terms::JobTerms,
};
use std::collections::BTreeSet;

pub(super) fn receipt_from(secret: &Secret) -> u128 {
    signing::digest(&secret.derive_bytes::<32>("receipt for a replica", &[]))
}

/// Derives the secrets of one bucket's replicas in one job. Versions that must be sent again get a new job, in which
/// earlier receipts are invalid.
pub(super) struct ReceiptKey(Secret);

impl ReceiptKey {
    /// `position` is that of the version in its queue.
    pub(super) fn secret(&self, position: &[u8], attributes_hash: u64, destination: &str) -> Secret {
        let replica = call::encode(&(position, attributes_hash, destination));
        Secret::new(self.0.derive_bytes("secret of a replica", &replica))
    }
}

impl TransferService {
    /// Returns `None` if the job's terms do not require receipts.
    pub(super) fn receipt_key(&self, source: &SourceBucket) -> Result<Option<ReceiptKey>, TransferError> {
        if self.terms != Some(JobTerms::ReplicaReceipts) {
            return Ok(None);
        }
        let account_secret = self.node.cell_key.account_secret(source.view.reader(), source.bucket.owner)?;
        let job =
            keys::meta::latest_replication_job(source.bucket.owner).get(source.view.reader())?.unwrap_or_default();
        let scope = call::encode(&(source.bucket.id.0, job.0));
        Ok(Some(ReceiptKey(Secret::new(Secret::new(account_secret).derive_bytes("key of receipts", &scope)))))
    }

    /// Returns the outcomes that the receipts prove. The other versions stay in their queue, and are sent again.
    pub(super) async fn proven_outcomes(
        &self,
        bucket: BucketId,
        outcomes: Vec<VersionReplicationOutcome>,
        receipts: BTreeSet<u128>,
    ) -> Result<Vec<VersionReplicationOutcome>, TransferError> {
        if self.terms != Some(JobTerms::ReplicaReceipts) {
            return Ok(outcomes);
        }

        let view = self.node.index.linearizable_view(self.deadline()).await?;
        let Some(source) = SourceBucket::load(view, bucket)? else { return Ok(Vec::new()) };
        let Some(key) = self.receipt_key(&source)? else { return Ok(outcomes) };

        let check = move || {
            let mut proven = Vec::new();
            for outcome in outcomes {
                let destinations = source.queued_version(&outcome.position)?.destinations;
                let has_all_receipts = destinations.iter().all(|destination| {
                    receipts.contains(&receipt_from(&key.secret(
                        &outcome.position,
                        outcome.attributes_hash,
                        &destination.bucket,
                    )))
                });
                let is_proven = match outcome.outcome {
                    ReplicationOutcome::Completed => has_all_receipts && !destinations.is_empty(),
                    ReplicationOutcome::Dropped => destinations.is_empty(),
                    ReplicationOutcome::Failed => true,
                };
                proven.extend(is_proven.then_some(outcome));
            }
            Ok(proven)
        };
        self.node.env.tasks.run_blocking_work(check).await?
    }

    pub(super) async fn commit_with_receipt(
        &self,
        account: AccountId,
        import_id: u64,
    ) -> Result<WithReceipt<AccountStatus>, TransferError> {
        let receipt = self.pending_imports.replica_receipt(account, import_id)?;
        let response = self.commit_import(account, import_id).await?;
        self.chain_scans.record_commit(account, import_id);
        Ok(WithReceipt { response, receipt })
    }
}
