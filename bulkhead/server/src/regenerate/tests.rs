//! Tests of which files are generated again, and which are not.

use super::{is_set_up, node_dir, run, unassigned_addresses};
use crate::data_dir;
use bulkhead_hosting::{host_dir::HostDir, server_state::ServerState};
use bulkhead_service::env::Clock;
use std::{fs, net::Ipv4Addr};
use tempfile::TempDir;

/// Returns a directory with the files of a server that has been set up.
fn server_dir() -> (TempDir, HostDir) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let host_dir = HostDir::new(dir.path()).expect("an absolute path");
    let addresses = unassigned_addresses(Ipv4Addr::LOCALHOST.into());
    let node = data_dir::node_ref(&addresses);
    assert_eq!(host_dir.node_dir(&node), node_dir(&host_dir));

    data_dir::initialise(&host_dir, &node).expect("writable");
    data_dir::prepare_node(&host_dir, &node).expect("writable");
    data_dir::update_identity(&host_dir, addresses.api.ip(), true, &Clock::system()).expect("writable");
    ServerState { is_set_up: true, ..ServerState::new(addresses) }.save(&host_dir).expect("writable");
    fs::create_dir_all(node_dir(&host_dir).join("data/index/state")).expect("writable");
    run(&host_dir, None).expect("an intact directory");
    (dir, host_dir)
}

#[test]
fn missing_empty_and_damaged_files_are_generated_again() {
    let (_dir, host_dir) = server_dir();
    let names = "server.json admin.token peer.token machine.token host.token certify.key acme.key tls/fleet.key \
                 tls/ca.key tls/ca.crt";
    for name in names.split(' ') {
        for damage in [None, Some(&b""[..]), Some(b"\0\0\0\0"), Some(b"\xff\xfe")] {
            let file = host_dir.file_path(name);
            damage.map_or_else(|| fs::remove_file(&file), |bytes| fs::write(&file, bytes)).expect("writable");

            assert!(is_set_up(&host_dir).expect("readable"), "{name}");
            run(&host_dir, None).expect(name);
            assert!(fs::read(&file).expect(name).len() > 4, "{name}");
        }
    }

    assert!(ServerState::load(&host_dir).expect("intact").is_some_and(|state| state.is_set_up));
    assert!(node_dir(&host_dir).join("data/one-copy").exists());
    assert!(!host_dir.mutual_tls_files().certificate.exists(), "the certificate of the old CA must be issued again");
}

#[test]
fn intact_certificate_is_kept() {
    let (_dir, host_dir) = server_dir();
    assert!(host_dir.mutual_tls_files().certificate.exists());
}

#[test]
fn outdated_state_does_not_make_a_used_directory_new() {
    let (_dir, host_dir) = server_dir();
    ServerState::new(unassigned_addresses(Ipv4Addr::LOCALHOST.into())).save(&host_dir).expect("writable");
    assert!(!is_set_up(&host_dir).expect("readable"), "the first start was interrupted");

    fs::write(host_dir.file_path("router.toml"), "").expect("writable");
    run(&host_dir, None).expect("repairable");
    assert!(ServerState::load(&host_dir).expect("intact").is_some_and(|state| state.is_set_up));
}

#[test]
fn fleet_key_and_shared_secrets_are_not_replaced() {
    let (_dir, host_dir) = server_dir();
    let fleet_key = host_dir.file_path("fleet.key");
    let cell_key = node_dir(&host_dir).join("cell.key");
    let original = fs::read(&fleet_key).expect("readable");
    for text in [String::new(), "07".repeat(32)] {
        fs::write(&fleet_key, &text).expect("writable");
        let error = run(&host_dir, None).expect_err("the key is lost").to_string();
        assert!(error.contains("recovery-file unpack"), "{error}");
        assert!(fs::read_to_string(&fleet_key).expect("readable") == text && cell_key.exists());
    }

    fs::write(&fleet_key, original).expect("writable");
    fs::write(&cell_key, "07".repeat(32)).expect("writable");
    run(&host_dir, None).expect("the tokens show that the fleet key is right");
    assert!(!cell_key.exists() && cell_key.with_added_extension("damaged").exists());

    fs::remove_file(host_dir.file_path("peer.token")).expect("writable");
    let error = run(&host_dir, Some([192, 0, 2, 1].into())).expect_err("hosts may have it").to_string();
    assert!(error.contains("peer.token") && !host_dir.file_path("peer.token").exists(), "{error}");
}
