//! Applies restrictions (recorded withdrawals of access) to the rows that a step of a rewind has restored, so that the
//! rewind does not bring back revoked access.

use super::{
    apply_filter_to_rows, build_restriction_filter, config_item_rows::ConfigItemRow, pause_outbound_deliveries,
    report_evicted_denials,
};
use crate::{
    apply::transaction::Transaction,
    format,
    identity::Identity,
    keys,
    restrictions::{self, ConfigItemKind, grants::RestrictionFilter, safeguards},
    rewind,
};
use bulkhead_model::{AccountId, Timestamp, restrictions::Restriction};
use bulkhead_raft_store::StoreError;

pub(super) fn apply_restrictions(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    rows: &[ConfigItemRow],
) -> Result<(), StoreError> {
    let Some(rewind) = transaction.get(&keys::undo::latest_rewind(account))? else { return Ok(()) };
    let mut recent_restrictions =
        restrictions::load_since(transaction.view_before_command(), account, rewind.scope.target_time)?;
    if recent_restrictions.get(&Restriction::EvictionMarker).is_some() {
        denials_before_command(transaction, rows)?
            .for_each(|denial| recent_restrictions.impose(denial, transaction.time()));
        // Some restrictions were evicted for lack of space. The statement above recovers the `Deny` statements of
        // existing resources from their rows. Those of deleted resources are lost, so report this to the operator.
        report_evicted_denials(transaction, account);
    }

    let mut filter = build_restriction_filter(
        transaction,
        account,
        &safeguards::with_wider_public_access_blocks(&recent_restrictions, rewind.scope.target_time),
    )?;
    filter.rewound_to = Some(rewind.scope.target_time);
    let members = unchanged_group_members(transaction, account, rows, rewind.scope.target_time)?;
    apply_filter_to_rows(transaction, &[rows, &members].concat(), filter)?;
    pause_outbound_deliveries(transaction, rows)
}

/// Returns the `Deny` statements and public access blocks that the rows contained before the command.
fn denials_before_command(
    transaction: &Transaction<'_>,
    rows: &[ConfigItemRow],
) -> Result<impl Iterator<Item = Restriction> + use<>, StoreError> {
    let transaction_before_changes =
        Transaction::new(transaction.view_before_command(), transaction.cell_state.clone(), transaction.capacity);
    let mut filter = RestrictionFilter::default();
    for ConfigItemRow { account, item, family, key } in rows {
        filter.apply(
            &transaction_before_changes,
            *account,
            item,
            transaction.get_raw_before_transaction(*family, key)?,
        )?;
    }
    Ok(filter.observed_restrictions.into_iter().filter(|restriction| matches!(restriction, Restriction::Denial { .. })))
}

/// Returns the users that belong to one of the groups in `rows` and are unchanged since `target_time`. The rewind does
/// not write these users, but they must be checked too, because the name of their group may now refer to a different
/// group.
fn unchanged_group_members(
    transaction: &Transaction<'_>,
    account: AccountId,
    rows: &[ConfigItemRow],
    target_time: Timestamp,
) -> Result<Vec<ConfigItemRow>, StoreError> {
    let groups: Vec<_> =
        rows.iter().filter(|row| row.item.kind == ConfigItemKind::Group).map(|row| &row.item.name).collect();
    if groups.is_empty() {
        return Ok(Vec::new());
    }
    let is_rewound_group = |name: &String| groups.iter().any(|group| group.eq_ignore_ascii_case(name.as_bytes()));

    let mut members = Vec::new();
    for row in ConfigItemRow::list_for_account(transaction, account)?
        .into_iter()
        .filter(|row| row.item.kind == ConfigItemKind::User)
    {
        let name = String::from_utf8_lossy(&row.item.name);
        if let [Some(past_value), Some(current_value)] = rewind::past_and_current_identity(
            transaction.view_before_command(),
            account,
            (keys::row_types::AccountRowType::User as u8, &name),
            target_time,
        )? && past_value == current_value
            && format::decode::<Identity>(&current_value)?.groups.iter().any(is_rewound_group)
        {
            members.push(row);
        }
    }

    Ok(members)
}
