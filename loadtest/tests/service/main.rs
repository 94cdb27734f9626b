//! Tests of the whole service with real processes, clients and faults.

mod at_rest;
mod cells;
mod certify;
mod clients;
mod faults;
mod limits;
mod monitoring;
mod moves;
mod mutual_tls;
mod protection;
mod recovery;
mod restores;
mod rollouts;
mod stored;
mod support;
mod telemetry;
mod terraform;
mod tls;

use bulkhead_loadtest::faults::ClusterOptions;
use std::process::ExitCode;
use support::suite::{self, Group};

fn main() -> ExitCode {
    let plain = ClusterOptions::default();
    let modest = ClusterOptions { modest: true, ..plain };
    let mutual = ClusterOptions { mutual_tls: true, ..plain };
    let (tls, three) =
        (ClusterOptions { s3_tls: true, ..plain }, ClusterOptions { three_control_planes: true, ..plain });
    // In each suite, the groups that take longest come first.
    suite::main(&[
        Group::own("faults", faults::CASES, plain),
        Group::own("cells", cells::CASES, plain),
        Group::own("certify", certify::CASES, modest),
        Group::own("moves under load", moves::LOAD_CASES, plain),
        Group::own("commands", clients::COMMAND_CASES, plain),
        Group::own("recovery", recovery::CASES, plain),
        Group::own("control planes", recovery::CASES_OF_THREE, three),
        Group::own("operators", faults::CASES_OF_OPERATORS, ClusterOptions { s3_tls: true, ..three }),
        Group::own("limits", limits::CASES, plain),
        Group::own("poison", limits::POISON_CASES, plain),
        Group::own("telemetry", telemetry::CASES, plain),
        Group::own("mutual_tls", mutual_tls::CASES, mutual),
        Group { at_once: 3, any_endpoint: true, ..Group::clients("clients", clients::CASES, plain) },
        Group::clients("rollouts", rollouts::CASES, ClusterOptions { ample: true, ..plain }),
        Group::clients("moves", moves::CASES, plain),
        Group::clients("at rest", at_rest::CASES, ClusterOptions { small: true, brisk: true, ..plain }),
        Group::clients("regions", protection::REGION_CASES, plain),
        Group::clients("backups", protection::BACKUP_CASES, plain),
        Group::clients("restores", restores::CASES, plain),
        Group { any_endpoint: true, ..Group::clients("several accounts", clients::ACCOUNT_CASES, plain) },
        Group::clients("monitoring", monitoring::CASES, tls),
        Group::clients("terraform", terraform::CASES, ClusterOptions { brisk: true, ..mutual }),
        Group::clients("tls", tls::CASES, tls),
        Group::clients("stored", stored::CASES, plain),
    ])
}
