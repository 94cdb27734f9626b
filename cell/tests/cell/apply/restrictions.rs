//! Access that was withdrawn stays withdrawn when an account goes back in time.

use super::moves::{Copier, target};
use bulkhead_cell_index::{
    command::Command,
    gate::Gate,
    identity::{Identity, IdentityChange, IdentityKind::User, NamedPolicy},
    restrictions::{self, RestrictCommand},
    testing::{
        World, account,
        undo::{go_back, logged, moment, whole},
    },
};
use bulkhead_model::{
    ClaimId, Epoch, Timestamp,
    api::cell::Activation,
    restrictions::{Restrictions, Subject},
};

const GET: &str = r#"{"Action":"s3:GetObject","Effect":"Allow","Resource":"*"}"#;
const PUT: &str = r#"{"Action":"s3:PutObject","Effect":"Allow","Resource":"*"}"#;
const ALL: &str = r#"{"Action":["s3:*"],"Effect":"Allow","Resource":"*"}"#;
const DENY: &str = r#"{"Action":"s3:GetObject","Effect":"Deny","Resource":"*"}"#;

type Statements = &'static [&'static str];

fn set_statements(world: &mut World, statements: &[&str]) {
    set_statements_of(world, "app", statements);
}

fn set_statements_of(world: &mut World, name: &str, statements: &[&str]) {
    let document = format!(r#"{{"Statement":[{}]}}"#, statements.join(","));
    let user = Identity {
        name: name.into(),
        id: format!("AIDA{name}"),
        path: "/".into(),
        created: Timestamp(1),
        tags: Vec::new(),
        policies: Vec::from_iter((!statements.is_empty()).then(|| NamedPolicy { name: "own".into(), document })),
        attached: Vec::new(),
        groups: Vec::new(),
        role: None,
    };
    let changes = vec![IdentityChange::Identity { kind: User, name: name.into(), identity: Some(user) }];
    let revision = world.view().identities_revision(account(1)).expect("memory");
    world.must(Command::ChangeIdentities { account: account(1), revision, changes });
}

fn statements(world: &World) -> Vec<&'static str> {
    let user = world.view().identity(account(1), User, "app").expect("memory").expect("it exists");
    let is_present = |statement: &&str| user.policies.iter().any(|policy| policy.document.contains(statement));
    [GET, PUT, ALL, DENY].into_iter().filter(is_present).collect()
}

fn record(world: &World) -> Restrictions {
    restrictions::of(&world.store, account(1)).expect("memory")
}

fn copy_of(world: &mut World) -> World {
    let mut copy = target();
    Copier::begin(world, &mut copy, 1, None).catch_up(world, &mut copy);
    copy
}

fn activate(copy: &mut World, restrictions: Restrictions) {
    let activation =
        Activation { began: Epoch(1), epoch: Epoch(2), claims: ClaimId(10), restrictions, pauses_deliveries: false };
    copy.must(Command::Restrict(account(1), RestrictCommand::Activate { activation, day_ms: 1 }));
}

#[test]
fn outdated_copy_loses_only_the_access_that_was_withdrawn() {
    let cases: [(&str, &[Statements], Statements); 8] = [
        ("widened for a while", &[&[GET, ALL], &[GET]], &[GET]),
        ("widened twice", &[&[ALL], &[GET], &[ALL], &[]], &[]),
        ("removed", &[&[GET]], &[GET]),
        ("widened", &[&[ALL]], &[GET, PUT]),
        ("widened and then removed", &[&[ALL], &[]], &[]),
        ("granted again", &[&[], &[GET, PUT]], &[GET, PUT]),
        ("denied", &[&[GET, PUT, DENY]], &[GET, PUT, DENY]),
        ("denied for a while", &[&[GET, PUT, DENY], &[GET, PUT]], &[GET, PUT]),
    ];
    for (case, changes, expected) in cases {
        let mut world = World::new();
        set_statements(&mut world, &[GET, PUT]);
        let mut copy = copy_of(&mut world);
        changes.iter().for_each(|statements| set_statements(&mut world, statements));

        activate(&mut copy, record(&world));

        assert_eq!(statements(&copy), expected, "{case}");
    }
}

#[test]
fn narrowed_statement_comes_back_narrowed() {
    let mut world = World::new();
    set_statements(&mut world, &[ALL]);
    let mut copy = copy_of(&mut world);
    set_statements(&mut world, &[GET, PUT]);
    set_statements(&mut world, &[GET]);

    activate(&mut copy, record(&world));

    assert_eq!(statements(&copy), [GET]);
}

#[test]
fn copy_that_is_older_than_the_record_of_withdrawals_keeps_no_grant() {
    let mut world = World::new();
    set_statements(&mut world, &[GET]);
    let mut copy = copy_of(&mut world);
    let mut restrictions = Restrictions::default();
    restrictions.impose(Subject::Forgotten, Timestamp(5));

    activate(&mut copy, restrictions);

    assert!(statements(&copy).is_empty());
}

