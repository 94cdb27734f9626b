//! The records and commands for recovering a cell from one node's index, which may lack recent changes. The commands
//! take each account through these states:
//!
//! - After [`RecoveryCommand::Begin`], it is fenced and unchecked.
//! - After [`RecoveryCommand::ResumeAccount`], it is served and unchecked.
//! - After [`RecoveryCommand::MarkChecked`], it is recovered.
//!
//! A *fenced* account is not served. An account is *unchecked* until the control plane has checked whether another copy
//! of it is newer. It takes no part in transfers until then, so it cannot overwrite such a copy.

use crate::{
    command::SetAccount,
    format,
    keys::{self, entry_with_prefix},
};
use bulkhead_model::{
    AccountId, NodeId, Timestamp,
    api::cell::{FreshnessMarker, IndexRecovery, UncheckedAccount},
};
use bulkhead_raft_store::{StateReader, StoreError};
use serde::{Deserialize, Serialize};
use std::ops::Range;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryCommand {
    /// Fences all accounts, and marks them as unchecked.
    Begin {
        at: Timestamp,
        expelled_nodes: Vec<NodeId>,
    },
    /// Starts to serve an account again, with the settings and keys from the control plane's directory. Creates the
    /// account if the index does not have it.
    ResumeAccount {
        account: Box<SetAccount>,
        day_length_ms: u64,
    },
    MarkChecked {
        account: AccountId,
    },
    /// Finishes the recovery. Does nothing while any account is unchecked.
    Finish,
    StoreFreshnessMarker(FreshnessMarker),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRecord(pub IndexRecovery);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UncheckedAccountRecord(pub UncheckedAccount);

/// The upload epochs that may contain the blobs of writes which the recovery has lost. Their unreferenced chunks are
/// not garbage collected before `expires_at`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcProtectedEpochs {
    pub epochs: Range<u64>,
    pub expires_at: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LastFreshnessMarker {
    At(Timestamp),
    /// A recovery has started since the last freshness marker was stored. The index is then expected to lack recent
    /// changes, and is not reported as outdated.
    RecoveryStarted,
}

/// Returns the time of the index's last freshness marker (a timestamp that is stored to detect a rolled-back index), if
/// it is earlier than `expected`. The index has then lost changes, for example because it was restored from older
/// disks.
pub fn outdated_freshness_marker(view: &dyn StateReader, expected: Timestamp) -> Result<Option<Timestamp>, StoreError> {
    Ok(match keys::meta::last_freshness_marker().get(view)?.unwrap_or(LastFreshnessMarker::At(Timestamp::default())) {
        LastFreshnessMarker::At(marker_time) => (marker_time < expected).then_some(marker_time),
        LastFreshnessMarker::RecoveryStarted => None,
    })
}

pub fn latest_recovery(view: &dyn StateReader) -> Result<Option<IndexRecovery>, StoreError> {
    Ok(keys::meta::latest_recovery().get(view)?.map(|record| record.0))
}

/// Up to `max` unchecked accounts with an id above `after`.
pub fn unchecked_accounts(
    view: &dyn StateReader,
    after: Option<AccountId>,
    max: usize,
) -> Result<Vec<UncheckedAccount>, StoreError> {
    let start_key = after.map_or(keys::meta::UNCHECKED_ACCOUNT_PREFIX.into(), |after| {
        [keys::meta::unchecked_after_recovery(after).key, vec![0]].concat()
    });
    let mut cursor = view.cursor(keys::meta::FAMILY);
    cursor.seek(&start_key)?;

    let mut accounts = Vec::new();
    while let Some((_, value)) =
        entry_with_prefix(&*cursor, &keys::meta::UNCHECKED_ACCOUNT_PREFIX).filter(|_| accounts.len() < max)
    {
        accounts.push(format::decode::<UncheckedAccountRecord>(value)?.0);
        cursor.advance()?;
    }
    Ok(accounts)
}
