//! Offers TLS, the console and a backup target at the terminal, and writes the answers as a fleet file.

use crate::{
    CliError, fleet_file,
    prompt::{prompt_until_valid, prompt_yes_or_no},
};
use bulkhead_hosting::{
    error::io_error_at,
    files::{to_toml, write_atomically},
};
use std::{
    fs::File,
    path::{Path, PathBuf},
};
use toml::{Table, Value};

const FLEET_FILE: &str = "fleet.toml";

/// Returns the valid fleet file to apply, or `None` if the operator wants none. An existing file is never changed.
pub fn ask(domains: &[String]) -> Result<Option<PathBuf>, CliError> {
    let file = std::path::absolute(FLEET_FILE).map_err(io_error_at(Path::new(FLEET_FILE)))?;
    if file.try_exists().map_err(io_error_at(&file))? {
        if !prompt_yes_or_no(&format!("{} exists. Apply it to the new fleet?", file.display()), true)? {
            return Ok(None);
        }
    } else {
        let sections = ask_for_sections(domains)?;
        if sections.is_empty() {
            return Ok(None);
        }

        write_atomically(&file, &to_toml(&sections))?;
        eprintln!("Saved the answers in {}. To change them later, edit it and run `bulkhead apply`.", file.display());
    }

    fleet_file::validate(&file).map_err(|error| {
        CliError::Failed(format!("{error}\nCorrect the file, and run `bulkhead init --file {FLEET_FILE}`."))
    })?;
    Ok(Some(file))
}

fn ask_for_sections(domains: &[String]) -> Result<Table, CliError> {
    let mut sections = Table::new();
    match ask_for_tls(domains)? {
        Some(tls) => {
            sections.insert("tls".into(), tls);
            if prompt_yes_or_no("Enable the web console?", true)? {
                let question = "From which networks may operators use it (such as 10.0.8.0/24; optional)?";
                let networks = prompt_until_valid(question, "", |text| Ok(split_list(text)))?;
                sections.insert("console".into(), table([("operator_networks", networks.into())]));
            }
        }
        None => eprintln!("The web console stays off, because it needs TLS."),
    }

    let question = "Where should backups go (https://HOST/BUCKET, or a directory that all hosts share; optional)?";
    let target = prompt_until_valid(question, "", |text| Ok(text.to_owned()))?;
    if target.contains("://") {
        let credentials = ask_for_file("Which file has the bucket's access key id and secret key, one per line?")?;
        sections.insert("backups".into(), table([("target", target.into()), ("credentials", credentials)]));
    } else if !target.is_empty() {
        sections.insert("backups".into(), table([("target", target.into())]));
    }

    if !sections.is_empty() && !domains.is_empty() {
        sections.insert("domains".into(), domains.to_vec().into());
    }
    Ok(sections)
}

fn ask_for_tls(domains: &[String]) -> Result<Option<Value>, CliError> {
    let question = "Where does the TLS certificate for S3 clients come from (files, acme or none)?";
    let source = prompt_until_valid(question, "none", |text| match text {
        "files" | "acme" | "none" => Ok(text.to_owned()),
        _ => Err("expected files, acme or none".into()),
    })?;

    match source.as_str() {
        "files" => {
            let certificate = ask_for_file("Which file has the certificate chain?")?;
            let key = ask_for_file("Which file has its private key?")?;
            Ok(Some(table([("certificate", certificate), ("key", key)])))
        }
        "acme" => {
            let question = "For which names? The CA must be able to reach them on port 80.";
            let names = prompt_until_valid(question, &domains.join(", "), |text| {
                Some(split_list(text)).filter(|names| !names.is_empty()).ok_or_else(|| "enter a name".to_owned())
            })?;
            Ok(Some(table([("acme", table([("names", names.into())]))])))
        }
        _ => Ok(None),
    }
}

/// Asks for a readable file, and returns a reference to it.
fn ask_for_file(question: &str) -> Result<Value, CliError> {
    let path = prompt_until_valid(question, "", |text| {
        File::open(text).and_then(|_| std::path::absolute(text)).map_err(|error| error.to_string())
    })?;
    Ok(table([("file", path.display().to_string().into())]))
}

fn table<const N: usize>(entries: [(&str, Value); N]) -> Value {
    Value::Table(entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
}

fn split_list(text: &str) -> Vec<String> {
    text.split([',', ' ']).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}
