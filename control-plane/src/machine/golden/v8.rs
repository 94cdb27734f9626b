//! Golden bytes of the formats that version 8 added.

use super::{Lines, cell};
use crate::{
    directory::command::{
        Command, Envelope,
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
        lines.add(&format!("Command.{name}"), &Envelope { time: Timestamp(300), command, who: Some("ci".into()) });
    }
    assert!(lines.0.iter().all(|line| line.contains(" 08")), "it is written in version 8");
    assert_eq!(lines.0, include_str!("v8.txt").lines().collect::<Vec<_>>(), "now:\n{}\n", lines.0.join("\n"));
}
