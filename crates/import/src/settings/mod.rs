//! Copies and compares the settings of a bucket. They are read through S3, so they can come from any service.

mod document;
mod lifecycle;
mod policy;
mod receivers;
mod translate;

use crate::{Destination, Dialect, Error, Findings, Mode, Result, Source, minio_export};
use bulkhead_s3::xml::Element;
use document::{
    ACL, CORS, ENCRYPTION, LIFECYCLE, LOGGING, NOTIFICATIONS, OBJECT_LOCK, OWNERSHIP, PUBLIC_ACCESS_BLOCK, QUOTA,
    REPLICATION, Setting, TAGS, VERSIONING, WEBSITE, is_same,
};
use http::{Method, StatusCode};
use std::fmt::Display;

/// The settings of the buckets of one source.
#[derive(Clone, Copy)]
pub struct Settings<'a> {
    pub source: &'a Source,
    /// `None` unless the source is MinIO or a fork of it.
    pub dialect: Option<Dialect>,
    pub findings: &'a Findings,
}

impl Settings<'_> {
    /// Call this before the bucket's objects are copied. [`Mode::Apply`] removes the bucket's quota, because the source
    /// may exceed it. [`Settings::apply_quota`] sets it afterwards.
    ///
    /// # Errors
    /// Fails if versioning, Object Lock or the ACL may be wrong, so that no object must be copied. Other failures are
    /// findings.
    pub async fn sync(&self, bucket: &str, mode: Mode<'_>) -> Result<()> {
        let pass = Pass { source: self.source, dialect: self.dialect, findings: self.findings, bucket, mode };
        pass.sync_versioning_and_lock().await?;
        if pass.read_destination(&ACL).await?.is_some_and(|acl| translate::grants_others_access(&acl)) {
            return Err(Error::Usage(
                "the destination's bucket has an ACL that gives others access. Delete the bucket with `bulkhead import \
                 cancel`, and import it again".into(),
            ));
        }

        let mut results = vec![pass.sync_policy().await, pass.sync_notifications().await, pass.sync_quota().await];
        for setting in [&TAGS, &CORS, &WEBSITE, &ENCRYPTION, &LIFECYCLE, &REPLICATION, &LOGGING, &ACL] {
            results.push(pass.sync_setting(setting).await);
        }
        if !pass.is_minio() {
            results.push(pass.report_object_acls().await);
        }
        results.into_iter().filter_map(Result::err).for_each(|error| self.findings.error(pass.subject(), error));
        Ok(())
    }

    /// Call this after the bucket's objects are copied.
    ///
    /// # Errors
    /// Fails if the quota cannot be read or set.
    pub async fn apply_quota(&self, bucket: &str, destination: &Destination) -> Result<()> {
        let mode = Mode::Apply(destination);
        let pass = Pass { source: self.source, dialect: self.dialect, findings: self.findings, bucket, mode };
        pass.reconcile(&QUOTA, pass.source_quota().await?).await
    }
}

/// One pass over the settings of one bucket.
struct Pass<'a> {
    source: &'a Source,
    dialect: Option<Dialect>,
    findings: &'a Findings,
    bucket: &'a str,
    mode: Mode<'a>,
}

