//! Tests of starting and stopping real processes.

use super::{OperatorStopPolicy, ProcessManager, ProcessSpec, StartOutcome, StopMode};
use crate::process_record::{ProcessInstance, ProcessRecord, ProcessRole};
use bulkhead_model::NodeId;
use bulkhead_service::env::Clock;
use std::{collections::BTreeMap, fs};
use tempfile::TempDir;

fn manager_and_sleep_spec() -> (TempDir, ProcessManager, ProcessSpec) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let spec = ProcessSpec {
        name: "c1-1".into(),
        role: ProcessRole::Cell,
        cell: None,
        az: None,
        node: NodeId(1),
        argv: vec!["sleep".into(), "600".into()],
        addresses: BTreeMap::new(),
        log_file: dir.path().join("logs/c1-1"),
    };

    let manager = ProcessManager::new(dir.path().join("run"));
    (dir, manager, spec)
}

#[tokio::test]
async fn process_is_started_once_and_found_by_another_manager() {
    let (dir, manager, spec) = manager_and_sleep_spec();
    assert_eq!(manager.start(&spec, OperatorStopPolicy::LeaveStopped).expect("started"), StartOutcome::Started);

    let original = manager.get("c1-1").expect("recorded");
    let second_manager = ProcessManager::new(dir.path().join("run"));
    assert_eq!(
        second_manager.start(&spec, OperatorStopPolicy::LeaveStopped).expect("found"),
        StartOutcome::AlreadyRunning
    );
    assert_eq!(second_manager.get("c1-1").expect("recorded"), original);
    assert!(original.is_alive());
    second_manager.stop("c1-1", StopMode::Kill, &Clock::system()).await.expect("killed");
    assert!(!original.is_alive());
}

#[tokio::test]
async fn process_without_recorded_pid_is_found_and_stopped() {
    let (dir, manager, spec) = manager_and_sleep_spec();
    manager.start(&spec, OperatorStopPolicy::LeaveStopped).expect("started");

    let original = manager.get("c1-1").expect("recorded");
    manager.save(&ProcessRecord { instance: None, ..original.clone() }).expect("written");
    assert_eq!(manager.start(&spec, OperatorStopPolicy::LeaveStopped).expect("found"), StartOutcome::AlreadyRunning);

    // A process with the same command line but another log is not mistaken for this one.
    let other_spec = ProcessSpec { name: "c1-2".into(), log_file: dir.path().join("logs/c1-2"), ..spec };
    manager.start(&other_spec, OperatorStopPolicy::LeaveStopped).expect("started");

    let other = manager.get("c1-2").expect("recorded");
    manager.stop("c1-1", StopMode::Kill, &Clock::system()).await.expect("killed");
    assert!(!original.is_alive() && other.is_alive());
    manager.stop("c1-2", StopMode::Kill, &Clock::system()).await.expect("killed");
}

#[tokio::test]
async fn process_stopped_by_operator_stays_stopped_until_started() {
    let (_dir, manager, spec) = manager_and_sleep_spec();
    manager.start(&spec, OperatorStopPolicy::LeaveStopped).expect("started");
    manager.stop("c1-1", StopMode::Graceful, &Clock::system()).await.expect("stopped");
    assert_eq!(
        manager
            .start(&spec, OperatorStopPolicy::LeaveStopped)
            .expect("a process that an operator stopped is not an error"),
        StartOutcome::StoppedByOperator
    );

    let record = manager.get("c1-1").expect("recorded");
    assert!(record.is_stopped_by_operator && !record.is_alive());
    assert_eq!(manager.force_start(record).expect("started"), StartOutcome::Started);
    assert!(!manager.get("c1-1").expect("recorded").is_stopped_by_operator);
    manager.stop("c1-1", StopMode::Kill, &Clock::system()).await.expect("killed");
}

#[tokio::test]
async fn other_process_with_reused_pid_is_never_signalled() {
    let (_dir, manager, spec) = manager_and_sleep_spec();
    manager.start(&spec, OperatorStopPolicy::LeaveStopped).expect("started");

    let record = manager.get("c1-1").expect("recorded");
    let instance = record.instance.clone().expect("the process is running");
    let stale_instance = ProcessInstance { start_ticks: instance.start_ticks - 1, ..instance };
    manager.save(&ProcessRecord { instance: Some(stale_instance), ..record.clone() }).expect("written");
    manager.stop("c1-1", StopMode::Kill, &Clock::system()).await.expect("nothing to do");
    assert!(record.is_alive(), "a process with a different start time was killed");
    manager.save(&record).expect("written");
    manager.stop("c1-1", StopMode::Kill, &Clock::system()).await.expect("killed");
}

#[tokio::test]
async fn errors_name_missing_program_and_list_known_processes() {
    let (_dir, manager, spec) = manager_and_sleep_spec();
    let missing_program = ProcessSpec { argv: vec!["/nowhere/bulkhead-cell".into()], ..spec.clone() };
    let error = manager.start(&missing_program, OperatorStopPolicy::LeaveStopped).expect_err("absent").to_string();
    assert!(error.contains("c1-1 cannot be started (/nowhere/bulkhead-cell)"), "{error}");
    manager.start(&spec, OperatorStopPolicy::LeaveStopped).expect("started");

    let error = manager.get("c9-9").expect_err("unknown").to_string();
    assert!(error.contains("process \"c9-9\" not found") && error.contains("c1-1"), "{error}");
    manager.stop("c1-1", StopMode::Kill, &Clock::system()).await.expect("killed");
    assert!(fs::metadata(&spec.log_file).is_ok(), "the log file was not created");
}
