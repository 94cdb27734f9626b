//! Plans the sections that configure the fleet itself: its hosts, its settings and its backup target.
//!
//! An absent section changes nothing. So the sections that have not changed are taken out of the file before planning,
//! and the changes that only the whole file would make are the differences.

use super::{
    backups,
    host_files::{CurrentHosts, HostFiles},
    host_wait, hosts, overrides,
    plan::Plan,
    run::Run,
    schema::{Backups, FleetFile, Reference},
    settings,
    source::Source,
    test_copy,
};
use crate::{CliError, endpoints};
use bulkhead_api::{BackupOverview, BackupTarget, Cell};
use bulkhead_model::api::declarations::{Merge, digest};
use serde::Serialize;
use serde_json::Value as Json;

struct CurrentFleet {
    /// `None` if the fleet does not run on hosts, or if the file does not need them.
    hosts: Option<CurrentHosts>,
    backups: BackupOverview,
    cells: Vec<Cell>,
}

/// The caller records the items that need no change.
pub async fn plan(run: &Run<'_>, merge: &mut Merge) -> Result<Plan, CliError> {
    let Run { api, source, file, .. } = run;
    let desired_settings = settings::parse(source, &file.settings)?;
    let needs_hosts = file.first_host_key().is_some() || file.backups.is_some();
    let current = CurrentFleet {
        hosts: if needs_hosts { CurrentHosts::fetch(api, &run.options).await? } else { None },
        backups: api.call(endpoints::backups::OVERVIEW).await?,
        cells: api.call(endpoints::cells::LIST).await?,
    };
    if let Some(key) = file.first_host_key().filter(|_| current.hosts.is_none()) {
        let reason = "this requires a fleet on hosts (see `bulkhead init`) that runs this build; in other fleets, edit \
                      each process's configuration file";
        return Err(source.error(&[key], reason));
    }

    let mut selector = Selector { source, merge: &mut *merge, has_left_out: false };
    let is_pause_outdated = current.hosts.as_ref().is_some_and(test_copy::is_acme_pause_outdated);
    let mut changed = selector.changed_host_sections(file, run.is_unattended && !is_pause_outdated);
    let host_updates = selector.merge.take_staged();
    changed.backups = file.backups.as_ref().and_then(|section| selector.changed_backups(section, &current.backups));
    let has_left_out = selector.has_left_out;
    let target_updates = merge.take_staged();

    let (mut plan, mut target_plan) = plan_sections(run, &changed, &current).await?;
    for (plan, updates) in [(&mut plan, host_updates), (&mut target_plan, target_updates)] {
        // The hosts can be configured during an upgrade, when nothing can be recorded.
        if merge.is_writable() {
            updates.iter().for_each(|(item, value)| merge.stage(item, value.as_deref()));
        }
        plan.record_with_last(merge);
    }

    settings::plan(desired_settings, &api.call(endpoints::settings::LIST).await?, merge, &mut plan);
    plan.append(target_plan);
    if has_left_out {
        let differences = find_differences(run, &current, &plan.descriptions()).await;
        plan.differences.extend(differences);
    }

    Ok(plan)
}

async fn find_differences(run: &Run<'_>, current: &CurrentFleet, planned: &[String]) -> Vec<String> {
    match plan_sections(run, run.file, current).await {
        Ok((host_plan, target_plan)) => {
            let changes = host_plan.descriptions().into_iter().chain(target_plan.descriptions());
            let left_out = changes.filter(|change| !planned.contains(change));
            left_out.map(|change| change.replacen(": ", ": the file would ", 1)).collect()
        }
        Err(error) => vec![error.to_string()],
    }
}

/// Returns the plans for the hosts and for the backup target.
async fn plan_sections(run: &Run<'_>, file: &FleetFile, current: &CurrentFleet) -> Result<(Plan, Plan), CliError> {
    let mut host_plan = Plan::default();
    let current_target = current.backups.target.as_ref();
    let target = match (&current.hosts, &file.backups) {
        (_, None) if file.first_host_key().is_none() => None,
        (Some(hosts), _) => plan_hosts(run, file, hosts, current_target, &mut host_plan).await?,
        (None, Some(section)) => Some(backups::desired_target(run.source, section, current_target, None)?),
        (None, None) => None,
    };

    // Setting a target again would create it, for example in the empty mount point of a disk that is missing.
    let should_check_again = !run.is_dry_run && !run.is_unattended;
    let mut target_plan = Plan::default();
    if let Some(target) = target {
        backups::plan_target(
            run.source,
            target,
            &current.backups,
            &current.cells,
            should_check_again,
            &mut target_plan,
        )?;
    }
    Ok((host_plan, target_plan))
}

