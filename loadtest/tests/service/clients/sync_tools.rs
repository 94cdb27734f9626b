//! rclone, restic and s3cmd.

use super::files;
use crate::support::{fleet::Fleet, suite::Verdict, tool::tool};
use anyhow::ensure;

pub async fn rclone(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let rclone = tool!("rclone", fleet);
    let (up, down) = (fleet.scratch().join("rclone-tree"), fleet.scratch().join("rclone-down"));
    files::tree(&up, 300)?;
    files::write(&up.join("large"), 12 << 20)?;
    let (up, down) = (up.to_string_lossy().into_owned(), down.to_string_lossy().into_owned());
    rclone.run(&["mkdir", ":s3:rclone-bucket"]).await?;
    rclone.run(&["sync", &up, ":s3:rclone-bucket/tree"]).await?;
    rclone.run(&["check", &up, ":s3:rclone-bucket/tree"]).await?;
    rclone.run(&["check", "--download", &up, ":s3:rclone-bucket/tree"]).await?;
    rclone.run(&["sync", ":s3:rclone-bucket/tree", &down]).await?;
    files::assert_equal(up.as_ref(), down.as_ref())?;
    rclone.run(&["purge", ":s3:rclone-bucket"]).await?;
    Ok(Verdict::Passed)
}

/// Reads an old version, then removes it.
pub async fn rclone_versions(fleet: &Fleet) -> anyhow::Result<Verdict> {
    const BUCKET: &str = ":s3:rclone-versions";
    let rclone = tool!("rclone", fleet);
    let (up, down) = (fleet.scratch().join("rclone-version"), fleet.scratch().join("rclone-versions"));
    let (up_text, down_text) = (up.to_string_lossy().into_owned(), down.to_string_lossy().into_owned());
    rclone.run(&["mkdir", BUCKET]).await?;
    let versioning = rclone.run(&["backend", "versioning", BUCKET, "Enabled"]).await?;
    ensure!(versioning.trim() == "Enabled", "versioning is {versioning}");
    for length in [1000, 2000] {
        files::write(&up.join("file"), length)?;
        rclone.run(&["copy", &up_text, BUCKET]).await?;
    }
    rclone.run(&["copy", "--s3-versions", BUCKET, &down_text]).await?;
    let lengths = std::fs::read_dir(&down)?.map(|entry| Ok(entry?.metadata()?.len()));
    let mut lengths = lengths.collect::<std::io::Result<Vec<_>>>()?;
    lengths.sort_unstable();
    ensure!(lengths == [1000, 2000], "the versions have the lengths {lengths:?}");
    rclone.run(&["backend", "cleanup-hidden", BUCKET]).await?;
    let left = rclone.run(&["lsf", "--s3-versions", BUCKET]).await?;
    ensure!(left == "file\n", "after the removal of old versions there is {left}");
    rclone.run(&["purge", BUCKET]).await?;
    Ok(Verdict::Passed)
}

/// rclone compares the ETag of an upload with its MD5, unless it is told of an encryption that has other ETags. It sends a customer's key over TLS only.
pub async fn rclone_encrypted(fleet: &Fleet, port: &str, ca: &str) -> anyhow::Result<Verdict> {
    const BUCKET: &str = "rclone-encrypted";
    const ALLOW_SSE_C: &str = r#"{"Rules":[{"BlockedEncryptionTypes":{"EncryptionType":["NONE"]}}]}"#;
    let (rclone, aws) = (tool!("rclone", fleet), tool!("aws", fleet));
    let up = fleet.scratch().join(BUCKET);
    files::write(&up.join("small"), 1000)?;
    files::write(&up.join("in parts"), (5 << 20) + 1)?;
    rclone.run(&["mkdir", &format!(":s3:{BUCKET}")]).await?;
    let allow = ["--bucket", BUCKET, "--server-side-encryption-configuration", ALLOW_SSE_C];
    aws.run(&[&["s3api", "put-bucket-encryption"][..], &allow].concat()).await?;
    let endpoint = format!("--s3-endpoint=https://127.0.0.1:{port}");
    let kinds: [&[&str]; 3] = [
        &["--s3-server-side-encryption=AES256"],
        &["--s3-server-side-encryption=aws:kms"],
        &["--s3-sse-customer-algorithm=AES256", "--s3-sse-customer-key=0123456789abcdefghijklmnopqrstuv"],
    ];
    for (number, kind) in kinds.into_iter().enumerate() {
        let (there, down) = (format!(":s3:{BUCKET}/{number}"), fleet.scratch().join(format!("{BUCKET}-{number}")));
        let options = [&["copy", &endpoint, "--ca-cert", ca, "--retries=1", "--s3-upload-cutoff=5M"], kind].concat();
        rclone.run(&[&options[..], &[&up.to_string_lossy(), &there]].concat()).await?;
        rclone.run(&[&options[..], &[&there, &down.to_string_lossy()]].concat()).await?;
        files::assert_equal(&up, &down)?;
    }
    Ok(Verdict::Passed)
}

