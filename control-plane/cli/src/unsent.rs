//! `bulkhead account unsent`: lists, downloads and merges the writes that a failover left behind.

use super::{
    CliError, Connection, Output,
    output::{table, time},
    question::TypedName,
    who::Who,
};
use crate::{
    endpoints::standbys,
    limits::{FILE_KEY_CHARS_MAX, MERGES_AT_ONCE},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_api::{AwaitedCell, Failover, KeptBytes, KeptMerged, KeptVersions, ListKept, MergeKept, ReadKept};
use bulkhead_model::{
    api::control_plane::{KeptVersion, UnsentChange},
    error_text::ChangeKind,
    text::{bytes, count},
};
use bulkhead_service::durable;
use clap::Args;
use futures::{FutureExt as _, StreamExt as _, stream};
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

#[derive(Debug, Args)]
pub struct Unsent {
    /// Account name, email address or id.
    account: Who,
    /// Include only the unsent versions in this bucket.
    #[arg(long, conflicts_with = "abandon")]
    bucket: Option<String>,
    /// Download the unsent versions to this directory, decrypted.
    ///
    /// The data passes through the control plane, even outside the account's allowed regions.
    #[arg(long, value_name = "DIRECTORY", group = "action")]
    download: Option<PathBuf>,
    /// Write the unsent versions back to their buckets.
    ///
    /// Newer writes are never overwritten. Exits with status 1 if a version is skipped.
    #[arg(long, group = "action")]
    merge: bool,
    /// Download or merge the versions whose KMS key is missing, instead of skipping them.
    ///
    /// They are merged with SSE-S3.
    #[arg(long, requires = "action", conflicts_with = "abandon")]
    allow_sse_s3: bool,
    /// Leave out the versions that are not among the unsent changes of the last failover.
    ///
    /// The tenant may have deleted those on purpose since.
    #[arg(long, requires = "merge")]
    only_unsent: bool,
    /// Delete the versions that cannot be copied from the previous cell.
    ///
    /// The previous cell can then become a standby. Fails if any of the versions is locked.
    #[arg(long, group = "action")]
    abandon: bool,
    #[command(flatten)]
    confirmed: TypedName,
}

#[derive(Default, Serialize)]
struct Listed {
    #[serde(flatten)]
    last: Option<Failover>,
    /// `null` if the account's cell does not answer.
    kept: Option<Vec<KeptVersion>>,
    awaited: Vec<AwaitedCell>,
}

/// What a merge or a download did with one version.
#[derive(Serialize)]
struct Handled {
    #[serde(flatten)]
    version: KeptVersion,
    file: Option<PathBuf>,
    skipped: Option<String>,
    has_lost_grants: bool,
}

#[derive(Serialize)]
struct Report {
    versions: Vec<Handled>,
    /// The number of versions that `--only-unsent` has excluded.
    left_out: usize,
    awaited: Vec<AwaitedCell>,
}

impl Unsent {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        if self.abandon {
            return self.give_up(api).await;
        }
        if !self.merge && self.download.is_none() {
            return self.list(api).await;
        }
        let (mut kept, awaited) = self.kept(api).await?;
        let saved = kept.len();
        if self.only_unsent {
            let incomplete = || CliError::Refused("the list of unsent changes is not complete".into());
            kept = among_changes(&self.last_failover(api).await?, &kept).ok_or_else(incomplete)?;
        }
        let left_out = saved - kept.len();

        let mut versions = Vec::new();
        if let Some(directory) = &self.download {
            for version in kept {
                let file = directory.join(&version.bucket).join(file_name(&version));
                let skipped = self.fetch(api, &version, &file).await.err().map(|error| error.to_string());
                versions.push(Handled {
                    version,
                    file: skipped.is_none().then_some(file),
                    skipped,
                    has_lost_grants: false,
                });
            }
        } else {
            let merges = stream::iter(kept).map(|version| self.merge_one(api, version).boxed());
            versions = merges.buffered(MERGES_AT_ONCE).collect().await;
        }
        Ok(report(if self.merge { "Merged" } else { "Downloaded" }, &Report { versions, awaited, left_out }))
    }

    async fn kept(&self, api: &Connection) -> Result<(Vec<KeptVersion>, Vec<AwaitedCell>), CliError> {
        let KeptVersions { mut versions, mut has_more, awaited } =
            api.send(standbys::LIST_UNSENT.of(&self.account), &ListKept::default()).await?;
        while let Some(after) = versions.last().filter(|_| has_more).map(|last| last.id.clone()) {
            let page = api.send(standbys::LIST_UNSENT.of(&self.account), &ListKept { after }).await?;
            has_more = page.has_more;
            versions.extend(page.versions);
        }
        versions.retain(|version| self.bucket.as_ref().is_none_or(|only| *only == version.bucket));
        Ok((versions, awaited))
    }

    async fn last_failover(&self, api: &Connection) -> Result<Failover, CliError> {
        let mut last = api.call(standbys::LAST_FAILOVER.of(&self.account)).await?;
        for page in 1..last.pages {
            last.changes
                .extend(api.call(standbys::LAST_FAILOVER.of(&self.account).with("page", Some(page))).await?.changes);
        }
        Ok(last)
    }

    async fn list(&self, api: &Connection) -> Result<Output, CliError> {
        let last = self.last_failover(api).await;
        let kept = self.kept(api).await;
        // A directory that was recovered from an older snapshot may lack the failover, although versions are kept.
        let has_versions = kept.as_ref().is_ok_and(|(kept, awaited)| !kept.is_empty() || !awaited.is_empty());
        let (mut text, last) = match last {
            Ok(last) => {
                let text = api.with_names(&changes_text(&last)).await;
                (text, Some(last))
            }
            Err(error) if has_versions => (format!("The changes cannot be listed: {error}\n"), None),
            Err(error) => return Err(error),
        };
        match kept {
            Ok((kept, awaited)) => {
                text.push_str(&kept_text(&self.account, &kept));
                text.push_str(&deleted_text(last.as_ref(), &kept));
                text.push_str(&awaited_text(&awaited));
                Ok(Output::new(text, &Listed { last, kept: Some(kept), awaited }))
            }
            Err(error) => {
                text.push_str(&format!("The unsent versions cannot be listed: {error}\n"));
                Ok(Output::new(text, &Listed { last, ..Listed::default() }).ending_with(1))
            }
        }
    }

    async fn merge_one(&self, api: &Connection, version: KeptVersion) -> Handled {
        let wanted = MergeKept { id: version.id.clone(), allow_sse_s3: self.allow_sse_s3 };
        let merged = api.send(standbys::MERGE_UNSENT.of(&self.account), &wanted).await;
        let KeptMerged { skipped, has_lost_grants } =
            merged.unwrap_or_else(|error| KeptMerged { skipped: Some(error.to_string()), has_lost_grants: false });
        Handled { version, file: None, skipped, has_lost_grants }
    }

    /// The file appears only when it is complete.
    async fn fetch(&self, api: &Connection, version: &KeptVersion, file: &Path) -> Result<(), CliError> {
        let failed = |why: io::Error| CliError::Refused(format!("{}: {why}", file.display()));
        let partial = file.with_extension("partial");
        file.parent().map_or(Ok(()), fs::create_dir_all).map_err(failed)?;
        let to = OpenOptions::new().write(true).create(true).truncate(true).mode(durable::PRIVATE).open(&partial);
        let mut to = to.map_err(failed)?;
        let mut offset = 0;
        let written = async {
            while offset < version.size {
                let wanted = ReadKept { id: version.id.clone(), offset, allow_sse_s3: self.allow_sse_s3 };
                let KeptBytes { base64 } = api.send(standbys::READ_UNSENT.of(&self.account), &wanted).await?;
                let bytes = STANDARD.decode(base64).ok().filter(|bytes| !bytes.is_empty());
                let bytes = bytes.ok_or_else(|| CliError::Refused("the control plane returned no data".into()))?;
                to.write_all(&bytes).map_err(failed)?;
                offset += bytes.len() as u64;
            }
            durable::publish(&partial, file).map_err(failed)
        };
        let written = written.await;
        if written.is_err() {
            // Report the download error, even if the cleanup fails too.
            drop(fs::remove_file(&partial));
        }
        written
    }

    async fn give_up(&self, api: &Connection) -> Result<Output, CliError> {
        let what = "This permanently deletes the unsent versions that could not be copied from the previous cell.";
        self.confirmed.demand(what, &self.account.to_string())?;
        let abandoned = api.call(standbys::ABANDON_UNSENT.of(&self.account)).await?;
        let mut text = format!("Abandoned {}.\n", count(abandoned.versions.len() + abandoned.unlisted, "unsent write"));
        abandoned.versions.iter().for_each(|name| text.push_str(&format!("  {name}\n")));
        Ok(Output::new(text, &abandoned))
    }
}