#[test]
fn suspension_applies_from_the_activation_on_and_stops_jobs() {
    let mut copy = copy_of(&mut World::new());
    let may_act = |world: &World| Gate::default().may_act(&world.store, account(1)).expect("memory");
    let mut restrictions = Restrictions::default();
    restrictions.impose(Subject::Suspension, Timestamp(5));

    activate(&mut copy, restrictions.clone());
    assert!(!may_act(&copy));

    restrictions.lift(Subject::Suspension);
    copy.must(Command::Restrict(account(1), RestrictCommand::Merge(restrictions)));
    assert!(may_act(&copy));
}

#[test]
fn rewind_restores_withdrawn_access_only_on_request() {
    let mut world = logged(World::new());
    set_statements(&mut world, &[GET, PUT]);
    let before = moment(&mut world);
    set_statements(&mut world, &[GET, DENY]);
    go_back(&mut world, whole(before));

    for (restores_access, expected) in [(false, [GET, DENY]), (true, [GET, PUT])] {
        world.must(Command::Restrict(account(1), RestrictCommand::Confirm { bucket: None, restores_access }));
        assert_eq!(statements(&world), expected);
    }
    let marker = Subject::Denial { scope: "revoked permissions".into(), what: "1".into() };
    assert_eq!(Vec::from_iter(record(&world).imposed()), [&marker]);
    assert_eq!(restrictions::withdrawn(&world.store, account(1)).expect("memory"), []);
}

#[test]
fn copy_of_a_deleted_account_is_closed_from_its_activation() {
    let mut copy = copy_of(&mut World::new());
    let mut restrictions = Restrictions::default();
    restrictions.impose(Subject::Deletion, Timestamp(5));

    activate(&mut copy, restrictions);

    assert!(!Gate::default().may_act(&copy.store, account(1)).expect("memory"));
}

#[test]
fn rewind_does_not_repeat_a_withdrawal_from_between_a_loss_and_its_target() {
    let mut world = logged(World::new());
    let mut loss = Restrictions::default();
    loss.impose(Subject::LostReplicas(Timestamp(0)), Timestamp(1));
    world.must(Command::Restrict(account(1), RestrictCommand::Merge(loss)));
    for statements in [&[ALL][..], &[], &[GET]] {
        set_statements(&mut world, statements);
        moment(&mut world);
    }
    let before = moment(&mut world);
    set_statements(&mut world, &[GET, PUT]);

    go_back(&mut world, whole(before));

    assert_eq!(statements(&world), [GET]);
}

#[test]
fn restoring_access_leaves_a_withdrawal_that_was_confirmed_after_an_earlier_rewind() {
    let mut world = logged(World::new());
    for (name, restores_access) in [("app", false), ("other", true)] {
        set_statements_of(&mut world, name, &[GET, PUT]);
        let before = moment(&mut world);
        set_statements_of(&mut world, name, &[GET]);
        go_back(&mut world, whole(before));

        world.must(Command::Restrict(account(1), RestrictCommand::Confirm { bucket: None, restores_access }));
    }

    assert_eq!(statements(&world), [GET]);
}

#[test]
fn statement_that_two_cells_have_narrowed_comes_back_without_either_part() {
    let allow = |actions: &str| format!(r#"{{"Action":[{actions}],"Effect":"Allow","Resource":"*"}}"#);
    let mut world = World::new();
    set_statements(&mut world, &[&allow(r#""s3:First","s3:Second","s3:Kept""#)]);
    let mut backup = copy_of(&mut world);
    let mut standby = copy_of(&mut world);
    set_statements(&mut world, &[&allow(r#""s3:Second","s3:Kept""#)]);
    activate(&mut standby, Restrictions::default());
    set_statements(&mut standby, &[&allow(r#""s3:First","s3:Kept""#)]);

    standby.must(Command::Restrict(account(1), RestrictCommand::Merge(record(&world))));
    activate(&mut backup, record(&standby));

    for copy in [&standby, &backup] {
        let user = copy.view().identity(account(1), User, "app").expect("memory").expect("it exists");
        let is_allowed = |action: &&str| user.policies.iter().any(|policy| policy.document.contains(action));
        assert_eq!(Vec::from_iter(["First", "Second", "Kept"].into_iter().filter(is_allowed)), ["Kept"]);
    }
}

#[test]
fn late_revocation_applies_to_a_statement_that_was_edited_since() {
    const BOTH: &str = r#"{"Action":["s3:GetObject","s3:PutObject"],"Effect":"Allow","Resource":"*"}"#;
    const EDITED: &str = r#"{"Action":["s3:PutObject","s3:GetObject","sqs:*"],"Effect":"Allow","Resource":"*"}"#;
    let mut world = World::new();
    set_statements(&mut world, &[BOTH]);
    let mut copy = copy_of(&mut world);
    set_statements(&mut world, &[GET]);
    activate(&mut copy, Restrictions::default());
    set_statements(&mut copy, &[EDITED]);

    copy.must(Command::Restrict(account(1), RestrictCommand::Merge(record(&world))));

    assert_eq!(statements(&copy), [GET]);
}
