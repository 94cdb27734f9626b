//! `bulkhead blueprint`: validates, prints and generates blueprints. Only `fit` needs the control plane.

use super::{
    CliError, Output, Settings,
    output::{facts, table},
};
use crate::endpoints::hosts;
use bulkhead_control_plane::{
    hosts::rules::fit,
    provision::blueprints::{BUILT_IN, built_in},
};
use bulkhead_hosting::files::to_toml;
use bulkhead_model::{
    Blueprint, CellId,
    blueprint::{NODES_PER_AZ_MAX, Redundancy},
    erasure::{Erasure, Scheme},
    text::{bytes, count},
};
use clap::Subcommand;
use serde::Serialize;
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the built-in blueprints.
    #[command(after_help = "Example: bulkhead blueprint list")]
    List,
    /// Validate a blueprint and show its capacity, hardware needs and repair times.
    #[command(after_help = "Example: bulkhead blueprint show aws-small")]
    Show {
        /// Path to a blueprint file, or a name from `bulkhead blueprint list`.
        file: PathBuf,
    },
    /// Print a blueprint as canonical JSON, for Terraform.
    ///
    /// The blueprint's hash is the SHA-256 of this JSON.
    #[command(after_help = "Example: bulkhead blueprint canonical aws-small")]
    Canonical {
        /// Path to a blueprint file, or a name from `bulkhead blueprint list`.
        file: PathBuf,
    },
    /// Print a blueprint's TOML source, to use as a template.
    #[command(after_help = "Example: bulkhead blueprint print aws-small")]
    Print {
        /// Path to a blueprint file, or a name from `bulkhead blueprint list`.
        file: PathBuf,
    },
    /// Generate a blueprint for the fleet's unused hosts.
    ///
    /// Uses the measurements taken when the hosts joined. The request rates are conservative estimates, which
    /// certification tests when you stamp a cell.
    #[command(after_help = "Example: bulkhead blueprint fit --name rack-2")]
    Fit {
        /// Name of the new blueprint.
        #[arg(long, default_value = "fit")]
        name: CellId,
        /// Number of hosts to use in each AZ [default: the number that gives the most space].
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(NODES_PER_AZ_MAX)))]
        nodes_per_az: Option<u32>,
        /// Use erasure coding with this scheme: 5+4, 9+6 or 4+2-no-az-margin [default: three copies].
        #[arg(long, value_name = "SCHEME", value_parser = scheme)]
        erasure: Option<Scheme>,
    },
}

fn scheme(name: &str) -> Result<Scheme, String> {
    let found = Scheme::ALL.into_iter().find(|scheme| scheme.name() == name);
    found.ok_or_else(|| format!("expected one of {}", Scheme::ALL.map(Scheme::name).join(", ")))
}

#[derive(Serialize)]
struct Shown<'a> {
    hash: String,
    blueprint: &'a Blueprint,
    sizing: Sizing,
}

/// Estimates for a full cell.
#[derive(Serialize)]
struct Sizing {
    raw_per_usable: f64,
    node_disk_bytes: u64,
    node_memory_bytes: u64,
    disk_repair_seconds: u64,
    node_repair_seconds: u64,
}

impl<'a> Shown<'a> {
    fn of(blueprint: &'a Blueprint) -> Self {
        let repair = blueprint.repair_times();
        let sizing = Sizing {
            raw_per_usable: blueprint.raw_per_usable(),
            node_disk_bytes: blueprint.disk_space(),
            node_memory_bytes: blueprint.memory_bytes(),
            disk_repair_seconds: repair.disk.as_secs(),
            node_repair_seconds: repair.node.as_secs(),
        };
        Self { hash: blueprint.hash(), blueprint, sizing }
    }
}