/// Tenants choose keys, so only harmless characters of a key are used. A digest of the id makes the name unique.
fn file_name(version: &KeptVersion) -> String {
    let harmless = |letter: char| if letter.is_ascii_alphanumeric() || "-.".contains(letter) { letter } else { '_' };
    let key: String = version.key.chars().take(FILE_KEY_CHARS_MAX).map(harmless).collect();
    format!("{}-{key}", hex::encode(&Sha256::digest(&version.id)[..8]))
}

fn report(verb: &str, report: &Report) -> Output {
    let Report { versions, awaited, left_out } = report;
    let row = |one: &Handled| {
        let saved = one.file.as_ref().map(|file| file.display().to_string());
        let changed = one.has_lost_grants.then(|| "merged without its public grants, which the bucket blocks".into());
        let result = one.skipped.as_ref().map(|why| format!("skipped: {why}")).or(saved).or(changed)?;
        let KeptVersion { bucket, key, version, .. } = &one.version;
        Some([bucket.clone(), key.escape_debug().to_string(), version.clone(), result])
    };
    let rows: Vec<_> = versions.iter().filter_map(row).collect();
    let mut text = String::new();
    if !rows.is_empty() {
        text = table(["bucket", "key", "version", "result"], rows, "");
    }
    let skipped = versions.iter().filter(|one| one.skipped.is_some()).count();
    text.push_str(&format!("{verb} {} and skipped {skipped}.\n", count(versions.len() - skipped, "version")));
    if *left_out > 0 {
        text.push_str(&format!("Left out {}, which you can still merge.\n", count(*left_out, "saved version")));
    }
    text.push_str(&awaited_text(awaited));
    Output::new(text, report).ending_with((skipped > 0 || !awaited.is_empty()).into())
}

