//! Commands for operators about the users of an account.

use crate::support::{fleet::Fleet, suite::Verdict, tool::tool};
use anyhow::{Context, ensure};
use bulkhead_loadtest::{client::Credentials, clock};
use bulkhead_model::api::cell::CreatedUserKey;
use serde_json::Value;
use std::time::Duration;

/// Far longer than a node takes to record the last use of a key.
const SOON: Duration = Duration::from_secs(60);

/// An operator creates a user with a key. `bulkhead access explain` names the statement that decides, and real requests have the outcome that it tells.
pub async fn access(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let account = fleet.site.account("explained").await?;
    let aws = tool!("aws", fleet, &account.target);
    let (bucket, object, file) = ("s3://explained", "s3://explained/file", fleet.scratch().join("explained"));
    super::files::write(&file, 100)?;
    let file = file.to_string_lossy();
    aws.run(&["s3", "mb", bucket]).await?;
    aws.run(&["s3", "cp", &file, object]).await?;
    let id = account.id.to_string();
    let users = async |arguments: &[&str]| fleet.cluster().command(&[&["user"], arguments].concat()).await;
    users(&["create", &id, "reader"]).await?;
    let again = users(&["create", &id, "reader"]).await.err().context("there is one already")?.to_string();
    ensure!(again.contains("user with name reader already exists"), "{again}");
    let policy = r#"{"Statement":[{"Sid":"Read","Effect":"Allow","Action":"s3:GetObject","Resource":"arn:aws:s3:::explained/*"},
        {"Effect":"Deny","Action":"s3:DeleteObject","Resource":"*"}]}"#;
    let own = ["--user-name", "reader", "--policy-name", "own", "--policy-document", policy];
    aws.run(&[&["iam", "put-user-policy"][..], &own].concat()).await?;
    let key: CreatedUserKey = serde_json::from_str(&users(&["key", "create", &id, "reader", "--json"]).await?)?;
    let (access_key_id, region) = (key.access_key_id.to_string(), account.target.credentials().region.clone());
    let credentials = Credentials { access_key_id, secret_access_key: key.secret_access_key.clone(), region };
    let target = account.target.signed_by(credentials);
    let reader = aws.signed_by(&target);

    let explain = async |more: &[&str]| {
        let question = ["access", "explain", "--account", &id, "--resource", "explained/file"];
        fleet.cluster().command(&[&question, more].concat()).await
    };
    for (action, request, expected) in [
        ("s3:GetObject", ["s3", "cp", object, "-"], "yes: statement Read of policy own of user reader allows it\n"),
        (
            "s3:PutObject",
            ["s3", "cp", &file, object],
            "no: no statement allows it; add one to a policy of user reader\n",
        ),
        (
            "s3:DeleteObject",
            ["s3", "rm", object, "--quiet"],
            "no: statement 2 of policy own of user reader denies it\n",
        ),
    ] {
        let text = explain(&["--user", "reader", "--action", action]).await?;
        ensure!(text == expected, "{action}: {text}");
        let is_done = reader.run(&request).await.is_ok();
        ensure!(is_done == text.starts_with("yes"), "{action} succeeds: {is_done}, and the command says {text}");
    }
    let nobody: Value = serde_json::from_str(&explain(&["--anonymous", "--action", "s3:GetObject", "--json"]).await?)?;
    ensure!(nobody["allowed"] == false && nobody["decided_by"]["no_statement"].is_object(), "{nobody}");
    let unknown = explain(&["--action", "s3:GetObject", "--with", "aws:SourceVpc=a"]).await;
    let why = unknown.err().context("there is no such condition key")?.to_string();
    ensure!(why.contains("aws:SourceVpc") && why.contains("aws:SourceIp"), "{why}");

    let listed = users(&["key", "list", &id, "reader"]).await?;
    ensure!(listed.contains(key.access_key_id.as_str()) && !listed.contains(&key.secret_access_key), "{listed}");
    let last = async || -> anyhow::Result<Value> {
        let keys: Value = serde_json::from_str(&users(&["key", "list", &id, "reader", "--json"]).await?)?;
        Ok(keys[0]["last_used_at"].clone())
    };
    let is_seen = clock::wait_until(SOON, async || last().await.is_ok_and(|at| at.is_number() || at.is_string())).await;
    ensure!(is_seen, "the last use of the key is never shown");
    let used = [
        "iam",
        "get-access-key-last-used",
        "--access-key-id",
        key.access_key_id.as_str(),
        "--query",
        "AccessKeyLastUsed.ServiceName",
    ];
    let service = aws.run(&used).await?;
    ensure!(service.trim() == "\"s3\"", "the key was last used for {service}");
    let early = users(&["delete", &id, "reader"]).await.err().context("it has a key and a policy")?.to_string();
    ensure!(early.contains("must delete policies first"), "{early}");
    users(&["key", "delete", &id, "reader", key.access_key_id.as_str()]).await?;
    aws.run(&["iam", "delete-user-policy", "--user-name", "reader", "--policy-name", "own"]).await?;
    users(&["delete", &id, "reader"]).await?;
    let listed = users(&["list", &id]).await?;
    ensure!(listed.contains("has no users"), "{listed}");

    fleet.cluster().command(&["account", "suspend", &id]).await?;
    let text = explain(&["--action", "s3:GetObject"]).await?;
    let verdict = text.lines().next().unwrap_or_default();
    ensure!(verdict.starts_with("no: account ") && verdict.ends_with(&format!(" ({id}) is suspended")), "{text}");
    Ok(Verdict::Passed)
}
