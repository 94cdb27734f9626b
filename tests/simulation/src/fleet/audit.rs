//! Reads everything in a fleet that has settled, and compares it with what was acknowledged.

use super::{
    features::{Fate, Rule},
    history::{Outcome, SKEW, Write},
    oracle::{self, exemptions},
    plan::ACCOUNTS,
    scenario::Fleet,
    tenant::{Reply, Request, elements},
};
use bulkhead_api::Account;
use serde_json::Value;
use std::{collections::BTreeSet, fs};

/// A version that a bucket lists, or that a failover has left behind.
struct Found {
    write: Write,
    /// `None` if it was left behind.
    version: Option<String>,
    is_readable: bool,
}

pub async fn run(fleet: &Fleet) {
    let listed: Vec<Account> = fleet.read("account list").await;
    let is_missing = |account: &usize| listed.iter().all(|one| one.account_id != fleet.id(*account));
    fleet.history_mut().missing = (0..ACCOUNTS).filter(is_missing).collect();
    for account in 0..ACCOUNTS {
        let mut found = Vec::new();
        if !is_missing(&account) {
            let buckets = fleet.insist(account, Request::new("GET", "")).await;
            fleet.require(buckets.is_done(), Rule::Settles, || format!("{} gets {buckets}", fleet.id(account)));
            for bucket in elements(buckets.text(), "Name").filter(|name| !name.starts_with("replicas")) {
                found.extend(versions(fleet, account, bucket).await);
            }
            let unsent = left_behind(fleet, account).await;
            if !unsent.is_empty() {
                oracle::check_risk_reported(fleet, format!("unsent writes of account {}", fleet.id(account))).await;
            }
            found.extend(unsent);
        }
        found.iter().for_each(|one| check_present(fleet, one));
        let acknowledged = fleet.history().acknowledged(account);
        acknowledged.iter().for_each(|write| check_acknowledged(fleet, write, &found));
        for path in acknowledged.iter().map(Write::path).collect::<BTreeSet<_>>() {
            let expected = fleet.history().current(account, &path, (fleet.now(), fleet.now()));
            if let Some(expected) = expected.filter(|_| !is_missing(&account)) {
                let reply = fleet.insist(account, Request::new("GET", &path)).await;
                let rule = if expected.is_some() { Rule::Readable } else { Rule::StaysDeleted };
                compare(fleet, rule, &path, expected, &reply);
            }
        }
    }
}

fn written(fleet: &Fleet, account: usize, path: &str, size: usize) -> Option<Write> {
    let is_it = |write: &&Write| write.size == size && write.account == account && write.path() == path;
    let write = fleet.history().writes.iter().find(is_it).cloned();
    fleet.require(write.is_some(), Rule::Readable, || format!("nobody wrote {size} bytes to {path}"));
    write
}

async fn versions(fleet: &Fleet, account: usize, bucket: &str) -> Vec<Found> {
    let listing = fleet.insist(account, Request::new("GET", format!("{bucket}?versions="))).await;
    let mut found = Vec::new();
    if !listing.is_done() {
        fleet.log(format!("tenant {}: list {bucket}: {listing}", fleet.id(account)));
    }
    for entry in elements(listing.text(), "Version") {
        let [key, version, size] = ["Key", "VersionId", "Size"].map(|name| elements(entry, name).next().expect(name));
        let path = format!("{bucket}/{key}");
        let Some(write) = written(fleet, account, &path, size.parse().expect("a size")) else { continue };
        let class = elements(entry, "StorageClass").next();
        fleet.require(class == Some(write.class()), Rule::Readable, || format!("{} has class {class:?}", write.name()));
        let request = Request::new("GET", format!("{path}?versionId={version}"));
        let reply = match fate(fleet, &write) {
            Fate::MayBeDestroyed => fleet.send(account, request).await,
            _ => fleet.insist(account, request).await,
        };
        if !reply.is_done() {
            fleet.log(format!("tenant {}: get {}: {reply}", fleet.id(account), write.name()));
        }
        let is_intact = !reply.is_done() || reply.body == write.body();
        fleet.require(is_intact, Rule::Readable, || format!("{} has wrong bytes", write.name()));
        found.push(Found { write, version: Some(version.into()), is_readable: reply.is_done() });
    }
    found
}

