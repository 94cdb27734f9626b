//! Places a new account: compares all dimensions of capacity, among cells that are certified or need no certificate, and records the reason.

use super::rules::headroom;
use crate::directory::{
    change_set::{ChangeSet, Decision},
    command::{Candidate, Done, PlaceAccount, Refusal},
    keys::Unsettled,
    read,
    record::{self, Account, Cell, Key, KeyState},
    rules::{account, load},
};
use bulkhead_api::{Considered, Placed};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId,
    api::control_plane::{AccountState, Figures, Quota},
};
use bulkhead_replica::StoreError;

/// Reserves id, email address, key and a place in the candidate with the most headroom, and records why it was chosen. `defaults` has one quota for
/// each candidate, and fills in what the account's own quota leaves out. Before version 7 there is no `reserved`: limits and quota are reserved.
pub fn place(set: &mut ChangeSet<'_>, place: PlaceAccount, defaults: &[Quota], reserved: Option<Figures>) -> Decision {
    let unique = account::unique_email(&place.email);
    check_unused(set, &unique, place.account, &place.key)?;
    // Since version 7 the proposer compares regions: it also knows that of a cell from version 1.
    let regions: &[String] = if reserved.is_some() { &[] } else { &place.regions };
    let is_told = reserved.is_some_and(|reserved| reserved != Figures::default());
    let reserved = reserved.unwrap_or_else(|| record::reserves(&place.limits, &place.quota));
    let wanted = Figures { accounts: 1, ..reserved };
    let mut looked_at = Vec::new();
    for candidate in &place.candidates {
        looked_at.push(look(set, &place, regions, candidate, wanted)?);
    }
    let mut open: Vec<&Looked> = looked_at.iter().filter(|looked| looked.considered.refused.is_none()).collect();
    let loads: Vec<_> = open.iter().map(|looked| looked.load).collect();
    let Some(chosen) = headroom::choose(&loads, wanted).map(|position| open.swap_remove(position)) else {
        return Err(Refusal::NoCellFits { why: why_none(&looked_at, &place.left_out) }.into());
    };
    let cell = chosen.considered.cell.clone();
    let mut home = chosen.cell.clone();
    let position = place.candidates.iter().position(|candidate| candidate.cell == cell);
    let quota = place.quota.or(position.and_then(|at| defaults.get(at)).copied().unwrap_or_default());
    home.accounts += 1;
    home.reserved = home.reserved.zip(reserved, u64::saturating_add);
    set.reserve(&cell, &home);
    if let Some(group) = &place.apart {
        set.put_apart(group, &cell);
    }
    set.put_email(&unique, place.account);
    let created = set.time();
    let key = Key { account: place.account, state: KeyState::Creating, created, disabled: false };
    set.put_key(&place.key, &key)?;
    let considered = looked_at.into_iter().map(|looked| looked.considered).collect();
    let record = Account {
        keys: vec![place.key],
        limits: place.limits,
        limits_version: u64::from(!place.limits.is_default()),
        quota,
        reserved,
        regions: place.regions,
        apart: place.apart,
        placed: Some(Placed { at: created, considered, left_out: place.left_out }),
        settings_version: u64::from(is_told || !quota.is_default()),
        ..Account::new(place.display_name, place.email, cell.clone(), created)
    };
    set.put_account(place.account, &record)?;
    set.unsettled(&Unsettled::Account(place.account));
    set.meta.accounts += 1;
    Ok(Done::AccountPlaced { cell, epoch: record.epoch })
}

struct Looked {
    cell: Cell,
    load: load::Load,
    considered: Considered,
}

fn look(
    set: &ChangeSet<'_>,
    place: &PlaceAccount,
    regions: &[String],
    candidate: &Candidate,
    wanted: Figures,
) -> Result<Looked, StoreError> {
    let id = &candidate.cell;
    let Some(cell) = read::cell(set.view, id)? else {
        return Err(StoreError::Corrupt { what: "candidate", why: format!("cell {id} not found") });
    };
    let load = cell.load(candidate.seen);
    let apart = match &place.apart {
        Some(group) => read::is_apart(set.view, group, id)?
            .then(|| format!("it already has an account in anti-affinity group {group}")),
        None => None,
    };
    let elsewhere = !regions.is_empty() && !regions.contains(&cell.region);
    let elsewhere = elsewhere.then(|| format!("it is in {}", cell.region));
    let refused = cell.closed(set.time()).or(elsewhere).or(apart).or_else(|| load.refuses(wanted));
    let scarcest = load.scarcest();
    let considered =
        Considered { cell: id.clone(), scarcest: scarcest.dimension, free_permille: scarcest.permille(), refused };
    Ok(Looked { cell, load, considered })
}

/// The reason of every cell that was considered or left out.
fn why_none(looked_at: &[Looked], left_out: &[(CellId, String)]) -> String {
    let considered = looked_at.iter().map(|looked| &looked.considered);
    let considered = considered.filter_map(|one| one.refused.as_ref().map(|why| format!("{}: {why}", one.cell)));
    let all: Vec<_> = considered.chain(left_out.iter().map(|(cell, why)| format!("{cell}: {why}"))).collect();
    if all.is_empty() {
        return "the fleet has no cells; stamp one with `bulkhead cell stamp`".into();
    }
    format!("{}; stamp another with `bulkhead cell stamp`", all.join("; "))
}

/// Replaces the capacity that is reserved for an account in its cell.
pub fn reserve(set: &mut ChangeSet<'_>, record: &mut Account, wanted: Figures) -> Result<(), StoreError> {
    if !set.names_somebody() || wanted == record.reserved {
        return Ok(());
    }
    if let Some(mut cell) = read::cell(set.view, &record.cell)? {
        let without = cell.reserved.zip(record.reserved, u64::saturating_sub);
        cell.reserved = without.zip(wanted, u64::saturating_add);
        set.reserve(&record.cell, &cell);
    }
    record.reserved = wanted;
    Ok(())
}

/// Refuses a new account whose email address, id or key id is taken.
pub fn check_unused(set: &ChangeSet<'_>, unique_email: &str, id: AccountId, key: &AccessKeyId) -> Decision<()> {
    if let Some(holder) = read::email(set.view, unique_email)? {
        let state = read::account(set.view, holder)?.map_or(AccountState::Deleting, |record| record.state);
        return Err(Refusal::EmailTaken { account: holder, state }.into());
    }
    // The bucket names of a written-off account are freed by its id.
    if read::account(set.view, id)?.is_some() || read::written_off(set.view, id)?.is_some() {
        return Err(Refusal::AccountIdTaken(id).into());
    }
    if read::key(set.view, key)?.is_some() {
        return Err(Refusal::KeyIdTaken.into());
    }
    Ok(())
}
