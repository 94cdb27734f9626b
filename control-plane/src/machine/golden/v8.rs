//! Golden bytes of the records and commands that directory format 8 added. The labels in the golden file never change,
//! so some are former names of types and variants.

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
fn directory_format_8_encodings_match_release() {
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
        ("NoteProbes", Command::RecordProbeResults { cell: sample_cell_id(), results }),
        ("NoteChange", Command::RecordAuditEntry { action: "w".into(), target: "t".into() }),
        ("RevokeFirstToken", Command::RevokeInitialToken { digest: "d".into() }),
    ] {
        lines.add_command(name, command);
    }

    lines.assert_matches(include_str!("v8.txt"));
}
