//! Tests with two accounts: their placement, their isolation from each other, and what one may do in a bucket of the other.

use super::{aws, boto3, files};
use crate::support::{fleet::Fleet, suite::Verdict, tool::tool};
use anyhow::ensure;
use bulkhead_loadtest::{
    client::{Condition, ListQuery, Outcome, PayloadHash, Put, Session},
    scenario::first_bucket,
    settings::NewAccount,
    workload::Content,
};

/// Makes an account in each cell. Placement depends on recent load, so the first account's cell is closed while the second one is placed.
async fn in_two_cells(fleet: &Fleet) -> anyhow::Result<[NewAccount; 2]> {
    let first = fleet.site.account("placed-first").await?;
    let (cluster, cell) = (fleet.cluster(), first.cell.to_string());
    cluster.command(&["cell", "close", &cell]).await?;
    let second = fleet.site.account("placed-second").await;
    cluster.command(&["cell", "open", &cell]).await?;
    let second = second?;
    ensure!(first.cell != second.cell, "an account went to {cell}, which was closed");
    Ok([first, second])
}

pub async fn placed(fleet: &Fleet) -> anyhow::Result<Verdict> {
    for account in in_two_cells(fleet).await? {
        first_bucket(&account.target, &format!("placed-in-{}", account.cell)).await?;
    }
    Ok(Verdict::Passed)
}

/// An account uses a bucket that another cell serves. Its users need a policy of their own too.
pub async fn guests(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let [owner, guest] = in_two_cells(fleet).await?;
    let (aws, curl) = (tool!("aws", fleet), tool!("curl", fleet));
    let (of_owner, of_guest) = (aws.signed_by(&owner.target), aws.signed_by(&guest.target));
    let (file, object) = (fleet.scratch().join("of-guests"), "s3://open-to-guests/some file");
    std::fs::write(&file, "shared")?;
    let file = file.to_string_lossy();
    of_owner.run(&["s3", "mb", "s3://open-to-guests"]).await?;
    ensure!(of_guest.run(&["s3", "cp", &file, object]).await.is_err(), "the bucket is not open yet");
    let policy = format!(
        r#"{{"Version":"2012-10-17","Statement":{{"Effect":"Allow","Action":"s3:*Object*","Principal":{{"AWS":"{}"}},"Resource":"arn:aws:s3:::open-to-guests/*"}}}}"#,
        guest.id
    );
    of_owner.run(&["s3api", "put-bucket-policy", "--bucket", "open-to-guests", "--policy", &policy]).await?;
    of_guest.run(&["s3", "cp", &file, object]).await?;
    let old = of_guest.run(&["s3", "presign", object]).await?;
    let said = curl.run(&["--silent", old.trim()]).await?;
    ensure!(said.contains("Version 4"), "a URL with a signature of version 2 gets {said}");
    let config = fleet.scratch().join("of-guests.config");
    std::fs::write(&config, "[default]\ns3 =\n  signature_version = s3v4\n")?;
    let presigned =
        aws.signed_by(&guest.target).with("AWS_CONFIG_FILE", &config).run(&["s3", "presign", object]).await?;
    ensure!(curl.run(&["--fail", "--silent", presigned.trim()]).await? == "shared", "the guest's URL leads elsewhere");
    ensure!(of_guest.run(&["s3", "ls", "s3://open-to-guests"]).await.is_err(), "the guest lists");
    let reader = aws::new_user(&of_guest, fleet, "reader", "s3:GetObject", "open-to-guests/*").await?;
    let reader = aws.signed_by(&reader);
    ensure!(reader.run(&["s3", "cp", object, "-"]).await? == "shared", "the reader reads something else");
    ensure!(reader.run(&["s3", "rm", object]).await.is_err(), "the reader deletes");
    ensure!(of_owner.run(&["s3", "cp", object, "-"]).await? == "shared", "the owner reads something else");

    // Into the other cell and back, in one piece and in parts.
    of_guest.run(&["s3", "mb", "s3://of-the-guest"]).await?;
    for length in [0, 100, 20 << 20] {
        let (up, down) = (fleet.scratch().join(format!("shared-{length}")), fleet.scratch().join("copied-twice"));
        files::write(&up, length)?;
        let [first, copy, back] =
            ["open-to-guests/a", "of-the-guest/b", "open-to-guests/c"].map(|key| format!("s3://{key}-{length}"));
        let described = ["--content-type", "text/x-shared", "--metadata", "from=owner"];
        of_owner.run(&[&["s3", "cp", &up.to_string_lossy(), &first][..], &described].concat()).await?;
        of_guest.run(&["s3", "cp", &first, &copy]).await?;
        of_guest.run(&["s3", "cp", &copy, &back]).await?;
        of_owner.run(&["s3", "cp", &back, &down.to_string_lossy()]).await?;
        files::assert_equal(&up, &down)?;
        // aws-cli copies in parts without describing the copy.
        if length < 8 << 20 {
            let head = ["s3api", "head-object", "--bucket", "of-the-guest", "--key", &format!("b-{length}")];
            let shown = of_guest
                .run(&[&head[..], &["--query", "[ContentType,Metadata.from]", "--output", "text"]].concat())
                .await?;
            ensure!(shown.trim() == "text/x-shared\towner", "the copy of {length} bytes is described as {shown}");
        }
    }
    let stolen = ["s3", "cp", "s3://of-the-guest/b-100", "s3://open-to-guests/stolen"];
    ensure!(of_owner.run(&stolen).await.is_err(), "the owner reads in a bucket that is not open to it");
    Ok(Verdict::Passed)
}

