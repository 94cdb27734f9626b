//! aws-cli: copies, sync, listings, presigned URLs, users, and `Expect: 100-continue`.

use super::files;
use crate::support::{
    fleet::Fleet,
    suite::Verdict,
    tool::{Tool, tool},
};
use anyhow::{Context, ensure};
use bulkhead_loadtest::{
    client::{Credentials, Target},
    clock,
};
use std::time::Duration;

const MIB: u64 = 1 << 20;

pub async fn copies(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let aws = tool!("aws", fleet);
    aws.run(&["s3", "mb", "s3://aws-copies"]).await?;
    for length in [0, 1 << 10, 16 << 10, (16 << 10) + 1, 20 * MIB] {
        let (up, down) = (fleet.scratch().join(format!("up-{length}")), fleet.scratch().join(format!("down-{length}")));
        files::write(&up, length)?;
        let object = format!("s3://aws-copies/some dir/{length}");
        aws.run(&["s3", "cp", &up.to_string_lossy(), &object]).await?;
        aws.run(&["s3", "cp", &object, &down.to_string_lossy()]).await?;
        files::assert_equal(&up, &down)?;
    }
    let copy = fleet.scratch().join("copy");
    aws.run(&["s3", "mv", &format!("s3://aws-copies/some dir/{}", 20 * MIB), "s3://aws-copies/moved"]).await?;
    aws.run(&["s3", "cp", "s3://aws-copies/moved", &copy.to_string_lossy()]).await?;
    files::assert_equal(&fleet.scratch().join(format!("up-{}", 20 * MIB)), &copy)?;
    Ok(Verdict::Passed)
}

/// Two users of an account: one may write and read, the other only read.
pub async fn users(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let aws = tool!("aws", fleet);
    aws.run(&["s3", "mb", "s3://aws-users"]).await?;
    let file = fleet.scratch().join("of-users");
    files::write(&file, 100)?;
    let (file, object) = (file.to_string_lossy(), "s3://aws-users/file");
    for (name, actions, writes) in [("writer", "s3:*Object", true), ("reader", "s3:GetObject", false)] {
        let target = new_user(&aws, fleet, name, actions, "aws-users/*").await?;
        let own = aws.signed_by(&target);
        let identity = own.run(&["sts", "get-caller-identity", "--query", "Arn", "--output", "text"]).await?;
        ensure!(identity.trim().ends_with(&format!(":user/{name}")), "{identity}");
        let put = own.run(&["s3", "cp", &file, object]).await;
        match put {
            Ok(_) => ensure!(writes, "{name} may write"),
            Err(error) => ensure!(!writes && error.to_string().contains("s3:PutObject"), "{name}: {error:#}"),
        }
        own.run(&["s3", "cp", object, "-"]).await?;
        ensure!(own.run(&["s3", "rm", object]).await.is_err() == (name == "reader"), "{name} deletes");
        aws.run(&["s3", "cp", &file, object]).await?;
        ensure!(own.run(&["s3", "ls", "s3://aws-users"]).await.is_err(), "{name} lists");
    }
    let listed = aws.run(&["iam", "list-users", "--query", "Users[].UserName", "--output", "text"]).await?;
    ensure!(listed.contains("reader") && listed.contains("writer"), "{listed}");
    Ok(Verdict::Passed)
}

/// Makes a user who may do `actions` with `resource`.
pub async fn new_user(
    aws: &Tool<'_>,
    fleet: &Fleet,
    name: &str,
    actions: &str,
    resource: &str,
) -> anyhow::Result<Target> {
    let policy = format!(
        r#"{{"Version":"2012-10-17","Statement":{{"Effect":"Allow","Action":"{actions}","Resource":"arn:aws:s3:::{resource}"}}}}"#
    );
    user_with(aws, fleet, name, &["put-user-policy", "--policy-name", "own", "--policy-document", &policy]).await
}

/// Makes a user who may do everything, by a policy of AWS.
pub async fn administrator(aws: &Tool<'_>, fleet: &Fleet, name: &str) -> anyhow::Result<Target> {
    let all = "arn:aws:iam::aws:policy/AdministratorAccess";
    user_with(aws, fleet, name, &["attach-user-policy", "--policy-arn", all]).await
}

/// Makes a user, and runs a command of IAM for it before it has a key.
async fn user_with(aws: &Tool<'_>, fleet: &Fleet, name: &str, command: &[&str]) -> anyhow::Result<Target> {
    let user = ["--user-name", name];
    aws.run(&[&["iam", "create-user"][..], &user].concat()).await?;
    aws.run(&[&["iam"], command, &user].concat()).await?;
    let shown = ["--query", "AccessKey.[AccessKeyId,SecretAccessKey]", "--output", "text"];
    let key = aws.run(&[&["iam", "create-access-key"][..], &user, &shown].concat()).await?;
    let (id, secret) = key.trim().split_once('\t').with_context(|| format!("a key is {key:?}"))?;
    let region = fleet.target().credentials().region.clone();
    Ok(fleet.target().signed_by(Credentials { access_key_id: id.into(), secret_access_key: secret.into(), region }))
}

