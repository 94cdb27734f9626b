//! An account whose data is being deleted is closed to everybody but the control plane.

use super::{
    client::{Ask, Client},
    cluster::Cluster,
    expect,
    identities::{as_user, iam, soon_refused},
};
use bulkhead_model::{AccessKeyId, AccountId, api::cell::PutSettings};

const ALL: &str = r#"{"Statement":[{"Effect":"Allow","Action":"*","Resource":"*"}]}"#;
const PUBLIC: &str =
    r#"{"Statement":[{"Effect":"Allow","Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::left/*"}]}"#;

fn get() -> Ask {
    Ask::new("GET", "/left/kept")
}

pub async fn all(cluster: &Cluster) {
    let account = AccountId::new(AccountId::FIRST + 7).expect("in range");
    cluster.put_account(account).await;
    let owner = cluster.put_key(account, "AKIAAAAAAAAAAAAAAAA7").await;
    for (ask, status) in [
        (Ask::new("PUT", "/left"), 200),
        (Ask::new("PUT", "/left/kept").body("kept"), 200),
        (Ask::new("DELETE", "/left?publicAccessBlock"), 204),
        (Ask::new("PUT", "/left?policy").body(PUBLIC), 204),
    ] {
        assert_eq!(owner.send(ask).await.status, status);
    }
    assert_eq!(iam(&owner, "CreateUser", &[("UserName", "bob")]).await.status, 200);
    let policy = [("UserName", "bob"), ("PolicyName", "all"), ("PolicyDocument", ALL)];
    assert_eq!(iam(&owner, "PutUserPolicy", &policy).await.status, 200);
    let bob = as_user(&owner, "bob").await;
    let stranger = cluster.client(0);
    let bare = |client: &Client, target: &str| {
        format!("GET {target} HTTP/1.1\r\nhost: {}\r\nconnection: close\r\n\r\n", client.address)
    };
    let presigned = bare(&owner, &owner.presign("GET", "/left/kept", 600));
    let anonymous = bare(&owner, "/left/kept");
    for client in [&owner, &bob, &stranger] {
        assert_eq!(client.send(get()).await.status, 200);
    }
    for request in [&presigned, &anonymous] {
        assert_eq!(owner.raw(request.as_bytes()).await.status, 200);
    }

    let purge = cluster.put_key(account, AccessKeyId::of_purge(account).as_str()).await;
    let settings = |purging, version| PutSettings { purging, version, ..PutSettings::default() };
    cluster.put_settings(account, &settings(true, 1)).await;
    for client in [&owner, &bob, &stranger] {
        expect(&soon_refused(client, get()).await, 403, "AccessDenied");
    }
    for request in [&presigned, &anonymous] {
        expect(&owner.raw(request.as_bytes()).await, 403, "AccessDenied");
    }
    assert_eq!(purge.send(Ask::new("DELETE", "/left/kept")).await.status, 204);
    assert_eq!(purge.send(Ask::new("DELETE", "/left")).await.status, 204);
}
