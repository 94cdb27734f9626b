//! Libraries in Python and JavaScript, and Terraform: its state, and buckets, users and roles that it creates. `.ci/clients` installs the libraries.

use super::aws;
use crate::support::{
    fleet::Fleet,
    suite::Verdict,
    tool::{Tool, tool},
};
use anyhow::{Context, ensure};
use bulkhead_loadtest::client::Target;
use std::{
    env, fs,
    path::{Path, PathBuf},
};

const TABLES: &str = include_str!("tables.py");
const SDK: &str = include_str!("sdk.js");
const STATE: &str = include_str!("state.tf");
const BUCKETS: &str = include_str!("buckets.tf");
const IDENTITIES: &str = include_str!("identities.tf");
const PROVIDER: &str = include_str!("provider.tf");

/// The directory in which `.ci/clients` installs the libraries.
fn installed() -> PathBuf {
    PathBuf::from(env::var_os("HOME").unwrap_or_default()).join(".cache/bulkhead/clients")
}

/// Runs the test of one library in `tables.py`.
pub async fn tables(fleet: &Fleet, library: &str) -> anyhow::Result<Verdict> {
    let python = installed().join("bin/python3");
    if !python.exists() {
        return Ok(Verdict::Skipped(format!("{library} is not installed: make test-clients does that")));
    }
    let python = Tool::at(python, fleet.target(), fleet.scratch());
    python.run(&["-c", TABLES, library]).await?;
    Ok(Verdict::Passed)
}

/// Runs the test of one SDK version in `sdk.js`.
pub async fn sdk(fleet: &Fleet, version: &str) -> anyhow::Result<Verdict> {
    let (node, modules) = (Tool::find("node", fleet.target(), fleet.scratch()), installed().join("node_modules"));
    let node = match node {
        Ok(node) if modules.exists() => node.with("NODE_PATH", &modules),
        Ok(_) => return Ok(Verdict::Skipped("the SDKs are not installed: make test-clients does that".into())),
        Err(skipped) => return Ok(skipped),
    };
    let script = fleet.scratch().join("sdk.js");
    fs::write(&script, SDK)?;
    node.run(&[script.to_str().context("a path is text")?, version]).await?;
    Ok(Verdict::Passed)
}

/// Applies a configuration in one directory, and reads its state from another.
pub async fn terraform(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let terraform = tool!("terraform", fleet);
    bulkhead_loadtest::scenario::first_bucket(fleet.target(), "terraform-states").await?;
    let run = async |directory: &str, arguments: &[&str]| {
        let directory = fleet.scratch().join(directory);
        fs::create_dir_all(&directory)?;
        fs::write(directory.join("main.tf"), STATE)?;
        terraform.run(&[&[&*format!("-chdir={}", directory.display())], arguments].concat()).await
    };
    run("applied", &["init", "-input=false"]).await?;
    run("applied", &["apply", "-input=false", "-auto-approve"]).await?;
    run("read", &["init", "-input=false"]).await?;
    let kept = run("read", &["output", "-raw", "kept"]).await?;
    ensure!(kept == "a value", "{kept}");
    Ok(Verdict::Passed)
}

/// Creates buckets with all settings that Bulkhead has, checks that a second plan is empty, and destroys them.
pub async fn terraform_buckets(fleet: &Fleet) -> anyhow::Result<Verdict> {
    apply(fleet, fleet.target(), "buckets", BUCKETS, &[&[]]).await
}

/// Creates users, groups, roles and policies as a user who may do everything, changes each of their fields, and destroys them.
pub async fn terraform_identities(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let aws = tool!("aws", fleet);
    let admin = aws::administrator(&aws, fleet, "terraform-admin").await?;
    let steps = ["-var=step=1", "-var=step=2", "-var=step=3", "-var=step=4"].map(|step| [step]);
    apply(fleet, &admin, "identities", IDENTITIES, &steps.each_ref().map(|step| &step[..])).await
}

/// Creates an identity provider, changes each of its fields, and destroys it. The operator must allow `issuer.example.org`, which nobody calls.
pub async fn terraform_provider(fleet: &Fleet) -> anyhow::Result<Verdict> {
    apply(fleet, fleet.target(), "provider", PROVIDER, &[&["-var=step=1"], &["-var=step=2"], &["-var=step=3"]]).await
}

/// Applies a configuration with the variables of each step, checks that no further change is planned, and destroys everything.
async fn apply(
    fleet: &Fleet,
    target: &Target,
    name: &str,
    configuration: &str,
    steps: &[&[&str]],
) -> anyhow::Result<Verdict> {
    let terraform = tool!("terraform", fleet, target).with("CHECKPOINT_DISABLE", Path::new("1"));
    let Some(plugins) = plugins() else {
        let why = "the AWS provider of Terraform is not on this machine: name its directory in BULKHEAD_TF_PLUGINS";
        return Ok(Verdict::Skipped(why.into()));
    };
    let directory = fleet.scratch().join(name);
    fs::create_dir_all(&directory)?;
    fs::write(directory.join("main.tf"), configuration)?;
    let directory = format!("-chdir={}", directory.display());
    let run = async |arguments: &[&str], variables: &[&str]| {
        terraform.run(&[&[&*directory], arguments, variables].concat()).await
    };
    run(&["init", "-input=false", &format!("-plugin-dir={}", plugins.display())], &[]).await?;
    for variables in steps {
        run(&["apply", "-input=false", "-auto-approve"], variables).await?;
        let plan = run(&["plan", "-input=false", "-no-color"], variables).await?;
        ensure!(plan.contains("No changes."), "a second plan is not empty: {plan}");
    }
    let last = steps.last().context("there is a step")?;
    run(&["destroy", "-input=false", "-auto-approve"], last).await?;
    Ok(Verdict::Passed)
}

/// The directory that has the AWS provider. `.ci/terraform` searches the same places.
fn plugins() -> Option<PathBuf> {
    let named = ["BULKHEAD_TF_PLUGINS", "TF_PLUGIN_CACHE_DIR"].into_iter().filter_map(env::var_os).map(PathBuf::from);
    let installed = fs::read_dir("/opt").into_iter().flatten().flatten().map(|entry| entry.path());
    let shared = PathBuf::from("/usr/local/share/terraform/plugins");
    named.chain(installed).chain([shared]).find(|place| place.join("registry.terraform.io/hashicorp/aws").is_dir())
}
