//! Removes the chains that have expired. Invariant: a chain is removed only after a newer one has been read back from the target.

use super::{Archive, BackupError, Chain, Note, days};
use bulkhead_model::AccountId;

impl Archive {
    /// Removes the chains before `current` whose backups have all expired. A chain ends when the next one starts.
    ///
    /// # Errors
    /// [`BackupError::Damaged`] if `current` cannot be restored. It is then marked, and nothing is removed.
    pub async fn prune(&self, account: AccountId, current: &str) -> Result<(), BackupError> {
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
        match self.verify(account, current).await {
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

    async fn verify(&self, account: AccountId, name: &str) -> Result<(), BackupError> {
        let chain = Chain::load(self, account, name.to_owned()).await?;
        chain.verify_files(self).await?;
        if chain.points().is_empty() {
            return Err(BackupError::Damaged { file: chain.path, why: "incomplete" });
        }
        // Object lock or missing permissions can make the removal fail every day. The chunks are read only once.
        if chain.has(Note::Verified) { Ok(()) } else { chain.verify_chunks(self).await }
    }
}
