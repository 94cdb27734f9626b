//! Checks that this machine sees the backup target and some of its backups. Needs no key, and writes nothing.

use super::{BackupError, TARGET_INFO_FILE, missing_target_info_error, store::TargetStore};
use crate::task::{Task, TaskContext, TaskError};
use bulkhead_api::{BackupPoint, BackupTarget};
use bulkhead_model::AccountId;
use bulkhead_service::Env;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Clone, Serialize, Deserialize)]
pub struct CheckTarget {
    pub target: BackupTarget,
    /// The backups to look for.
    pub backups: Vec<(AccountId, BackupPoint)>,
}

impl CheckTarget {
    /// Returns the accounts whose backup cannot be found.
    ///
    /// # Errors
    /// Fails if this machine cannot use the target at all.
    pub async fn find_missing_backups(&self, env: &Env) -> Result<BTreeSet<AccountId>, BackupError> {
        let store = TargetStore::open(&self.target, env).await?;
        if store.read_range(TARGET_INFO_FILE, None).await?.is_none() {
            return Err(missing_target_info_error(&self.target.location));
        }

        let mut missing_backups = BTreeSet::new();
        for (account, point) in &self.backups {
            let chain_path = format!("{account}/{}/", point.chain);
            let index_file = format!("{:08}.index", point.last_index_number);
            if !store.list(&chain_path).await.is_ok_and(|names| names.contains(&index_file)) {
                missing_backups.insert(*account);
            }
        }

        Ok(missing_backups)
    }
}

impl Task for CheckTarget {
    const KIND: &'static str = "check-backup-target";
    const RUNS_WITHOUT_LEADER: bool = false;
    type Report = Result<BTreeSet<AccountId>, BackupError>;

    fn run(self, task_context: TaskContext<Self::Report>) -> BoxFuture<'static, Result<Self::Report, TaskError>> {
        Box::pin(async move { Ok(self.find_missing_backups(&task_context.env).await) })
    }
}
