//! Golden bytes of what version 13 added.

use super::{Lines, account};
use crate::{
    accounts::command::MergeRestrictions,
    directory::record::gone::{Rescue, ReservedName, StoredRestrictions, WrittenOffCell},
};
use bulkhead_model::{
    Timestamp,
    restrictions::{Restrictions, Subject},
};

#[test]
fn version_13_has_the_bytes_it_was_released_with() {
    let mut restrictions = Restrictions::default();
    restrictions.lift(Subject::Region("r".into()));
    restrictions.impose(Subject::Token("t".into()), Timestamp(3));

    let mut lines = Lines::default();
    lines.add("Restrictions", &StoredRestrictions(restrictions.clone()));
    lines.add("ReservedName", &ReservedName(account()));
    lines.command("MergeRestrictions", MergeRestrictions { account: None, restrictions, needs_delivery: true });
    lines.add("WrittenOffCell", &WrittenOffCell { nodes: Vec::new(), rescue: Rescue::Running("a".into()) });
    lines.assert_pinned(include_str!("v13.txt"));
}
