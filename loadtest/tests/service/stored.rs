//! Data that earlier versions stored open whole in this one. `stored/COMMIT.tar.xz` is the data directory of a fleet that the build of this commit wrote,
//! `stored/COMMIT.json` what is in it. The objects stay the same when their accounts move, and when a job encrypts those of the first two.

use crate::support::{
    fleet::Fleet,
    suite::{Case, Verdict},
    tool::tool,
};
use anyhow::{Context, ensure};
use bulkhead_loadtest::faults::binaries;
use futures::FutureExt;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

pub const CASES: &[Case] = &[
    ("a_fleet_that_the_first_release_stored_opens_whole", |fleet| opens(fleet, &FIRST).boxed_local()),
    ("a_fleet_with_versions_locks_and_users_opens_whole", |fleet| opens(fleet, &SECOND).boxed_local()),
    ("an_encrypted_fleet_and_its_backup_open_whole", |fleet| opens(fleet, &THIRD).boxed_local()),
];

struct Release {
    fleet: &'static [u8],
    content: &'static str,
    /// Its first port. Nodes know each other by their addresses.
    port: &'static str,
}

const FIRST: Release = Release {
    fleet: include_bytes!("stored/e7364cd.tar.xz"),
    content: include_str!("stored/e7364cd.json"),
    port: "9600",
};
const SECOND: Release = Release {
    fleet: include_bytes!("stored/75cca00.tar.xz"),
    content: include_str!("stored/75cca00.json"),
    port: "9700",
};
const THIRD: Release = Release {
    fleet: include_bytes!("stored/e6139a15.tar.xz"),
    content: include_str!("stored/e6139a15.json"),
    port: "9500",
};
const COMPARE: &str = include_str!("stored/compare.py");
/// The directory in which the fleet was stored: its configurations name it.
const STORED_IN: &str = "/srv/bulkhead";

async fn opens(fleet: &Fleet, release: &Release) -> anyhow::Result<Verdict> {
    let (tar, python) = (tool!("tar", fleet), tool!("python3", fleet));
    if python.run(&["-c", "import boto3"]).await.is_err() {
        return Ok(Verdict::Skipped("boto3 is not installed".into()));
    }
    let at = |name: &str| fleet.scratch().join(format!("{name}-{}", release.port));
    let (data, archive, content) = (at("stored"), at("archive"), at("content"));
    fs::create_dir(&data)?;
    fs::write(&archive, release.fleet)?;
    fs::write(&content, release.content)?;
    let text = |path: &Path| path.to_string_lossy().into_owned();
    tar.run(&["-xJf", &text(&archive), "-C", &text(&data)]).await?;
    move_to(&data)?;
    let (endpoint, program) = (format!("http://127.0.0.1:{}", release.port), binaries()?.join("bulkhead"));
    // A backup is restored into a new fleet.
    let new_fleet = data.join("stored-backups").is_dir().then(|| at("restored"));
    for directory in [data.clone()].into_iter().chain(new_fleet) {
        let running = Stored(directory);
        // Tests run in the directory of their crate.
        running.bulkhead(&["up", "--uncertified", "--port", release.port, "--blueprints", "../blueprints"])?;
        let directories = [text(&running.0), text(&data)];
        python
            .run(&["-c", COMPARE, &text(&content), &endpoint, &text(&program), &directories[0], &directories[1]])
            .await?;
    }
    Ok(Verdict::Passed)
}

/// Has the configurations below a directory name the one in which they are now.
fn move_to(data: &Path) -> anyhow::Result<()> {
    let mut directories = vec![data.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory)? {
            let path = entry?.path();
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "toml" || extension == "json") {
                let text = fs::read_to_string(&path)?;
                fs::write(&path, text.replace(STORED_IN, &data.to_string_lossy()))?;
            }
        }
    }
    Ok(())
}

/// The stored fleet. Stopped on drop.
struct Stored(PathBuf);

impl Stored {
    fn bulkhead(&self, arguments: &[&str]) -> anyhow::Result<()> {
        let programs = binaries()?;
        let mut command = Command::new(programs.join("bulkhead"));
        command.env("BULKHEAD_BIN_DIR", &programs).arg("dev").args(arguments).arg("--data").arg(&self.0);
        let output = command.output().context("bulkhead cannot be started")?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "`bulkhead dev {}` failed: {said}", arguments.join(" "));
        Ok(())
    }
}

impl Drop for Stored {
    fn drop(&mut self) {
        if let Err(error) = self.bulkhead(&["down"]) {
            eprintln!("the stored fleet could not be stopped: {error:#}");
        }
    }
}
