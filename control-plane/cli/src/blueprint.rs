//! `bulkhead blueprint`: validates, prints and generates blueprints, the files that define a cell's topology and
//! capacity. Only `fit` needs the control plane.

use super::{
    CliError, GlobalOptions, Output,
    output::{key_value_lines, render_table},
};
use crate::endpoints::hosts;
use bulkhead_hosting::{
    blueprint_proposal::{FitOptions, propose_blueprint},
    blueprints::{BUILT_IN, built_in},
    files::to_toml,
};
use bulkhead_model::{
    Blueprint, CellId,
    blueprint::{NODES_PER_AZ_MAX, Redundancy},
    erasure::{ErasureConfig, ErasureScheme},
    text::{format_bytes, format_count},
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
    /// Generate a blueprint for the fleet's unused hosts or disks.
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
        #[arg(long, value_name = "SCHEME", value_parser = parse_scheme)]
        erasure: Option<ErasureScheme>,
        /// Divide the spare disks, memory and cores of each host between this many cells [default: 1].
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=16))]
        cells: Option<u32>,
    },
}

pub(crate) fn parse_scheme(name: &str) -> Result<ErasureScheme, String> {
    let scheme = ErasureScheme::ALL.into_iter().find(|scheme| scheme.name() == name);
    scheme.ok_or_else(|| format!("expected one of {}", ErasureScheme::ALL.map(ErasureScheme::name).join(", ")))
}

#[derive(Serialize)]
struct BlueprintSummary<'a> {
    hash: String,
    blueprint: &'a Blueprint,
    sizing: Sizing,
}

/// Estimated resource needs and repair times of a cell that is filled to capacity.
#[derive(Serialize)]
struct Sizing {
    #[serde(rename = "raw_per_usable")]
    raw_to_usable_ratio: f64,
    node_disk_bytes: u64,
    node_memory_bytes: u64,
    disk_repair_seconds: u64,
    node_repair_seconds: u64,
}

impl<'a> BlueprintSummary<'a> {
    fn new(blueprint: &'a Blueprint) -> Self {
        let repair_times = blueprint.repair_times();
        let sizing = Sizing {
            raw_to_usable_ratio: blueprint.raw_to_usable_ratio(),
            node_disk_bytes: blueprint.disk_space_bytes(),
            node_memory_bytes: blueprint.memory_bytes(),
            disk_repair_seconds: repair_times.disk.as_secs(),
            node_repair_seconds: repair_times.node.as_secs(),
        };

        Self { hash: blueprint.hash(), blueprint, sizing }
    }
}

impl Command {
    /// # Errors
    /// Fails if the file cannot be read or is not a valid blueprint.
    pub async fn run(self, options: &GlobalOptions) -> Result<Output, CliError> {
        match self {
            Self::Fit { name, nodes_per_az, erasure, cells } => {
                let hosts = options.connect()?.call(hosts::LIST).await?;
                let options = FitOptions { nodes_per_az, scheme: erasure, cell_count: cells, ..FitOptions::default() };
                let blueprint = propose_blueprint(name.as_str(), &hosts, options).map_err(CliError::Failed)?;
                let text =
                    format!("# bulkhead cell stamp --name NAME --blueprint {name}.toml\n{}", to_toml(&blueprint));
                Ok(Output::new(text, &BlueprintSummary::new(&blueprint)))
            }
            Self::List => {
                let blueprints: Vec<_> =
                    BUILT_IN.iter().map(|(name, _)| read(Path::new(name))).collect::<Result<_, _>>()?;
                let format_row = |blueprint: &Blueprint| {
                    let capacity = &blueprint.capacity;
                    [
                        blueprint.name.clone(),
                        nodes_text(blueprint),
                        format_bytes(capacity.bytes),
                        capacity.accounts.to_string(),
                    ]
                };

                Ok(Output::new(
                    render_table(["name", "nodes", "storage", "accounts"], blueprints.iter().map(format_row), ""),
                    &blueprints,
                ))
            }
            Self::Show { file } => {
                let blueprint = read(&file)?;
                blueprint.check_feasible().map_err(|error| CliError::Blueprint { file, reason: error.to_string() })?;
                Ok(Output::new(format_blueprint(&blueprint), &BlueprintSummary::new(&blueprint)))
            }
            Self::Canonical { file } => {
                let blueprint = read(&file)?;
                let canonical = format!("{}\n", blueprint.canonical_json());
                Ok(Output::new(canonical, &BlueprintSummary::new(&blueprint)))
            }
            Self::Print { file } => {
                let text = read_source(&file)?;
                let blueprint = read(&file)?;
                Ok(Output::new(text, &BlueprintSummary::new(&blueprint)))
            }
        }
    }
}

