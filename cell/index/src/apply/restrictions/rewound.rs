//! Applies restrictions to the rows that a step of a rewind has brought back.

use super::{filter_for, pause_deliveries, report_forgotten_denials, restrict_rows, rows::ItemRow};
use crate::{
    apply::draft::Draft,
    format,
    identity::Identity,
    keys,
    restrictions::{self, ItemKind, grants::Filter, guards},
    rewind,
};
use bulkhead_model::{AccountId, Timestamp, restrictions::Subject};
use bulkhead_replica::StoreError;

pub(super) fn restrict(draft: &mut Draft<'_>, account: AccountId, rows: &[ItemRow]) -> Result<(), StoreError> {
    let Some(rewind) = draft.get(&keys::undo::rewind(account))? else { return Ok(()) };
    let mut since = restrictions::since(draft.view(), account, rewind.target.at)?;
    if since.get(&Subject::Forgotten).is_some() {
        present_denials(draft, rows)?.for_each(|denial| since.impose(denial, draft.time()));
        // Those of deleted resources are unknown.
        report_forgotten_denials(draft, account);
    }

    let mut filter = filter_for(draft, account, &guards::with_wider_blocks(&since, rewind.target.at))?;
    filter.rewound_to = Some(rewind.target.at);
    let members = unchanged_members(draft, account, rows, rewind.target.at)?;
    restrict_rows(draft, &[rows, &members].concat(), filter)?;
    pause_deliveries(draft, rows)
}

/// The denials that the rows had before the command.
fn present_denials(draft: &Draft<'_>, rows: &[ItemRow]) -> Result<impl Iterator<Item = Subject> + use<>, StoreError> {
    let unchanged = Draft::new(draft.view(), draft.cell.clone(), draft.capacity);
    let mut present = Filter::default();
    for ItemRow { account, item, family, key } in rows {
        present.apply(&unchanged, *account, item, draft.stored(*family, key)?)?;
    }
    Ok(present.seen.into_iter().filter(|subject| matches!(subject, Subject::Denial { .. })))
}

/// The users that name one of the groups in `rows` and are the same as at the time `target`. The rewind does not write
/// them, but the name may now refer to another group.
fn unchanged_members(
    draft: &Draft<'_>,
    account: AccountId,
    rows: &[ItemRow],
    target: Timestamp,
) -> Result<Vec<ItemRow>, StoreError> {
    let groups: Vec<_> = rows.iter().filter(|row| row.item.kind == ItemKind::Group).map(|row| &row.item.name).collect();
    if groups.is_empty() {
        return Ok(Vec::new());
    }
    let is_rewound = |name: &String| groups.iter().any(|group| group.eq_ignore_ascii_case(name.as_bytes()));

    let mut members = Vec::new();
    for row in ItemRow::all(draft, account)?.into_iter().filter(|row| row.item.kind == ItemKind::User) {
        let name = String::from_utf8_lossy(&row.item.name);
        if let [Some(then), Some(now)] =
            rewind::identity(draft.view(), account, (keys::tags::AccountTag::User as u8, &name), target)?
            && then == now
            && format::decode::<Identity>(&now)?.groups.iter().any(is_rewound)
        {
            members.push(row);
        }
    }
    Ok(members)
}
