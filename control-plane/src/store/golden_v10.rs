//! Golden bytes of the formats that version 10 added.

use super::Lines;
use crate::{
    host::wire::Roles,
    store::{
        apply::hosts_tests::{node, record},
        command::{Command, Envelope, Outcome, Refusal, hosts::HostCommand},
        record::hosts::{HostRecord, Invitation, Placed, RemovedHost, Turn, Wish},
    },
};
use bulkhead_model::{HostName, NodeId, Timestamp};

#[test]
fn everything_that_version_10_brought_has_the_bytes_it_was_released_with() {
    let (mut lines, roles) = (Lines::default(), Roles { control_plane: true, router: false });
    let name = || "h1".parse::<HostName>().expect("a label");
    let nodes = [Wish::Run, Wish::Stop, Wish::Remove].map(|wish| Placed { node: node("c1", 2), wish }).into();
    let (turn, next_build) = (Turn::Drained { boot: "b".into() }, Some("2".into()));
    let host = HostRecord { control_plane: Some(NodeId(3)), nodes, turn, next_build, ..record(1) };
    lines.add("HostRecord", &host);
    lines
        .add("Invitation", &Invitation { az: record(1).az, roles, expires: Timestamp(300), used_by: Some("t".into()) });
    lines.add("RemovedHost", &RemovedHost { address: host.address });
    for (name, command) in [
        ("InviteHost", HostCommand::InviteHost { digest: "d".into(), az: host.az, roles, seconds: 300 }),
        ("EnrolHost", HostCommand::EnrolHost { invitation: "d".into(), name: name(), record: Box::new(record(1)) }),
        ("RemoveHost", HostCommand::RemoveHost { name: name() }),
        ("PlaceNode", HostCommand::PlaceNode { name: name(), node: node("c1", 2), wish: Some(Wish::Stop) }),
        ("TurnHost", HostCommand::TurnHost { name: name(), from: Turn::AwaitsDrain, to: Turn::Restarting }),
        ("UpgradeHosts", HostCommand::UpgradeHosts { names: vec![name()], build: "2".into() }),
    ] {
        let envelope = Envelope { time: Timestamp(300), command: Command::Host(command), who: Some("ci".into()) };
        lines.add(&format!("Command.{name}"), &envelope);
    }
    lines.add("Outcome.NoSuchHost", &Outcome::Err(Refusal::NoSuchHost(name())));
    lines.add("Outcome.Host", &Outcome::Err(Refusal::Host { why: "w".into() }));
    assert!(lines.0.iter().all(|line| line.contains(" 0a")), "it is written in version 10");
    assert_eq!(lines.0, include_str!("golden/v10.txt").lines().collect::<Vec<_>>(), "now:\n{}\n", lines.0.join("\n"));
}
