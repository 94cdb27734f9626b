//! Inspects, opens, closes and deletes the buckets of the destination.
//!
//! ```text
//!  New ── run ──► Open ── finish, or cancel --keep-objects ──► Finished
//!                  └───── cancel ──► Deleted
//! ```

use crate::{
    Destination, Error, Result, limits,
    objects::{self, Totals},
};
use bulkhead_model::{
    api::import::{BucketImport, ExpirationsPage, RuleExpirations, VersionsPage},
    names::check_bucket_name,
};
use bulkhead_s3::minio::RESERVED_BUCKET;
use bulkhead_s3_client::responses;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::Method;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BucketState {
    /// Not opened yet.
    New,
    Open,
    Finished,
    Deleted,
    /// Cannot be imported. An error finding gives the reason.
    Blocked,
}

#[derive(Debug, Clone, Serialize)]
pub struct BucketReport {
    pub name: String,
    pub state: BucketState,
    #[serde(flatten)]
    pub totals: Totals,
}

impl BucketReport {
    pub fn new(name: &str, state: BucketState) -> Self {
        Self { name: name.to_owned(), state, totals: Totals::default() }
    }
}

/// What the destination has under a bucket's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Occupant {
    OtherAccount,
    EmptyBucket,
    FilledBucket,
    Import(BucketImport),
}

/// Decides the state of a bucket, or returns why it cannot be imported.
pub fn classify(name: &str, occupant: Option<&Occupant>, source_name: &str) -> Result<BucketState, String> {
    match occupant {
        None => check_name(name).map(|()| BucketState::New),
        Some(Occupant::EmptyBucket) => Ok(BucketState::New),
        Some(Occupant::Import(import)) if import.source == source_name => {
            Ok(if import.is_open { BucketState::Open } else { BucketState::Finished })
        }
        Some(Occupant::Import(BucketImport { source, is_open })) => Err(format!(
            "the bucket {} imported from {source}. If that is the same service, add --source-name {source}",
            if *is_open { "is being" } else { "was" }
        )),
        Some(Occupant::FilledBucket) => {
            Err("the account has this bucket, and it is not empty. Empty it, or choose other buckets with --bucket"
                .into())
        }
        Some(Occupant::OtherAccount) => {
            Err("another account has this name. Check --account, or choose other buckets with --bucket".into())
        }
    }
}

pub fn check_name(name: &str) -> Result<(), String> {
    let reason = match check_bucket_name(name) {
        Err(error) => error.to_string(),
        Ok(()) if name == RESERVED_BUCKET => "this name is reserved".to_owned(),
        Ok(()) => return Ok(()),
    };
    Err(format!("{reason}. Copy the bucket to another name at the source, and choose buckets with --bucket"))
}

/// Lists the account's buckets. Waits until the destination accepts the import key, which is new.
pub async fn list(destination: &Destination) -> Result<BTreeSet<String>> {
    let call = destination.request(Method::GET, "", "");
    for _ in 0..limits::NEW_KEY_ATTEMPTS_MAX {
        let response = call.send_optional(&["InvalidAccessKeyId"]).await.map_err(|error| {
            Error::Usage(format!("{error}\nCheck --endpoint-url, which must be the S3 address of this fleet."))
        })?;
        if let Some(response) = response {
            let names = responses::bucket_names(response.body());
            return Ok(names.ok_or_else(|| call.invalid_response("expected a list of buckets"))?.into_iter().collect());
        }

        tokio::time::sleep(limits::NEW_KEY_POLL_INTERVAL).await;
    }

    Err(Error::Usage(
        "the destination does not know the import key.\nCheck --endpoint-url, which must be the S3 address of this \
         fleet."
            .into(),
    ))
}

/// Looks up all buckets of the account, and these other names. A name that is free or invalid has no entry.
pub async fn inspect(destination: &Destination, other_names: &BTreeSet<String>) -> Result<BTreeMap<String, Occupant>> {
    let own_names = list(destination).await?;
    let mut names = own_names.clone();
    names.extend(other_names.iter().filter(|name| check_name(name).is_ok()).cloned());

    let lookups: Vec<_> = names.iter().map(|name| find_occupant(destination, name, own_names.contains(name))).collect();
    let occupants: Vec<_> = stream::iter(lookups).buffered(limits::BUCKET_LOOKUPS_MAX).try_collect().await?;
    Ok(names.into_iter().zip(occupants).filter_map(|(name, occupant)| Some((name, occupant?))).collect())
}

async fn find_occupant(destination: &Destination, bucket: &str, is_own: bool) -> Result<Option<Occupant>> {
    // A build without imports responds with a listing.
    let get = |parameter| destination.request(Method::GET, bucket, "").query(parameter, "").query("max-keys", "1");
    match get("import-state").json::<Option<BucketImport>>().await {
        Err(error) if error.code() == Some("NoSuchBucket") => Ok(None),
        Err(error) if !is_own && error.status() == Some(http::StatusCode::FORBIDDEN) => {
            Ok(Some(Occupant::OtherAccount))
        }
        Ok(_) if !is_own => Ok(Some(Occupant::OtherAccount)),
        Err(error @ Error::InvalidResponse { .. }) => {
            Err(Error::Usage(format!("{error}\nIf the cell runs a build without imports, upgrade it first.")))
        }
        Err(error) => Err(error),
        Ok(Some(import)) => Ok(Some(Occupant::Import(import))),
        Ok(None) => {
            let page: VersionsPage = get("import-versions").json().await?;
            Ok(Some(if page.versions.is_empty() { Occupant::EmptyBucket } else { Occupant::FilledBucket }))
        }
    }
}

