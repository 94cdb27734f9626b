//! Clients that write, read, delete, lock and list versions.
//!
//! Versions are deleted only of [`KEYS`], which no other operation uses: a deletion changes what a plain GET returns, and the check of
//! [`crate::book`] does not know that.

use crate::{
    client::{BUCKET, Client, Ended, Reply},
    furnish::BucketKind,
    ledger::{Fate, Place, Stored},
    workload::new_content,
};
use bulkhead_cell_ops::etag;
use bulkhead_loadtest::client::{Call, Payload, Refusal};
use http::Method;
use std::{cmp::Reverse, collections::BTreeMap};

/// The keys whose versions are deleted and locked.
pub const KEYS: [&str; 3] = ["a/v", "v", "v/1"];
/// The most versions that a client asks for in one page.
const PAGE: u64 = 200;
/// Retention lasts 2, 4, 8 or more seconds, in so many steps, so that some ends during the run and some does not.
const RETENTION_LENGTHS: u64 = 10;

/// Runs a random operation.
pub async fn work(client: &mut Client) {
    match client.env.rng.below(20) {
        0..7 => {
            let place = client.book.ledger().any(&client.env.rng, &[]);
            if let Some(place) = place {
                read(client, &place).await;
            }
        }
        7..10 => drop(put(client, None).await),
        10 => delete(client).await,
        11..14 => {
            let place = client.book.ledger().any(&client.env.rng, &KEYS);
            if let Some(place) = place {
                remove(client, &place).await;
            }
        }
        14..16 => {
            let after = client.book.ledger().any(&client.env.rng, &[]);
            list(client, after, 2).await;
        }
        _ if client.bucket == BucketKind::Locked => lock(client).await,
        _ => drop(put(client, None).await),
    }
}

/// Records the version that a write made, and returns it. `content` is `None` for a deletion.
pub fn remember(client: &Client, key: &str, begun: u64, content: Option<u64>, ended: &Ended<Reply>) -> Option<Place> {
    let reply = match (ended, content) {
        (Ended::Done(reply), _) => reply,
        (Ended::Refused(_) | Ended::Not, Some(content)) => {
            client.book.ledger().add_never(content);
            return None;
        }
        (Ended::Refused(_) | Ended::Not | Ended::Unknown, _) => return None,
    };
    let is_versioned = client.bucket != BucketKind::Plain;
    if reply.version.is_some() != is_versioned || reply.is_marker != (is_versioned && content.is_none()) {
        client.book.violation(format!("a write of {key} to a {:?} bucket was answered with {reply:?}", client.bucket));
    }
    let place = (key.to_owned(), Reverse(reply.version.clone()?));
    let stored = content.map_or(Stored::Marker, Stored::Content);
    let written = (begun, client.book.moment());
    let added = client.book.ledger().add(&place, stored, written);
    client.book.require(added);
    Some(place)
}

fn key(client: &Client) -> &'static str {
    KEYS[usize::try_from(client.env.rng.below(KEYS.len() as u64)).expect("few keys")]
}

/// Puts an object, with COMPLIANCE retention if there is a date.
async fn put(client: &mut Client, until: Option<u64>) -> Option<Place> {
    let key = key(client);
    let content = new_content(client);
    let mut call = Call::new(Method::PUT, BUCKET, key).payload(Payload::Bytes(client.book.content(content)));
    if let Some(until) = until {
        call = call.header("x-amz-object-lock-mode", "COMPLIANCE");
        call = call.header("x-amz-object-lock-retain-until-date", date(until));
    }
    let begun = client.book.moment();
    let ended = client.ask("put version", call).await;
    if let Ended::Refused(why) = &ended {
        expect_past(client, until, why);
    }
    let place = remember(client, key, begun, Some(content), &ended)?;
    if let Some(until) = until {
        let locked = client.book.ledger().lock(&place, until, client.wall());
        client.book.require(locked);
    }
    Some(place)
}

/// A refusal to lock is right only if the date has passed.
fn expect_past(client: &Client, until: Option<u64>, why: &Refusal) {
    let now = client.wall();
    if !until.is_some_and(|until| client.book.ledger().may_be_past(until, now)) {
        client.book.violation(format!("at {now}, a write with retention until {until:?} was refused: {why}"));
    }
}

/// Deletes a key, by a delete marker.
async fn delete(client: &mut Client) {
    let key = key(client);
    let begun = client.book.moment();
    let ended = client.ask("delete", Call::new(Method::DELETE, BUCKET, key)).await;
    if let Ended::Refused(why) = &ended {
        client.book.violation(format!("a deletion of {key} was refused: {why}"));
    }
    remember(client, key, begun, None, &ended);
}