pub async fn restic(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let restic = tool!("restic", fleet);
    let (source, restored) = (fleet.scratch().join("restic-tree"), fleet.scratch().join("restic-restored"));
    files::tree(&source, 300)?;
    files::write(&source.join("large"), 30 << 20)?;
    let repository = format!("s3:{}/restic-repository", fleet.target().endpoint());
    let source_text = source.to_string_lossy().into_owned();
    let restored_text = restored.to_string_lossy().into_owned();
    let run = async |arguments: &[&str]| restic.run(&[&["-r", &repository, "--no-cache"], arguments].concat()).await;
    run(&["init"]).await?;
    run(&["backup", &source_text]).await?;
    run(&["check", "--read-data"]).await?;
    run(&["restore", "latest", "--target", &restored_text]).await?;
    files::assert_equal(&source, &restored.join(source.strip_prefix("/")?))?;
    files::write(&source.join("one more"), 5000)?;
    run(&["backup", &source_text]).await?;
    let snapshots = run(&["snapshots", "--json"]).await?;
    let ids: Vec<serde_json::Value> = serde_json::from_str(&snapshots)?;
    let id = |index: usize| ids[index]["id"].as_str().unwrap_or_default().to_owned();
    let difference = run(&["diff", &id(0), &id(1)]).await?;
    ensure!(difference.contains("one more"), "the difference does not name the new file: {difference}");
    run(&["forget", "--prune", "--keep-last", "1"]).await?;
    run(&["check", "--read-data"]).await?;
    Ok(Verdict::Passed)
}

/// Uses a bucket that locks everything for a day. restic deletes its lock files and old packs by adding delete markers.
pub async fn restic_locked(fleet: &Fleet) -> anyhow::Result<Verdict> {
    const BUCKET: &str = "restic-locked";
    const LOCK: &str = "ObjectLockEnabled=Enabled,Rule={DefaultRetention={Mode=COMPLIANCE,Days=1}}";
    let (restic, aws) = (tool!("restic", fleet), tool!("aws", fleet));
    aws.run(&["s3api", "create-bucket", "--bucket", BUCKET, "--object-lock-enabled-for-bucket"]).await?;
    let lock = ["s3api", "put-object-lock-configuration", "--bucket", BUCKET, "--object-lock-configuration", LOCK];
    aws.run(&lock).await?;
    let source = fleet.scratch().join("restic-locked");
    let source_text = source.to_string_lossy().into_owned();
    let repository = format!("s3:{}/{BUCKET}", fleet.target().endpoint());
    let run = async |arguments: &[&str]| restic.run(&[&["-r", &repository, "--no-cache"], arguments].concat()).await;
    run(&["init"]).await?;
    for length in [100_000, 200_000] {
        files::write(&source.join("file"), length)?;
        run(&["backup", &source_text]).await?;
    }
    run(&["forget", "--prune", "--keep-last", "1"]).await?;
    run(&["check", "--read-data"]).await?;
    let locks = run(&["list", "locks"]).await?;
    ensure!(locks.is_empty(), "the repository is still locked: {locks}");
    Ok(Verdict::Passed)
}

pub async fn s3cmd(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let s3cmd = tool!("s3cmd", fleet);
    let credentials = fleet.target().credentials();
    let host = fleet.target().endpoint().replace("http://", "");
    let config = fleet.scratch().join("s3cfg");
    let text = format!(
        "[default]\naccess_key = {}\nsecret_key = {}\nhost_base = {host}\nhost_bucket = {host}\nuse_https = False\n\
         bucket_location = us-east-1\n",
        credentials.access_key_id, credentials.secret_access_key
    );
    std::fs::write(&config, text)?;
    let config = config.to_string_lossy().into_owned();
    let run = async |arguments: &[&str]| s3cmd.run(&[&["-c", &config], arguments].concat()).await;
    let (up, down) = (fleet.scratch().join("s3cmd-up"), fleet.scratch().join("s3cmd-down"));
    files::write(&up, 20 << 20)?;
    run(&["mb", "s3://s3cmd-bucket"]).await?;
    run(&["put", &up.to_string_lossy(), "s3://s3cmd-bucket/file"]).await?;
    let listed = run(&["ls", "s3://s3cmd-bucket"]).await?;
    ensure!(listed.contains("s3://s3cmd-bucket/file"), "{listed}");
    run(&["get", "s3://s3cmd-bucket/file", &down.to_string_lossy()]).await?;
    files::assert_equal(&up, &down)?;
    run(&["del", "s3://s3cmd-bucket/file"]).await?;
    run(&["rb", "s3://s3cmd-bucket"]).await?;
    Ok(Verdict::Passed)
}
