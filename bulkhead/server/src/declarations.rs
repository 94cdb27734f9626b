//! Keeps the server's declarations applied: the root credentials, the default buckets and the fleet file.
//!
//! Only the first start fails if one of them cannot be applied. Afterwards the server has data to serve, so the error
//! goes into the health report, and the declaration is retried.

use crate::{
    default_buckets,
    environment::Environment,
    limits::{ACCOUNT_POLL_INTERVAL, DECLARATION_RETRY_PAUSE},
    restore, root_account,
};
use anyhow::{bail, ensure};
use bulkhead_api::Account;
use bulkhead_cli::{
    Connection, GlobalOptions,
    declarations::Declaration,
    server::ServerOptions,
    unattended::{self, CHECK_INTERVAL, Pass, Report},
};
use bulkhead_hosting::{host_dir::HostDir, server_state::ServerState};
use bulkhead_model::{
    AccountId, Epoch,
    api::{control_plane::AccountState, declarations::DeclarationStatus},
};
use bulkhead_service::{Env, server_upgrade};
use std::{collections::BTreeSet, convert::Infallible};
use tokio::{sync::watch, time::sleep};

pub struct Declarations<'a> {
    options: &'a ServerOptions,
    environment: &'a Environment,
    host_dir: &'a HostDir,
    is_in_fleet: bool,
    state: ServerState,
    client_options: GlobalOptions,
    api: Connection,
    buckets_pass: Pass,
    file_pass: Pass,
    /// The warnings that the last round has logged.
    warnings: BTreeSet<String>,
}

impl<'a> Declarations<'a> {
    pub fn new(
        options: &'a ServerOptions,
        environment: &'a Environment,
        host_dir: &'a HostDir,
        state: ServerState,
        is_in_fleet: bool,
    ) -> anyhow::Result<Self> {
        let client_options = GlobalOptions::for_data_dir(host_dir.dir.clone());
        let pass = if options.overwrite { Pass::Overwrite } else { Pass::Apply };
        Ok(Self {
            options,
            environment,
            host_dir,
            is_in_fleet,
            state,
            api: client_options.connect()?,
            client_options,
            buckets_pass: pass,
            file_pass: pass,
            warnings: BTreeSet::new(),
        })
    }

    /// Sets `is_applied` after the first round. Returns only if the first start has failed.
    pub async fn maintain(mut self, env: &Env, is_applied: &watch::Sender<bool>) -> anyhow::Result<Infallible> {
        if !self.is_in_fleet {
            restore::run(self.options, self.environment, self.host_dir, &mut self.state).await?;
        }
        if !self.state.is_set_up {
            root_account::set_up(&self.api, self.host_dir, self.environment.root_credentials.as_ref()).await?;
            self.state.is_set_up = true;
            self.state.save(self.host_dir)?;
        }

        let mut retry_pause = DECLARATION_RETRY_PAUSE;
        loop {
            let accounts = self.watched_accounts().await;
            let errors = Box::pin(self.run_round()).await;
            if self.state.is_first_start {
                ensure!(errors.fatal.is_empty(), "{}", errors.fatal.join("\n"));
                self.state.is_first_start = false;
                self.state.save(self.host_dir)?;
            }
            is_applied.send_replace(true);

            let has_failed = !errors.fatal.is_empty() || errors.awaits_restore;
            let next_round = env.clock.now() + if has_failed { retry_pause } else { CHECK_INTERVAL };
            retry_pause = if has_failed { CHECK_INTERVAL.min(retry_pause * 2) } else { DECLARATION_RETRY_PAUSE };

            // A restore can bring back a root account with other keys, and a resumed account can be changed again.
            while env.clock.now() < next_round {
                sleep(ACCOUNT_POLL_INTERVAL).await;
                if self.watched_accounts().await != accounts {
                    self.buckets_pass = Pass::Apply;
                    retry_pause = DECLARATION_RETRY_PAUSE;
                    break;
                }
            }
        }
    }

    /// Returns the states of the accounts on which the next round depends. If the control plane cannot be reached, that
    /// round reports it.
    async fn watched_accounts(&self) -> Option<Vec<(AccountId, Epoch, AccountState)>> {
        let is_file_pending = self.options.file.is_some() && !self.is_in_fleet && self.file_pass != Pass::Check;
        let accounts = match is_file_pending {
            true => self.api.list_accounts().await.ok()?,
            false => Vec::from_iter(root_account::find(&self.api).await.ok()?),
        };
        Some(accounts.into_iter().map(|account| (account.account_id, account.epoch, account.state)).collect())
    }

    async fn run_round(&mut self) -> RoundErrors {
        let mut warnings = BTreeSet::new();
        let mut errors = RoundErrors::default();
        let variables = self.apply_variables().await.unwrap_or_else(|error| failed(&error));
        self.buckets_pass = next_pass(self.buckets_pass, &variables);
        let status = DeclarationStatus {
            subject: "the server's variables".into(),
            differences: variables.differences.clone(),
            error: variables.error.clone(),
            remedy: "change the variables and restart; for default buckets, --overwrite undoes changes by hand".into(),
        };
        let reporting = Declaration::new("server-variables").set_status(&self.api, None, status).await;
        errors.fatal.extend(reporting.err().map(|error| format!("cannot update the health report: {error}")));

        let file = self.apply_file().await.unwrap_or_else(|error| failed(&error));
        self.file_pass = next_pass(self.file_pass, &file);
        for report in [variables, file] {
            report.changes.iter().for_each(|change| tracing::info!("{change}"));
            warnings.extend(report.differences.iter().map(|difference| format!("left as it is: {difference}")));
            warnings.extend(report.warnings.into_iter().chain(report.error.clone()));

            // A server that replaces a lost one cannot write to the backup target until it has taken it over.
            errors.awaits_restore |= report.error.is_some() && report.has_foreign_target;
            errors.fatal.extend(report.error.filter(|_| !report.has_foreign_target));
        }

        warnings.extend(errors.fatal.iter().cloned());
        warnings.difference(&self.warnings).for_each(|warning| tracing::warn!("{warning}"));
        self.warnings = warnings;
        errors
    }

