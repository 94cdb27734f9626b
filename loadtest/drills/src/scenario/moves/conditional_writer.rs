//! A client that repeatedly overwrites one key, each time on the condition that the key holds the previous version. It
//! alternates between PUTs and multipart uploads.
//!
//! No other client writes the key, so a condition fails only if a write was lost or applied twice.

use crate::scenario::traffic::{ErrorCounts, TrafficProfile, signed_session};
use anyhow::{anyhow, bail};
use bulkhead_loadtest::{
    client::{Outcome, PutRequest, PutResponse, Session, WriteCondition},
    limits::POLL_INTERVAL,
    load::LoadAccount,
};

const KEY: &str = "chain";

/// Runs until a response is wrong, and returns that error.
pub async fn run(account: &LoadAccount, errors: ErrorCounts) -> anyhow::Error {
    let mut writer = ConditionalWriter { session: signed_session(account), bucket: account.bucket.clone(), errors };
    let mut condition = WriteCondition::IfAbsent;
    for version in 1.. {
        match writer.write_and_verify(version, &condition).await {
            Ok(etag) => condition = WriteCondition::IfMatch(etag),
            Err(error) => return error.context(format!("version {version} of the conditional writes")),
        }
    }

    anyhow!("there are more versions")
}

struct ConditionalWriter {
    session: Session,
    bucket: String,
    errors: ErrorCounts,
}

impl ConditionalWriter {
    /// Writes a version, reads it back, and returns its ETag.
    async fn write_and_verify(&mut self, version: u64, condition: &WriteCondition) -> anyhow::Result<String> {
        let mut may_have_succeeded = false;
        loop {
            match self.write(version, condition).await {
                Outcome::Ok(_) => break,
                Outcome::Rejected(rejection) if rejection.status == 412 && may_have_succeeded => break,
                Outcome::Rejected(rejection) if rejection.status < 500 => {
                    bail!("{rejection}")
                }
                failure => {
                    may_have_succeeded |=
                        !matches!(&failure, Outcome::Rejected(rejection) if rejection.had_no_effect());
                    self.record_failure_and_wait(&failure).await;
                }
            }
        }

        loop {
            let read = self.session.get(&self.bucket, KEY).await;
            let read = read.and_then(async |download| {
                let etag = download.etag.clone();
                let result = download.verify(TrafficProfile::MostlySmall.content_for(KEY, version), 0).await;
                result.map(|result| result.map(|_| etag))
            });

            match read.await {
                Outcome::Ok(etag) => return Ok(etag?),
                Outcome::Rejected(rejection) if rejection.status < 500 => bail!("reading it back: {rejection}"),
                failure => self.record_failure_and_wait(&failure).await,
            }
        }
    }

    async fn write(&mut self, version: u64, condition: &WriteCondition) -> Outcome<PutResponse> {
        let content = TrafficProfile::MostlySmall.content_for(KEY, version);
        let Self { session, bucket, .. } = self;
        if version.is_multiple_of(2) {
            let put = PutRequest { bucket, key: KEY, content_version: version, content, condition: condition.clone() };
            return session.put(&put).await;
        }

        let create_outcome = session.create_upload(bucket, KEY, version).await;
        let completion = create_outcome.and_then(async |upload| {
            let part = session.upload_part(&upload, 1, content, 0..content.len()).await;
            part.and_then(async |part| session.complete_upload(&upload, &[part], condition).await).await
        });
        completion.await
    }

    async fn record_failure_and_wait<T>(&self, failure: &Outcome<T>) {
        self.errors.record(failure);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
