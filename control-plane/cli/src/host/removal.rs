//! `bulkhead host remove`: moves a host's nodes to other hosts, and removes it from the fleet.

use super::hosts_output;
use crate::{
    CliError, Connection, Output,
    endpoints::{cells, hosts},
    operation::WaitOption,
    prompt::Confirmation,
    replace_node,
};
use bulkhead_api::{hosts::standalone_data_reason, is_routed};
use bulkhead_hosting::protocol::{Host, NodeRef};
use bulkhead_model::HostName;

pub(super) async fn remove(
    api: &Connection,
    name: &HostName,
    confirmation: Confirmation,
    wait: WaitOption,
) -> Result<Output, CliError> {
    let host = api.call(hosts::SHOW.with_ids(name)).await?;
    let all_hosts = api.call(hosts::LIST).await?;
    let replace_hint = format!("To put a new machine in the place of {name}, run `bulkhead host replace {name}`");

    let mut serving_nodes = Vec::new();
    for node in &host.nodes {
        let cell = api.call(cells::SHOW.with_ids(&node.cell)).await?;
        if !is_routed(&cell.state) || !cell.nodes.contains(&node.node) {
            continue;
        }

        if host.is_standalone() {
            return Err(CliError::Failed(standalone_data_reason(name)));
        }
        if cell.replacement.is_none() && !all_hosts.iter().any(|other| may_take_node(other, node)) {
            return Err(CliError::Failed(format!(
                "cannot remove host {name}, because no other host in {} can take node {}. {replace_hint}",
                host.az,
                node.name()
            )));
        }
        serving_nodes.push(node);
    }

    let host_table = hosts_output(std::slice::from_ref(&host)).render(false);
    let effect =
        if host.is_standalone() { " The server stops, so clients must already use the new hosts." } else { "" };
    confirmation.confirm(&format!("{host_table}This removes host {name} from the fleet.{effect}"))?;

    for node in serving_nodes {
        let error = match replace_node::replace_and_wait(api, &node.cell, node.node.node, false, wait.wait).await {
            Ok(output) => {
                eprint!("{}", output.render(false));
                continue;
            }
            Err(error) => error,
        };

        // The other hosts may have turned out to be too small.
        let replacement = api.call(cells::SHOW.with_ids(&node.cell)).await.ok().and_then(|cell| cell.replacement);
        return Err(match replacement.is_some_and(|replacement| replacement.planned_node.is_none()) {
            true => CliError::Failed(format!("{error}\n{replace_hint}")),
            false => error,
        });
    }

    api.call(hosts::REMOVE.with_ids(name)).await?;
    let control_plane_hint = format!(
        " Replace its control plane node with `bulkhead host add-role HOST control-plane` or `bulkhead host invite \
         --az {} --control-plane`.",
        host.az
    );
    let control_plane_hint = if host.roles.control_plane && !host.is_standalone() { &control_plane_hint } else { "" };
    Ok(Output::message(format!("Removed {name}. If it is running, it will stop its processes.{control_plane_hint}")))
}

/// Returns whether a host could take the successor of `node`, provided that it has enough room.
fn may_take_node(host: &Host, node: &NodeRef) -> bool {
    let is_available = host.report.is_some() && host.replaced_by.is_none();
    is_available && host.az == node.node.az && host.nodes.iter().all(|other| other.cell != node.cell)
}
