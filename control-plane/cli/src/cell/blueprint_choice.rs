//! Chooses the blueprint of a new cell. On hosts, a blueprint can be fitted to the spare disks.

use crate::{
    CliError, Connection, blueprint,
    endpoints::{cells, hosts},
};
use bulkhead_api::{Operation, StampCell};
use bulkhead_hosting::{
    blueprint_proposal::{FitOptions, propose_blueprint},
    files::to_toml,
};
use bulkhead_model::{Blueprint, CellId, blueprint::DEV_BLUEPRINTS};

/// The value of `--blueprint` that asks for a fitted blueprint.
pub const FIT: &str = "fit";
/// The number of digits of its hash that make the name of a fitted blueprint unique.
const NAME_HASH_DIGITS: usize = 8;

/// The name of a blueprint, and its text unless the control plane has it.
pub type NameAndText = (String, Option<String>);

/// Requests a cell. `choice` is the value of `--blueprint`.
pub async fn stamp(
    api: &Connection,
    cell: &CellId,
    choice: Option<&str>,
    region: Option<String>,
) -> Result<Operation, CliError> {
    let request = |(blueprint, blueprint_text): NameAndText| StampCell {
        name: cell.clone(),
        blueprint,
        region: region.clone(),
        blueprint_text,
    };

    if let Some(choice) = choice
        && (choice != FIT || !has_hosts(api).await?)
    {
        return api.call_with_body(cells::STAMP, &request(resolve(api, choice).await?)).await;
    }

    // The command is being repeated, to keep waiting or to retry.
    if let Some(existing) = api.call_optional(cells::SHOW.with_ids(cell)).await? {
        return api.call_with_body(cells::STAMP, &request((existing.blueprint, None))).await;
    }

    if !has_hosts(api).await? {
        return api.call_with_body(cells::STAMP, &request((default_blueprint(api).await?, None))).await;
    }

    if choice.is_some() {
        match api.call_with_body(cells::STAMP, &request((FIT.into(), None))).await {
            // The fleet has no blueprint of this name, or no room for it. A rejection for any other reason is repeated
            // below.
            Err(CliError::Failed(_)) => {}
            result => return result,
        }
    }

    let fitted = fit(api, FitOptions::default()).await?;
    let operation = api.call_with_body(cells::STAMP, &request((fitted.name.clone(), Some(to_toml(&fitted))))).await?;
    eprintln!("Fitted this blueprint to the spare hosts and disks:\n{}", blueprint::format_blueprint(&fitted));
    Ok(operation)
}

async fn default_blueprint(api: &Connection) -> Result<String, CliError> {
    let provisioner = api.call_optional(cells::PROVISIONER.without_ids()).await?;
    provisioner.and_then(|provisioner| provisioner.default_blueprint).ok_or_else(|| {
        CliError::Failed(
            "the cell was not stamped, because this fleet has no default blueprint; give --blueprint a file, or a name \
             from `bulkhead blueprint list`"
                .into(),
        )
    })
}

/// Resolves a blueprint's name or path. Prints a warning if a blueprint for development is about to be used on hosts.
pub async fn resolve(api: &Connection, name_or_path: &str) -> Result<NameAndText, CliError> {
    let (name, text) = blueprint::resolve(name_or_path)?;
    if DEV_BLUEPRINTS.contains(&name.as_str()) && has_hosts(api).await? {
        eprintln!(
            "Warning: blueprint {name} is for development and allows fault injection, so its cells must not hold real \
             data. For production, use --blueprint {FIT}."
        );
    }

    Ok((name, text))
}

/// Fits a blueprint to the spare hosts and disks. Its name is derived from its contents, because all cells that use one
/// name must have the same blueprint.
pub async fn fit(api: &Connection, options: FitOptions<'_>) -> Result<Blueprint, CliError> {
    let hosts = api.call(hosts::LIST).await?;
    let mut fitted = propose_blueprint(FIT, &hosts, options).map_err(|reason| {
        CliError::Failed(format!("no new cell fits on the hosts: {reason}. Mount more disks or add hosts first"))
    })?;

    let digits: String = fitted.hash().chars().take(NAME_HASH_DIGITS).collect();
    fitted.name = format!("{FIT}-{digits}");
    Ok(fitted)
}

/// Returns whether the fleet runs on hosts.
pub async fn has_hosts(api: &Connection) -> Result<bool, CliError> {
    Ok(api.call(cells::PROVISIONER).await?.has_hosts)
}