impl Pass<'_> {
    fn is_minio(&self) -> bool {
        self.dialect.is_some()
    }

    fn subject(&self) -> String {
        format!("bucket {}", self.bucket)
    }

    fn skip(&self, message: impl Display) {
        self.findings.skipped(self.subject(), message);
    }

    fn warn(&self, message: impl Display) {
        self.findings.warning(self.subject(), message);
    }

    async fn read_source(&self, setting: &Setting) -> Result<Option<Element>> {
        setting.read(self.source.get(self.bucket, "")).await
    }

    async fn read_destination(&self, setting: &Setting) -> Result<Option<Element>> {
        let Some(destination) = self.mode.destination() else { return Ok(None) };
        setting.read(destination.request(Method::GET, self.bucket, "")).await
    }

    /// Makes the destination's setting equal to `desired`, or reports that it differs.
    async fn reconcile(&self, setting: &Setting, desired: Option<Element>) -> Result<()> {
        if is_same(self.read_destination(setting).await?.as_ref(), desired.as_ref()) {
            return Ok(());
        }

        match self.mode {
            Mode::Plan => {}
            Mode::Apply(destination) => setting.write(destination, self.bucket, desired).await?,
            Mode::Compare(_) => self.report_difference(setting.description),
        }
        Ok(())
    }

    fn report_difference(&self, description: &str) {
        self.findings.difference(self.subject(), format_args!("its {description} differs from the source"));
    }

    async fn sync_versioning_and_lock(&self) -> Result<()> {
        let lock = self.read_source(&OBJECT_LOCK).await?;
        let versioning = self.read_source(&VERSIONING).await?.and_then(|document| self.translate_versioning(&document));

        for (setting, desired) in [(&VERSIONING, versioning), (&OBJECT_LOCK, lock)] {
            if desired.is_none() && self.read_destination(setting).await?.is_some() {
                return Err(Error::Usage(format!(
                    "the destination has a {} that the source lacks, and it cannot be removed. Delete the bucket with \
                     `bulkhead import cancel`, and import it again",
                    setting.description
                )));
            }
            self.reconcile(setting, desired).await?;
        }
        Ok(())
    }

    async fn sync_setting(&self, setting: &Setting) -> Result<()> {
        let document = self.read_source(setting).await?;
        let desired = match setting.parameter {
            "tagging" => document.and_then(|document| self.translate_tags(document)),
            "cors" => document.or_else(|| self.is_minio().then(translate::any_origin_cors)),
            "encryption" => Some(self.translate_encryption(document.as_ref())),
            "lifecycle" => document.and_then(|document| lifecycle::translate(&document, &|text| self.skip(text))),
            "website" => {
                document.inspect(|_| self.warn("its website is served only if a bucket policy makes it public"))
            }
            _ => {
                document.inspect(|document| self.report_unsupported(setting, document));
                return Ok(());
            }
        };
        self.reconcile(setting, desired).await
    }

    /// The destination refuses rules whose queues do not exist, which only an attempt to store them reveals.
    async fn sync_notifications(&self) -> Result<()> {
        let Some(document) = self.read_source(&NOTIFICATIONS).await? else {
            return self.reconcile(&NOTIFICATIONS, None).await;
        };

        let desired = translate::notification_rules(document, self.is_minio());
        let advice = translate::notification_advice(&desired, self.is_minio());
        let current = self.read_destination(&NOTIFICATIONS).await?;
        match self.mode {
            _ if is_same(current.as_ref(), Some(&desired)) => {}
            Mode::Plan if self.is_minio() => self.warn(format_args!("its notification rules need targets. {advice}")),
            Mode::Compare(_) if current.is_some() => self.report_difference(NOTIFICATIONS.description),
            Mode::Plan | Mode::Compare(_) => {
                self.skip(format_args!("its notification rules are not imported. {advice}"))
            }
            Mode::Apply(destination) => match NOTIFICATIONS.write(destination, self.bucket, Some(desired)).await {
                Err(error) if error.status() == Some(StatusCode::BAD_REQUEST) || error.is_not_implemented() => {
                    self.skip(format_args!("its notification rules are not imported. {advice}. {error}"));
                    self.reconcile(&NOTIFICATIONS, None).await?;
                }
                result => result?,
            },
        }
        Ok(())
    }

    async fn report_object_acls(&self) -> Result<()> {
        let controls = self.read_source(&OWNERSHIP).await?;
        let rule = controls.as_ref().and_then(|controls| controls.child("Rule"));
        if rule.is_some_and(|rule| rule.text_of("ObjectOwnership") != "BucketOwnerEnforced") {
            self.skip("the ACLs of its objects are not imported. Use a bucket policy after the import");
        }
        Ok(())
    }

    async fn sync_quota(&self) -> Result<()> {
        let desired = if matches!(self.mode, Mode::Apply(_)) { None } else { self.source_quota().await? };
        self.reconcile(&QUOTA, desired).await
    }

    async fn source_quota(&self) -> Result<Option<Element>> {
        if !self.is_minio() {
            return self.read_source(&QUOTA).await;
        }

        let bytes = minio_export::bucket_quota(self.source, self.bucket).await?;
        Ok(bytes.map(|bytes| Element::parent(QUOTA.root, [Element::leaf("Bytes", bytes.to_string())])))
    }

    /// Copies the policy and the public access block, which depend on each other.
    async fn sync_policy(&self) -> Result<()> {
        let text = document::read_policy(self.source.get(self.bucket, "")).await?;
        let policy = text.map(|text| policy::translate(&text, self.bucket, self.dialect)).unwrap_or_default();
        policy.skipped.iter().for_each(|message| self.skip(format_args!("in its policy, {message}")));
        policy.warnings.iter().for_each(|message| self.warn(format_args!("its policy {message}")));

        // A bucket that has no block at the source and is not public keeps the destination's default.
        let source_block = self.read_source(&PUBLIC_ACCESS_BLOCK).await?;
        if source_block.is_some() || policy.is_public {
            let mut block = source_block.unwrap_or_else(translate::block_of_public_acls);
            if policy.is_public {
                block.set("BlockPublicPolicy", "false");
            }

            // The block may be all that keeps an earlier public policy from having an effect.
            if !is_same(self.read_destination(&PUBLIC_ACCESS_BLOCK).await?.as_ref(), Some(&block))
                && matches!(self.mode, Mode::Apply(_))
            {
                self.reconcile_policy(None).await?;
            }
            self.reconcile(&PUBLIC_ACCESS_BLOCK, Some(block)).await?;
        }
        self.reconcile_policy(policy.document).await
    }

    async fn reconcile_policy(&self, desired: Option<String>) -> Result<()> {
        let Some(destination) = self.mode.destination() else { return Ok(()) };
        let request = |method| destination.request(method, self.bucket, "");
        let parse = |text: &String| text.parse::<serde_json::Value>().ok();
        if document::read_policy(request(Method::GET)).await?.as_ref().map(parse) == desired.as_ref().map(parse) {
            return Ok(());
        }

        match (self.mode, desired) {
            (Mode::Apply(_), Some(text)) => drop(request(Method::PUT).query("policy", "").body(text).send().await?),
            (Mode::Apply(_), None) => drop(request(Method::DELETE).query("policy", "").send().await?),
            (Mode::Plan | Mode::Compare(_), _) => self.report_difference("policy"),
        }
        Ok(())
    }
}
