//! The records and commands of a cell that was formed again from one node's index, which may lack recent changes.
//!
//! ```text
//!  Begin ─► fenced and unchecked ─► Resume ─► served and unchecked ─► Checked
//! ```
//! An unchecked account takes no part in transfers, so it cannot overwrite a copy that is newer.

use crate::{
    command::SetAccount,
    format,
    keys::{self, within},
};
use bulkhead_model::{
    AccountId, NodeId, Timestamp,
    api::cell::{Checkpoint, IndexRecovery, UncheckedAccount},
};
use bulkhead_replica::{Reader, StoreError};
use serde::{Deserialize, Serialize};
use std::ops::Range;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryCommand {
    /// Fences all accounts, and marks them as unchecked.
    Begin {
        at: Timestamp,
        expelled: Vec<NodeId>,
    },
    /// Serves an account with the directory's settings and keys. Creates it if the index lacks it.
    Resume {
        account: Box<SetAccount>,
        day_ms: u64,
    },
    Checked {
        account: AccountId,
    },
    /// Does nothing while an account is unchecked.
    Finish,
    Checkpoint(Checkpoint),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRecord(pub IndexRecovery);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UncheckedRecord(pub UncheckedAccount);

/// The upload epochs in which the lost changes may have stored blobs. Their unreferenced chunks are kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptEpochs {
    pub epochs: Range<u64>,
    pub until: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LastCheckpoint {
    At(Timestamp),
    /// A recovery has begun since, which accounts for any checkpoints that are missing.
    Recovered,
}

/// The time of the index's last checkpoint, if that is before `expected`.
pub fn outdated_checkpoint(view: &dyn Reader, expected: Timestamp) -> Result<Option<Timestamp>, StoreError> {
    Ok(match keys::meta::checkpoint().get(view)?.unwrap_or(LastCheckpoint::At(Timestamp::default())) {
        LastCheckpoint::At(own) => (own < expected).then_some(own),
        LastCheckpoint::Recovered => None,
    })
}

pub fn latest(view: &dyn Reader) -> Result<Option<IndexRecovery>, StoreError> {
    Ok(keys::meta::recovery().get(view)?.map(|record| record.0))
}

/// Up to `max` unchecked accounts with an id above `after`.
pub fn unchecked(view: &dyn Reader, after: Option<AccountId>, max: usize) -> Result<Vec<UncheckedAccount>, StoreError> {
    let first =
        after.map_or(keys::meta::UNCHECKED.into(), |after| [keys::meta::unchecked(after).key, vec![0]].concat());
    let mut cursor = view.cursor(keys::meta::FAMILY);
    cursor.seek(&first)?;

    let mut accounts = Vec::new();
    while let Some((_, value)) = within(&*cursor, &keys::meta::UNCHECKED).filter(|_| accounts.len() < max) {
        accounts.push(format::decode::<UncheckedRecord>(value)?.0);
        cursor.advance()?;
    }
    Ok(accounts)
}
