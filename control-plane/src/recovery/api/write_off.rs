//! `/v1/cells/{cell}/write-off`: starts the write-off of a cell whose data is lost. [`crate::recovery::controller::write_off`] completes it.

use crate::{
    cell_client::CellError,
    context::Context,
    directory::{
        command::{Command, Refusal},
        read, record,
        rules::cell,
    },
    http::{
        error::{Failure, Reply},
        extract::{After, Id, Params},
    },
    limits::{ACCOUNTS_PER_ANSWER, AT_STAKE_SHOWN, WRITTEN_OFF_BUCKETS_PER_ANSWER},
    operations::{self, api::Accepted},
    provision::local::Local,
    transfers::standbys::command::StandbyCommand,
};
use axum::{Json, extract::State};
use bulkhead_api::{AccountAtStake, AtStake, CellNode, WrittenOffAccount};
use bulkhead_model::{AccountId, CellId, api::cell::StorageAmount, text};
use futures::future::join_all;
use http::StatusCode;
use std::cmp::Reverse;

/// Reports what a write-off would lose.
pub async fn at_stake(State(cx): State<Context>, Id(id): Id<CellId>) -> Reply<AtStake> {
    let record = known(&cx, &id).await?;
    look(&cx, id, &record).await.map(Json)
}

/// Writes the cell off, unless one of its nodes still has data.
pub async fn begin(State(cx): State<Context>, Id(id): Id<CellId>) -> Result<Accepted, Failure> {
    cx.relies_on_routing().await?;
    let record = known(&cx, &id).await?;
    let AtStake { not_lost, accounts, buckets, held, .. } = look(&cx, id.clone(), &record).await?;
    if let Some(why) = not_lost {
        return Err(Failure::conflict(why));
    }
    let held = held.map_or_else(String::new, |held| format!("; last known size: {}", text::bytes(held.bytes)));
    let mut note =
        format!("written off with {} and {}{held}", text::count(accounts, "account"), text::count(buckets, "bucket"));
    if read::is_on_hold(&cx.directory.view().await?)? {
        note += "; the recovered directory may not know all accounts that had moved here, and they now lack the writes \
                 of that time; look for backups from this cell with `bulkhead backup list --stored`";
    }
    let done = cx.directory.propose(Command::WriteOffCell { cell: id, note }).await?;
    operations::api::accepted(&cx, done).await
}

