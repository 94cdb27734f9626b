//! Compares the directory with the contents of a cell. Pure.
//!
//! The fleet keeps running during the comparison, so the directory is read both before and after the cell. A record that is missing from only one of
//! the two reads was created or deleted in between, and is ignored.

use crate::{
    directory::{
        command::recovery::{AdoptedAccount, AdoptedBucket, adopted},
        read,
        record::{Account, KeyState, moves::Phase},
        rules::account::{is_settled, unique_email},
    },
    limits::CONFLICTS_MAX,
    transfers::moves,
};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, ClaimId, Epoch,
    api::{
        cell::{HeldAccount, HeldBucket},
        control_plane::AccountState,
    },
    holdings::{Adder, HoldingsSum},
};
use bulkhead_replica::{Reader, StoreError};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// What the directory has recorded about one cell, apart from what is being created or deleted.
#[derive(Debug, Default)]
pub struct Recorded {
    keys: Vec<(AccountId, AccessKeyId)>,
    buckets: Vec<(AccountId, String, ClaimId)>,
}

/// What one cell holds.
#[derive(Debug, Default)]
pub struct Held {
    pub accounts: Vec<HeldAccount>,
    pub buckets: Vec<HeldBucket>,
}

/// How the directory differs from one cell.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Differences {
    /// Accounts that are missing or out of date in the directory.
    pub accounts: Vec<AdoptedAccount>,
    pub buckets: Vec<AdoptedBucket>,
    /// Accounts whose deletion or purge has failed since the directory's state.
    pub undeleted: Vec<AccountId>,
    /// Keys and buckets that the cell no longer has.
    pub gone: Gone,
    /// What two accounts or two cells claim.
    pub conflicts: Vec<String>,
}

/// Keys and bucket names that an account no longer has, according to the cell that serves it. [`super::residence`] decides about missing accounts.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Gone {
    pub keys: Vec<AccessKeyId>,
    pub buckets: Vec<(String, ClaimId)>,
}

impl Gone {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.buckets.is_empty()
    }
}

impl Differences {
    /// Whether the cell holds something that the directory should have.
    pub fn lacks_any(&self) -> bool {
        !self.accounts.is_empty() || !self.buckets.is_empty() || !self.undeleted.is_empty()
    }
}

/// Counts and digest of what the directory has for each cell, to be compared with the cell's own.
pub fn sums(view: &dyn Reader) -> Result<BTreeMap<CellId, HoldingsSum>, StoreError> {
    let (mut adders, mut homes): (BTreeMap<CellId, Adder>, HashMap<AccountId, CellId>) = Default::default();
    read::each_account(view, |id, account| {
        let adder = adders.entry(account.cell.clone()).or_default();
        adder.account(id, account.epoch, account.limits_version, account.settings_version);
        homes.insert(id, account.cell);
    })?;
    crate::recovery::read::each_key(view, |key, record| {
        if let Some(adder) = homes.get(&record.account).and_then(|cell| adders.get_mut(cell)) {
            adder.key(&key, record.account);
        }
    })?;
    read::each_bucket(view, |name, bucket| {
        if let Some(adder) = homes.get(&bucket.account).and_then(|cell| adders.get_mut(cell)) {
            adder.bucket(&name, bucket.account, bucket.claim);
        }
    })?;
    Ok(adders.into_iter().map(|(cell, adder)| (cell, adder.sum())).collect())
}

