//! Golden-test samples of the records and commands that format 5 added: identities and bucket access settings.

use super::{GoldenLines, account, credential, key};
use crate::{
    access::{BucketAccess, Cors, CorsRule, PublicAccessBlock},
    command::{BucketChange, Command, Envelope, Outcome, Rejection},
    identity::{
        Identity, IdentityChange, IdentityKind, ManagedPolicy, NamedPolicy, PolicyVersion, Revision, Role, UserKey,
    },
    record::BucketId,
    website::{KeyReplacement, Protocol, Redirect, RoutingRule, Website, WebsitePages},
};
use bulkhead_model::{ClaimId, Timestamp};

const BLOCK: PublicAccessBlock = PublicAccessBlock {
    block_public_acls: true,
    ignore_public_acls: false,
    block_public_policy: false,
    restrict_public_buckets: true,
};

fn rule() -> CorsRule {
    let text = |text: &str| vec![text.to_owned()];
    CorsRule {
        id: Some("r".into()),
        origins: text("o"),
        methods: text("GET"),
        headers: text("h"),
        exposed_headers: text("e"),
        max_age: Some(300),
    }
}

fn website() -> Website {
    let redirect = Redirect {
        protocol: Some(Protocol::Https),
        host: Some("h".into()),
        status: Some(302),
        key: Some(KeyReplacement::Prefix("q".into())),
    };
    let rule = RoutingRule { prefix: Some("p".into()), status: Some(404), redirect };
    Website::Pages(WebsitePages { index: "i".into(), error: Some("e".into()), rules: vec![rule] })
}

fn user() -> Identity {
    Identity {
        name: "n".into(),
        id: "i".into(),
        path: "/".into(),
        created: Timestamp(300),
        tags: vec![("a".into(), "b".into())],
        policies: vec![NamedPolicy { name: "p".into(), document: "{}".into() }],
        attached: vec!["m".into()],
        groups: vec!["g".into()],
        role: None,
    }
}

fn policy() -> ManagedPolicy {
    ManagedPolicy {
        name: "m".into(),
        id: "i".into(),
        path: "/".into(),
        description: Some("d".into()),
        tags: vec![("a".into(), "b".into())],
        created: Timestamp(1),
        updated: Timestamp(300),
        versions: vec![PolicyVersion { number: 3, document: "{}".into(), created: Timestamp(2) }],
        default_version: 3,
        last_version: 4,
    }
}

fn add_identities(lines: &mut GoldenLines) {
    let user_key = UserKey { user: "n".into(), created: Timestamp(1), is_active: true, expires: Some(Timestamp(300)) };
    lines.add("Revision", &Revision(300));
    lines.add("Identity", &user());

    let role = Role { trust: "{}".into(), description: Some("d".into()), session_seconds_max: 3_600 };
    lines.add("Identity.Role", &Identity { role: Some(role), ..user() });
    lines.add("ManagedPolicy", &policy());
    lines.add("UserKey", &user_key);

    let command = Command::ChangeIdentities {
        account: account(),
        revision: Revision(3),
        changes: vec![
            IdentityChange::Identity { kind: IdentityKind::User, name: "n".into(), identity: Some(user()) },
            IdentityChange::Identity { kind: IdentityKind::Group, name: "g".into(), identity: None },
            IdentityChange::Policy { name: "m".into(), policy: Some(policy()) },
            IdentityChange::Key { key: key(), value: Some((credential(), user_key)) },
        ],
    };

    lines.add(
        "Command.ChangeIdentities",
        &Envelope { time: Timestamp(1), request: None, routed_epoch: None, cause: None, command },
    );
    lines.add("Outcome.IdentitiesChanged", &Outcome::Err(Rejection::IdentitiesChanged));
}

pub(super) fn add(lines: &mut GoldenLines) {
    add_identities(lines);
    lines.add(
        "BucketAccess",
        &BucketAccess { policy: Some("{}".into()), block: Some(BLOCK), ..BucketAccess::default() },
    );

    lines.add("CorsRules", &Cors(vec![rule()]));
    lines.add("Website", &website());
    lines.add("Website.Elsewhere", &Website::RedirectAll { host: "h".into(), protocol: Some(Protocol::Http) });

    let changes = [
        ("Policy", BucketChange::Policy(Some("{}".into()))),
        ("PublicAccessBlock", BucketChange::PublicAccessBlock(Some(BLOCK))),
        ("Cors", BucketChange::Cors(vec![rule()])),
        ("Website", BucketChange::Website(Some(website()))),
        ("OwnershipControls", BucketChange::OwnershipControls(true)),
    ];

    for (name, change) in changes {
        let create = Command::CreateBucket {
            name: "bucket".into(),
            owner: account(),
            claim: ClaimId(5),
            location: None,
            changes: vec![change.clone()],
        };

        for (kind, command) in
            [("ChangeBucket", Command::ChangeBucket { bucket: BucketId(1), change }), ("CreateBucketAs", create)]
        {
            let envelope = Envelope { time: Timestamp(1), request: None, routed_epoch: None, cause: None, command };
            lines.add(&format!("Command.{kind}.{name}"), &envelope);
        }
    }
}