/// Resolves a name or path to the blueprint's name and, for a path, the contents of the file.
pub fn resolve(name_or_path: &str) -> Result<(String, Option<String>), CliError> {
    let file = Path::new(name_or_path);
    if file.extension().is_none_or(|extension| extension != "toml") {
        return Ok((name_or_path.into(), None));
    }
    Ok((read(file)?.name, Some(read_source(file)?)))
}

pub fn read(file: &Path) -> Result<Blueprint, CliError> {
    let blueprint_error = |reason: String| CliError::Blueprint { file: file.to_owned(), reason };
    let blueprint = Blueprint::parse(&read_source(file)?).map_err(|error| blueprint_error(error.to_string()))?;
    let name = &blueprint.name;

    // The control plane stores a blueprint as NAME.toml, so the name must be valid as a file name.
    if name.trim().is_empty() || name.len() > 250 || name.contains(|letter: char| letter == '/' || letter.is_control())
    {
        return Err(blueprint_error(format!(
            "invalid name {name:?}: a blueprint must have the name of its file without .toml, such as \"small\""
        )));
    }

    Ok(blueprint)
}

/// Reads a blueprint file, falling back to the built-in blueprint of that name.
fn read_source(file: &Path) -> Result<String, CliError> {
    match std::fs::read_to_string(file) {
        Ok(text) => Ok(text.trim_start_matches('\u{feff}').to_owned()),
        Err(error) => match file.to_str().and_then(built_in) {
            Some(text) => Ok(text.into()),
            None => Err(CliError::Blueprint { file: file.to_owned(), reason: error.to_string() }),
        },
    }
}

fn nodes_text(blueprint: &Blueprint) -> String {
    format!("{} in {}", blueprint.node_count(), format_count(blueprint.topology.azs.len(), "AZ"))
}

fn format_duration_rounded_up(time: Duration) -> String {
    match time.as_secs().div_ceil(60) {
        minutes @ ..180 => format_count(minutes, "minute"),
        minutes => format_count(minutes.div_ceil(60), "hour"),
    }
}

fn machine_text(blueprint: &Blueprint) -> String {
    match (&blueprint.machine, blueprint.hardware.disks) {
        (Some(machine), _) => {
            format!(
                "{} with {}, {} IOPS",
                machine.instance_type,
                format_bytes(machine.volume.bytes),
                machine.volume.iops
            )
        }
        (None, Some(disks)) => {
            let index_disk_text =
                blueprint.hardware.index_disk_bytes.map(|size| format!(" and an index disk of {}", format_bytes(size)));
            format!(
                "hosts with {} of {}{}",
                format_count(disks.count, "disk"),
                format_bytes(disks.bytes),
                index_disk_text.unwrap_or_default()
            )
        }
        (None, None) if blueprint.data_disk_count() > 1 => {
            let disk_count = u64::from(blueprint.data_disk_count());
            format!(
                "local processes, or hosts with {disk_count} disks of {}",
                format_bytes(blueprint.disk_space_bytes() / disk_count)
            )
        }
        (None, None) => {
            format!("local processes, or hosts with {} of free disk space", format_bytes(blueprint.disk_space_bytes()))
        }
    }
}

