//! Reads the listing of either side as a stream of keys with their histories.

use super::{source_bucket::SourceBucket, source_page::Page, target_bucket::TargetBucket, version::Version};
use crate::{Error, Result, limits};
use std::collections::{HashSet, VecDeque};

#[derive(Clone, Copy)]
pub enum Side<'b> {
    /// With the prefix of the keys to list.
    Source(&'b SourceBucket, &'b str),
    Destination(&'b TargetBucket),
}

pub struct Listing<'b> {
    side: Side<'b>,
    entries: VecDeque<(String, Version)>,
    marker: Option<(String, String)>,
    last_key: String,
    is_complete: bool,
}

impl<'b> Listing<'b> {
    pub fn new(side: Side<'b>) -> Self {
        Self { side, entries: VecDeque::new(), marker: None, last_key: String::new(), is_complete: false }
    }

    /// Returns the key that the listing has reached.
    pub async fn peek(&mut self) -> Result<Option<&str>> {
        while self.entries.is_empty() && !self.is_complete {
            self.read_page().await?;
        }

        Ok(self.entries.front().map(|(key, _)| key.as_str()))
    }

    /// Takes the versions of `key`, oldest first. There are none unless the listing has reached this key. Returns
    /// `None` if there are more than [`limits::KEY_VERSIONS_MAX`].
    ///
    /// Afterwards the listing's marker is beyond the key, so changes to the key do not disturb the listing.
    pub async fn take(&mut self, key: &str) -> Result<Option<Vec<Version>>> {
        let mut versions = Vec::new();
        while self.peek().await? == Some(key) {
            let entry = self.entries.pop_front().filter(|_| versions.len() <= limits::KEY_VERSIONS_MAX);
            versions.extend(entry.map(|(_, version)| version));
        }

        if versions.len() > limits::KEY_VERSIONS_MAX {
            return Ok(None);
        }

        // MinIO lists a key again from its start if the version in the marker has been deleted.
        versions.reverse();
        if versions.len() > 1 {
            let mut ids = HashSet::new();
            versions.retain(|version| ids.insert(version.id.clone()));
        }

        Ok(Some(versions))
    }

    async fn read_page(&mut self) -> Result<()> {
        let (Page { entries, next }, request) = match self.side {
            Side::Source(bucket, prefix) => (bucket.list(prefix, self.marker.as_ref()).await?, "listing the source"),
            Side::Destination(bucket) => (bucket.list(self.marker.as_ref()).await?, "listing the destination"),
        };

        let mut previous_key = &self.last_key;
        for (key, _) in &entries {
            if key < previous_key {
                return Err(Error::invalid_response(request, format!("{key:?} is listed after {previous_key:?}")));
            }
            previous_key = key;
        }
        if next.is_some() && next == self.marker {
            return Err(Error::invalid_response(request, "the same page is returned again"));
        }

        self.last_key = previous_key.clone();
        self.entries = entries.into();
        self.is_complete = next.is_none();
        self.marker = next;
        Ok(())
    }
}
