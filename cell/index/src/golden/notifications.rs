//! Golden tests for the records and commands of bucket notifications, which format 14 added. The labels must match the
//! golden file, so some are former names of the types and commands.

use super::{GoldenLines, account, etag};
use crate::{
    command::{BucketChange, Command, CommandEnvelope},
    notification::{
        BucketEvent, EventFilter, Kind, Listener, ListenerCommand, Listeners, NotificationRule, NotificationRules,
        ObjectEvent, OriginalRule, RequestDetails, RequestVerb,
    },
    queue::{MessageBody, MessageDestination, QueueId},
    record::{BucketId, UploadId},
    version::ClientVersionId,
};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::record::append_unversioned;

#[test]
fn notifications_match_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let bucket = BucketId(1);
    let id = QueueId(2);
    let time = Timestamp(3);
    let filter = EventFilter { kinds: vec![Kind::Copy], prefix: "p".into(), suffix: "s".into() };
    let original_rule =
        OriginalRule { arn: "a".into(), events: vec!["e".into()], filter: vec![("n".into(), "v".into())] };

    let rules = NotificationRules(vec![NotificationRule {
        id: "r".into(),
        destination: MessageDestination::Queue("q".into()),
        filter: filter.clone(),
        original_rule,
    }]);

    lines.add("Notifications", &rules);
    lines.add("Listeners", &Listeners(vec![Listener { id, filter: filter.clone(), expires_at: time }]));
    let request_details = |verb| {
        Some(RequestDetails {
            verb,
            principal: "u".into(),
            source_ip: Some([127, 0, 0, 1].into()),
            request_id: [4; 16],
        })
    };
    let listener_command = |command| Command::ChangeListener { account: account(), bucket: "b".into(), id, command };

    for (name, request_details, command) in [
        (
            "Notifications",
            None,
            Command::ChangeBucket { bucket, change: BucketChange::Notifications { rules, sends_test_event: true } },
        ),
        ("Open", None, listener_command(ListenerCommand::Open(bucket, filter))),
        ("Renew", None, listener_command(ListenerCommand::Renew)),
        ("Close", None, listener_command(ListenerCommand::Close)),
        (
            "WithCause",
            request_details(RequestVerb::Other),
            Command::DeleteObjects { bucket, objects: Vec::new(), bypass_governance: false },
        ),
    ] {
        lines.add(
            &format!("Command.{name}"),
            &CommandEnvelope { request_details, ..CommandEnvelope::new(time, command) },
        );
    }

    let version = Some(ClientVersionId::Null);
    let size_and_etag = Some((6, etag()));
    let object = Some(ObjectEvent {
        version,
        size_and_etag,
        part_number: Some(8),
        ..ObjectEvent::for_upload(Kind::PartCopied, "k", UploadId(7))
    });

    let event = BucketEvent {
        time,
        sequencer: 5,
        bucket: "b".into(),
        rule_id: "r".into(),
        request_details: request_details(RequestVerb::Copy),
        object,
    };
    lines
        .0
        .push(format!("Body.Event {}", hex::encode(append_unversioned(&MessageBody::Event(event.into()), Vec::new()))));
    lines.0.extend(
        Kind::ALL.iter().map(|kind| format!("{} {}", kind.name(), hex::encode(append_unversioned(kind, Vec::new())))),
    );
    lines.assert_matches(include_str!("v14_notifications.txt"));
}
