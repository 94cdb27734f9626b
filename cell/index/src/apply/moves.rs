//! Carries out the orders of a move, and refuses every other change of an account that the cell does not serve.
//!
//! Which order may follow which is decided by [`Presence::after`]. This file has what each means for the rows.

use super::{Decision, accounts, cell_recovery, discard, draft::Draft, feeds, import, undo};
use crate::{
    command::{Done, Refusal},
    keys,
    record::Account,
    residence::{KeyRegion, MoveCommand, NOT_SERVED, Position, Residence, Scan},
};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_moves::{Order, Presence, call::Terms, discard::DiscardProof, series::Series};
use bulkhead_replica::StoreError;

pub(super) fn run(draft: &mut Draft<'_>, command: MoveCommand) -> Decision {
    if let MoveCommand::Order { account, order, .. } | MoveCommand::ProvenOrder { account, order, .. } = &command {
        cell_recovery::admit(draft, *account, *order)?;
    }
    match command {
        MoveCommand::Order { account, order, terms } => carry_out(draft, account, order, terms, None)?,
        MoveCommand::ProvenOrder { account, order, terms, proof } => {
            carry_out(draft, account, order, terms, Some(&proof))?
        }
        MoveCommand::Follow { account, follower } => feeds::keep_following(draft, account, follower)?,
        MoveCommand::Import { account, began, step, page } => import::run(draft, account, (began, step), *page, false)?,
        MoveCommand::ImportShared { account, began, step, page } => {
            import::run(draft, account, (began, step), *page, true)?
        }
        MoveCommand::ImportOnto { account, began, step, from, page } => {
            let known = residence(draft, account)?;
            if known.step + 1 != step || known.position != *from {
                return Err(Refusal::ImportSkips { next: known.step + 1 }.into());
            }
            import::run(draft, account, (began, step), *page, true)?
        }
        MoveCommand::BeginSeries { account, began } => {
            let known = residence(draft, account)?;
            if known.presence == (Presence::Copy { began }) {
                let step = Series::first_step(known.step, draft.time());
                draft.put(keys::meta::residence(account), &Residence { step, ..known });
            }
        }
        MoveCommand::ChangeSource { account, step, follower, served_from } => {
            let known = residence(draft, account)?;
            if !matches!(known.presence, Presence::Copy { .. }) || known.step != step {
                return Err(Refusal::Presence(known.presence).into());
            }
            let position = Position { feed: Some((served_from, 0)), ..known.position };
            let step = Series::first_step(step, draft.time());
            draft.put(keys::meta::residence(account), &Residence { step, position, ..known });
            feeds::pin(draft, account, follower.clone())?;
            feeds::unfollow(draft, account, |name| name != follower)?;
        }
        MoveCommand::Sweep => feeds::expire(draft)?,
        MoveCommand::Pin { account, follower } => feeds::pin(draft, account, follower)?,
        MoveCommand::Forget { account, step } => forget(draft, account, step, None)?,
        MoveCommand::ProvenForget { account, step, proof } => forget(draft, account, step, Some(&proof))?,
        MoveCommand::CreatePrivateKey(key) => {
            if draft.get(&keys::meta::private_key())?.is_none() {
                draft.put(keys::meta::private_key(), &key);
            }
        }
        MoveCommand::KeepRegion { account, region } => {
            let row = keys::accounts::key_region(account);
            let presence = residence(draft, account)?.presence;
            if matches!(presence, Presence::Serving { .. }) && draft.get(&row)?.is_none() {
                draft.put(row, &KeyRegion(region));
            }
        }
    }
    Ok(Done::Ok)
}

pub(super) fn residence(draft: &Draft<'_>, account: AccountId) -> Result<Residence, StoreError> {
    let epoch = draft.get(&keys::accounts::record(account))?.map(|record| record.epoch);
    Ok(Residence::of(draft.get(&keys::meta::residence(account))?, epoch))
}

/// Whether the cell has rows of the account that it must not change. Costs nothing in a cell without any.
pub(super) fn is_withheld(draft: &Draft<'_>, account: AccountId) -> Result<bool, StoreError> {
    if draft.cell.withheld == 0 {
        return Ok(false);
    }
    Ok(draft.get(&keys::meta::residence(account))?.is_some_and(|residence| residence.presence.is_withheld()))
}

