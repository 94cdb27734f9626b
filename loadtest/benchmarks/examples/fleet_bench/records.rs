//! Builds the records and status reports that the benchmark's mock cells return. Every account has one access key and
//! one bucket.

use crate::cells::{Cell, MockFleet};
use bulkhead_api::certificate::{
    CERTIFICATE_VERSION, CertificateStatement, Criterion, MachineInfo, PhaseMeasurements, SigningKey,
    TOLERANCE_METRICS, Threshold,
};
use bulkhead_model::{
    AccountId, ClaimId, Epoch, FleetId, NodeId, Timestamp,
    api::{
        cell::{
            CellSummary, CellUsage, DiskCondition, DiskStatus, Member, MemberRole, NodeDisk, NodeDiskState, NodeJobs,
            NodeLoad, NodeStatus, NodeStorage, NodeSummary, StoredAccount, StoredBucket,
        },
        endpoint::EndpointStatus,
        usage::{AccountUsageReport, BucketUsageReport, PeriodUsage, Traffic},
    },
    certification::{CertificationProfile, Phase},
    inventory::{InventoryDigest, InventoryHasher},
};
use bulkhead_transfer::replication;
use std::{net::SocketAddr, time::Duration};

/// The seed of the key that signs the certificates (load test results) of the mock cells.
pub const SIGNING_KEY_SEED: [u8; 32] = [7; 32];
const BUILD_ID: &str = "stand-in";

pub fn account(account: AccountId) -> StoredAccount {
    StoredAccount {
        account_id: account,
        display_name: format!("team-{account}"),
        email: format!("{account}@example.com"),
        epoch: Epoch(1),
        keys: vec![format!("BKBENCHA{account}").parse().expect("the key id has 20 uppercase letters and digits")],
        limits: Default::default(),
        limits_version: 0,
        quota: Default::default(),
        reserved: Default::default(),
        suspended: false,
        disabled_keys: Vec::new(),
        settings_version: 0,
    }
}

pub fn bucket(account: AccountId) -> StoredBucket {
    StoredBucket { bucket: format!("bucket-{account}"), account, claim: ClaimId(account.value()) }
}

pub fn inventory_digest(accounts: &[AccountId]) -> InventoryDigest {
    let mut hasher = InventoryHasher::default();
    for &id in accounts {
        let account = account(id);
        let bucket = bucket(id);
        hasher.add_account(id, account.epoch, 0, 0);
        hasher.add_key(&account.keys[0], id);
        hasher.add_bucket(&bucket.bucket, id, bucket.claim);
    }

    hasher.finish()
}

pub fn usage(id: AccountId, period_bounds: &[Timestamp]) -> AccountUsageReport {
    let bytes = id.value() % 1_000_003;
    let traffic = Traffic { reads: 100, writes: 10, ..Traffic::default() };
    let period = |(&from, &to)| PeriodUsage {
        from,
        to,
        byte_hours: bytes,
        bytes,
        objects: 9,
        noncurrent_versions: 0,
        uploads: 0,
        traffic,
    };
    let periods = period_bounds.iter().zip(period_bounds.iter().skip(1)).map(period).collect();
    let buckets = vec![BucketUsageReport { bucket: Some(bucket(id).bucket), periods, current_size: None, quota: None }];
    AccountUsageReport {
        account_id: id,
        display_name: format!("team-{id}"),
        buckets,
        queues: None,
        current_size: None,
        undo_log: None,
    }
}

pub fn cell_summary(nodes: &[NodeSummary], now: Timestamp) -> CellSummary {
    let mut nodes = nodes.to_vec();
    nodes.iter_mut().for_each(|node| node.storage.now = now);
    CellSummary { nodes }
}

