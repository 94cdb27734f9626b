//! Golden bytes of the state with which routers obtain TLS certificates through ACME. Directory format 12 added it.

use super::GoldenLines;
use crate::acme::{command::AcmeCommand, record::AcmeRecord};
use bulkhead_model::Timestamp;

#[test]
fn acme_state_encoding_matches_release() {
    let mut lines = GoldenLines::default();
    lines.add("AcmeRecord", &AcmeRecord { encrypted_state: "b".into(), written_at: Timestamp(300) });
    let replace =
        AcmeCommand::ReplaceAcmeState { id: "i".into(), expected: Some("a".into()), encrypted_state: "b".into() };
    lines.add_command("ReplaceAcmeState", replace);
    lines.assert_matches(include_str!("acme.txt"));
}