/// Puts an object under retention, and tries to delete it before the date.
async fn lock(client: &mut Client) {
    let until = (client.wall() / 1_000 + (2 << client.env.rng.below(RETENTION_LENGTHS))) * 1_000;
    let at_once = client.env.rng.below(2) == 0;
    let Some(place) = put(client, at_once.then_some(until)).await else { return };
    if !at_once {
        retain(client, &place, until).await;
    }
    for _ in 0..2 {
        remove(client, &place).await;
        tokio::time::sleep(client.env.rng.jitter(client.think)).await;
    }
}

/// Puts an existing version under retention.
async fn retain(client: &mut Client, place: &Place, until: u64) {
    let (key, Reverse(id)) = place;
    let date = date(until);
    let document = format!("<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>{date}</RetainUntilDate></Retention>");
    let call = Call::new(Method::PUT, BUCKET, key).query("retention", "").query("versionId", id);
    client.book.ledger().ask_lock(place);
    let begun = client.book.moment();
    let ended = client.ask("lock version", call.payload(Payload::Bytes(document.into()))).await;
    let now = client.wall();
    let right = match ended {
        Ended::Done(_) => client.book.ledger().lock(place, until, now),
        Ended::Refused(why) if why.code == "NoSuchVersion" => client.book.ledger().check(place, begun, None, now),
        Ended::Refused(why) => return expect_past(client, Some(until), &why),
        Ended::Not | Ended::Unknown => return,
    };
    client.book.require(right);
}

/// Deletes a version by its id, unless another client does.
async fn remove(client: &mut Client, place: &Place) {
    if !client.book.ledger().begin_deletion(place) {
        return;
    }
    let (key, Reverse(id)) = place;
    let ended = client.ask("delete version", Call::new(Method::DELETE, BUCKET, key).query("versionId", id)).await;
    let moment = client.book.moment();
    let now = client.wall();
    let right = match ended {
        Ended::Done(_) => {
            client.book.count(|tally| tally.versions_deleted += 1);
            client.book.ledger().end_deletion(place, Fate::Deleted(moment), now)
        }
        Ended::Refused(why) if why.status == 403 => {
            client.book.count(|tally| tally.locks_held += 1);
            client.book.ledger().refuse_deletion(place)
        }
        Ended::Refused(why) => Err(format!("a deletion of {place:?} was refused: {why}")),
        Ended::Not => client.book.ledger().end_deletion(place, Fate::Kept, now),
        Ended::Unknown => return,
    };
    client.book.require(right);
}

/// Reads a version by its id. Returns whether there was an answer.
async fn read(client: &mut Client, place: &Place) -> bool {
    let (key, Reverse(id)) = place;
    for _ in 0..client.tries() {
        let begun = client.book.moment();
        let seen = match client.ask("get version", Call::new(Method::GET, BUCKET, key).query("versionId", id)).await {
            Ended::Done(reply) => {
                let Some(content) = client.book.recognise(&reply.body).filter(|_| reply.version.as_ref() == Some(id))
                else {
                    client.book.violation(format!("{place:?}: {} bytes of another version", reply.body.len()));
                    return true;
                };
                client.book.dated(content, reply.modified);
                Some(Stored::Content(content))
            }
            Ended::Refused(why) if why.code == "MethodNotAllowed" => Some(Stored::Marker),
            Ended::Refused(why) if why.code == "NoSuchVersion" => None,
            Ended::Refused(why) => {
                client.book.violation(format!("a read of {place:?} was refused: {why}"));
                return true;
            }
            Ended::Not | Ended::Unknown => {
                client.pause().await;
                continue;
            }
        };
        client.book.count(|tally| tally.versions_read += 1);
        let right = client.book.ledger().check(place, begun, seen, client.wall());
        client.book.require(right);
        return true;
    }
    false
}

/// Lists the versions after this one, in at most so many pages. Returns whether all were answered.
async fn list(client: &mut Client, after: Option<Place>, pages: usize) -> bool {
    let mut after = after;
    for _ in 0..pages {
        match list_page(client, after.as_ref()).await {
            None => return false,
            Some(None) => return true,
            Some(next) => after = next,
        }
    }
    true
}