pub async fn create(destination: &Destination, bucket: &str) -> Result<()> {
    destination.request(Method::PUT, bucket, "").send_optional(&["BucketAlreadyOwnedByYou"]).await.map(drop)
}

/// Makes the destination's key the only writer of the bucket.
pub async fn open(destination: &Destination, bucket: &str, source_name: &str) -> Result<()> {
    set_state(destination, bucket, BucketImport { source: source_name.to_owned(), is_open: true }).await
}

/// Allows writes, and enables the lifecycle rules.
pub async fn close(destination: &Destination, bucket: &str, source_name: &str) -> Result<()> {
    set_state(destination, bucket, BucketImport { source: source_name.to_owned(), is_open: false }).await
}

async fn set_state(destination: &Destination, bucket: &str, state: BucketImport) -> Result<()> {
    let body = serde_json::to_vec(&state).expect("the state has only plain values");
    destination.request(Method::PUT, bucket, "").query("import-state", "").body(body).send().await.map(drop)
}

/// Returns what each lifecycle rule of the bucket would delete now. Omits the rules that would delete nothing.
pub async fn preview_expirations(destination: &Destination, bucket: &str) -> Result<BTreeMap<String, RuleExpirations>> {
    let first_page = destination.request(Method::GET, bucket, "").query("import-expirations", "");
    let mut call = first_page.clone();
    let mut rules: BTreeMap<String, RuleExpirations> = BTreeMap::new();
    loop {
        let page: ExpirationsPage = call.json().await?;
        for (id, addition) in page.rules {
            let total = rules.entry(id).or_default();
            total.current_objects += addition.current_objects;
            total.noncurrent_versions += addition.noncurrent_versions;
            total.delete_markers += addition.delete_markers;
            total.bytes += addition.bytes;
            if total.example_keys.is_empty() {
                total.example_keys = addition.example_keys;
            }
        }

        let Some(token) = page.next else { return Ok(rules) };
        call = first_page.clone().query("continuation-token", &token);
    }
}

/// Deletes open buckets, or with `keep_objects` closes them as they are. Changes nothing if one of them is not open.
pub async fn cancel(
    destination: &Destination,
    names: &BTreeSet<String>,
    keep_objects: bool,
    options: &objects::Options,
) -> Result<Vec<BucketReport>> {
    let occupants = inspect(destination, names).await?;
    let mut reports = Vec::new();
    let mut open_buckets = Vec::new();
    for name in names {
        match occupants.get(name) {
            Some(Occupant::Import(import)) if import.is_open => open_buckets.push((name, &import.source)),
            // The next two cases let an interrupted command be repeated.
            Some(Occupant::Import(_)) if keep_objects => reports.push(BucketReport::new(name, BucketState::Finished)),
            None if !keep_objects => options.findings.warning(name, "the bucket does not exist"),
            Some(Occupant::OtherAccount) | None => {
                return Err(Error::Usage(format!("the account has no bucket {name}; nothing was changed")));
            }
            Some(Occupant::Import(_) | Occupant::EmptyBucket | Occupant::FilledBucket) => {
                return Err(Error::Usage(format!(
                    "bucket {name} is not open for importing, so it may be in use; nothing was changed"
                )));
            }
        }
    }

    for (name, source_name) in open_buckets {
        let mut report = BucketReport::new(name, BucketState::Open);
        if let Err(error) = cancel_bucket(destination, &mut report, source_name, keep_objects, options).await {
            options.findings.error(name, error);
        }
        reports.push(report);
    }

    reports.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(reports)
}

async fn cancel_bucket(
    destination: &Destination,
    report: &mut BucketReport,
    source_name: &str,
    keep_objects: bool,
    options: &objects::Options,
) -> Result<()> {
    open(destination, &report.name, source_name).await?;
    if keep_objects {
        close(destination, &report.name, source_name).await?;
        report.state = BucketState::Finished;
        return Ok(());
    }

    report.totals = objects::delete_all(destination, &report.name, options).await?;
    match destination.request(Method::DELETE, &report.name, "").send_optional(&["NoSuchBucket"]).await {
        Ok(_) => report.state = BucketState::Deleted,
        Err(error) if error.code() == Some("BucketNotEmpty") => options.findings.error(
            &report.name,
            "some versions could not be deleted, so the bucket stays open. To close it as it is, add --keep-objects",
        ),
        Err(error) => return Err(error),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn import(source: &str, is_open: bool) -> Occupant {
        Occupant::Import(BucketImport { source: source.into(), is_open })
    }

    #[test]
    fn only_free_names_empty_buckets_and_imports_of_the_same_source_are_usable() {
        for (name, occupant, expected) in [
            ("photos", None, Some(BucketState::New)),
            ("photos", Some(Occupant::EmptyBucket), Some(BucketState::New)),
            ("photos", Some(import("old", true)), Some(BucketState::Open)),
            ("photos", Some(import("old", false)), Some(BucketState::Finished)),
            ("photos", Some(import("other", true)), None),
            ("photos", Some(import("other", false)), None),
            ("photos", Some(Occupant::FilledBucket), None),
            ("photos", Some(Occupant::OtherAccount), None),
            ("Photos", None, None),
            ("minio", None, None),
        ] {
            assert_eq!(classify(name, occupant.as_ref(), "old").ok(), expected, "{name}: {occupant:?}");
        }
    }
}