    async fn apply_variables(&mut self) -> anyhow::Result<Report> {
        if !Declaration::fleet_file().load(&self.api, None, false).await?.is_writable() {
            bail!("the server's variables are applied once the upgrade or the recovery has finished");
        }

        let root = root_account::find(&self.api).await?.filter(|account| account.state == AccountState::Active);
        if let Some(root) = &root {
            self.convert_earlier_state(root).await?;
        }
        if server_upgrade::unfinished().is_some() {
            // A `server.json` that was generated again lacks these fields, without which release 0.1.0 does not start.
            self.state.earlier_variables.get_or_insert_default();
        }

        let mut differences = Vec::new();
        let mut errors = self.environment.errors.clone();
        if let Some(credentials) = &self.environment.root_credentials {
            match root_account::apply(&self.api, self.host_dir, credentials).await {
                Ok(difference) => {
                    if let Some(earlier) = &mut self.state.earlier_variables {
                        // Release 0.1.0 would set other credentials again, even revoked ones.
                        earlier.root_credentials_digest = Some(credentials.earlier_digest(self.host_dir)?);
                        if difference.is_none() {
                            earlier.root_key_ids = [credentials.access_key_id.clone()].into();
                        }
                    }
                    differences.extend(difference);
                }
                Err(error) => errors.push(format!("{error:#}")),
            }
        }

        let mut report = match (&self.environment.default_buckets, &root) {
            (Some(buckets), Some(root)) => {
                default_buckets::to_list(buckets).apply(&self.client_options, root, self.buckets_pass).await?
            }
            (Some(buckets), None) if !buckets.is_empty() => {
                differences.push("the default buckets need an active account root".into());
                Report::default()
            }
            (Some(_), None) | (None, _) => Report::default(),
        };

        if let (Some(earlier), Some(buckets)) = (&mut self.state.earlier_variables, &self.environment.default_buckets)
            && root.is_some()
            && report.error.is_none()
        {
            earlier.bucket_access = buckets.iter().map(|(name, access)| (name.clone(), Some(*access))).collect();
        }
        self.state.save(self.host_dir)?;

        if self.buckets_pass == Pass::Check {
            differences.extend(report.changes.drain(..).map(|change| format!("not applied yet: {change}")));
        }
        errors.extend(report.error.take());
        report.error = (!errors.is_empty()).then(|| errors.join("; "));
        report.differences.splice(..0, differences);
        Ok(report)
    }

    /// Release 0.1.0 recorded in `server.json` what it had applied of the variables. That record is kept up to date for
    /// as long as the server can return to that release.
    async fn convert_earlier_state(&mut self, root: &Account) -> anyhow::Result<()> {
        let Some(earlier) = &self.state.earlier_variables else { return Ok(()) };
        root_account::mark_keys(&self.api, root.account_id, &earlier.root_key_ids).await?;

        // Without a record, applying a list only records it.
        let buckets = earlier.bucket_access.iter().filter_map(|(name, access)| Some((name.clone(), (*access)?)));
        let list = default_buckets::to_list(&buckets.collect());
        if !list.declaration.load(&self.api, Some(root.account_id), false).await?.is_known()
            && let Some(error) = list.apply(&self.client_options, root, Pass::Apply).await?.error
        {
            bail!("cannot record the default buckets: {error}");
        }

        if server_upgrade::unfinished().is_none() {
            self.state.earlier_variables = None;
        }
        Ok(self.state.save(self.host_dir)?)
    }

    async fn apply_file(&mut self) -> anyhow::Result<Report> {
        let Some(file) = self.options.file.as_ref().filter(|_| !self.is_in_fleet) else {
            if self.state.has_fleet_file {
                Declaration::unattended_fleet_file().set_status(&self.api, None, DeclarationStatus::default()).await?;
                self.state.has_fleet_file = false;
                self.state.save(self.host_dir)?;
            }

            let warning = "--file has no effect, because other hosts have joined. Use `bulkhead apply`";
            let warnings = Vec::from_iter(self.options.file.as_ref().map(|_| warning.to_owned()));
            return Ok(Report { warnings, ..Report::default() });
        };

        let keys_file = self.host_dir.file_path("generated-keys.txt");
        let save_keys = unattended::save_keys_to(&keys_file)?;
        let mut report = unattended::apply_file(&self.client_options, file, self.file_pass, save_keys).await;
        report.changes.iter_mut().for_each(|change| *change = format!("{}: {change}", file.display()));
        if !report.accounts.is_empty() || !report.user_keys.is_empty() || !report.custom_keys.is_empty() {
            report.changes.push(format!("The new access keys are in {}.", keys_file.display()));
        }

        self.state.has_fleet_file = true;
        if let Err(error) = self.state.save(self.host_dir) {
            report.error.get_or_insert(error.to_string());
        }
        Ok(report)
    }
}

#[derive(Default)]
struct RoundErrors {
    /// The errors that stop a first start.
    fatal: Vec<String>,
    awaits_restore: bool,
}

fn failed(error: &anyhow::Error) -> Report {
    Report { error: Some(format!("{error:#}")), ..Report::default() }
}

/// A declaration is applied until that has succeeded once, and only checked afterwards.
fn next_pass(pass: Pass, report: &Report) -> Pass {
    if pass == Pass::Check || report.error.is_none() { Pass::Check } else { Pass::Apply }
}