impl Command {
    /// # Errors
    /// When the file cannot be read, or is not a valid blueprint.
    pub async fn run(self, settings: &Settings) -> Result<Output, CliError> {
        match self {
            Self::Fit { name, nodes_per_az, erasure } => {
                let hosts = settings.connect()?.call(hosts::LIST).await?;
                let blueprint =
                    fit::propose_with(name.as_str(), &hosts, nodes_per_az, erasure).map_err(CliError::Refused)?;
                let text =
                    format!("# bulkhead cell stamp --name NAME --blueprint {name}.toml\n{}", to_toml(&blueprint));
                Ok(Output::new(text, &Shown::of(&blueprint)))
            }
            Self::List => {
                let all: Vec<_> = BUILT_IN.iter().map(|(name, _)| read(Path::new(name))).collect::<Result<_, _>>()?;
                let row = |one: &Blueprint| {
                    let capacity = &one.capacity;
                    [one.name.clone(), nodes(one), bytes(capacity.bytes), capacity.accounts.to_string()]
                };
                Ok(Output::new(table(["name", "nodes", "storage", "accounts"], all.iter().map(row), ""), &all))
            }
            Self::Show { file } => {
                let blueprint = read(&file)?;
                blueprint.check_feasible().map_err(|error| CliError::Blueprint { file, why: error.to_string() })?;
                Ok(Output::new(text(&blueprint), &Shown::of(&blueprint)))
            }
            Self::Canonical { file } => {
                let blueprint = read(&file)?;
                let canonical = format!("{}\n", blueprint.canonical());
                Ok(Output::new(canonical, &Shown::of(&blueprint)))
            }
            Self::Print { file } => {
                let text = text_of(&file)?;
                let blueprint = read(&file)?;
                Ok(Output::new(text, &Shown::of(&blueprint)))
            }
        }
    }
}

/// Resolves a name or path to the blueprint's name and, for a path, the contents of the file.
pub fn named(given: &str) -> Result<(String, Option<String>), CliError> {
    let file = Path::new(given);
    if file.extension().is_none_or(|extension| extension != "toml") {
        return Ok((given.into(), None));
    }
    Ok((read(file)?.name, Some(text_of(file)?)))
}

pub fn read(file: &Path) -> Result<Blueprint, CliError> {
    let refused = |why: String| CliError::Blueprint { file: file.to_owned(), why };
    let blueprint = Blueprint::parse(&text_of(file)?).map_err(|error| refused(error.to_string()))?;
    let name = &blueprint.name;
    // The control plane finds a blueprint as NAME.toml.
    if name.trim().is_empty() || name.len() > 250 || name.contains(|letter: char| letter == '/' || letter.is_control())
    {
        return Err(refused(format!(
            "invalid name {name:?}: a blueprint must have the name of its file without .toml, such as \"small\""
        )));
    }
    Ok(blueprint)
}

/// Reads a blueprint file, falling back to the built-in blueprint of that name.
fn text_of(file: &Path) -> Result<String, CliError> {
    match std::fs::read_to_string(file) {
        Ok(text) => Ok(text.trim_start_matches('\u{feff}').to_owned()),
        Err(why) => match file.to_str().and_then(built_in) {
            Some(text) => Ok(text.into()),
            None => Err(CliError::Blueprint { file: file.to_owned(), why: why.to_string() }),
        },
    }
}

fn nodes(blueprint: &Blueprint) -> String {
    format!("{} in {}", blueprint.nodes(), count(blueprint.topology.azs.len(), "AZ"))
}

fn rounded_up(time: Duration) -> String {
    match time.as_secs().div_ceil(60) {
        minutes @ ..180 => count(minutes, "minute"),
        minutes => count(minutes.div_ceil(60), "hour"),
    }
}

fn machine(blueprint: &Blueprint) -> String {
    match (&blueprint.machine, blueprint.hardware.disks) {
        (Some(machine), _) => {
            format!("{} with {}, {} IOPS", machine.instance_type, bytes(machine.volume.bytes), machine.volume.iops)
        }
        (None, Some(disks)) => {
            let index =
                blueprint.hardware.index_disk_bytes.map(|size| format!(" and an index disk of {}", bytes(size)));
            format!("hosts with {} of {}{}", count(disks.count, "disk"), bytes(disks.bytes), index.unwrap_or_default())
        }
        (None, None) if blueprint.data_disks() > 1 => {
            let disks = u64::from(blueprint.data_disks());
            format!("local processes, or hosts with {disks} disks of {}", bytes(blueprint.disk_space() / disks))
        }
        (None, None) => format!("local processes, or hosts with {} of free disk space", bytes(blueprint.disk_space())),
    }
}

