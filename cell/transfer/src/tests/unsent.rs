//! Tests of the calls that preserve writes that a cell had not sent to the standby before a failover.

use super::{MACHINE_TOKEN, TestCell, random_body};
use crate::{replicas::OutgoingObject, secrets::MessageKind};
use bulkhead_cell_index::{
    command::Command,
    identity::AccountConfigChange,
    queue::{
        MessageDestination, MessageId, Queue, QueueId,
        command::{NewMessage, QueueCommand},
    },
    unsent::UnsentVersion,
};
use bulkhead_index_testing::{START_TIME, account};
use bulkhead_model::Epoch;
use bulkhead_transfer::{
    PresenceCommand,
    call::{self, ImportReceipt},
    unsent_writes::{CandidatePage, SearchCursor, UnsentCandidate, UnsentWriteCall},
};
use bytes::Bytes;

#[tokio::test]
async fn version_with_destroyed_kms_key_cannot_mark_other_version_as_received() {
    let deposed_cell = TestCell::start_source().await;
    let new_cell = TestCell::start(2, MACHINE_TOKEN).await.with_account_and_objects().await;
    deposed_cell.put("unsent-destroyed", random_body(3, 100)).await;
    deposed_cell.put("unsent-readable", random_body(4, 100)).await;
    deposed_cell
        .change_presence(PresenceCommand::Fence { epoch: Epoch(1) })
        .await
        .expect("the cell serves the account");

    let CandidatePage { mut candidates, .. } = deposed_cell
        .call_ok(UnsentWriteCall::ListCandidates { from: SearchCursor::FULL_SCAN, failed_over_at: None }.into())
        .await;
    candidates.retain(|candidate| candidate.name.contains("unsent-"));

    let mut payloads: Vec<(UnsentVersion, OutgoingObject, Option<Vec<u8>>)> = Vec::new();
    for candidate in &candidates {
        let signed_payload: Bytes =
            deposed_cell.call_ok(UnsentWriteCall::Read { descriptor: candidate.descriptor.clone() }.into()).await;
        payloads.push(
            call::decode(
                deposed_cell
                    .transfer_service
                    .transfer_key
                    .verify(MessageKind::UnsentWrite, &signed_payload)
                    .expect("signed"),
            )
            .expect("a version"),
        );
    }

    // Simulate a destroyed KMS key. A version that uses such a key is sent without the secret that decrypts it.
    payloads[0].1.wrapped_secret = None;
    let (version_with_destroyed_key, outgoing_object, account_key) = &payloads[0];
    for (unsent_version, expected_missing) in
        [(&payloads[1].0, &candidates[..]), (version_with_destroyed_key, &candidates[1..])]
    {
        let signed_payload = deposed_cell
            .transfer_service
            .transfer_key
            .sign(MessageKind::UnsentWrite, call::encode(&(unsent_version, outgoing_object, account_key)));

        new_cell.call_ok::<ImportReceipt>(UnsentWriteCall::Store { version: signed_payload }.into()).await;
        assert_eq!(
            new_cell.call_ok::<Vec<UnsentCandidate>>(UnsentWriteCall::FilterMissing(candidates.clone()).into()).await,
            expected_missing
        );
    }
}

#[tokio::test]
async fn worker_cannot_rename_version_or_message_queue() {
    const NAME: &str = "genuine";
    let deposed_cell = TestCell::start_source().await;
    let account = account(1);
    deposed_cell.put(NAME, random_body(3, 100)).await;

    let view = deposed_cell
        .transfer_service
        .node
        .index
        .linearizable_view(deposed_cell.transfer_service.deadline())
        .await
        .expect("readable");
    let revision = view.account_config_revision(account).expect("readable");
    let account_key_id = view.account_key(account).expect("readable").expect("created by the PUT").id;
    let queue = Some(Queue::new(NAME.into(), QueueId(0), START_TIME));
    let changes = vec![AccountConfigChange::Queue { name: NAME.into(), queue }];
    deposed_cell
        .transfer_service
        .execute(Command::ChangeAccountConfig { account, revision, changes })
        .await
        .expect("a new queue");

    let messages =
        vec![NewMessage { id: MessageId([1; 16]), delay_seconds: None, encrypted_body: random_body(4, 100) }];
    let send = QueueCommand::Send {
        destination: MessageDestination::Queue(NAME.into()),
        destination_created_at: START_TIME,
        account_key_id,
        messages,
    };
    deposed_cell.transfer_service.execute(Command::Queue(account, send)).await.expect("sent");
    deposed_cell
        .change_presence(PresenceCommand::Fence { epoch: Epoch(1) })
        .await
        .expect("the cell serves the account");

    let last_offset_of_name = |bytes: &[u8]| bytes.windows(NAME.len()).rposition(|window| window == NAME.as_bytes());
    for from in [SearchCursor::FULL_SCAN, SearchCursor::Messages { from: 0 }] {
        let CandidatePage { candidates, .. } =
            deposed_cell.call_ok(UnsentWriteCall::ListCandidates { from, failed_over_at: None }.into()).await;
        let candidate = candidates
            .iter()
            .find(|candidate| candidate.name.contains(NAME))
            .expect("the write is listed as a candidate");

        let mut descriptor = candidate.descriptor.to_vec();
        descriptor[last_offset_of_name(&candidate.descriptor).expect("the descriptor contains the name")] = b'x';
        let signed_payload: Bytes =
            deposed_cell.call_ok(UnsentWriteCall::Read { descriptor: descriptor.into() }.into()).await;
        assert!(last_offset_of_name(&signed_payload).is_some(), "{} was renamed", candidate.name);
    }
}