/// Reads the directory's records for the cells in `held`. Omits accounts that are moving or are in another cell, so that they are not mistaken for
/// deleted.
pub fn recorded(view: &dyn Reader, held: &BTreeMap<CellId, Held>) -> Result<BTreeMap<CellId, Recorded>, StoreError> {
    let mut all: BTreeMap<CellId, Recorded> = held.keys().map(|cell| (cell.clone(), Recorded::default())).collect();
    let mut moved: BTreeSet<AccountId> =
        moves::read::all_running(view)?.into_iter().map(|(account, _)| account).collect();
    for (cell, account) in held.iter().flat_map(|(cell, held)| held.accounts.iter().map(move |one| (cell, one))) {
        if read::account(view, account.account)?.is_some_and(|known| known.cell != *cell && known.epoch < account.epoch)
        {
            moved.insert(account.account);
        }
    }
    let mut homes: HashMap<AccountId, CellId> = HashMap::new();
    read::each_account(view, |id, Account { cell, state, .. }| {
        if all.contains_key(&cell) && is_settled(state) && !moved.contains(&id) {
            homes.insert(id, cell);
        }
    })?;
    crate::recovery::read::each_key(view, |key, record| {
        let home = homes.get(&record.account).filter(|_| record.state == KeyState::Active);
        if let Some(recorded) = home.and_then(|cell| all.get_mut(cell)) {
            recorded.keys.push((record.account, key));
        }
    })?;
    read::each_bucket(view, |name, bucket| {
        let home = homes.get(&bucket.account).filter(|_| bucket.committed);
        if let Some(recorded) = home.and_then(|cell| all.get_mut(cell)) {
            recorded.buckets.push((bucket.account, name, bucket.claim));
        }
    })?;
    Ok(all)
}

/// The differences from one cell, which was read between the two states of the directory. `recorded` is from the first of them.
pub fn differences(
    cell: &CellId,
    held: &Held,
    recorded: &Recorded,
    before: &dyn Reader,
    after: &dyn Reader,
) -> Result<Differences, StoreError> {
    let mut found = Differences::default();
    let mut left = BTreeSet::new();
    for account in &held.accounts {
        if is_superseded(cell, account, after, &mut found.conflicts)? {
            left.insert(account.account);
        } else {
            compare_account(cell, account, before, after, &mut found)?;
        }
    }
    for bucket in held.buckets.iter().filter(|bucket| !left.contains(&bucket.account)) {
        compare_bucket(cell, bucket, before, after, &mut found)?;
    }
    found.conflicts.truncate(CONFLICTS_MAX);
    let Gone { keys, buckets } = gone(held, recorded, after)?;
    found.gone.keys = keys;
    found.gone.buckets.extend(buckets);
    Ok(found)
}

/// Whether the cell has not heard yet that it has lost the account: by a move, or by a failover after which the account may have been deleted.
fn is_superseded(
    cell: &CellId,
    held: &HeldAccount,
    view: &dyn Reader,
    conflicts: &mut Vec<String>,
) -> Result<bool, StoreError> {
    let id = held.account;
    if let Some((home, epoch)) = home(view, id)? {
        return Ok(home != *cell && epoch > held.epoch);
    }
    if read::tombstones::account(view, id)?.is_some_and(|tombstone| tombstone.epoch >= held.epoch) {
        return Ok(true);
    }
    // An account that was deleted before format 12 has no tombstone.
    let is_deposed = read::moves::copy(view, id, cell)?.is_some_and(|copy| copy.phase() == Some(Phase::Deposed));
    if is_deposed && read::written_off(view, id)?.is_none() {
        conflicts.push(without_home(id, cell));
        return Ok(true);
    }
    Ok(false)
}

/// Reports data of an account that no cell serves.
pub fn without_home(account: AccountId, cell: &CellId) -> String {
    format!(
        "account {account}: cell {cell} has a copy, but no cell serves the account and its deletion is not recorded, so the copy is kept"
    )
}

