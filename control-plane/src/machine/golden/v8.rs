//! Golden bytes of the formats that version 8 added.

use super::{Lines, cell};
use crate::{
    directory::command::{
        Command,
        probes::{Counts, ProbeNote},
    },
    monitoring::record::Probed,
};
use bulkhead_model::Timestamp;

#[test]
fn everything_that_version_8_brought_has_the_bytes_it_was_released_with() {
    let mut lines = Lines::default();
    let note = ProbeNote {
        counts: Counts { requests: 300, failed: 2, slow: 1 },
        symptom: Some("s".into()),
        cause: Some("c".into()),
    };
    let mut probed = Probed::default();
    probed.add(Timestamp(300), note.clone());
    lines.add("Probed", &probed);
    for (name, command) in [
        ("NoteProbes", Command::NoteProbes { cell: cell(), note }),
        ("NoteChange", Command::NoteChange { what: "w".into(), target: "t".into() }),
        ("RevokeFirstToken", Command::RevokeFirstToken { digest: "d".into() }),
    ] {
        lines.command(name, command);
    }
    lines.assert_version(8);
    lines.assert_pinned(include_str!("v8.txt"));
}
