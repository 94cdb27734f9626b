//! Moves the nodes of hosts that are being replaced, and then removes those hosts.

use crate::{
    context::Context,
    directory::{
        DirectoryError,
        command::{Command, hosts::HostCommand, placement::PlacementCommand},
        record::hosts::{DesiredState, HostRole},
    },
    hosts::{plan::observe_replacements, rules::replacement::Step},
    provision::hosts::HostProvisioner,
};
use bulkhead_model::HostName;
use bulkhead_raft_store::StoreError;

/// Executes the steps that are due. A step that fails does not delay the others, and is decided again in the next pass.
pub(super) async fn advance_replacements(cx: &Context, host_provisioner: &HostProvisioner) -> Result<(), StoreError> {
    let replacements = observe_replacements(cx, host_provisioner, &cx.directory.local_view())?;
    for replacement in replacements {
        let name = &replacement.old.name;
        let steps = replacement.next_steps();
        if steps.is_empty() {
            match cx.directory.propose(HostCommand::RemoveHost { name: name.clone() }).await {
                Ok(_) => tracing::info!(old = %name, new = %replacement.new.name, "a host has been replaced"),
                Err(error) => tracing::warn!(host = %name, %error, "cannot remove the replaced host yet"),
            }
        }

        for step in steps {
            if let Err(error) = execute(cx, name.clone(), step).await {
                tracing::warn!(host = %name, %error, "a step of the host's replacement failed");
            }
        }
    }

    Ok(())
}

async fn execute(cx: &Context, name: HostName, step: Step) -> Result<(), DirectoryError> {
    let directory = &cx.directory;
    match step {
        Step::Wait(_) => return Ok(()),
        Step::ReplaceNode(node) => {
            directory.propose(Command::ReplaceNode { cell: node.cell, node: node.node.node }).await?
        }
        Step::AbandonNode(node) => {
            // The node may be running although its host's agent is not.
            let status = cx.cell_admin.node_status(&node.cell, node.node.admin).await;
            if status.is_ok_and(|status| status.cell == node.cell && status.node == node.node.node) {
                return Ok(());
            }
            directory.propose(Command::RestartReplacement { cell: node.cell, node: node.node.node }).await?
        }
        Step::StopNode(node) => {
            directory.propose(PlacementCommand::SetNodeState { name, node, desired: Some(DesiredState::Stop) }).await?
        }
        Step::RemoveRouter => directory.propose(HostCommand::RemoveHostRole { name, role: HostRole::Router }).await?,
    };

    Ok(())
}
