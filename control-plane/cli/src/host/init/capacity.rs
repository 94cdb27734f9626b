//! Shows the hosts' disks and the capacity that they offer, and fits the first cell to the chosen size and redundancy.

use super::options::{ALL_SPACE, GENERATED_BLUEPRINT_NAME, InitPlan, NO_ERASURE, parse_erasure, parse_size};
use crate::{CliError, output::render_table, prompt};
use bulkhead_hosting::{
    blueprint_proposal::{FitOptions, propose_blueprint},
    protocol::Host,
};
use bulkhead_model::{Blueprint, erasure::ErasureScheme, text::format_bytes};

pub const PERMANENCE_NOTE: &str = "A cell's size and redundancy are permanent. To grow later, add disks and run \
    `bulkhead cell replace c1 --blueprint fit`.";

/// Generates the first cell's blueprint. If `may_prompt` is set, asks for the choices that the plan leaves open.
pub fn choose_blueprint(hosts: &[Host], plan: &InitPlan, may_prompt: bool) -> Result<Blueprint, CliError> {
    let fit = |scheme: Option<ErasureScheme>, bytes_max: Option<u64>| {
        let options = FitOptions { nodes_per_az: Some(1), scheme, bytes_max, ..FitOptions::default() };
        propose_blueprint(GENERATED_BLUEPRINT_NAME, hosts, options)
    };
    let failure = |reason: String| {
        CliError::Failed(format!(
            "cannot create the first cell: {reason}.\nAdd disks with `bulkhead disk prepare`, or change --size or \
             --erasure, and run this command again."
        ))
    };

    let schemes = [None].into_iter().chain(ErasureScheme::ALL.map(Some));
    let offers: Vec<_> = schemes.filter_map(|scheme| Some((scheme, fit(scheme, None).ok()?.capacity.bytes))).collect();
    eprintln!("\n{}\n{}\n{PERMANENCE_NOTE}", format_disks(hosts), format_offers(&offers));

    let may_prompt = may_prompt && !offers.is_empty();
    if may_prompt {
        eprintln!("To add disks now, press Ctrl-C, run `bulkhead disk prepare` on each host, and run this again.");
    }

    let scheme = match &plan.erasure {
        Some(text) => parse_erasure(text).map_err(failure)?,
        None if may_prompt && offers.iter().any(|(scheme, _)| scheme.is_some()) => {
            prompt::prompt_until_valid("Which erasure coding should the cell use?", NO_ERASURE, |text| {
                let scheme = parse_erasure(text)?;
                fit(scheme, None).map(|_| scheme)
            })?
        }
        None => None,
    };

    let fit_to_size = |text: &str| fit(scheme, parse_size(text)?);
    match &plan.size {
        None if may_prompt => {
            prompt::prompt_until_valid("How much should the cell store (such as 2TiB)?", ALL_SPACE, fit_to_size)
        }
        size => fit_to_size(size.as_deref().unwrap_or(ALL_SPACE)).map_err(failure),
    }
}

pub fn format_disks(hosts: &[Host]) -> String {
    let mut rows = Vec::new();
    for host in hosts {
        for disk in host.report.iter().flat_map(|report| &report.disks) {
            rows.push([host.name.to_string(), host.az.to_string(), disk.path.clone(), format_bytes(disk.free_bytes)]);
        }
    }
    render_table(["host", "az", "disk", "free"], rows, "The hosts have reported no disks.")
}

fn format_offers(offers: &[(Option<ErasureScheme>, u64)]) -> String {
    let row = |(scheme, bytes): &(Option<ErasureScheme>, u64)| {
        let redundancy = match scheme {
            None => "three copies; survives the loss of an AZ and one more disk",
            Some(ErasureScheme::FourPlusTwo) => "coded; survives the loss of an AZ and nothing else",
            Some(_) => "coded; survives the loss of an AZ and one more disk",
        };
        [scheme.map_or(NO_ERASURE, ErasureScheme::name).to_owned(), format_bytes(*bytes), redundancy.to_owned()]
    };

    let table = render_table(["erasure", "capacity", "redundancy"], offers.iter().map(row), "No cell fits.");
    match offers.iter().any(|(scheme, _)| scheme.is_some()) {
        true => table,
        false => table + "Erasure coding needs more or larger disks: at least three on each host for 5+4.\n",
    }
}
