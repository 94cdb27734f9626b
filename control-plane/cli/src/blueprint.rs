//! `bulkhead blueprint`: checks a blueprint file, and prints its hash and the canonical form that Terraform reads. Only `fit` needs a control plane.

use bulkhead_model::text::bytes;
use super::{
    CliError, Output, Settings,
    output::{facts, table},
};
use crate::endpoints::hosts;
use bulkhead_control_plane::{
    hosts::rules::fit,
    provision::{
        blueprints::{BUILT_IN, built_in},
        local::files::to_toml,
    },
};
use bulkhead_model::{Blueprint, CellId, blueprint::Redundancy, machine};
use clap::Subcommand;
use serde::Serialize;
use std::path::{Path, PathBuf};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the blueprints that come with the program.
    #[command(after_help = "Example: bulkhead blueprint list")]
    List,
    /// Check a blueprint, and show its hash and the size of its cells.
    #[command(after_help = "Example: bulkhead blueprint show aws-small")]
    Show {
        /// The blueprint's file, or the name of one that comes with the program: aws-small, dev, small.
        file: PathBuf,
    },
    /// Print a blueprint in canonical form (JSON for Terraform). The blueprint's hash is the SHA-256 of this form.
    #[command(after_help = "Example: bulkhead blueprint canonical aws-small")]
    Canonical {
        /// The blueprint's file, or the name of one that comes with the program: aws-small, dev, small.
        file: PathBuf,
    },
    /// Print a blueprint as it is written, with its comments, to make one of your own.
    #[command(after_help = "Example: bulkhead blueprint print aws-small")]
    Print {
        /// The blueprint's file, or the name of one that comes with the program: aws-small, dev, small.
        file: PathBuf,
    },
    /// Print a blueprint for the free hosts of the fleet, from what was measured when they joined. Its rates are cautious; a certification tries them.
    #[command(after_help = "Example: bulkhead blueprint fit --name rack-2")]
    Fit {
        /// The name of the new blueprint.
        #[arg(long, default_value = "fit")]
        name: CellId,
    },
}

#[derive(Serialize)]
struct Shown<'a> {
    hash: String,
    blueprint: &'a Blueprint,
}

impl Command {
    /// # Errors
    /// When the file cannot be read, or is not a valid blueprint.
    pub async fn run(self, settings: &Settings) -> Result<Output, CliError> {
        match self {
            Self::Fit { name } => {
                let hosts = settings.connect()?.call(hosts::LIST).await?;
                let blueprint = fit::propose(name.as_str(), &hosts).map_err(CliError::Refused)?;
                let text =
                    format!("# bulkhead cell stamp --name NAME --blueprint {name}.toml\n{}", to_toml(&blueprint));
                Ok(Output::new(text, &Shown { hash: blueprint.hash(), blueprint: &blueprint }))
            }
            Self::List => {
                let all: Vec<_> = BUILT_IN.iter().map(|(name, _)| read(Path::new(name))).collect::<Result<_, _>>()?;
                let row = |one: &Blueprint| {
                    let capacity = &one.capacity;
                    let nodes = format!("{} in {} AZs", one.nodes(), one.topology.azs.len());
                    [one.name.clone(), nodes, bytes(capacity.bytes), capacity.accounts.to_string()]
                };
                Ok(Output::new(table(["name", "nodes", "bytes", "accounts"], all.iter().map(row), ""), &all))
            }
            Self::Show { file } => {
                let blueprint = read(&file)?;
                Ok(Output::new(text(&blueprint), &Shown { hash: blueprint.hash(), blueprint: &blueprint }))
            }
            Self::Canonical { file } => {
                let blueprint = read(&file)?;
                let canonical = format!("{}\n", blueprint.canonical());
                Ok(Output::new(canonical, &Shown { hash: blueprint.hash(), blueprint: &blueprint }))
            }
            Self::Print { file } => {
                let (text, blueprint) = (text_of(&file)?, read(&file)?);
                Ok(Output::new(text, &Shown { hash: blueprint.hash(), blueprint: &blueprint }))
            }
        }
    }
}

/// The name of a blueprint that is given by its name or as a file, and the text of the file.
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
            "name is {name:?}, but must be the name of its file without .toml, such as \"small\""
        )));
    }
    Ok(blueprint)
}

/// The file's text, or that of the program's own blueprint of this name if there is no such file.
fn text_of(file: &Path) -> Result<String, CliError> {
    match std::fs::read_to_string(file) {
        Ok(text) => Ok(text),
        Err(why) => match file.to_str().and_then(built_in) {
            Some(text) => Ok(text.into()),
            None => Err(CliError::Blueprint { file: file.to_owned(), why: why.to_string() }),
        },
    }
}

pub fn text(blueprint: &Blueprint) -> String {
    let Redundancy::Replicate { copies } = blueprint.redundancy;
    let capacity = &blueprint.capacity;
    let (disk, memory) = (bytes(machine::disk_bytes(blueprint)), bytes(machine::memory_bytes(blueprint)));
    let needs = || format!("processes of one machine, or hosts with {disk} free and {memory} of memory");
    let machine = blueprint.machine.as_ref().map_or_else(needs, |machine| {
        let volume = &machine.volume;
        format!("{} with {} bytes, {} IOPS", machine.instance_type, volume.bytes, volume.iops)
    });
    facts(&[
        ("name", blueprint.name.clone()),
        ("hash", blueprint.hash()),
        ("nodes", format!("{} in {} AZs", blueprint.nodes(), blueprint.topology.azs.len())),
        ("copies", copies.to_string()),
        ("bytes", capacity.bytes.to_string()),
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
        ("machine", machine),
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

    #[tokio::test]
    async fn a_file_that_is_no_blueprint_is_named() {
        let error = Command::Show { file: file("none.toml") }.run(&settings()).await.expect_err("absent").to_string();
        assert!(error.contains("none.toml"), "{error}");
    }
}