/// Lists and checks one page. Returns where the next one begins, if there is one; `None` if there was no answer.
async fn list_page(client: &mut Client, after: Option<&Place>) -> Option<Option<Place>> {
    for _ in 0..client.tries() {
        let mut call = Call::new(Method::GET, BUCKET, "");
        if let Some((key, _)) = after {
            call = call.query("key-marker", key);
        }
        call = call.query("max-keys", (1 + client.env.rng.below(PAGE)).to_string());
        if let Some((_, Reverse(id))) = after {
            call = call.query("version-id-marker", id);
        }
        let begun = client.book.moment();
        match client.ask("list versions", call.query("versions", "")).await {
            Ended::Done(reply) => {
                client.book.count(|tally| tally.version_pages += 1);
                let page = Page::parse(client, &String::from_utf8_lossy(&reply.body));
                let checked = page.and_then(|page| page.check(client, begun, after).map(|()| page.next));
                return checked.inspect_err(|why| client.book.violation(format!("a listing of versions: {why}"))).ok();
            }
            Ended::Refused(why) => {
                client.book.violation(format!("a listing of versions was refused: {why}"));
                return None;
            }
            Ended::Not | Ended::Unknown => client.pause().await,
        }
    }
    None
}

/// A page of versions.
struct Page {
    /// Each with whether it is said to be the latest of its key.
    versions: Vec<(Place, Stored, bool)>,
    /// The last version of the page, if more follow.
    next: Option<Place>,
}

impl Page {
    fn parse(client: &Client, document: &str) -> Result<Self, String> {
        let place =
            |part: &str, key: &str, id: &str| Some((text(part, key)?.to_owned(), Reverse(text(part, id)?.to_owned())));
        // Delete markers are versions without an ETag.
        let document = document.replace("DeleteMarker>", "Version>");
        let (head, versions) = document.split_once("<Version>").unwrap_or((document.as_str(), ""));
        let version = |part: &str| {
            let stored = match text(part, "ETag") {
                None => Stored::Marker,
                Some(tag) => Stored::Content(client.book.version(etag::parse(&tag.replace("&quot;", "\""))?)?),
            };
            Some((place(part, "Key", "VersionId")?, stored, text(part, "IsLatest")? == "true"))
        };
        let parts = versions.split("<Version>").filter(|part| !part.is_empty());
        let versions = parts.map(|part| version(part).ok_or_else(|| format!("nobody wrote {part}")));
        Ok(Self {
            versions: versions.collect::<Result<_, _>>()?,
            next: place(head, "NextKeyMarker", "NextVersionIdMarker"),
        })
    }

    /// Checks the page after `after`, which was requested at moment `begun`.
    fn check(&self, client: &Client, begun: u64, after: Option<&Place>) -> Result<(), String> {
        let mut previous = after;
        for (at, (place, _, is_latest)) in self.versions.iter().enumerate() {
            if previous.is_some_and(|previous| previous >= place) {
                return Err(format!("{place:?} comes after {previous:?}"));
            }
            let is_first = previous.is_none_or(|previous| previous.0 != place.0);
            // The first of a page may have become the latest of its key since the last page.
            if *is_latest != is_first && (is_first || at > 0) {
                return Err(format!("{place:?} after {previous:?} is said to be the latest: {is_latest}"));
            }
            previous = Some(place);
        }
        if self.next.is_some() && self.next.as_ref() != previous {
            return Err(format!("it ends with {previous:?}, and the next page begins after {:?}", self.next));
        }
        let listed: BTreeMap<Place, Stored> =
            self.versions.iter().map(|(place, stored, _)| (place.clone(), *stored)).collect();
        let bounds = (after, self.next.as_ref());
        let wrong = client.book.ledger().check_page(begun, bounds, &listed, client.wall());
        wrong.into_iter().for_each(|what| client.book.violation(what));
        Ok(())
    }
}

/// The text of the first element of this name.
fn text<'d>(document: &'d str, name: &str) -> Option<&'d str> {
    let (_, rest) = document.split_once(&format!("<{name}>"))?;
    Some(rest.split_once(&format!("</{name}>"))?.0)
}

/// The date of a whole second, in milliseconds since 1970, as in headers and documents of object lock.
fn date(ms: u64) -> String {
    let format = time::macros::format_description!("[year]-[month]-[day]T[hour]:[minute]:[second]Z");
    let time = time::OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000);
    time.expect("a time of this century").format(format).expect("a date has all components")
}

/// Lists and reads every version after all faults have ended, and tries to delete those that are or were locked.
pub async fn read_everything(client: &mut Client) {
    if !list(client, None, usize::MAX).await {
        client.book.violation("versions cannot be listed although all faults have ended".into());
    }
    let places = client.book.ledger().places();
    for place in places {
        if !read(client, &place).await {
            client.book.violation(format!("{place:?} cannot be read although all faults have ended"));
        }
    }
    let locked = client.book.ledger().locked();
    for place in locked {
        for _ in 0..client.tries() {
            remove(client, &place).await;
            if !client.book.ledger().is_overdue(&place, client.wall()) {
                break;
            }
            client.pause().await;
        }
        if client.book.ledger().is_overdue(&place, client.wall()) {
            client.book.violation(format!("{place:?} cannot be deleted although its date has passed"));
        }
    }
}