pub async fn discard_writes(State(cx): State<Context>, Id(cell): Id<CellId>) -> Result<StatusCode, Failure> {
    if read::written_off_cell(&cx.directory.view().await?, &cell)?.is_none() {
        return Err(Failure::conflict(format!("cell {cell} has not been written off")));
    }
    cx.directory.propose(StandbyCommand::NoteRescue { cell, rescue: record::gone::Rescue::Ended }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The accounts that were written off with a cell.
pub async fn list(
    State(cx): State<Context>,
    Id(id): Id<CellId>,
    Params(After { after }): Params<After>,
) -> Reply<Vec<WrittenOffAccount>> {
    known(&cx, &id).await?;
    let most = (ACCOUNTS_PER_ANSWER, WRITTEN_OFF_BUCKETS_PER_ANSWER);
    let found = crate::recovery::read::written_off_with(&cx.directory.view().await?, &id, after, most)?;
    let shown = |(account_id, record, buckets): (AccountId, record::gone::WrittenOff, Vec<String>)| WrittenOffAccount {
        account_id,
        display_name: record.display_name,
        email: record.email,
        written_off_at: record.at,
        buckets,
    };
    Ok(Json(found.into_iter().map(shown).collect()))
}

async fn known(cx: &Context, id: &CellId) -> Result<record::Cell, Failure> {
    let record = read::cell(&cx.directory.view().await?, id)?;
    Ok(record.ok_or_else(|| Refusal::NoSuchCell(id.clone()))?)
}

async fn look(cx: &Context, cell: CellId, record: &record::Cell) -> Result<AtStake, Failure> {
    // The new node of a replacement may have copied the data already.
    let joining = record.replacement.iter().filter_map(|replacement| replacement.planned.as_ref());
    let nodes = record.nodes.iter().chain(joining).filter(|_| cell::may_be_written_off(&record.state));
    let alive = join_all(nodes.map(|node| why_alive(cx, &cell, node))).await;
    let not_lost = alive.into_iter().flatten().next().map(|why| format!("cell {cell} is not lost: {why}"));
    let not_lost = not_lost.or(crate::transfers::standbys::api::could_fail_over(&cx.directory.view().await?, &cell)?);
    let copies = crate::transfers::standbys::api::copies::at_stake(&cx.directory.view().await?, &cell)?;
    let cells = read::cells(&cx.directory.local_view())?;
    cx.watch.recheck(&cx.cells, &cells, |id| copies.iter().any(|copy| copy.follows && copy.cell == *id)).await;
    // A copy whose cell is down too must not block the write-off. It can still be served afterwards.
    let usable = copies.iter().find(|copy| copy.follows && cx.watch.outage(&copy.cell).is_none());
    let not_lost = not_lost.or(usable.filter(|_| cell::may_be_written_off(&record.state)).map(|copy| {
        let account = copy.account_id;
        let other = &copy.cell;
        format!(
            "cell {other} has a copy of account {account} of cell {cell}: run `bulkhead account failover --cell {cell}` first, or delete the \
             copy with `bulkhead account moves release {account} --force`"
        )
    }));
    let mut accounts = 0;
    let mut buckets = 0;
    let mut largest = Vec::new();
    let mut after = None;
    loop {
        let batch = read::accounts_after(&cx.directory.view().await?, after, ACCOUNTS_PER_ANSWER)?;
        let Some((last, _)) = batch.last() else { break };
        after = Some(*last);
        for (account_id, record) in batch.into_iter().filter(|(_, record)| record.cell == cell) {
            accounts += 1;
            buckets += record.buckets;
            let record::Account { display_name, email, buckets, .. } = record;
            largest.push(AccountAtStake { account_id, display_name, email, buckets });
        }
        largest.sort_by_key(|account| (Reverse(account.buckets), account.account_id));
        largest.truncate(AT_STAKE_SHOWN);
    }
    let held = cx.watch.last_figures(&cell).map(|last| StorageAmount { bytes: last.bytes, objects: last.objects });
    Ok(AtStake { cell, not_lost, accounts, buckets, held, largest, copies })
}

/// Returns why this node blocks the write-off, or `None` if it is unreachable or restarted with an empty disk.
async fn why_alive(cx: &Context, id: &CellId, node: &CellNode) -> Option<String> {
    let number = node.node;
    let stop = cx.provisioner.local().map(|_| format!(" (`bulkhead node stop {}`)", Local::process_name(id, number)));
    let stop = format!("stop this node if you accept losing its data{}", stop.unwrap_or_default());
    match cx.cells.status(id, node.admin).await {
        Ok(status) if status.cell != *id || status.node != number || status.wiped || status.applied == 0 => None,
        Ok(_) => Some(format!(
            "node {number} is running and still has data; start the other nodes, run `bulkhead cell recover {id}`, or {stop}"
        )),
        Err(CellError::Unreachable { .. } | CellError::Unknown { silent: true, .. }) => None,
        // The token may be lost with the cell's files.
        Err(CellError::Token(_)) if cx.cells.is_silent(node).await => None,
        Err(error) => Some(format!(
            "a process is still listening at {}, the address of node {number}: {error}; {stop}",
            node.admin
        )),
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "json! unwraps inside")]
mod tests {
    use super::*;
    use crate::{recovery::controller::write_off, testing::World};
    use bulkhead_api::CellState;
    use http::Method;
    use serde_json::{Value, json};

    async fn create(world: &World, name: &str) -> String {
        let body = json!({ "name": name, "email": format!("{name}@example.com") });
        let (status, created) = world.call(Method::POST, "/v1/accounts", Some(body)).await;
        assert_eq!(status, StatusCode::CREATED, "{created}");
        created["account_id"].as_str().expect("an id").to_owned()
    }

    fn message(answer: &Value) -> &str {
        answer["message"].as_str().unwrap_or_default()
    }

    #[tokio::test]
    async fn only_a_cell_of_which_no_node_has_data_is_written_off_and_its_accounts_are_remembered() {
        let mut world = World::start().await;
        world.keep_deleted_for_a_week();
        let ada = create(&world, "ada").await;
        let eve = create(&world, "eve").await;
        let account = ada.parse().expect("an id");
        for bucket in ["photos", "films"] {
            world.propose(Command::ClaimBucket { bucket: bucket.into(), account }).await;
        }
        let record = world.record("c1");
        world.cx.watch.look(&world.cx.cells, &"c1".parse().expect("a label"), &record).await;
        let (_, at_stake) = world.call(Method::GET, "/v1/cells/c1/write-off", None).await;
        assert_eq!((&at_stake["accounts"], &at_stake["buckets"]), (&json!(2), &json!(2)), "{at_stake}");
        assert_eq!((&at_stake["held"]["bytes"], &at_stake["largest"][0]["account_id"]), (&json!(0), &json!(ada)));
        assert!(at_stake["not_lost"].as_str().is_some_and(|why| why.contains("not lost: node 1")), "{at_stake}");
        let write_off = async || world.call(Method::POST, "/v1/cells/c1/write-off", None).await;
        let (status, refused) = write_off().await;
        assert_eq!(status, StatusCode::CONFLICT);
        assert!(message(&refused).contains("node 1 is running and still has data"), "{refused}");

        world.cell.lock().is_empty = true;
        assert_eq!(world.call(Method::POST, &format!("/v1/accounts/{eve}/purge"), None).await.0, StatusCode::ACCEPTED);
        let (status, begun) = write_off().await;
        assert_eq!((status, &begun["state"]), (StatusCode::ACCEPTED, &json!("running")), "{begun}");
        let restore = async || world.call(Method::POST, &format!("/v1/accounts/{eve}/restore"), None).await;
        assert!(message(&restore().await.1).contains("only be restored from a backup"), "{:?}", restore().await);
        write_off::pass(&world.cx.directory).await.expect("readable");
        let (status, gone) = restore().await;
        assert_eq!(status, StatusCode::NOT_FOUND);
        assert!(message(&gone).contains("written off with its cell c1"), "{gone}");
        assert_eq!(world.record("c1").state, CellState::Dismantling { forget: false });
        assert_eq!(write_off().await.0, StatusCode::CONFLICT);

        let (_, listed) = world.call(Method::GET, "/v1/cells/c1/written-off", None).await;
        let of_ada = listed.as_array().expect("accounts").iter().find(|one| one["account_id"] == ada).expect("listed");
        assert_eq!((&of_ada["email"], &of_ada["buckets"]), (&json!("ada@example.com"), &json!(["films", "photos"])));
        let (_, rest) =
            world.call(Method::GET, &format!("/v1/cells/c1/written-off?after={}", ada.max(eve)), None).await;
        assert_eq!(rest, json!([]));
    }
}
