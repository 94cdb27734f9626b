//! Tests that revoked access stays revoked when an account returns to an earlier state, through a rewind or the
//! activation of an outdated copy. A restriction is the record of such a revocation.

use super::{
    change_account_config,
    moves::{AccountCopier, cell_key, target_cell},
};
use bulkhead_cell_index::{
    cell_key::{account_secret_fingerprint, key_secret_fingerprint, next_account_secret},
    command::Command,
    identity::{AccountConfigChange, CustomKeyDetails, Identity, IdentityKind::User, InlinePolicy, UserAccessKey},
    ownership_gate::OwnershipGate,
    restrictions::{self, RestrictionCommand},
    secrets::SecretCommand,
};
use bulkhead_index_testing::{
    TestIndex, account,
    undo::{advance_time, run_rewind, whole_account_scope, with_undo_log},
};
use bulkhead_model::{
    AccessKeyId, ClaimId, Epoch, Timestamp,
    api::cell::ActivateCopy,
    restrictions::{Rekey, Restriction, Restrictions},
};
use bulkhead_service::env::Rng;

const ALLOW_GET: &str = r#"{"Action":"s3:GetObject","Effect":"Allow","Resource":"*"}"#;
const ALLOW_PUT: &str = r#"{"Action":"s3:PutObject","Effect":"Allow","Resource":"*"}"#;
const ALLOW_ALL: &str = r#"{"Action":["s3:*"],"Effect":"Allow","Resource":"*"}"#;
const DENY_GET: &str = r#"{"Action":"s3:GetObject","Effect":"Deny","Resource":"*"}"#;

type Statements = &'static [&'static str];

fn set_app_user_statements(test_index: &mut TestIndex, statements: &[&str]) {
    set_user_statements(test_index, "app", statements);
}

fn set_user_statements(test_index: &mut TestIndex, name: &str, statements: &[&str]) {
    let document = format!(r#"{{"Statement":[{}]}}"#, statements.join(","));
    let user = Identity {
        inline_policies: Vec::from_iter(
            (!statements.is_empty()).then(|| InlinePolicy { name: "own".into(), document }),
        ),
        ..Identity::new(name.into(), format!("AIDA{name}"), Timestamp(1))
    };

    let changes = vec![AccountConfigChange::Identity { kind: User, name: name.into(), identity: Some(user) }];
    change_account_config(test_index, changes);
}

fn app_user_statements(test_index: &TestIndex) -> Vec<&'static str> {
    let user = test_index.view().identity(account(1), User, "app").expect("in-memory read").expect("it exists");
    let is_present = |statement: &&str| user.inline_policies.iter().any(|policy| policy.document.contains(statement));
    [ALLOW_GET, ALLOW_PUT, ALLOW_ALL, DENY_GET].into_iter().filter(is_present).collect()
}

pub(super) fn recorded_restrictions(test_index: &TestIndex) -> Restrictions {
    restrictions::load(&test_index.store, account(1)).expect("in-memory read")
}

pub(super) fn make_copy(test_index: &mut TestIndex) -> TestIndex {
    let mut copy = target_cell();
    AccountCopier::start(test_index, &mut copy, 1, None).catch_up(test_index, &mut copy);
    copy
}

pub(super) fn activate_copy(copy: &mut TestIndex, restrictions: Restrictions) {
    let activation = ActivateCopy {
        copy_start_epoch: Epoch(1),
        epoch: Epoch(2),
        last_claim: ClaimId(10),
        restrictions,
        pauses_replication_and_webhooks: false,
    };
    copy.run_ok(Command::Restriction(account(1), RestrictionCommand::Activate { activation, day_length_ms: 1 }));
}