async fn left_behind(fleet: &Fleet, account: usize) -> Vec<Found> {
    if fleet.history().setbacks(account).next().is_none() {
        return Vec::new();
    }
    let report: Value = fleet.read(&format!("account unsent {} --download unsent", fleet.id(account))).await;
    let fetched = |one: &Value| {
        let bucket = one["bucket"].as_str().filter(|name| !name.starts_with("replicas"))?;
        let write =
            written(fleet, account, &format!("{bucket}/{}", one["key"].as_str()?), one["size"].as_u64()? as usize)?;
        let is_readable =
            one["file"].as_str().is_some_and(|file| fs::read(file).is_ok_and(|read| read == write.body()));
        fleet.log(format!("# left behind: {} {}", write.name(), one["skipped"].as_str().unwrap_or_default()));
        fleet.count("versions left behind".into());
        Some(Found { write, version: None, is_readable })
    };
    report["versions"].as_array().expect("a list").iter().filter_map(fetched).collect()
}

pub fn fate(fleet: &Fleet, write: &Write) -> Fate {
    let history = fleet.history();
    let now = fleet.now();
    if oracle::has_no_copy(&history, &history.events[write.event], &write.name()) {
        return Fate::MayBeDestroyed;
    }
    fleet.features.iter().map(|feature| feature.fate(&history, write, now)).max().unwrap_or(Fate::Kept)
}

fn check_acknowledged(fleet: &Fleet, write: &Write, found: &[Found]) {
    let history = fleet.history();
    let put = &history.events[write.event];
    let is_deleted =
        fleet.features.iter().any(|feature| feature.fate(&history, write, fleet.now()) == Fate::MayBeRemoved);
    if !is_deleted
        && oracle::has_no_copy(&history, put, &write.name())
        && found.iter().all(|one| one.write.name() != write.name())
    {
        oracle::check_loss_reported(fleet, put);
    }

    let rule = match fate(fleet, write) {
        Fate::Kept => Rule::Readable,
        Fate::Locked => Rule::Locked,
        Fate::MayBeRemoved | Fate::MayBeDestroyed => return fleet.count("versions excused".into()),
    };
    let may_be_left = history.may_be_undone(put);
    let is_in_place = |one: &Found| may_be_left || one.version.as_deref() == write.version.as_deref().or(Some("null"));
    let is_there = found.iter().any(|one| one.write.name() == write.name() && one.is_readable && is_in_place(one));
    fleet.count("versions required".into());
    fleet.require(is_there, rule, || format!("{} of account {} is lost", write.name(), fleet.id(write.account)));
}

fn check_present(fleet: &Fleet, Found { write, version, .. }: &Found) {
    let history = fleet.history();
    let name = write.name();
    let is_refused = history.events[write.event].outcome == Outcome::Refused;
    fleet.require(!is_refused, Rule::StaysDeleted, || format!("{name} exists although its PUT was refused"));
    let is_deleted = history.of(write.account, &["delete-version"]).any(|deletion| {
        let is_undone = history.may_be_undone(deletion) || history.since(deletion.began, write.account, &["merge"]);
        deletion.subject == name && deletion.is_done() && !is_undone
    });
    fleet.require(!is_deleted || *version != write.version, Rule::StaysDeleted, || format!("{name} is back"));
}

/// Checks the response to a GET against what the key must hold. An error proves nothing.
pub fn compare(fleet: &Fleet, rule: Rule, path: &str, expected: Option<Write>, reply: &Reply) {
    let is_right = match (&expected, reply.status) {
        (Some(write), 200) => reply.body == write.body(),
        (Some(write), 404) => write.key == "temporary" || rule != Rule::Truthful && fate(fleet, write) != Fate::Kept,
        (None, 200) => false,
        _ => true,
    };
    let expected = expected.map_or_else(|| "nothing".into(), |write| write.name());
    fleet.require(is_right, rule, || {
        format!("GET {path} returns {} bytes, {reply}; expected {expected}", reply.body.len())
    });
}

/// Checks that a command that began at `began` has brought back the objects that were current at `moment`.
pub async fn check_brought_back(
    fleet: &Fleet,
    account: usize,
    prefix: &str,
    (moment, began): (u64, u64),
    deletes: bool,
) {
    let paths: BTreeSet<_> = fleet.history().acknowledged(account).iter().map(Write::path).collect();
    for path in paths.iter().filter(|path| path.starts_with(prefix) && !path.ends_with("temporary")) {
        let expected = fleet.history().current(account, path, (moment - SKEW, moment + SKEW));
        let Some(expected) = expected.filter(|expected| deletes || expected.is_some()) else { continue };
        let reply = fleet.send(account, Request::new("GET", path)).await;
        let history = fleet.history();
        let rewrites = history.of(account, &history.rewriting).filter(|event| event.until() >= began).count();
        let changes =
            ["put", "delete", "delete-version", "delete-bucket", "tag", "hold", "lift-hold", "purge", "delete-account"];
        if rewrites == 1
            && !history.since(began - SKEW, account, &changes)
            && !exemptions::may_lack_past(&history, account)
        {
            fleet.count("objects brought back".into());
            compare(fleet, Rule::Truthful, path, expected, &reply);
        }
    }
}