/// An account copies from and to a bucket of another cell, with every kind of encryption on each side.
pub async fn encrypted(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let [owner, guest] = in_two_cells(fleet).await?;
    let mut arguments = vec![boto3::ENCRYPTION, "guests"];
    for keys in [owner.target.credentials(), guest.target.credentials()] {
        arguments.extend([keys.access_key_id.as_str(), keys.secret_access_key.as_str()]);
    }
    boto3::run(fleet, &arguments).await
}

pub async fn isolated(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let (bucket, key) = ("taken-by-the-first", "private");
    let (first, _) = fleet.site.new_account("first").await?;
    let (second, _) = fleet.site.new_account("second").await?;
    first_bucket(&first, bucket).await?;
    first_bucket(&second, "the-second-has-this").await?;
    let mut owner = Session::new(first, PayloadHash::Signed);
    let mut stranger = Session::new(second, PayloadHash::Signed);
    let content = Content::of(key, 1, 100);
    let put = Put { bucket, key, version: 1, content, condition: Condition::Always };
    owner.put(&put).await.required("the owner writes")?;
    code("BucketAlreadyExists", stranger.create_bucket(bucket).await)?;
    code("AccessDenied", stranger.get(bucket, key).await)?;
    code("AccessDenied", stranger.put(&put).await)?;
    code("AccessDenied", stranger.delete(bucket, key).await)?;
    code("AccessDenied", stranger.list_page(&ListQuery { bucket, ..Default::default() }, None).await)?;
    code("AccessDenied", stranger.delete_bucket(bucket).await)?;
    let mine = stranger.list_buckets().await.required("listing buckets")?;
    ensure!(mine == ["the-second-has-this"], "the stranger sees {mine:?}");
    owner.get_verified(bucket, key, content).await.required("the owner reads")??;
    owner.delete(bucket, key).await.required("the owner deletes")?;
    owner.delete_bucket(bucket).await.required("the owner gives the name back")?;
    // A job of the cell releases the name a little later.
    first_bucket(stranger.target(), bucket).await?;
    Ok(Verdict::Passed)
}

fn code<T>(expected: &str, outcome: Outcome<T>) -> anyhow::Result<()> {
    match outcome {
        Outcome::Refused(refusal) if refusal.code == expected => Ok(()),
        other => match other.required("a stranger's request") {
            Ok(_) => anyhow::bail!("expected {expected}, and it was a success"),
            Err(error) => Err(error.context(format!("expected {expected}"))),
        },
    }
}
