//! A client that writes one key again and again, each time under the condition that it holds the version before: whole, and in parts, by turns.
//!
//! Nobody else writes the key, so a condition fails only if a write was lost or done twice.

use super::BUCKET;
use crate::{
    limits::SCENARIO_REQUEST_TIMEOUT,
    oracle::WriteId,
    scenario::traffic::{Errors, Sizes, content_of},
};
use anyhow::{anyhow, bail};
use bulkhead_loadtest::{
    client::{Condition, Outcome, PayloadHash, Put, Session, Stored, Target},
    limits::POLL,
};
use std::sync::Arc;

const KEY: &str = "chain";

/// Runs until it gets a wrong answer, and returns that.
pub async fn run(target: Arc<Target>, errors: Errors) -> anyhow::Error {
    let session = Session::new(target, PayloadHash::Signed).with_timeout(SCENARIO_REQUEST_TIMEOUT);
    let mut chain = Chain { session, errors };
    let mut condition = Condition::Absent;
    for version in 1.. {
        match chain.link(version, &condition).await {
            Ok(etag) => condition = Condition::Matches(etag),
            Err(wrong) => return wrong.context(format!("version {version} of the conditional writes")),
        }
    }
    anyhow!("there are more versions")
}

struct Chain {
    session: Session,
    errors: Errors,
}

impl Chain {
    /// Writes a version, reads it back, and returns its ETag.
    async fn link(&mut self, version: u64, condition: &Condition) -> anyhow::Result<String> {
        let mut may_be_written = false;
        loop {
            match self.write(version, condition).await {
                Outcome::Ok(_) => break,
                Outcome::Refused(refusal) if refusal.status == 412 && may_be_written => break,
                Outcome::Refused(refusal) if refusal.status < 500 => {
                    bail!("{refusal}")
                }
                failed => {
                    may_be_written |= !matches!(&failed, Outcome::Refused(refusal) if refusal.certain());
                    self.note(&failed).await;
                }
            }
        }
        loop {
            let read = self.session.get(BUCKET, KEY).await;
            let read = read.and_then(async |download| {
                let etag = download.etag.clone();
                let checked = download.verify(content_of(KEY, WriteId(version), Sizes::Small), 0).await;
                checked.map(|checked| checked.map(|_| etag))
            });
            match read.await {
                Outcome::Ok(etag) => return Ok(etag?),
                Outcome::Refused(refusal) if refusal.status < 500 => bail!("reading it back: {refusal}"),
                failed => self.note(&failed).await,
            }
        }
    }

    async fn write(&mut self, version: u64, condition: &Condition) -> Outcome<Stored> {
        let content = content_of(KEY, WriteId(version), Sizes::Small);
        let session = &mut self.session;
        if version.is_multiple_of(2) {
            return session
                .put(&Put { bucket: BUCKET, key: KEY, version, content, condition: condition.clone() })
                .await;
        }
        let created = session.create_upload(BUCKET, KEY, version).await;
        let stored = created.and_then(async |upload| {
            let part = session.upload_part(&upload, 1, content, 0..content.len()).await;
            part.and_then(async |part| session.complete_upload(&upload, &[part], condition).await).await
        });
        stored.await
    }

    async fn note<T>(&self, failed: &Outcome<T>) {
        self.errors.note(failed);
        tokio::time::sleep(POLL).await;
    }
}