/// Runs only if `BULKHEAD_TEST_LONG` is set, since it needs 3 GB of disk.
pub async fn copies_one_gib(fleet: &Fleet) -> anyhow::Result<Verdict> {
    const ASKED: &str = "BULKHEAD_TEST_LONG";
    let aws = tool!("aws", fleet);
    if std::env::var_os(ASKED).is_none() {
        return Ok(Verdict::Skipped(format!("{ASKED} is not set")));
    }
    let (up, down) = (fleet.scratch().join("up-1GiB"), fleet.scratch().join("down-1GiB"));
    files::write(&up, 1 << 30)?;
    aws.run(&["s3", "mb", "s3://aws-one-gib"]).await?;
    for (from, to) in
        [(up.to_string_lossy(), "s3://aws-one-gib/x".into()), ("s3://aws-one-gib/x".into(), down.to_string_lossy())]
    {
        let begun = clock::now();
        aws.run(&["s3", "cp", "--quiet", &from, &to]).await?;
        println!("aws s3 cp {from} {to}: {:.1} s", (clock::now() - begun).as_secs_f64());
    }
    files::assert_equal(&up, &down)?;
    Ok(Verdict::Passed)
}

pub async fn syncs(fleet: &Fleet) -> anyhow::Result<Verdict> {
    const FILES: u64 = 120;
    // Several pages of a listing.
    const PAGE: [&str; 2] = ["--page-size", "50"];
    let aws = tool!("aws", fleet);
    let (up, down) = (fleet.scratch().join("aws-tree"), fleet.scratch().join("aws-tree-down"));
    files::tree(&up, FILES)?;
    aws.run(&["s3", "mb", "s3://aws-syncs"]).await?;
    let run = async |arguments: &[&str]| aws.run(&[arguments, &PAGE].concat()).await;
    run(&["s3", "sync", "--quiet", &up.to_string_lossy(), "s3://aws-syncs/tree"]).await?;
    let listed = run(&["s3", "ls", "--recursive", "s3://aws-syncs/"]).await?;
    ensure!(listed.lines().count() as u64 == FILES, "{} files are listed", listed.lines().count());
    let again = run(&["s3", "sync", &up.to_string_lossy(), "s3://aws-syncs/tree"]).await?;
    ensure!(again.is_empty(), "a second sync found work to do: {again}");
    run(&["s3", "sync", "--quiet", "s3://aws-syncs/tree", &down.to_string_lossy()]).await?;
    files::assert_equal(&up, &down)?;
    run(&["s3", "rm", "--quiet", "--recursive", "s3://aws-syncs/"]).await?;
    // `--no-paginate`, because aws-cli drops KeyCount when it merges pages.
    let count = ["s3api", "list-objects-v2", "--no-paginate", "--bucket", "aws-syncs", "--query", "KeyCount"];
    let left = aws.run(&count).await?;
    ensure!(left.trim() == "0", "{left} objects are left");
    aws.run(&["s3", "rb", "s3://aws-syncs"]).await?;
    Ok(Verdict::Passed)
}

pub async fn presigns(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let (aws, curl) = (tool!("aws", fleet), tool!("curl", fleet));
    let (up, down) = (fleet.scratch().join("presigned"), fleet.scratch().join("fetched"));
    files::write(&up, 3 * MIB)?;
    aws.run(&["s3", "mb", "s3://aws-presigns"]).await?;
    aws.run(&["s3", "cp", &up.to_string_lossy(), "s3://aws-presigns/a file"]).await?;
    let url = aws.run(&["s3", "presign", "--expires-in", "60", "s3://aws-presigns/a file"]).await?;
    let fetch = ["--fail", "--silent", "--show-error", "--dump-header", "-", "--output", &down.to_string_lossy()];
    let head = curl.run(&[&fetch[..], &[url.trim()]].concat()).await?;
    files::assert_equal(&up, &down)?;
    // Fluent Bit searches answers for exactly this, and gives the upload up without it.
    ensure!(head.contains("ETag:"), "no header is spelled ETag: {head}");
    let forged = url.trim().replace("a%20file", "another");
    let status = curl.run(&["--silent", "--output", "/dev/null", "--write-out", "%{http_code}", &forged]).await?;
    ensure!(status == "403", "a URL signed for another key was answered {status}");
    Ok(Verdict::Passed)
}

/// If a server answers an empty PUT that has `Expect: 100-continue` without sending `100`, aws-cli 1 waits 60 s before the next body on that
/// connection. The limit is below that pause, and far above what a busy machine needs.
pub async fn empty_objects(fleet: &Fleet) -> anyhow::Result<Verdict> {
    const FILES: u64 = 12;
    let aws = tool!("aws", fleet);
    let tree = fleet.scratch().join("empty-tree");
    for index in 0..FILES {
        files::write(&tree.join(format!("{index:02}")), index % 2 * 1000)?;
    }
    aws.run(&["s3", "mb", "s3://aws-empty"]).await?;
    let one_connection = fleet.scratch().join("one-connection");
    std::fs::write(&one_connection, "[default]\ns3 =\n  max_concurrent_requests = 1\n")?;
    let begun = clock::now();
    let copy = ["s3", "cp", "--quiet", "--recursive", &tree.to_string_lossy(), "s3://aws-empty/"].map(str::to_owned);
    aws.with("AWS_CONFIG_FILE", &one_connection).run(&copy).await?;
    let took = clock::now() - begun;
    ensure!(took < Duration::from_secs(50), "{FILES} small files took {took:?}");
    Ok(Verdict::Passed)
}
