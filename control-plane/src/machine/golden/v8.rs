//! Golden bytes of the formats that version 8 added.

use super::{GoldenLines, sample_cell_id};
use crate::{
    directory::command::{
        Command,
        probes::{ProbeCounts, ProbeResults},
    },
    monitoring::record::ProbeHistory,
};
use bulkhead_model::Timestamp;

#[test]
fn version_8_encodings_match_release() {
    let mut lines = GoldenLines::default();
    let results = ProbeResults {
        counts: ProbeCounts { requests: 300, failed: 2, slow: 1 },
        symptom: Some("s".into()),
        cause: Some("c".into()),
    };

    let mut history = ProbeHistory::default();
    history.add(Timestamp(300), results.clone());
    lines.add("Probed", &history);
    for (name, command) in [
        ("NoteProbes", Command::NoteProbes { cell: sample_cell_id(), results }),
        ("NoteChange", Command::NoteChange { action: "w".into(), target: "t".into() }),
        ("RevokeFirstToken", Command::RevokeFirstToken { digest: "d".into() }),
    ] {
        lines.add_command(name, command);
    }

    lines.assert_version(8);
    lines.assert_matches(include_str!("v8.txt"));
}