fn redundancy_row(blueprint: &Blueprint) -> (&'static str, String) {
    match blueprint.redundancy {
        Redundancy::Replicate { copies } => ("copies", copies.to_string()),
        Redundancy::Erasure(ErasureConfig { scheme, coding_delay_seconds, blob_bytes_min }) => {
            let size = format_bytes(blob_bytes_min);
            let age = format_duration_rounded_up(Duration::from_secs(coding_delay_seconds));
            ("coding", format!("{scheme} for objects of {size} or more, after {age}; otherwise 3 copies"))
        }
    }
}

pub fn format_blueprint(blueprint: &Blueprint) -> String {
    let capacity = &blueprint.capacity;
    let repair_times = blueprint.repair_times();
    let disk_rate = format_bytes(repair_times.disk_bytes_per_second);
    let network_rate = format_bytes(repair_times.network_bytes_per_second);
    key_value_lines(&[
        ("name", blueprint.name.clone()),
        ("hash", blueprint.hash()),
        ("nodes", nodes_text(blueprint)),
        ("voters", blueprint.voter_count().to_string()),
        redundancy_row(blueprint),
        ("storage", format_bytes(capacity.bytes)),
        ("objects", capacity.objects.to_string()),
        ("accounts", capacity.accounts.to_string()),
        (
            "per second",
            format!(
                "{} PUTs, {} GETs, {}",
                capacity.puts_per_second,
                capacity.gets_per_second,
                format_bytes(capacity.bytes_per_second)
            ),
        ),
        ("machine", machine_text(blueprint)),
        ("raw disk", format!("{:.1} TB per usable TB", blueprint.raw_to_usable_ratio())),
        ("memory", format!("{} per node", format_bytes(blueprint.memory_bytes()))),
        (
            "disk repair",
            format!(
                "about {} at half load, assuming {disk_rate}/s per disk",
                format_duration_rounded_up(repair_times.disk)
            ),
        ),
        (
            "node repair",
            format!(
                "about {} at half load, assuming a network of {network_rate}/s",
                format_duration_rounded_up(repair_times.node)
            ),
        ),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser as _;

    fn options() -> GlobalOptions {
        crate::Arguments::parse_from(["bulkhead", "status"]).settings
    }

    fn blueprint_path(name: &str) -> PathBuf {
        Path::new("../../blueprints").join(name)
    }

    #[tokio::test]
    async fn show_canonical_and_print_agree_on_blueprint_hash() {
        let blueprint = read(&blueprint_path("aws-small.toml")).expect("valid");
        let output = Command::Show { file: blueprint_path("aws-small.toml") }.run(&options()).await.expect("valid");
        assert!(output.render(false).contains(&blueprint.hash()) && output.render(true).contains(&blueprint.hash()));

        let canonical_json = Command::Canonical { file: blueprint_path("aws-small.toml") }
            .run(&options())
            .await
            .expect("valid")
            .render(false);

        assert_eq!(Blueprint::parse_canonical(&canonical_json).expect("canonical").hash(), blueprint.hash());
        let source = Command::Print { file: "aws-small".into() }
            .run(&options())
            .await
            .expect("the blueprint is built in")
            .render(false);

        assert_eq!(Blueprint::parse(&source).expect("valid").hash(), blueprint.hash());
    }

    #[test]
    fn byte_order_mark_is_ignored() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let text = built_in("dev").expect("built in");
        std::fs::write(file.path(), format!("\u{feff}{text}")).expect("writable");
        assert_eq!(read_source(file.path()).expect("readable"), text);
    }

    #[tokio::test]
    async fn error_for_missing_blueprint_includes_file_name() {
        let error = Command::Show { file: blueprint_path("none.toml") }
            .run(&options())
            .await
            .expect_err("the file does not exist")
            .to_string();
        assert!(error.contains("none.toml"), "{error}");
    }
}