#[test]
fn outdated_copy_loses_only_the_access_that_was_withdrawn() {
    let cases: [(&str, &[Statements], Statements); 8] = [
        ("widened for a while", &[&[ALLOW_GET, ALLOW_ALL], &[ALLOW_GET]], &[ALLOW_GET]),
        ("widened twice", &[&[ALLOW_ALL], &[ALLOW_GET], &[ALLOW_ALL], &[]], &[]),
        ("removed", &[&[ALLOW_GET]], &[ALLOW_GET]),
        ("widened", &[&[ALLOW_ALL]], &[ALLOW_GET, ALLOW_PUT]),
        ("widened and then removed", &[&[ALLOW_ALL], &[]], &[]),
        ("granted again", &[&[], &[ALLOW_GET, ALLOW_PUT]], &[ALLOW_GET, ALLOW_PUT]),
        ("denied", &[&[ALLOW_GET, ALLOW_PUT, DENY_GET]], &[ALLOW_GET, ALLOW_PUT, DENY_GET]),
        ("denied for a while", &[&[ALLOW_GET, ALLOW_PUT, DENY_GET], &[ALLOW_GET, ALLOW_PUT]], &[ALLOW_GET, ALLOW_PUT]),
    ];

    for (case, policy_versions, expected) in cases {
        let mut test_index = TestIndex::new();
        set_app_user_statements(&mut test_index, &[ALLOW_GET, ALLOW_PUT]);
        let mut copy = make_copy(&mut test_index);
        policy_versions.iter().for_each(|statements| set_app_user_statements(&mut test_index, statements));

        activate_copy(&mut copy, recorded_restrictions(&test_index));

        assert_eq!(app_user_statements(&copy), expected, "{case}");
    }
}

