//! Tests of the calls that preserve writes that a cell had not sent to the standby before a failover.

use super::{FLEET_TOKEN, TestCell, body};
use crate::moves::{replicas::OutgoingObject, secrets::MessageKind};
use bulkhead_cell_index::{
    command::Command,
    identity::IdentityChange,
    queue::{
        Destination, MessageId, Queue, QueueId,
        command::{NewMessage, QueueCommand},
    },
    testing::{START, account},
    unsent::UnsentVersion,
};
use bulkhead_model::Epoch;
use bulkhead_transfer::{
    Order,
    call::{self, Receipt},
    unsent_writes::{Call, Candidate, Candidates, SearchCursor},
};
use bytes::Bytes;

#[tokio::test]
async fn destroyed_key_payload_cannot_mark_another_version_as_received() {
    let deposed_cell = TestCell::source().await;
    let new_cell = TestCell::start(2, FLEET_TOKEN).await.with_account_and_objects().await;
    deposed_cell.put("unsent-destroyed", body(3, 100)).await;
    deposed_cell.put("unsent-readable", body(4, 100)).await;
    deposed_cell.order(Order::Fence { epoch: Epoch(1) }).await.expect("the cell serves the account");

    let Candidates { mut candidates, .. } =
        deposed_cell.call_ok(Call::Candidates { from: SearchCursor::ALL, failed_over_at: None }.into()).await;
    candidates.retain(|candidate| candidate.name.contains("unsent-"));

    let mut payloads: Vec<(UnsentVersion, OutgoingObject, Option<Vec<u8>>)> = Vec::new();
    for candidate in &candidates {
        let version: Bytes = deposed_cell.call_ok(Call::Read { summary: candidate.summary.clone() }.into()).await;
        payloads.push(
            call::decode(deposed_cell.moves.transfer_key.verify(MessageKind::Unsent, &version).expect("signed"))
                .expect("a version"),
        );
    }

    // Simulate a destroyed KMS key. Such a version is sent without a secret.
    payloads[0].1.secret = None;
    let (destroyed_version, outgoing_object, account_key) = &payloads[0];
    for (unsent_version, expected_missing) in [(&payloads[1].0, &candidates[..]), (destroyed_version, &candidates[1..])]
    {
        let version = deposed_cell
            .moves
            .transfer_key
            .sign(MessageKind::Unsent, call::encode(&(unsent_version, outgoing_object, account_key)));

        new_cell.call_ok::<Receipt>(Call::Store { version }.into()).await;
        assert_eq!(
            new_cell.call_ok::<Vec<Candidate>>(Call::Missing(candidates.clone()).into()).await,
            expected_missing
        );
    }
}

#[tokio::test]
async fn worker_cannot_rename_version_or_message_queue() {
    const NAME: &str = "genuine";
    let deposed_cell = TestCell::source().await;
    let account = account(1);
    deposed_cell.put(NAME, body(3, 100)).await;

    let view = deposed_cell.moves.node.index.read(deposed_cell.moves.deadline()).await.expect("readable");
    let revision = view.identities_revision(account).expect("readable");
    let key = view.account_key(account).expect("readable").expect("created by the PUT").id;
    let queue = Some(Queue::new(NAME.into(), QueueId(0), START));
    let changes = vec![IdentityChange::Queue { name: NAME.into(), queue }];
    deposed_cell.moves.execute(Command::ChangeIdentities { account, revision, changes }).await.expect("a new queue");

    let messages = vec![NewMessage { id: MessageId([1; 16]), delay_seconds: None, encrypted_body: body(4, 100) }];
    let send = QueueCommand::Send { to: Destination::Queue(NAME.into()), created: START, key, messages };
    deposed_cell.moves.execute(Command::Queue(account, send)).await.expect("sent");
    deposed_cell.order(Order::Fence { epoch: Epoch(1) }).await.expect("the cell serves the account");

    let last_name_offset = |bytes: &[u8]| bytes.windows(NAME.len()).rposition(|window| window == NAME.as_bytes());
    for from in [SearchCursor::ALL, SearchCursor::Messages { from: 0 }] {
        let Candidates { candidates, .. } =
            deposed_cell.call_ok(Call::Candidates { from, failed_over_at: None }.into()).await;
        let candidate = candidates
            .iter()
            .find(|candidate| candidate.name.contains(NAME))
            .expect("the write is listed as a candidate");

        let mut summary = candidate.summary.to_vec();
        summary[last_name_offset(&candidate.summary).expect("the summary contains the name")] = b'x';
        let signed_payload: Bytes = deposed_cell.call_ok(Call::Read { summary: summary.into() }.into()).await;
        assert!(last_name_offset(&signed_payload).is_some(), "{} was renamed", candidate.name);
    }
}
