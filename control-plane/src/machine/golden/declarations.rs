//! Golden bytes of the records of declarations. Directory format 14 added them.

use super::{GoldenLines, sample_account_id};
use crate::declarations::{
    command::DeclarationCommand,
    record::{DeclarationId, ItemsRecord, ProblemRecord},
};

#[test]
fn declaration_encoding_matches_release() {
    let mut lines = GoldenLines::default();
    let problem = ProblemRecord { subject: "s".into(), description: "d".into(), remedy: "r".into() };
    lines.add("ItemsRecord", &ItemsRecord { is_complete: true, items: [("i".into(), "v".into())].into() });
    lines.add("ProblemRecord", &problem);

    let id = DeclarationId { account: Some(sample_account_id()), name: "n".into() };
    let updates = [("i".into(), Some("v".into())), ("j".into(), None)].into();
    let update = DeclarationCommand::UpdateDeclaredItems { id: id.clone(), updates, has_more: true };
    lines.add_command("UpdateDeclaredItems", update);
    lines
        .add_command("SetDeclarationProblem", DeclarationCommand::SetDeclarationProblem { id, problem: Some(problem) });
    lines.assert_matches(include_str!("declarations.txt"));
}