/// Plans the hosts' configuration. Returns the desired backup target, whose files are part of it.
async fn plan_hosts(
    run: &Run<'_>,
    file: &FleetFile,
    current: &CurrentHosts,
    current_target: Option<&BackupTarget>,
    plan: &mut Plan,
) -> Result<Option<BackupTarget>, CliError> {
    let source = run.source;
    let mut files = HostFiles::new(source, current);
    let merged_overrides = overrides::merge(file, &mut files)?;
    let target = match &file.backups {
        Some(section) => Some(backups::desired_target(source, section, current_target, Some(&mut files))?),
        None => None,
    };

    let all_hosts = run.api.call(endpoints::hosts::LIST).await?;
    hosts::plan(file, merged_overrides, files, &all_hosts, plan).await?;
    if run.is_dry_run {
        plan.warnings.extend(host_wait::warnings(&all_hosts));
    }
    Ok(target)
}

/// Selects the parts of a file that have changed, and stages their items.
struct Selector<'a> {
    source: &'a Source,
    merge: &'a mut Merge,
    has_left_out: bool,
}

impl Selector<'_> {
    /// Returns the part if it is to be applied.
    fn select<T: Clone + Serialize>(&mut self, item: &str, part: Option<&T>, is_always_applied: bool) -> Option<T> {
        let value = digest(&self.with_contents(serde_json::to_value(part?).expect("plain data with string keys")));
        if is_always_applied || self.merge.should_overwrite() || self.merge.has_changed(item, &value) {
            self.merge.stage(item, Some(&value));
            return part.cloned();
        }

        self.merge.settle(item, Some(&value));
        self.has_left_out = true;
        None
    }

    /// Adds the content to each reference. Planning reports a file that cannot be read, if it needs that file.
    fn with_contents(&self, value: Json) -> Json {
        if let Ok(reference) = serde_json::from_value::<Reference>(value.clone()) {
            return Json::from_iter([value, self.source.content(&[], &reference).ok().into()]);
        }

        match value {
            Json::Array(items) => items.into_iter().map(|item| self.with_contents(item)).collect(),
            Json::Object(fields) => fields.into_iter().map(|(name, item)| (name, self.with_contents(item))).collect(),
            other => other,
        }
    }

    /// Only fleet files change the hosts' configuration, so it is itself the record of what `bulkhead apply` has done.
    fn changed_host_sections(&mut self, file: &FleetFile, is_unattended: bool) -> FleetFile {
        // The names in a certificate and the default URLs follow from the domains.
        let has_addressing = file.domains.is_some() || file.endpoint_url.is_some() || file.tls.is_some();
        let addressing = has_addressing.then(|| (file.domains.clone(), file.endpoint_url.clone(), file.tls.clone()));
        let (domains, endpoint_url, tls) = self.select("tls", addressing.as_ref(), !is_unattended).unwrap_or_default();
        FleetFile {
            domains,
            endpoint_url,
            trusted_proxies: self.select("trusted_proxies", file.trusted_proxies.as_ref(), !is_unattended),
            tls,
            console: self.select("console", file.console.as_ref(), !is_unattended),
            sign_on: self.select("sign_on", file.sign_on.as_ref(), !is_unattended),
            hosts: self.select("hosts", file.hosts.as_ref(), !is_unattended),
            ..FleetFile::default()
        }
    }

    /// The target with its files is one item, and each option of the schedule is another.
    fn changed_backups(&mut self, section: &Backups, current: &BackupOverview) -> Option<Backups> {
        let target = Backups {
            target: section.target.clone(),
            key: section.key.clone(),
            credentials: section.credentials.clone(),
            ca: section.ca.clone(),
            signing_region: section.signing_region.clone(),
            compliance: section.compliance,
            region: section.region.clone(),
            ..Backups::default()
        };
        let current_target = current.target.as_ref().map(|current| current.location.clone());
        let target = self.select("backups/target", Some(&target), false);
        let is_new = target.is_some() && current_target.is_none();
        let target = target.or(current_target.map(|target| Backups { target, ..Backups::default() }))?;

        Some(Backups {
            every_hours: self.select("backups/every_hours", section.every_hours.as_ref(), is_new),
            full_days: self.select("backups/full_days", section.full_days.as_ref(), is_new),
            keep_days: self.select("backups/keep_days", section.keep_days.as_ref(), is_new),
            drill_days: self.select("backups/drill_days", section.drill_days.as_ref(), is_new),
            drill_cell: self.select("backups/drill_cell", section.drill_cell.as_ref(), is_new),
            ..target
        })
    }
}