#[test]
fn wildcard_does_not_keep_a_withdrawn_permission_to_read_the_undo_log() {
    let allow = |actions: &str| format!(r#"{{"Action":[{actions}],"Effect":"Allow","Resource":"*"}}"#);
    let [everything, by_name, both] = [r#""*""#, r#""admin:ReadUndoLog""#, r#""*","admin:ReadUndoLog""#].map(allow);
    for (before, after, keeps_permission) in [
        (vec![&*everything, &*by_name], vec![&*everything], false),
        (vec![&*both], vec![&*everything], false),
        (vec![&*by_name], vec![&*everything], false),
        (vec![&*both], vec![&*by_name], true),
    ] {
        let mut test_index = TestIndex::new();
        set_app_user_statements(&mut test_index, &before);
        let mut copy = make_copy(&mut test_index);
        set_app_user_statements(&mut test_index, &after);

        activate_copy(&mut copy, recorded_restrictions(&test_index));

        let user = copy.view().identity(account(1), User, "app").expect("in-memory read").expect("it exists");
        let has_permission = user.inline_policies.iter().any(|policy| policy.document.contains("ReadUndoLog"));
        assert_eq!(has_permission, keeps_permission, "{before:?} to {after:?}");
    }
}

#[test]
fn narrowed_statement_stays_narrowed_in_activated_copy() {
    let mut test_index = TestIndex::new();
    set_app_user_statements(&mut test_index, &[ALLOW_ALL]);
    let mut copy = make_copy(&mut test_index);
    set_app_user_statements(&mut test_index, &[ALLOW_GET, ALLOW_PUT]);
    set_app_user_statements(&mut test_index, &[ALLOW_GET]);

    activate_copy(&mut copy, recorded_restrictions(&test_index));

    assert_eq!(app_user_statements(&copy), [ALLOW_GET]);
}

#[test]
fn copy_older_than_evicted_restrictions_keeps_no_grants() {
    let mut test_index = TestIndex::new();
    set_app_user_statements(&mut test_index, &[ALLOW_GET]);
    let mut copy = make_copy(&mut test_index);
    let mut restrictions = Restrictions::default();
    restrictions.impose(Restriction::EvictionMarker, Timestamp(5));

    activate_copy(&mut copy, restrictions);

    assert!(app_user_statements(&copy).is_empty());
}

#[test]
fn suspension_applies_at_activation_and_stops_jobs() {
    let mut copy = make_copy(&mut TestIndex::new());
    let may_run_jobs = |test_index: &TestIndex| {
        OwnershipGate::default().may_act_on_account(&test_index.store, account(1)).expect("in-memory read")
    };
    let mut restrictions = Restrictions::default();
    restrictions.impose(Restriction::Suspension, Timestamp(5));

    activate_copy(&mut copy, restrictions.clone());
    assert!(!may_run_jobs(&copy));

    restrictions.lift(Restriction::Suspension);
    copy.run_ok(Command::Restriction(account(1), RestrictionCommand::Merge(restrictions)));
    assert!(may_run_jobs(&copy));
}

#[test]
fn rewind_restores_withdrawn_access_only_on_request() {
    let mut test_index = with_undo_log(TestIndex::new());
    set_app_user_statements(&mut test_index, &[ALLOW_GET, ALLOW_PUT]);
    let rewind_point = advance_time(&mut test_index);
    set_app_user_statements(&mut test_index, &[ALLOW_GET, DENY_GET]);
    run_rewind(&mut test_index, whole_account_scope(rewind_point));

    for (restores_withdrawn_access, expected) in [(false, [ALLOW_GET, DENY_GET]), (true, [ALLOW_GET, ALLOW_PUT])] {
        test_index.run_ok(Command::Restriction(
            account(1),
            RestrictionCommand::ConfirmPausedItems { bucket: None, restores_withdrawn_access },
        ));
        assert_eq!(app_user_statements(&test_index), expected);
    }
    let revocation_marker = Restriction::Denial { scope: "revoked permissions".into(), description: "1".into() };
    assert_eq!(Vec::from_iter(recorded_restrictions(&test_index).imposed()), [&revocation_marker]);
    assert_eq!(restrictions::original_config_items(&test_index.store, account(1)).expect("in-memory read"), []);
}

#[test]
fn older_copy_pauses_replication() {
    let mut test_index = TestIndex::new();
    super::replicas::create_replicated_bucket(&mut test_index);
    let mut marker = Restrictions::default();
    marker.impose(Restriction::OLDER_COPY_MARKER, Timestamp(5));

    test_index.run_ok(Command::Restriction(account(1), RestrictionCommand::Merge(marker)));

    let paused_items = restrictions::paused_config_items(&test_index.store, account(1)).expect("in-memory read");
    assert_eq!(paused_items.iter().filter(|item| item.is_outbound_delivery()).count(), 1);
}

#[test]
fn copy_of_deleted_account_is_blocked_on_activation() {
    let mut copy = make_copy(&mut TestIndex::new());
    let mut restrictions = Restrictions::default();
    restrictions.impose(Restriction::AccountDeletion, Timestamp(5));

    activate_copy(&mut copy, restrictions);

    assert!(!OwnershipGate::default().may_act_on_account(&copy.store, account(1)).expect("in-memory read"));
}

#[test]
fn rewind_ignores_revocation_between_replica_loss_and_rewind_point() {
    let mut test_index = with_undo_log(TestIndex::new());
    let mut lost_replicas_restrictions = Restrictions::default();
    lost_replicas_restrictions.impose(Restriction::LostReplicas(Timestamp(0)), Timestamp(1));
    test_index.run_ok(Command::Restriction(account(1), RestrictionCommand::Merge(lost_replicas_restrictions)));
    for statements in [&[ALLOW_ALL][..], &[], &[ALLOW_GET]] {
        set_app_user_statements(&mut test_index, statements);
        advance_time(&mut test_index);
    }

    let rewind_point = advance_time(&mut test_index);
    set_app_user_statements(&mut test_index, &[ALLOW_GET, ALLOW_PUT]);

    run_rewind(&mut test_index, whole_account_scope(rewind_point));

    assert_eq!(app_user_statements(&test_index), [ALLOW_GET]);
}

#[test]
fn restoring_access_after_rewind_keeps_withdrawal_confirmed_earlier() {
    let mut test_index = with_undo_log(TestIndex::new());
    for (name, restores_withdrawn_access) in [("app", false), ("other", true)] {
        set_user_statements(&mut test_index, name, &[ALLOW_GET, ALLOW_PUT]);
        let rewind_point = advance_time(&mut test_index);
        set_user_statements(&mut test_index, name, &[ALLOW_GET]);
        run_rewind(&mut test_index, whole_account_scope(rewind_point));

        test_index.run_ok(Command::Restriction(
            account(1),
            RestrictionCommand::ConfirmPausedItems { bucket: None, restores_withdrawn_access },
        ));
    }

    assert_eq!(app_user_statements(&test_index), [ALLOW_GET]);
}

#[test]
fn statement_narrowed_in_two_cells_loses_both_actions() {
    let allow = |actions: &str| format!(r#"{{"Action":[{actions}],"Effect":"Allow","Resource":"*"}}"#);
    let mut test_index = TestIndex::new();
    set_app_user_statements(&mut test_index, &[&allow(r#""s3:First","s3:Second","s3:Kept""#)]);
    let mut backup = make_copy(&mut test_index);
    let mut standby = make_copy(&mut test_index);
    set_app_user_statements(&mut test_index, &[&allow(r#""s3:Second","s3:Kept""#)]);
    activate_copy(&mut standby, Restrictions::default());
    set_app_user_statements(&mut standby, &[&allow(r#""s3:First","s3:Kept""#)]);

    standby.run_ok(Command::Restriction(account(1), RestrictionCommand::Merge(recorded_restrictions(&test_index))));
    activate_copy(&mut backup, recorded_restrictions(&standby));

    for copy in [&standby, &backup] {
        let user = copy.view().identity(account(1), User, "app").expect("in-memory read").expect("it exists");
        let is_allowed = |action: &&str| user.inline_policies.iter().any(|policy| policy.document.contains(action));
        assert_eq!(Vec::from_iter(["First", "Second", "Kept"].into_iter().filter(is_allowed)), ["Kept"]);
    }
}

#[test]
fn revocation_merged_after_activation_applies_to_edited_statement() {
    const ALLOW_GET_AND_PUT: &str = r#"{"Action":["s3:GetObject","s3:PutObject"],"Effect":"Allow","Resource":"*"}"#;
    const EDITED_STATEMENT: &str =
        r#"{"Action":["s3:PutObject","s3:GetObject","sqs:*"],"Effect":"Allow","Resource":"*"}"#;
    let mut test_index = TestIndex::new();
    set_app_user_statements(&mut test_index, &[ALLOW_GET_AND_PUT]);
    let mut copy = make_copy(&mut test_index);
    set_app_user_statements(&mut test_index, &[ALLOW_GET]);
    activate_copy(&mut copy, Restrictions::default());
    set_app_user_statements(&mut copy, &[EDITED_STATEMENT]);

    copy.run_ok(Command::Restriction(account(1), RestrictionCommand::Merge(recorded_restrictions(&test_index))));

    assert_eq!(app_user_statements(&copy), [ALLOW_GET]);
}

fn change_key(test_index: &mut TestIndex, key_id: &AccessKeyId, record: Option<UserAccessKey>) {
    let credential = cell_key().encrypt_secret(&Rng::from_seed(1), account(1), key_id, "a secret");
    let value = record.map(|record| (credential, record));
    let changes = vec![AccountConfigChange::AccessKey { key_id: key_id.clone(), value }];
    change_account_config(test_index, changes);
}

fn custom_key(created_at: Timestamp, has_inherited_secret: bool) -> UserAccessKey {
    let details = CustomKeyDetails {
        id: "chosen".parse().expect("a key id"),
        policy: None,
        name: None,
        description: None,
        is_from_operator: true,
        has_inherited_secret,
    };
    UserAccessKey { user: String::new(), created_at, is_active: true, expires_at: None, custom: Some(details.into()) }
}

#[test]
fn late_revocation_disables_a_changed_key_that_kept_its_secret() {
    let old_id = AccessKeyId::for_user(account(1), 1);
    let new_id = AccessKeyId::for_user(account(1), 2);
    for keeps_secret in [true, false] {
        let mut test_index = TestIndex::new();
        change_key(&mut test_index, &old_id, Some(custom_key(Timestamp(1), false)));
        let mut copy = make_copy(&mut test_index);
        change_key(&mut test_index, &old_id, None);

        let changed_at = Timestamp(copy.time.max(test_index.time).0 + 1_000);
        copy.time = changed_at;
        activate_copy(&mut copy, Restrictions::default());
        change_key(&mut copy, &old_id, None);
        change_key(&mut copy, &new_id, Some(custom_key(changed_at, keeps_secret)));

        copy.run_ok(Command::Restriction(account(1), RestrictionCommand::Merge(recorded_restrictions(&test_index))));

        let key = copy.view().user_access_key(&new_id).expect("in-memory read").expect("it exists");
        let is_recorded = recorded_restrictions(&copy).is_imposed(&Restriction::DisabledKey(new_id.clone()));
        assert_eq!((key.is_active, is_recorded), (!keeps_secret, keeps_secret.then_some(true)));
    }
}

fn rekey(test_index: &mut TestIndex, at: u64) {
    let rng = Rng::from_seed(at);
    let old_secret = cell_key().account_secret(&test_index.store, account(1)).expect("in-memory read");
    let new_secret = next_account_secret(&rng, old_secret);
    assert_eq!(key_secret_fingerprint(&old_secret, "a secret"), key_secret_fingerprint(&new_secret, "a secret"));

    let rekey = Rekey { at: Timestamp(at), account_secret_fingerprint: account_secret_fingerprint(&new_secret) };
    test_index.run_ok(Command::Secret(SecretCommand::ReplaceAccountSecret {
        account: account(1),
        secret: cell_key().encrypt_account_secret(&rng, account(1), &new_secret),
        restrictions: vec![Restriction::Rekey(rekey)],
    }));
}

#[test]
fn copy_that_missed_the_latest_rekey_loses_keys_and_sessions_that_the_rekey_never_saw() {
    let key_id = AccessKeyId::for_user(account(1), 1);
    let session_key =
        |index: &TestIndex| cell_key().session_key(&index.store, account(1)).expect("in-memory read").all_bytes();

    for (other_rekey_at, is_missed) in [(10, false), (30, true)] {
        let mut test_index = TestIndex::new();
        change_key(&mut test_index, &key_id, None);
        let mut diverged_copy = make_copy(&mut test_index);
        activate_copy(&mut diverged_copy, Restrictions::default());
        rekey(&mut diverged_copy, other_rekey_at);

        rekey(&mut test_index, 20);
        change_key(&mut test_index, &key_id, Some(custom_key(Timestamp(21), false)));
        let old_session_key = session_key(&test_index);
        let incoming = recorded_restrictions(&diverged_copy).filter(|entry, _| matches!(entry, Restriction::Rekey(_)));
        test_index.run_ok(Command::Restriction(account(1), RestrictionCommand::Merge(incoming)));

        assert_eq!(test_index.view().credential(&key_id).expect("in-memory read").is_none(), is_missed);
        assert_eq!(session_key(&test_index) != old_session_key, is_missed);
    }
}

#[test]
fn rekey_deletes_temporary_root_keys() {
    let mut test_index = TestIndex::new();
    let keys = [AccessKeyId::for_temporary_root(account(1), 1), "BKABCDEFGHIJKLMNOPQR".parse().expect("a key id")];
    for key in &keys {
        let credential = cell_key().encrypt_secret(&Rng::from_seed(1), account(1), key, "a secret");
        test_index.run_ok(Command::PutCredential { key: key.clone(), credential });
    }

    rekey(&mut test_index, 10);

    assert_eq!(keys.map(|key| test_index.view().credential(&key).expect("in-memory read").is_some()), [false, true]);
}
