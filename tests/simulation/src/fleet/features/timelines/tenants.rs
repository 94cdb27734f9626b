//! The tenants' requests in a run with timelines, and the comparison of a server with the model. Tenants sign with
//! the true time, which a server must accept whatever its clock shows.

use super::{
    Checked, Timeline,
    model::{ListedVersion, Listing, Version},
};
use crate::fleet::{
    features::{
        Invariant, objects,
        revocations::{self, Revocation},
    },
    history::{DAY_MS, HOUR_MS, Outcome},
    steps::{ACCOUNT_COUNT, Step},
    tenant::{Reply, Request, xml_elements},
};
use bulkhead_control_plane::directory::rules::cell::format_time;
use bulkhead_model::Timestamp;

const EXPIRY_DAYS: u64 = 3;

impl Timeline<'_> {
    /// Retries a request until the server executes it, or refuses it for a reason other than being unavailable.
    async fn send(&self, account: usize, request: Request) -> Checked<Reply> {
        let attempt = async || {
            let reply = self.fleet.send(account, request.clone()).await;
            let is_unavailable = reply.outcome == Outcome::Rejected && matches!(reply.status, 0 | 503);
            if is_unavailable { Err(format!("a request gets {reply}")) } else { Ok(reply) }
        };
        self.eventually(Invariant::OperationsFinish, attempt).await
    }

    /// Retries a request that may be repeated until it gets a definite response.
    async fn send_idempotent(&self, account: usize, request: Request) -> Checked<Reply> {
        let attempt = async || {
            let reply = self.fleet.send(account, request.clone()).await;
            if matches!(reply.status, 0 | 500..) { Err(format!("a request gets {reply}")) } else { Ok(reply) }
        };
        self.eventually(Invariant::OperationsFinish, attempt).await
    }

    pub(super) async fn create_first_data(&mut self) -> Checked {
        for account in 0..ACCOUNT_COUNT {
            for bucket in [objects::unversioned_bucket(account), objects::versioned_bucket(account)] {
                let reply = self.fleet.send_with_retries(account, objects::create_bucket_request(&bucket)).await;
                assert!(reply.is_success(), "{bucket}: {reply}");
            }

            let rule = format!(
                "<LifecycleConfiguration><Rule><ID>expire</ID><Status>Enabled</Status>\
                 <Filter><Prefix>temporary</Prefix></Filter><Expiration><Days>{EXPIRY_DAYS}</Days></Expiration>\
                 </Rule></LifecycleConfiguration>"
            );
            let request = Request::new("PUT", format!("{}?lifecycle=", objects::unversioned_bucket(account)));
            let reply = self.send_idempotent(account, request.body(rule)).await?;
            assert!(reply.is_success(), "the lifecycle rule: {reply}");

            self.put_temporary(account).await?;
            let write = objects::new_write(self.fleet, account, objects::versioned_bucket(account), "first", true);
            self.put(Version { retain_until: Some(self.fleet.now_ms() + 30 * DAY_MS), ..write.into() }).await?;
        }

        self.grants = revocations::grant_all(self.fleet, false).await;
        Ok(())
    }

    pub(super) fn choose_version(&self, step: Step) -> Version {
        let mut write = objects::choose_write(self.fleet, step);
        write.key = step.pick("key", &["first", "second", "third"]);
        write.into()
    }

    pub(super) async fn put_any(&mut self, step: Step) -> Checked {
        self.put(self.choose_version(step)).await
    }

    pub(super) async fn put_locked(&mut self, step: Step) -> Checked {
        let mut version = self.choose_version(step);
        version.write.bucket = objects::versioned_bucket(step.account);
        version.retain_until = Some(self.fleet.now_ms() + step.pick("retention", &[2 * HOUR_MS, DAY_MS, 60 * DAY_MS]));
        self.put(version).await
    }

    pub(super) async fn put_temporary(&mut self, account: usize) -> Checked {
        let write = objects::new_write(self.fleet, account, objects::unversioned_bucket(account), "temporary", false);
        // A server that distrusts its clock does not count the time for which it was down.
        let expires_at = self.fleet.now_ms() + EXPIRY_DAYS * DAY_MS - HOUR_MS;
        self.put(Version { expires_at: Some(expires_at), ..write.into() }).await
    }

    pub(super) async fn put(&mut self, version: Version) -> Checked {
        let reply = self.send(version.write.account, version.put_request()).await?;
        // A server whose clock is ahead may take the end of the retention for a date in the past.
        let may_be_refused = version.retain_until.is_some() && self.clock_error_ms > 0;
        self.require(reply.outcome != Outcome::Rejected || may_be_refused, Invariant::OperationsFinish, || {
            format!("{} is not stored: {reply}", version.write.label())
        })?;
        self.record_put(version, &reply).await
    }

    /// Adds a version to the model if it was stored. Without a definite response, the server's listing decides.
    pub(super) async fn record_put(&mut self, mut version: Version, reply: &Reply) -> Checked {
        let account = version.write.account;
        let label = version.write.label();
        let lock = version.retain_until.map(|time| format!(" locked until {}", format_time(Timestamp(time))));
        self.fleet.log(format!("tenant {account}: put {label}{}: {reply}", lock.unwrap_or_default()));

        let version_id = match reply.outcome {
            Outcome::Succeeded => reply.header("x-amz-version-id").map(str::to_owned),
            Outcome::Rejected => return Ok(()),
            Outcome::Unknown => match self.list(account).await?.remove(&label) {
                Some(listed) => Some(listed.version_id),
                None => return Ok(()),
            },
        };

        version.write.version_id = version_id.filter(|_| version.is_versioned());
        self.server.accounts[account].insert(version);
        self.record_change(account);
        Ok(())
    }

    pub(super) fn record_change(&mut self, account: usize) {
        if !self.server.is_test_copy {
            self.target.states[account].push(self.server.accounts[account].clone());
        }
    }

    pub(super) async fn delete(&mut self, step: Step) -> Checked {
        self.delete_one_of(step, |version| !version.is_versioned()).await
    }

    pub(super) async fn delete_version(&mut self, step: Step) -> Checked {
        self.delete_one_of(step, Version::is_versioned).await
    }

    async fn delete_one_of(&mut self, step: Step, is_candidate: fn(&Version) -> bool) -> Checked {
        let versions = self.server.accounts[step.account].0.values();
        let candidates: Vec<_> = versions.filter(|version| is_candidate(version)).cloned().collect();
        let Some(version) = step.try_pick("version", &candidates) else { return Ok(()) };

        let reply = self.try_to_delete(&version).await?;
        if reply.is_success() {
            self.server.accounts[step.account].0.remove(&version.write.label());
            self.record_change(step.account);
            return Ok(());
        }

        let may_be_locked =
            version.retain_until.is_some_and(|time| self.clock_error_ms != 0 || self.fleet.now_ms() < time + HOUR_MS);
        self.require(may_be_locked, Invariant::ClockRecovers, || {
            format!("{} is not locked, but cannot be deleted: {reply}", version.write.label())
        })
    }

    async fn try_to_delete(&self, version: &Version) -> Checked<Reply> {
        let write = &version.write;
        let reply = self.send_idempotent(write.account, Request::for_version("DELETE", write, None)).await?;
        self.fleet.log(format!("tenant {}: delete {}: {reply}", write.account, write.label()));

        let is_locked = version.is_locked(self.fleet.now_ms());
        self.require(!is_locked || !reply.is_success(), Invariant::NothingExpiresEarly, || {
            format!("{} is locked, but was deleted", write.label())
        })?;
        if is_locked && self.clock_error_ms > 0 {
            self.count("locks held against a wrong clock");
        }
        Ok(reply)
    }

    /// Revokes a grant that certainly still works. Picks with different labels are independent.
    pub(super) async fn revoke(&mut self, step: Step, label: &str) -> Checked {
        let working: Vec<_> = (0..self.grants.len()).filter(|index| self.must_allow(*index)).collect();
        let Some(index) = step.try_pick(label, &working) else { return Ok(()) };

        let grant = &self.grants[index];
        match &grant.revocation {
            Revocation::Request(request) => {
                let reply = self.send_idempotent(revocations::ACCOUNT, (**request).clone()).await?;
                self.fleet.log(format!("tenant {}: revoke {}: {reply}", revocations::ACCOUNT, grant.name));
                self.require(reply.is_success(), Invariant::OperationsFinish, || {
                    format!("{} cannot be revoked: {reply}", grant.name)
                })?;
            }
            Revocation::Command(command) => drop(self.run_until_success(Invariant::OperationsFinish, command).await?),
        }

        self.server.revoked.insert(index);
        if !self.server.is_test_copy {
            self.target.may_be_revoked.insert(index);
        }
        Ok(())
    }

    fn must_allow(&self, grant_index: usize) -> bool {
        !self.server.revoked.contains(&grant_index) && !self.target.may_be_revoked.contains(&grant_index)
    }

    pub(super) async fn list(&self, account: usize) -> Checked<Listing> {
        let mut listing = Listing::new();
        for bucket in [objects::unversioned_bucket(account), objects::versioned_bucket(account)] {
            // A router may not know a restored account yet.
            let attempt = async || {
                let reply = self.fleet.send(account, Request::new("GET", format!("{bucket}?versions="))).await;
                if reply.is_success() { Ok(reply) } else { Err(format!("listing {bucket}: {reply}")) }
            };
            let reply = self.eventually(Invariant::OperationsFinish, attempt).await?;

            for entry in xml_elements(reply.text(), "Version") {
                let field = |name: &str| xml_elements(entry, name).next().unwrap_or_default().to_owned();
                let version = ListedVersion { version_id: field("VersionId"), last_modified: field("LastModified") };
                listing.insert(format!("{bucket}/{} ({} bytes)", field("Key"), field("Size")), version);
            }
        }

        Ok(listing)
    }

    /// Checks the versions, the locks and the grants of the server.
    pub(super) async fn check_server(&self) -> Checked {
        for account in 0..ACCOUNT_COUNT {
            let listing = self.list(account).await?;
            let contents = &self.server.accounts[account];
            let now = self.fleet.now_ms();

            let has_expired_early =
                contents.missing_versions(&listing, now).iter().any(|version| version.expires_at.is_some());
            let invariant = if has_expired_early { Invariant::NothingExpiresEarly } else { Invariant::WritesReadable };
            let differences = contents.differences(&listing, now);
            self.require(differences.is_empty(), invariant, || differences.join(", "))?;

            for version in contents.0.values().filter(|version| version.is_locked(now)) {
                self.try_to_delete(version).await?;
            }
        }

        self.check_grants().await
    }

    async fn check_grants(&self) -> Checked {
        for (index, grant) in self.grants.iter().enumerate() {
            let is_revoked = self.server.revoked.contains(&index);
            if !is_revoked && !self.must_allow(index) {
                continue;
            }

            let invariant = if is_revoked { Invariant::RevokedStaysRevoked } else { Invariant::OriginalIgnoresCopy };
            let is_enforced = async || {
                let reply = self.fleet.send(revocations::ACCOUNT, grant.access_test_request.clone()).await;
                let expected_status = if is_revoked { 403 } else { 404 };
                if reply.status == expected_status {
                    return Ok(());
                }
                Err(format!("{} should get {expected_status}, but gets {reply}", grant.name))
            };
            self.eventually(invariant, is_enforced).await?;
        }

        Ok(())
    }

    /// Checks the body and the retention of every version.
    pub(super) async fn read_all_versions(&self) -> Checked {
        let now = self.fleet.now_ms();
        let versions = self.server.accounts.iter().flat_map(|contents| contents.0.values());
        for version in versions.filter(|version| !version.may_have_expired(now)) {
            let write = &version.write;
            let reply = self.send_idempotent(write.account, Request::for_version("GET", write, None)).await?;
            self.require(reply.is_success() && reply.body == write.body(), Invariant::BackupsRestorable, || {
                format!("{} has the wrong body: {reply}", write.label())
            })?;

            if let Some(retain_until) = version.retain_until.filter(|_| version.is_locked(now)) {
                let expected = format_time(Timestamp(retain_until));
                let actual = reply.header("x-amz-object-lock-retain-until-date").unwrap_or_default();
                self.require(actual.starts_with(expected.trim_end_matches('Z')), Invariant::BackupsRestorable, || {
                    format!("{} is locked until {actual:?} instead of {expected}", write.label())
                })?;
            }
        }

        Ok(())
    }
}
