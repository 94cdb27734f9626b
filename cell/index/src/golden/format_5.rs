//! Golden-test samples of the records and commands that format 5 added: identities and bucket access settings. The
//! labels must match the golden file, so some are former names of the types and commands.

use super::{GoldenLines, access_key_id, account, credential};
use crate::{
    access::{BucketAccess, CorsConfig, CorsRule, PublicAccessBlock},
    command::{BucketChange, Command, CommandEnvelope, Outcome, Rejection},
    identity::{
        AccountConfigChange, AccountConfigRevision, Identity, IdentityKind, InlinePolicy, ManagedPolicy, PolicyVersion,
        Role, UserAccessKey,
    },
    record::BucketId,
    website::{KeyReplacement, Protocol, Redirect, RoutingRule, WebsiteConfig, WebsitePages},
};
use bulkhead_model::{ClaimId, Timestamp};

const PUBLIC_ACCESS_BLOCK: PublicAccessBlock = PublicAccessBlock {
    block_public_acls: true,
    ignore_public_acls: false,
    block_public_policy: false,
    restrict_public_buckets: true,
};

fn cors_rule() -> CorsRule {
    let text = |text: &str| vec![text.to_owned()];
    CorsRule {
        id: Some("r".into()),
        allowed_origins: text("o"),
        allowed_methods: text("GET"),
        allowed_headers: text("h"),
        exposed_headers: text("e"),
        max_age_seconds: Some(300),
    }
}

fn website() -> WebsiteConfig {
    let redirect = Redirect {
        protocol: Some(Protocol::Https),
        host: Some("h".into()),
        status: Some(302),
        key_replacement: Some(KeyReplacement::Prefix("q".into())),
    };
    let routing_rule = RoutingRule { if_key_prefix: Some("p".into()), if_status: Some(404), redirect };
    WebsiteConfig::Pages(WebsitePages {
        index_document: "i".into(),
        error_document: Some("e".into()),
        routing_rules: vec![routing_rule],
    })
}

fn user() -> Identity {
    Identity {
        name: "n".into(),
        id: "i".into(),
        path: "/".into(),
        created_at: Timestamp(300),
        tags: vec![("a".into(), "b".into())],
        inline_policies: vec![InlinePolicy { name: "p".into(), document: "{}".into() }],
        attached_policies: vec!["m".into()],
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
        created_at: Timestamp(1),
        updated_at: Timestamp(300),
        versions: vec![PolicyVersion { number: 3, document: "{}".into(), created_at: Timestamp(2) }],
        default_version: 3,
        last_version_number: 4,
    }
}

fn add_identities(lines: &mut GoldenLines) {
    let user_key = UserAccessKey {
        user: "n".into(),
        created_at: Timestamp(1),
        is_active: true,
        expires_at: Some(Timestamp(300)),
        custom: None,
    };
    lines.add("Revision", &AccountConfigRevision(300));
    lines.add("Identity", &user());

    let role = Role { trust_policy: "{}".into(), description: Some("d".into()), session_seconds_max: 3_600 };
    lines.add("Identity.Role", &Identity { role: Some(role), ..user() });
    lines.add("ManagedPolicy", &policy());
    lines.add("UserKey", &user_key);

    let command = Command::ChangeAccountConfig {
        account: account(),
        revision: AccountConfigRevision(3),
        changes: vec![
            AccountConfigChange::Identity { kind: IdentityKind::User, name: "n".into(), identity: Some(user()) },
            AccountConfigChange::Identity { kind: IdentityKind::Group, name: "g".into(), identity: None },
            AccountConfigChange::Policy { name: "m".into(), policy: Some(policy()) },
            AccountConfigChange::AccessKey { key_id: access_key_id(), value: Some((credential(), user_key)) },
        ],
    };

    lines.add("Command.ChangeIdentities", &CommandEnvelope::new(Timestamp(1), command));
    lines.add("Outcome.IdentitiesChanged", &Outcome::Err(Rejection::AccountConfigChanged));
}

pub(super) fn add_samples(lines: &mut GoldenLines) {
    add_identities(lines);
    lines.add(
        "BucketAccess",
        &BucketAccess {
            policy: Some("{}".into()),
            public_access_block: Some(PUBLIC_ACCESS_BLOCK),
            ..BucketAccess::default()
        },
    );

    lines.add("CorsRules", &CorsConfig(vec![cors_rule()]));
    lines.add("Website", &website());
    lines.add("Website.Elsewhere", &WebsiteConfig::RedirectAll { host: "h".into(), protocol: Some(Protocol::Http) });

    let changes = [
        ("Policy", BucketChange::Policy(Some("{}".into()))),
        ("PublicAccessBlock", BucketChange::PublicAccessBlock(Some(PUBLIC_ACCESS_BLOCK))),
        ("Cors", BucketChange::Cors(vec![cors_rule()])),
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
            let envelope = CommandEnvelope::new(Timestamp(1), command);
            lines.add(&format!("Command.{kind}.{name}"), &envelope);
        }
    }
}