fn redundancy(blueprint: &Blueprint) -> (&'static str, String) {
    match blueprint.redundancy {
        Redundancy::Replicate { copies } => ("copies", copies.to_string()),
        Redundancy::Erasure(Erasure { scheme, after_seconds, blob_bytes_min }) => {
            let size = bytes(blob_bytes_min);
            let age = rounded_up(Duration::from_secs(after_seconds));
            ("coding", format!("{scheme} for objects of {size} or more, after {age}; otherwise 3 copies"))
        }
    }
}

pub fn text(blueprint: &Blueprint) -> String {
    let capacity = &blueprint.capacity;
    let repair = blueprint.repair_times();
    let disk_rate = bytes(repair.disk_bytes_per_second);
    let network = bytes(repair.network_bytes_per_second);
    facts(&[
        ("name", blueprint.name.clone()),
        ("hash", blueprint.hash()),
        ("nodes", nodes(blueprint)),
        ("voters", blueprint.voters().to_string()),
        redundancy(blueprint),
        ("storage", bytes(capacity.bytes)),
        ("objects", capacity.objects.to_string()),
        ("accounts", capacity.accounts.to_string()),
        (
            "per second",
            format!(
                "{} PUTs, {} GETs, {}",
                capacity.puts_per_second,
                capacity.gets_per_second,
                bytes(capacity.bytes_per_second)
            ),
        ),
        ("machine", machine(blueprint)),
        ("raw disk", format!("{:.1} TB per usable TB", blueprint.raw_per_usable())),
        ("memory", format!("{} per node", bytes(blueprint.memory_bytes()))),
        ("disk repair", format!("about {} at half load, assuming {disk_rate}/s per disk", rounded_up(repair.disk))),
        ("node repair", format!("about {} at half load, assuming a network of {network}/s", rounded_up(repair.node))),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser as _;

    fn settings() -> Settings {
        crate::Arguments::parse_from(["bulkhead", "status"]).settings
    }

    fn file(name: &str) -> PathBuf {
        Path::new("../../blueprints").join(name)
    }

    #[tokio::test]
    async fn a_blueprint_is_shown_with_its_hash_and_printed_in_the_form_the_hash_is_of() {
        let blueprint = read(&file("aws-small.toml")).expect("valid");
        let shown = Command::Show { file: file("aws-small.toml") }.run(&settings()).await.expect("valid");
        assert!(shown.render(false).contains(&blueprint.hash()) && shown.render(true).contains(&blueprint.hash()));
        let printed =
            Command::Canonical { file: file("aws-small.toml") }.run(&settings()).await.expect("valid").render(false);
        assert_eq!(Blueprint::parse_canonical(&printed).expect("canonical").hash(), blueprint.hash());
        let own = Command::Print { file: "aws-small".into() }
            .run(&settings())
            .await
            .expect("it comes with the program")
            .render(false);
        assert_eq!(Blueprint::parse(&own).expect("valid").hash(), blueprint.hash());
    }

    #[test]
    fn a_byte_order_mark_is_ignored() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let text = built_in("dev").expect("built in");
        std::fs::write(file.path(), format!("\u{feff}{text}")).expect("writable");
        assert_eq!(text_of(file.path()).expect("readable"), text);
    }

    #[tokio::test]
    async fn a_file_that_is_no_blueprint_is_named() {
        let error = Command::Show { file: file("none.toml") }.run(&settings()).await.expect_err("absent").to_string();
        assert!(error.contains("none.toml"), "{error}");
    }
}
