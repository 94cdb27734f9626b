//! What others than a bucket's owner may do by its ACL, and what they see of its objects.

use super::{
    client::{Answer, Ask, Client},
    cluster::Cluster,
    expect, md5_of, ok,
};
use bulkhead_model::AccountId;
use futures::future::join_all;

fn ask(method: &'static str, target: &str) -> Ask {
    Ask::new(method, &format!("/shared{target}"))
}

/// Sends a request without a signature.
async fn anonymous(client: &Client, ask: &Ask) -> Answer {
    let headers: String = ask.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let method = ask.method;
    let target = &ask.target;
    let len = ask.body.len();
    let head =
        format!("{method} {target} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{headers}content-length: {len}\r\n\r\n");
    client.raw(&[head.as_bytes(), &ask.body].concat()).await
}

fn controls(ownership: &str) -> Ask {
    let rule = format!("<Rule><ObjectOwnership>{ownership}</ObjectOwnership></Rule>");
    ask("PUT", "?ownershipControls").body(format!("<OwnershipControls>{rule}</OwnershipControls>"))
}

fn versioning(status: &str) -> Ask {
    let status = format!("<Status>{status}</Status>");
    ask("PUT", "?versioning").body(format!("<VersioningConfiguration>{status}</VersioningConfiguration>"))
}

pub async fn all(cluster: &Cluster, owner: &Client) {
    let account = AccountId::new(AccountId::FIRST + 8).expect("in range");
    cluster.put_account(account).await;
    let stranger = cluster.put_key(account, "AKIAAAAAAAAAAAAAAAA8").await;
    ok(owner.send(ask("PUT", "")).await);
    ok(owner.send(ask("DELETE", "?publicAccessBlock")).await);
    ok(owner.send(controls("BucketOwnerPreferred")).await);
    ok(owner.send(ask("PUT", "/kept").body("mine")).await);
    ok(owner.send(ask("PUT", "?acl").header("x-amz-acl", "public-read-write")).await);
    adding(owner, &stranger).await;
    uploads(owner, &stranger).await;
    forms(owner).await;
    absence(owner).await;
    older_versions(owner).await;
    switching_off(owner, account).await;
    locks(owner).await;
}

/// Callers to whom the ACL grants writing may add objects, and neither replace nor delete any.
async fn adding(owner: &Client, stranger: &Client) {
    let put = |key: &str| ask("PUT", key).body("x");
    let delete = "<Delete><Object><Key>kept</Key></Object></Delete>";
    let delete = ask("POST", "?delete").body(delete).header("content-md5", &md5_of(delete));
    for ask in [put("/kept"), put("/kept").header("if-none-match", "*"), ask("DELETE", "/kept")] {
        expect(&stranger.send(ask.clone()).await, 403, "AccessDenied");
        expect(&anonymous(owner, &ask).await, 403, "AccessDenied");
    }
    expect(&anonymous(owner, &delete).await, 403, "AccessDenied");
    assert!(stranger.send(delete).await.text().contains("<Code>AccessDenied</Code>"));
    ok(stranger.send(put("/theirs").header("x-amz-acl", "public-read")).await);
    ok(anonymous(owner, &ask("GET", "/theirs")).await);
    let copy = |key| ask("PUT", key).header("x-amz-copy-source", "/shared/theirs");
    expect(&stranger.send(copy("/kept")).await, 403, "AccessDenied");
    ok(stranger.send(copy("/copy")).await);
    // Large enough to be refused before it is sent.
    let large = ask("PUT", "/kept").body(vec![7; 2 << 20]);
    expect(&stranger.send(large).await, 403, "AccessDenied");
    let contested = put("/contested");
    let answers = join_all((0..4).map(|_| anonymous(owner, &contested))).await;
    let added = answers.iter().filter(|answer| answer.status == 200).count();
    assert_eq!(added, 1, "one replaced another's object: {answers:?}");
    assert_eq!(ok(owner.send(ask("GET", "/kept")).await).text(), "mine");
}