fn awaited_text(awaited: &[AwaitedCell]) -> String {
    let line = |AwaitedCell { cell, why }: &AwaitedCell| {
        let why = why.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
        format!("Cell {cell} may have further versions that have not been copied yet{why}\n")
    };
    awaited.iter().map(line).collect()
}

fn kept_text(account: &Who, kept: &[KeptVersion]) -> String {
    if kept.is_empty() {
        return "No unsent versions are available.\n".into();
    }
    let row = |one: &KeptVersion| {
        let key = one.key.escape_debug().to_string();
        let until = one.kept_until.map_or_else(|| "legal hold".into(), time);
        [time(one.written), one.bucket.clone(), key, one.version.clone(), bytes(one.size), until]
    };
    format!(
        "Found {}. Merge with `bulkhead account unsent {account} --merge`, or save with --download.\n{}",
        count(kept.len(), "unsent version"),
        table(["written", "bucket", "key", "version", "size", "kept until"], kept.iter().map(row), "")
    )
}

/// The versions that the failover lists as written. `None` if its list is not complete.
fn among_changes(last: &Failover, kept: &[KeptVersion]) -> Option<Vec<KeptVersion>> {
    let mut changed = BTreeMap::<_, Vec<_>>::new();
    last.changes.iter().for_each(|one| changed.entry((one.bucket.as_ref(), one.name.as_ref())).or_default().push(one));

    // A version that has only become noncurrent is listed too, but not as an object.
    let unsent = kept.iter().filter(|kept| {
        changed.get(&(Some(&kept.bucket), Some(&kept.key))).into_iter().flatten().any(|change| {
            change.version.as_ref().is_none_or(|version| *version == kept.version)
                && (kept.is_locked || ChangeKind::from_text(&change.what) == ChangeKind::Object)
        })
    });
    (last.unsent.is_some() && last.why.is_none()).then(|| unsent.cloned().collect())
}