fn compare_account(
    cell: &CellId,
    held: &HeldAccount,
    before: &dyn Reader,
    after: &dyn Reader,
    found: &mut Differences,
) -> Result<(), StoreError> {
    let id = held.account;
    let mut keys = Vec::new();
    for key in &held.keys {
        match read::key(after, key)? {
            Some(known) if known.account != id => {
                let other = known.account;
                found.conflicts.push(format!(
                    "access key {key} is claimed by both account {other} and account {id} in cell {cell}"
                ));
            }
            Some(_) => {}
            None if read::key(before, key)?.is_none() => keys.push(key.clone()),
            None => {}
        }
    }
    let Some(known) = read::account(after, id)? else {
        if read::account(before, id)?.is_some() {
            return Ok(());
        }
        match read::email(after, &unique_email(&held.email))?.filter(|holder| *holder != id) {
            Some(other) => found.conflicts.push(format!(
                "e-mail address {} is claimed by both account {other} and account {id} in cell {cell}; the second account was not recovered",
                held.email
            )),
            None => found.accounts.push(adopted(held, keys)),
        }
        return Ok(());
    };
    let is_later = home(after, id)?.is_some_and(|(_, epoch)| held.epoch > epoch);
    if known.cell != *cell && !is_later {
        found
            .conflicts
            .push(format!("account {id} is assigned to cell {}, but also exists in cell {cell}", known.cell));
        return Ok(());
    }
    let is_newer =
        held.limits_version > known.limits_version || held.settings_version > known.settings_version || is_later;
    if is_settled(known.state) && (is_newer || !keys.is_empty()) {
        found.accounts.push(adopted(held, keys));
    }
    let is_being_deleted = matches!(known.state, AccountState::Purging | AccountState::Deleting);
    if is_being_deleted && held.epoch == known.epoch && held.settings_version > known.settings_version {
        found.undeleted.push(id);
    }
    Ok(())
}

/// The cell and the epoch that the directory has decided for an account, even if routers do not know them yet.
fn home(view: &dyn Reader, account: AccountId) -> Result<Option<(CellId, Epoch)>, StoreError> {
    if let Some(record) = read::moves::running(view, account)? {
        let (cell, epoch) = record.state.home();
        return Ok(Some((cell.clone(), epoch)));
    }
    Ok(read::account(view, account)?.map(|known| (known.cell, known.epoch)))
}

fn compare_bucket(
    cell: &CellId,
    held: &HeldBucket,
    before: &dyn Reader,
    after: &dyn Reader,
    found: &mut Differences,
) -> Result<(), StoreError> {
    let HeldBucket { bucket, account, claim } = held;
    match read::bucket(after, bucket)? {
        // The name has changed owners since the directory's state. If the earlier owner still has the bucket, the
        // comparison with its cell reports the conflict.
        Some(known)
            if known.account != *account
                && known.claim < *claim
                && read::account(after, *account)?.is_some()
                && read::bucket(before, bucket)?.is_some_and(|earlier| earlier.claim == known.claim) =>
        {
            found.gone.buckets.push((bucket.clone(), known.claim));
            found.buckets.push(adopted_bucket(held));
        }
        Some(known) if known.account != *account => {
            let other = known.account;
            found.conflicts.push(format!(
                "bucket {bucket} is claimed by both account {other} and account {account} in cell {cell}"
            ));
        }
        Some(known) if known.claim >= *claim => {}
        // The name was released and claimed again, which the directory has forgotten.
        Some(_) => found.buckets.push(adopted_bucket(held)),
        None if read::bucket(before, bucket)?.is_none() => found.buckets.push(adopted_bucket(held)),
        None => {}
    }
    Ok(())
}

fn adopted_bucket(held: &HeldBucket) -> AdoptedBucket {
    AdoptedBucket { bucket: held.bucket.clone(), account: held.account, claim: held.claim }
}

fn gone(held: &Held, recorded: &Recorded, after: &dyn Reader) -> Result<Gone, StoreError> {
    let accounts: BTreeSet<AccountId> = held.accounts.iter().map(|held| held.account).collect();
    let keys: BTreeSet<&AccessKeyId> = held.accounts.iter().flat_map(|held| &held.keys).collect();
    let buckets: BTreeSet<&str> = held.buckets.iter().map(|held| held.bucket.as_str()).collect();
    let mut gone = Gone::default();
    for (_, key) in recorded.keys.iter().filter(|(of, key)| accounts.contains(of) && !keys.contains(key)) {
        if read::key(after, key)?.is_some_and(|known| known.state == KeyState::Active) {
            gone.keys.push(key.clone());
        }
    }
    for (of, name, claim) in &recorded.buckets {
        let is_missing = accounts.contains(of) && !buckets.contains(name.as_str());
        if is_missing && read::bucket(after, name)?.is_some_and(|known| known.claim == *claim) {
            gone.buckets.push((name.clone(), *claim));
        }
    }
    Ok(gone)
}

#[cfg(test)]
pub(crate) mod tests;