/// Uploads of several parts are no way around that, and each is open to whoever has begun it.
async fn uploads(owner: &Client, stranger: &Client) {
    let begin = async |client: &Client, key: &str| {
        let begun = ok(client.send(ask("POST", &format!("{key}?uploads"))).await);
        format!("{key}?uploadId={}", begun.element("UploadId").expect("an upload"))
    };
    let part = |upload: &str| ask("PUT", &format!("{upload}&partNumber=1")).body("x");
    let complete = |upload: &str, etag: &str| {
        let part = format!("<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>");
        ask("POST", upload).body(format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"))
    };
    for (key, status) in [("/kept", 403), ("/parts", 200)] {
        let upload = begin(stranger, key).await;
        let etag = ok(stranger.send(part(&upload)).await).header("etag").expect("stored").to_owned();
        ok(stranger.send(ask("GET", &upload)).await);
        assert_eq!(stranger.send(complete(&upload, &etag)).await.status, status, "{key}");
        let left = stranger.send(ask("DELETE", &upload)).await.status;
        assert_eq!(left, if status == 200 { 404 } else { 204 }, "{key}");
    }
    let upload = begin(owner, "/large").await;
    let etag = ok(owner.send(part(&upload)).await).header("etag").expect("stored").to_owned();
    for ask in [part(&upload), complete(&upload, &etag), ask("GET", &upload), ask("DELETE", &upload)] {
        expect(&stranger.send(ask.clone()).await, 403, "AccessDenied");
        expect(&anonymous(owner, &ask).await, 403, "AccessDenied");
    }
    ok(owner.send(complete(&upload, &etag)).await);
}

/// A form without a policy is a request without a signature. It may say who may read the new object.
async fn forms(owner: &Client) {
    let form = |fields: &[(&str, &str)]| {
        let part = |(name, value): &(&str, &str)| {
            format!("--b\r\ncontent-disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
        };
        let file = "--b\r\ncontent-disposition: form-data; name=\"file\"; filename=\"a.txt\"\r\n\r\nhello\r\n--b--\r\n";
        let body = fields.iter().map(part).collect::<String>() + file;
        ask("POST", "").header("content-type", "multipart/form-data; boundary=b").body(body)
    };
    expect(&anonymous(owner, &form(&[("key", "kept")])).await, 403, "AccessDenied");
    let described = [("acl", "public-read"), ("Content-Disposition", "attachment; filename=\"${filename}\"")];
    assert_eq!(anonymous(owner, &form(&[&[("key", "form")], &described[..]].concat())).await.status, 204);
    let read = ok(anonymous(owner, &ask("GET", "/form")).await);
    assert_eq!(read.header("content-disposition"), Some("attachment; filename=\"a.txt\""));
}

/// Callers who may list the bucket may learn which objects it lacks.
async fn absence(owner: &Client) {
    expect(&anonymous(owner, &ask("GET", "/nothing")).await, 404, "NoSuchKey");
    assert_eq!(anonymous(owner, &ask("HEAD", "/nothing")).await.status, 404);
    expect(&anonymous(owner, &ask("GET", "/kept")).await, 403, "AccessDenied");
    ok(owner.send(ask("PUT", "?acl").header("x-amz-grant-write", &format!("uri=\"{EVERYONE}\""))).await);
    expect(&anonymous(owner, &ask("GET", "/nothing")).await, 403, "AccessDenied");
}

const EVERYONE: &str = "http://acs.amazonaws.com/groups/global/AllUsers";

/// While versioning is suspended, a new object replaces the version that was written without it, also below a delete marker.
async fn older_versions(owner: &Client) {
    ok(owner.send(ask("PUT", "/hidden").body("old")).await);
    ok(owner.send(versioning("Enabled")).await);
    let deleted = ok(owner.send(ask("DELETE", "/hidden")).await);
    ok(anonymous(owner, &ask("PUT", "/hidden").body("x")).await);
    ok(owner.send(ask("DELETE", "/hidden")).await);
    ok(owner.send(versioning("Suspended")).await);
    expect(&anonymous(owner, &ask("PUT", "/hidden").body("x")).await, 403, "AccessDenied");
    ok(anonymous(owner, &ask("PUT", "/later").body("x")).await);
    assert_eq!(ok(owner.send(ask("GET", "/hidden?versionId=null")).await).text(), "old");
    assert!(deleted.header("x-amz-version-id").is_some());
}

/// ACLs are switched off only once nobody is let in by the bucket's, and then show what counts.
async fn switching_off(owner: &Client, account: AccountId) {
    expect(&owner.send(controls("BucketOwnerEnforced")).await, 400, "InvalidBucketAclWithObjectOwnership");
    ok(owner.send(ask("PUT", "?acl").header("x-amz-acl", "private")).await);
    let to_account = format!("id={}", account.canonical_id());
    ok(owner.send(ask("PUT", "/theirs?acl").header("x-amz-grant-read", &to_account)).await);
    // How many grants there are, and how many names: each of them and the owner has one.
    let shown = async |target: &str| {
        let shown = ok(owner.send(ask("GET", target)).await).text();
        (shown.matches("<Grant>").count(), shown.matches("<DisplayName>tester</DisplayName>").count())
    };
    assert_eq!((shown("?acl").await, shown("/theirs?acl").await), ((1, 2), (2, 3)));
    ok(owner.send(controls("BucketOwnerEnforced")).await);
    assert_eq!((shown("?acl").await, shown("/theirs?acl").await), ((1, 2), (1, 2)));
}

/// Tags and locks are shown to those who may read them.
async fn locks(owner: &Client) {
    const SHOWN: [&str; 3] = ["x-amz-object-lock-mode", "x-amz-object-lock-legal-hold", "x-amz-tagging-count"];
    ok(owner.send(Ask::new("PUT", "/sealed").header("x-amz-bucket-object-lock-enabled", "true")).await);
    let put = Ask::new("PUT", "/sealed/k").body("x").header("x-amz-object-lock-mode", "GOVERNANCE");
    let put = put.header("x-amz-object-lock-retain-until-date", "2035-01-01T00:00:00Z");
    ok(owner.send(put.header("x-amz-object-lock-legal-hold", "ON").header("x-amz-tagging", "a")).await);
    ok(owner.send(Ask::new("DELETE", "/sealed?publicAccessBlock")).await);
    let allow = async |actions: &str| {
        let policy = format!(
            r#"{{"Statement":{{"Effect":"Allow","Principal":"*","Action":[{actions}],"Resource":"arn:aws:s3:::sealed/*"}}}}"#
        );
        ok(owner.send(Ask::new("PUT", "/sealed?policy").body(policy)).await);
    };
    for (actions, expected) in [
        (r#""s3:GetObject""#, [false, false, false]),
        (r#""s3:GetObject", "s3:GetObjectLegalHold""#, [false, true, false]),
        (r#""s3:GetObject", "s3:GetObjectRetention", "s3:GetObjectTagging""#, [true, false, true]),
    ] {
        allow(actions).await;
        for method in ["HEAD", "GET"] {
            let answer = ok(anonymous(owner, &Ask::new(method, "/sealed/k")).await);
            assert_eq!(SHOWN.map(|name| answer.header(name).is_some()), expected, "{method} with {actions}");
        }
    }
    let own = ok(owner.send(Ask::new("HEAD", "/sealed/k")).await);
    assert!(SHOWN.iter().all(|name| own.header(name).is_some()), "{own:?}");
}