fn deleted_text(last: Option<&Failover>, kept: &[KeptVersion]) -> String {
    match last.and_then(|last| among_changes(last, kept)) {
        Some(unsent) if unsent.len() < kept.len() => format!(
            "The unsent changes do not account for {}, which the tenant may have deleted after the failover. \
             A merge brings all versions back unless you add --only-unsent.\n",
            count(kept.len() - unsent.len(), "version")
        ),
        None if !kept.is_empty() => "The list may include versions that the tenant has deleted since.\n".into(),
        Some(_) | None => String::new(),
    }
}

fn changes_text(last: &Failover) -> String {
    let Failover { account_id, from, to, at, .. } = last;
    let mut text = format!("Account {account_id} failed over from {from} to {to} at {}.\n", time(*at));
    let Some(unsent) = last.unsent.map(|unsent| count(unsent, "change")) else {
        text.push_str(&format!("Unsent writes can be listed once cell {from} is back.\n"));
        if let Some(in_sync) = last.in_sync {
            text.push_str(&format!("All writes before {} reached the standby.\n", time(in_sync.at)));
        }
        return text;
    };
    let row = |one: &UnsentChange| {
        let [bucket, name, version] =
            [&one.bucket, &one.name, &one.version].map(|field| field.clone().unwrap_or_default());
        [time(one.at), one.what.clone(), bucket, name.escape_debug().to_string(), version]
    };
    let rows: Vec<_> = last.changes.iter().map(row).collect();
    text.push_str(&match &last.why {
        Some(why) => format!("At least {unsent} did not reach the standby. The list is not complete: {why}\n"),
        None => format!("{unsent} did not reach the standby.\n"),
    });
    if !rows.is_empty() {
        text.push_str(&table(["time", "change", "bucket", "name", "version"], rows, ""));
    }
    if last.changes.iter().any(|one| ChangeKind::from_text(&one.what) == ChangeKind::EncryptionKeyWritten) {
        text.push_str(
            "Missing KMS keys are copied without their aliases, and the tenant must enable them. A key is not copied if \
             it is pending deletion or if either cell has not been upgraded; its versions then need --allow-sse-s3.\n",
);
    }
    if last.changes.iter().any(|one| ChangeKind::from_text(&one.what) == ChangeKind::MessageWritten) {
        text.push_str("Unsent messages need no merge. Bulkhead copies them to their queues.\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::Timestamp;

    #[test]
    fn a_key_cannot_choose_the_directory_of_its_file_or_the_file_of_another_key() {
        let name = |key: &str| {
            let id = format!("b/{key}/1");
            let key = key.to_owned();
            let text = String::new;
            let written = Timestamp(0);
            let kept_until = None;
            let bucket = text();
            let version = text();
            let etag = text();
            file_name(&KeptVersion { id, bucket, key, version, size: 0, etag, written, kept_until, is_locked: false })
        };
        for key in ["..", "../../x", "/etc/x", "a\0\n", &"é".repeat(512)] {
            let name = name(key);
            assert!(Path::new(&name).file_name() == Some(name.as_ref()) && name.len() < 240, "{name}");
        }
        assert_ne!(name("a/b"), name("a_b"));
    }
}
