//! Removes the chains that have expired. Invariant: a chain is removed only after a newer one has been read back from the target.

use super::{Archive, BackupError, Chain, ChainHandle, Note, days};
use bulkhead_model::AccountId;

impl Archive {
    /// Removes the chains before `current` whose backups have all expired. A chain ends when the next one starts. `verify` runs [`Chain::verify`]
    /// on a worker.
    ///
    /// # Errors
    /// [`BackupError::Damaged`] if `current` cannot be restored. It is then marked, and nothing is removed.
    pub async fn prune<F: Future<Output = Result<(), BackupError>>>(
        &self,
        account: AccountId,
        current: &str,
        verify: impl FnOnce(ChainHandle) -> F,
    ) -> Result<(), BackupError> {
        let oldest = self.env.clock.wall().minus(days(self.target.keep_days));
        let chains = self.chains(account).await?;
        let pairs = chains.iter().zip(chains.iter().skip(1));
        let expired: Vec<_> = pairs
            .filter(|((name, _), (_, next))| name.as_str() < current && *next <= oldest)
            .map(|((name, _), _)| format!("{account}/{name}/"))
            .collect();
        if expired.is_empty() {
            return Ok(());
        }
        let chain = Chain::load(self, account, current.to_owned()).await?;
        let verified = match chain.check_complete(self).await {
            Ok(()) => verify(self.handle(&chain)).await,
            unusable => unusable,
        };
        match verified {
            Ok(()) => self.note(account, current, Note::Verified).await?,
            Err(damage @ BackupError::Damaged { .. }) => {
                self.note(account, current, Note::Damaged).await?;
                return Err(damage);
            }
            Err(error) => return Err(error),
        }
        for path in expired {
            self.remove_all(&path).await?;
        }
        Ok(())
    }
}
