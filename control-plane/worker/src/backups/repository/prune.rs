//! Removes expired backup chains (full backups with their incremental backups). Invariant: a chain is removed only
//! after a newer one has been read back from the target.

use super::{BackupError, BackupRepository, Chain, ChainMarker, days};
use bulkhead_model::{AccountId, Timestamp, clock::is_far_ahead};

impl BackupRepository {
    /// Returns when a chain was started. That is `time_in_name`, unless that is in the future: names must sort in the
    /// order of the chains, so they stay there after a clock was ahead. The chain's first backup then tells.
    pub(super) async fn chain_start_time(
        &self,
        account: AccountId,
        name: &str,
        time_in_name: Timestamp,
    ) -> Result<Timestamp, BackupError> {
        if !is_far_ahead(time_in_name, self.env.clock.wall_time()) {
            return Ok(time_in_name);
        }
        let chain = Chain::load(self, account, name.to_owned()).await?;
        Ok(chain.backup_points().first().map_or(time_in_name, |point| point.at))
    }

    /// Removes the chains before `current_chain` whose backups have all expired. A chain's retention period begins when
    /// the next chain starts. `verify` reads the chain back.
    ///
    /// # Errors
    /// Returns [`BackupError::Damaged`] if `current_chain` cannot be restored. In that case, it is marked as damaged
    /// and nothing is removed.
    pub async fn prune<F: Future<Output = Result<(), BackupError>>>(
        &self,
        account: AccountId,
        current_chain: &str,
        verify: impl FnOnce(Chain) -> F,
    ) -> Result<(), BackupError> {
        let cutoff = self.env.clock.expiry_time().minus(days(self.target.keep_days));
        let mut chains = self.list_chains(account).await?;
        // No chain has started later than its successor, whatever a wrong clock has written.
        let mut successor_started_at = Timestamp(u64::MAX);
        for (name, started_at) in chains.iter_mut().rev() {
            *started_at = self.chain_start_time(account, name, *started_at).await?.min(successor_started_at);
            successor_started_at = *started_at;
        }

        let chains_with_successors = chains.iter().zip(chains.iter().skip(1));
        let expired_paths: Vec<_> = chains_with_successors
            .filter(|((name, _), (_, next_started_at))| name.as_str() < current_chain && *next_started_at <= cutoff)
            .map(|((name, _), _)| format!("{account}/{name}/"))
            .collect();

        if expired_paths.is_empty() {
            return Ok(());
        }

        let chain = Chain::load(self, account, current_chain.to_owned()).await?;
        let verification = async {
            chain.check_complete(self).await?;
            verify(chain).await
        };

        match verification.await {
            Ok(()) => self.add_marker(account, current_chain, ChainMarker::Verified).await?,
            Err(damage @ BackupError::Damaged { .. }) => {
                self.add_marker(account, current_chain, ChainMarker::Damaged).await?;
                return Err(damage);
            }
            Err(error) => return Err(error),
        }

        for path in expired_paths {
            self.remove_all(&path).await?;
        }
        Ok(())
    }
}
