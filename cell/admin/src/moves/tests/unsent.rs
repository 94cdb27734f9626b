//! Tests of the calls that preserve unsent writes.

use super::{Cell, FLEET_TOKEN, body};
use crate::moves::{replicas::Sent, secrets::Message};
use bulkhead_cell_index::unsent::Kept;
use bulkhead_model::Epoch;
use bulkhead_moves::{
    Order,
    call::{self, Receipt},
    rescue::{Call, Candidate, Candidates, Search},
};
use bytes::Bytes;

#[tokio::test]
async fn a_version_with_a_destroyed_key_is_confirmed_only_under_its_own_name() {
    let (old, home) = (Cell::source().await, Cell::start(2, FLEET_TOKEN).await.serving().await);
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
