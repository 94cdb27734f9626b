//! `bulkhead cell write-off` and `bulkhead cell written-off`.

use super::{
    CliError, Connection, Output,
    operation::{self, Wait},
    output::{table, time},
    question::TypedName,
};
use crate::endpoints::recovery;
use bulkhead_api::{AtStake, CopyAtStake, Recovery, WrittenOffAccount};
use bulkhead_model::{
    CellId,
    text::{bytes, count},
};

const ISOLATED_CELL: &str = "The cell's nodes must be stopped or destroyed. If they are only disconnected, their \
    endpoints keep accepting writes, which are saved only if the cell is reconnected.\n";

pub async fn discard_writes(api: &Connection, cell: &CellId, name: TypedName) -> Result<Output, CliError> {
    name.demand(
        &format!("This gives up all data that only cell {cell} has, including locked versions.\n"),
        cell.as_str(),
    )?;
    api.call(recovery::DISCARD_WRITES.of(&cell)).await?;
    Ok(Output::done(format!("Gave up the data of cell {cell}.")))
}

/// Shows what is lost, and writes the cell off if that is confirmed.
pub async fn begin(api: &Connection, cell: &CellId, name: TypedName, wait: Wait) -> Result<Output, CliError> {
    let at_stake = api.call(recovery::AT_STAKE.of(&cell)).await?;
    if let Some(why) = at_stake.not_lost {
        return Err(CliError::Refused(why));
    }
    let warning = api.with_names(&at_stake_text(&at_stake)).await;
    name.demand(&warning, cell.as_str())?;
    let notes = api.with_names(&copies_text(&at_stake.copies)).await + ISOLATED_CELL;
    let begun = api.call(recovery::WRITE_OFF.of(&cell)).await?;
    let Recovery { unheard, .. } = api.call(recovery::SHOW).await?;
    let others: Vec<String> = unheard.iter().filter(|other| *other != cell).map(ToString::to_string).collect();
    if !others.is_empty() {
        let text = format!(
            "Wrote off cell {cell}. Its bucket names will be freed when the recovery finishes. The recovery is waiting for: {}.\n",
            others.join(", ")
        );
        return Ok(Output::new(text + &notes, &begun));
    }
    let ended = operation::watch(api, begun, wait, "").await?;
    let hint = format!("List the affected accounts with `bulkhead cell written-off {cell}`.\n");
    Ok(Output::new(operation::watched_text(&ended) + &hint + &notes, &ended))
}

fn copies_text(copies: &[CopyAtStake]) -> String {
    let line = |CopyAtStake { account_id, cell, follows }: &CopyAtStake| {
        let (kind, force) = if *follows { ("a", "") } else { ("an old or incomplete", " --force") };
        format!(
            "Cell {cell} has {kind} copy of account {account_id}, so the account's bucket names stay reserved. \
             If the copy is complete, `bulkhead account failover {account_id} --to {cell}{force}` puts it in service.\n"
        )
    };
    copies.iter().map(line).collect()
}

/// The accounts that were written off with a cell.
pub async fn accounts(api: &Connection, cell: &CellId) -> Result<Vec<WrittenOffAccount>, CliError> {
    api.all_pages(|| recovery::WRITTEN_OFF.of(cell), |account| account.account_id).await
}

pub async fn list(api: &Connection, cell: &CellId) -> Result<Output, CliError> {
    let all = accounts(api, cell).await?;
    let row = |one: &WrittenOffAccount| {
        let buckets = if one.buckets.is_empty() { "-".into() } else { one.buckets.join(" ") };
        [one.account_id.to_string(), one.display_name.clone(), one.email.clone(), time(one.written_off_at), buckets]
    };
    let hint = format!("No account was written off with cell {cell}.");
    Ok(Output::new(table(["account", "name", "email", "written off", "buckets"], all.iter().map(row), &hint), &all))
}

fn at_stake_text(at_stake: &AtStake) -> String {
    let AtStake { cell, not_lost: _, accounts, buckets, held, largest, copies } = at_stake;
    let copies = copies_text(copies);
    let held = held.map_or_else(
        || "Its size is not known because it has not reported since the control plane started.".to_owned(),
        |held| format!("It last held {} in {}.", bytes(held.bytes), count(held.objects, "object")),
    );
    let row = |one: &bulkhead_api::AccountAtStake| {
        [one.account_id.to_string(), one.display_name.clone(), one.email.clone(), one.buckets.to_string()]
    };
    let more = accounts.saturating_sub(largest.len() as u64);
    let more = if more > 0 { format!("and {}\n", count(more, "more account")) } else { String::new() };
    let accounts_text = table(["account", "name", "email", "buckets"], largest.iter().map(row), "It has no accounts.");
    let accounts = count(accounts, "account");
    let buckets = count(buckets, "bucket");
    format!(
        "This permanently writes off cell {cell} with {accounts} and {buckets}. {held}\n{accounts_text}{more}{copies}\
         The accounts' access keys and email addresses will be freed, and so will the bucket names of those without a \
         backup. The cell's machines and files will be removed.\n{ISOLATED_CELL}By continuing, you confirm that no client can reach them."
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_api::AccountAtStake;
    use bulkhead_model::{AccountId, api::cell::StorageAmount};

    #[test]
    fn what_is_lost_is_named_before_it_is_given_up() {
        let account_id = AccountId::new(AccountId::FIRST).expect("in range");
        let display_name = "team-a".into();
        let email = "team-a@example.org".into();
        let at_stake = AtStake {
            cell: "c3".parse().expect("a label"),
            not_lost: None,
            accounts: 3,
            buckets: 9,
            held: Some(StorageAmount { bytes: 4_096, objects: 2 }),
            largest: vec![AccountAtStake { account_id, display_name, email, buckets: 7 }],
            copies: Vec::new(),
        };
        let text = at_stake_text(&at_stake);
        for part in ["cell c3", "3 accounts and 9 buckets", "4.0 KiB", "team-a@example.org", "and 2 more accounts"] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }
        let text = at_stake_text(&AtStake { held: None, ..at_stake });
        assert!(text.contains("is not known"), "{text}");
    }
}
