//! Changes the control plane's Raft group to match the hosts that have the role.

use crate::{
    context::Context,
    directory::read,
    hosts::rules::membership::{MembershipChange, next_change, standalone_node},
    provision::{
        ProvisionError,
        hosts::{
            HostProvisioner,
            rules::{CONTROL_PLANE_NODE_COUNT, ObservedHost},
        },
    },
};
use bulkhead_hosting::{protocol::ports, readiness, takeover};
use bulkhead_model::NodeId;
use bulkhead_raft_store::StoreError;
use futures::future::join_all;
use std::net::SocketAddr;

/// Makes at most one change. A change that fails is decided again in the next pass.
pub(super) async fn sync_membership(cx: &Context, host_provisioner: &HostProvisioner) -> Result<(), ProvisionError> {
    let replica = cx.directory.raft_replica();
    let hosts = control_plane_hosts(cx, host_provisioner)?;
    let Some(change) = plan_change(cx, &hosts)? else { return Ok(()) };
    let server = standalone_node(&hosts);

    let result = match &change {
        MembershipChange::AddLearner(learner) => replica.add_learner(learner).await,
        MembershipChange::SetVoters(ids) => {
            if server == Some(cx.node_id) && *ids != [cx.node_id] {
                let voters = hosts.iter().filter(|host| host.record.is_voter_candidate());
                let addresses: Vec<_> = voters.map(|host| host.record.address).collect();
                takeover::record(&host_provisioner.config.host_dir(), &addresses)?;
            }
            replica.set_members_with_learner(ids, server).await
        }
        MembershipChange::ShrinkTo(voters) => {
            // Query the nodes directly, because the last report of a host that has just failed still counts as current.
            let client = cx.cell_admin.s3_client();
            let mut checks = Vec::new();
            for voter in voters {
                let api = SocketAddr::new(voter.peer_address.ip(), ports::CONTROL_PLANE_API);
                checks.push(readiness::is_ready(&client, api));
            }
            if join_all(checks).await.contains(&false) {
                return Ok(());
            }

            let ids: Vec<NodeId> = voters.iter().map(|voter| voter.node).collect();
            tracing::info!(?ids, "reducing the control plane's voters");
            replica.set_members_with_learner(&ids, server).await
        }
    };

    if let Err(error) = result {
        tracing::info!(%error, ?change, "could not update the control plane's members to match its hosts yet");
    }
    Ok(())
}

fn control_plane_hosts(cx: &Context, host_provisioner: &HostProvisioner) -> Result<Vec<ObservedHost>, StoreError> {
    let view = cx.directory.local_view();
    let host_index = host_provisioner.index()?;

    let mut hosts = Vec::new();
    for entry in &host_index.control_plane_hosts {
        // A revoked host must not rejoin the group. A recovered directory may also list one that was removed later.
        let mut host = host_provisioner.with_report(entry);
        if read::hosts::is_revoked(&view, &host.record.token_digest)? {
            host.report = None;
        }
        hosts.push(host);
    }
    Ok(hosts)
}

fn plan_change(cx: &Context, hosts: &[ObservedHost]) -> Result<Option<MembershipChange>, StoreError> {
    let view = cx.directory.local_view();
    let mut former_addresses = Vec::new();
    if hosts.iter().filter(|host| host.record.is_voter_candidate()).count() < CONTROL_PLANE_NODE_COUNT {
        for (name, _) in read::hosts::all_removed_roles(&view)?.iter().filter(|(_, roles)| roles.control_plane) {
            former_addresses.extend(read::hosts::host(&view, name)?.map(|host| host.address));
        }
    }

    let status = cx.directory.raft_replica().status();
    Ok(next_change(hosts, &status.members, &status.learners, &former_addresses))
}