pub fn node_summaries(fleet: &MockFleet, cell: &Cell, addresses: &[SocketAddr]) -> Vec<NodeSummary> {
    let azs = ["az-a", "az-b", "az-c"].map(|az| az.parse().expect("the AZ name is valid"));
    let members: Vec<_> = (1..)
        .map(NodeId)
        .zip(azs)
        .zip(addresses)
        .map(|((node, az), &peer_address)| Member { node, az, peer_address })
        .collect();
    let accounts = cell.accounts.len() as u64;
    let replication_revision = Some(replication::sources_digest(&replication::ReplicationSources::new()));

    let node_summary = |member: &Member| {
        let node = member.node;
        let address = Some(member.peer_address);
        let status = NodeStatus {
            cell: cell.id.clone(),
            node,
            az: member.az.clone(),
            blueprint_hash: fleet.blueprint_hash.clone(),
            build: BUILD_ID.into(),
            ready: true,
            is_serving: true,
            readiness_blockers: Vec::new(),
            leader: Some(NodeId(1)),
            term: 1,
            applied_index: 1,
            members: members.clone(),
            learners: Vec::new(),
            roles: members
                .iter()
                .map(|member| MemberRole { node: member.node, slot: member.node.0, is_voter: true })
                .collect(),
            must_be_replaced: false,
            missing_copies: Some(0),
            usage: CellUsage { accounts, buckets: accounts, ..CellUsage::default() },
            fleet: Some(FleetId(1)),
            region: None,
            s3_address: address,
        };

        let load = NodeLoad {
            node,
            is_isolation_enabled: true,
            concurrency_limit_units: 1,
            used_units: 0,
            queued: 0,
            admitted: 0,
            completed: 0,
            failed: 0,
            rejected: Default::default(),
            accounts: Vec::new(),
        };

        let endpoint = EndpointStatus {
            cell: cell.id.clone(),
            node,
            http: address,
            https: None,
            certificate_names: None,
            redirects_to_https: false,
            ready: true,
            problem: None,
            relay_problem: None,
        };

        let jobs = NodeJobs { node, now: Timestamp(0), jobs: Vec::new(), queues: None };
        NodeSummary {
            status,
            load,
            storage: node_storage(member),
            jobs,
            endpoint,
            replication_revision,
            index_damage: None,
            recovery: None,
            requests: Vec::new(),
            accounts_needing_action: Default::default(),
        }
    };

    members.iter().map(node_summary).collect()
}

fn node_storage(member: &Member) -> NodeStorage {
    let condition = DiskCondition::Healthy;
    let (sync_latency, read_latency) = Default::default();
    NodeStorage {
        node: member.node,
        az: member.az.clone(),
        now: Timestamp(0),
        machine_time: None,
        clock: None,
        stored_time: None,
        space: None,
        shortened_undo_logs: None,
        disk_totals: DiskStatus {
            condition,
            full: false,
            free_bytes: Some(1 << 40),
            reserve_bytes: 0,
            sync_latency,
            read_latency,
        },
        disks: vec![NodeDisk { state: NodeDiskState::Healthy, has_index: true, ..NodeDisk::default() }],
        shard_disks: None,
        repair_progress: None,
        erasure_coding: None,
        chunks: 0,
        extents: Vec::new(),
        trash: Default::default(),
        missing_copies: 0,
        corrupt_chunks: 0,
        repair_backlog: 0,
        chunks_without_intact_copy: 0,
        repaired_copies: 0,
        repaired_bytes: 0,
        freed_chunks: 0,
        freed_bytes: 0,
        open_upload_epochs: 0,
        census: Default::default(),
        scrub: Default::default(),
    }
}

/// Returns a signed certificate with made-up measurements, so that the control plane treats the mock cell as certified.
pub fn certificate(fleet: &MockFleet, cell: &Cell) -> String {
    let phase_measurements = |phase| {
        TOLERANCE_METRICS.iter().filter(|metric| metric.0 == phase).map(|metric| (metric.1.to_owned(), 1_000)).collect()
    };
    let issued_at = fleet.env.clock.wall_time();
    let (cpu_model, kernel) = Default::default();

    let statement = CertificateStatement {
        version: CERTIFICATE_VERSION,
        blueprint: "dev".into(),
        blueprint_hash: fleet.blueprint_hash.clone(),
        build: BUILD_ID.into(),
        cell: cell.id.clone(),
        machine: MachineInfo { cpus: 1, cpu_model, memory_bytes: 0, kernel, shared_with_load_test: true },
        profile: CertificationProfile::Quick,
        issued_at,
        expires_at: issued_at.plus(Duration::from_hours(30 * 24)),
        phases: Phase::ALL
            .map(|phase| PhaseMeasurements {
                phase,
                start_offset_ms: 0,
                duration_ms: 1,
                measurements: phase_measurements(phase),
            })
            .into(),
        criteria: Phase::ALL.map(|phase| Criterion::new(phase, "failed requests", 0, Threshold::AtMost(0))).into(),
    };

    statement.sign(&SigningKey::from_seed(&SIGNING_KEY_SEED)).to_json()
}