/// Refuses a command that has changed an account which is fenced or a copy, whoever has proposed it: a request, a job or the control plane.
pub(super) fn check_writes(draft: &Draft<'_>) -> Decision<()> {
    if draft.cell.withheld == 0 {
        return Ok(());
    }
    let mut served = None;
    for ((family, key), value) in draft.writes() {
        let Some((account, bucket)) = feeds::owner(draft, *family, key, value.as_deref())? else { continue };
        if served == Some(account) {
            continue;
        }
        if !is_withheld(draft, account)? {
            served = Some(account);
            continue;
        }
        // A copy's bucket makes way for a new one of its name.
        let is_evicted = match bucket.filter(|_| *family != keys::buckets::FAMILY || !keys::buckets::is_by_name(key)) {
            Some(bucket) => draft.get(&keys::buckets::state(bucket))?.is_none(),
            None => false,
        };
        if !is_evicted {
            return Err(Refusal::Moved { current: NOT_SERVED }.into());
        }
    }
    Ok(())
}

/// Remembers up to which epoch the cell has served an account that is deleted.
pub(super) fn deleted(draft: &mut Draft<'_>, account: AccountId) -> Decision<()> {
    if draft.get(&keys::meta::residence(account))?.is_some() {
        let known = residence(draft, account)?;
        if let Presence::Serving { epoch } = known.presence {
            draft.put(
                keys::meta::residence(account),
                &Residence { presence: Presence::Absent { after: epoch }, ..known },
            );
        }
    }
    Ok(())
}

pub(super) fn carry_out(
    draft: &mut Draft<'_>,
    account: AccountId,
    order: Order,
    terms: Terms,
    proof: Option<&DiscardProof>,
) -> Decision<()> {
    let mut residence = residence(draft, account)?;
    let before = residence.presence;
    let after = before.after(order).ok_or(Refusal::Presence(before))?;
    if after == before {
        return Ok(());
    }
    let Terms { follower, claims, served_from } = terms;
    match order {
        Order::Prepare { keeps, .. } => {
            if keeps.map(|began| Presence::Copy { began }) != Some(before) {
                discard::account(draft, account, proof)?;
                residence = Residence::of(None, None);
                let record = Account { display_name: String::new(), email: String::new(), epoch: NOT_SERVED };
                accounts::put(draft, account, &record)?;
            }
            feeds::keep_following(draft, account, follower)?;
        }
        Order::Fence { .. } => set_epoch(draft, account, NOT_SERVED)?,
        Order::Resume { epoch } => set_epoch(draft, account, epoch)?,
        Order::Activate { epoch, .. } => {
            residence.claims = claims;
            undo::begin(draft, account, epoch)?;
            residence.served_from = draft.get(&keys::feeds::feed(account))?.map_or(0, |feed| feed.next);
            set_epoch(draft, account, epoch)?;
        }
        Order::Keep { .. } => {
            residence.step = 0;
            residence.position = Position { feed: Some((served_from, 0)), scan: Scan::Done };
            // This cell's feed of the account ends here.
            feeds::unfollow(draft, account, |_| true)?;
        }
        Order::Discard { .. } => discard::account(draft, account, proof)?,
    }
    set_presence(draft, account, Residence { presence: before, ..residence }, after);
    Ok(())
}

pub(super) fn set_presence(draft: &mut Draft<'_>, account: AccountId, before: Residence, presence: Presence) {
    draft.cell.withheld += u64::from(presence.is_withheld());
    draft.cell.withheld -= u64::from(before.presence.is_withheld());
    draft.put(keys::meta::residence(account), &Residence { presence, ..before });
}

fn forget(draft: &mut Draft<'_>, account: AccountId, step: u64, proof: Option<&DiscardProof>) -> Decision<()> {
    let known = residence(draft, account)?;
    if let Presence::Copy { began } = known.presence
        && known.step == step
    {
        discard::account(draft, account, proof)?;
        draft.cell.withheld -= 1;
        let presence = Presence::Absent { after: Epoch(began.0.saturating_sub(1)) };
        draft.put(keys::meta::residence(account), &Residence { presence, ..Residence::of(None, None) });
    }
    Ok(())
}

fn set_epoch(draft: &mut Draft<'_>, account: AccountId, epoch: Epoch) -> Decision<()> {
    let record = draft.get(&keys::accounts::record(account))?.ok_or(Refusal::NoSuchAccount)?;
    draft.put(keys::accounts::record(account), &Account { epoch, ..record });
    Ok(())
}
