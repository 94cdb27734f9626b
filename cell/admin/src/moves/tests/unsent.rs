//! Tests of the calls that preserve unsent writes.

use super::{Cell, FLEET_TOKEN, body};
use crate::moves::{replicas::Sent, secrets::Message};
use bulkhead_cell_index::{
    command::Command,
    identity::IdentityChange,
    queue::{
        Destination, MessageId, Queue, QueueId,
        command::{NewMessage, QueueCommand},
    },
    testing::{START, account},
    unsent::Kept,
};
use bulkhead_model::Epoch;
use bulkhead_moves::{
    Order,
    call::{self, Receipt},
    rescue::{Call, Candidate, Candidates, Search},
};
use bytes::Bytes;

#[tokio::test]
async fn a_version_with_a_destroyed_key_is_confirmed_only_under_its_own_name() {
    let old = Cell::source().await;
    let home = Cell::start(2, FLEET_TOKEN).await.serving().await;
    old.put("unsent-destroyed", body(3, 100)).await;
    old.put("unsent-readable", body(4, 100)).await;
    old.order(Order::Fence { epoch: Epoch(1) }).await.expect("it serves");
    let Candidates { mut found, .. } = old.must(Call::Candidates { from: Search::ALL, failed_over: None }.into()).await;
    found.retain(|one| one.name.contains("unsent-"));
    let mut carried: Vec<(Kept, Sent, Option<Vec<u8>>)> = Vec::new();
    for one in &found {
        let version: Bytes = old.must(Call::Read { summary: one.summary.clone() }.into()).await;
        carried
            .push(call::decode(old.moves.key.verify(Message::Unsent, &version).expect("signed")).expect("a version"));
    }
    // A version whose key is destroyed is sent without a secret.
    carried[0].1.secret = None;
    let (own_name, sent, account_key) = &carried[0];
    for (kept, lacking) in [(&carried[1].0, &found[..]), (own_name, &found[1..])] {
        let version = old.moves.key.sign(Message::Unsent, call::encode(&(kept, sent, account_key)));
        home.must::<Receipt>(Call::Store { version }.into()).await;
        assert_eq!(home.must::<Vec<Candidate>>(Call::Lacking(found.clone()).into()).await, lacking);
    }
}

#[tokio::test]
async fn a_worker_cannot_rename_a_version_or_the_queue_of_a_message() {
    const NAME: &str = "genuine";
    let old = Cell::source().await;
    let account = account(1);
    old.put(NAME, body(3, 100)).await;
    let view = old.moves.cell.index.read(old.moves.deadline()).await.expect("readable");
    let revision = view.identities_revision(account).expect("readable");
    let key = view.account_key(account).expect("readable").expect("created by the PUT").id;
    let queue = Some(Queue::new(NAME.into(), QueueId(0), START));
    let changes = vec![IdentityChange::Queue { name: NAME.into(), queue }];
    old.moves.execute(Command::ChangeIdentities { account, revision, changes }).await.expect("a new queue");
    let messages = vec![NewMessage { id: MessageId([1; 16]), delay_seconds: None, sealed: body(4, 100) }];
    let send = QueueCommand::Send { to: Destination::Queue(NAME.into()), created: START, key, messages };
    old.moves.execute(Command::Queue(account, send)).await.expect("sent");
    old.order(Order::Fence { epoch: Epoch(1) }).await.expect("it serves");

    let last_name = |bytes: &[u8]| bytes.windows(NAME.len()).rposition(|window| window == NAME.as_bytes());
    for from in [Search::ALL, Search::Messages { from: 0 }] {
        let Candidates { found, .. } = old.must(Call::Candidates { from, failed_over: None }.into()).await;
        let one = found.iter().find(|one| one.name.contains(NAME)).expect("unsent");
        let mut summary = one.summary.to_vec();
        summary[last_name(&one.summary).expect("named")] = b'x';
        let signed: Bytes = old.must(Call::Read { summary: summary.into() }.into()).await;
        assert!(last_name(&signed).is_some(), "{} was renamed", one.name);
    }
}
