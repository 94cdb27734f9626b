//! Snapshots of all disks of a fleet, and the sites at which they run.
//!
//! A site is a network of its own, so a copy keeps the addresses of its original without reaching it. All sites reach
//! the backup store. Most runs have only site 0.

use super::{
    programs::{Program, data_dir},
    world::SimulatedWorld,
};
use crate::{
    host::CrashKind,
    net::{CLIENT_HOST, HostId},
};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

pub type Site = usize;

const HOSTS_PER_SITE: HostId = 1_000;

pub fn site_of(host: HostId) -> Site {
    host / HOSTS_PER_SITE
}

/// Returns the host that has the role and the addresses of `host` at `site`.
pub fn host_at(site: Site, host: HostId) -> HostId {
    if host == CLIENT_HOST { host } else { site * HOSTS_PER_SITE + host % HOSTS_PER_SITE }
}

pub fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    fs::create_dir_all(to)?;
    fs::read_dir(from)?
        .try_for_each(|entry| entry.and_then(|entry| copy_files(&entry.path(), &to.join(entry.file_name()))))
}

/// The disks of all machines of a site at one moment. Each program has the directory with a copy of its files.
#[derive(Clone)]
pub struct DiskSnapshot(Vec<(HostId, Program, PathBuf)>);

/// Returns the program with disks of its own, and with the data directory of `host`. Its nodes have no data disks.
fn copy_program(program: &Program, host: HostId) -> Program {
    let mut copy = program.clone();
    match &mut copy {
        Program::Node(node) => {
            node.index_disk = node.index_disk.deep_clone();
            node.chunk_disk = node.chunk_disk.deep_clone();
            node.config.file.data = data_dir(host);
        }
        Program::ControlPlane(config, disk, _) => {
            *disk = disk.deep_clone();
            config.data = data_dir(host);
        }
        Program::Router(config) => config.data = data_dir(host),
        Program::Worker(_) => {}
    }
    copy
}

impl SimulatedWorld {
    fn hosts_at(&self, site: Site) -> Vec<HostId> {
        self.hosts.keys().copied().filter(|host| site_of(*host) == site).collect()
    }

    pub fn stop_site(&mut self, site: Site, crash_kind: CrashKind) {
        self.hosts_at(site).into_iter().for_each(|host| self.crash_host(host, crash_kind));
    }

    pub fn start_site(&mut self, site: Site) {
        self.hosts_at(site).into_iter().for_each(|host| self.start_host(host));
    }

    /// Removes the machines of a site with their disks and files.
    pub fn destroy_site(&mut self, site: Site) {
        for host in self.hosts_at(site) {
            self.destroy_host(host);
            if data_dir(host).exists() {
                fs::remove_dir_all(data_dir(host)).expect("a writable directory");
            }
        }
    }

    /// Copies the disks of a site. A copy of a running machine may lack the writes that were not synced.
    pub fn take_snapshot(&self, site: Site) -> DiskSnapshot {
        let snapshot_dir = PathBuf::from(format!("snapshots/{:016x}", self.rng.u64()));
        let copy_host = |host: HostId| {
            let files = snapshot_dir.join(host.to_string());
            fs::create_dir_all(data_dir(host)).expect("a writable directory");
            copy_files(&data_dir(host), &files).expect("a writable directory");

            let mut program = copy_program(&self.hosts[&host].program, host);
            program.crash(CrashKind::Power, &self.rng);
            (host, program, files)
        };
        DiskSnapshot(self.hosts_at(site).into_iter().map(copy_host).collect())
    }

    /// Starts machines from a snapshot. They replace any that the site has.
    pub fn start_snapshot(&mut self, snapshot: &DiskSnapshot, site: Site) {
        self.destroy_site(site);
        for (original_host, program, files) in &snapshot.0 {
            let host = host_at(site, *original_host);
            copy_files(files, &data_dir(host)).expect("a writable directory");
            self.add_and_start_host(host, copy_program(program, host));
        }
    }
}
