//! The mutations of one command: records to put and delete, with their routing changes, operation steps and audit entries.
//!
//! Reads see the state before the command; a command touches each record at most once. Each audit entry holds the caller and the record before and
//! after the change. Commands of version 1 carry no caller, so they leave no audit entries.

use super::{
    command::{CommandSet, Done, Envelope, Refusal, recovery::ImportedRow},
    format::{self, Record},
    keys, read,
    record::{
        Account, AuditRecord, BlueprintRecord, Bucket, Cell, CertificateRecord, Counters, EmailHolder, IdempotencyKey,
        Idempotent, Key, Meta, OperationRecord, PublishedChange, TokenRecord,
        fleet::{Fleet, Hold},
        gone::WrittenOff,
        hosts::{HostRecord, RemovedHost},
        moves::{CopyRecord, Drain, MoveRecord},
        rollout::{BuildRollout, Proofs},
        setting::SettingsVersion,
    },
};
use crate::limits::{AUDIT_KEPT, CHANGES_KEPT, IDEMPOTENT_KEPT, OPERATION_STEPS_MAX, OPERATIONS_KEPT};
use bulkhead_api::{OperationKind, OperationState, OperationStep, Role};
use bulkhead_model::{AccessKeyId, AccountId, CellId, HostName, Timestamp, api::control_plane::AccountState, routing};
use bulkhead_replica::{Family, Mutation, Reader, StoreError};
use serde::Serialize;
use std::collections::BTreeSet;

/// Why a command ended early.
#[derive(Debug, thiserror::Error)]
pub enum Stop {
    /// The refusal becomes the command's outcome, and its change set is discarded.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The store cannot be read, so the node must stop.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The result of applying a command, or of one step that may refuse it.
pub type Decision<T = Done> = Result<T, Stop>;

pub struct ChangeSet<'a> {
    pub view: &'a dyn Reader,
    pub meta: Meta,
    /// The format that all members can read.
    pub format: u8,
    /// The command copies state from cells or a snapshot, and so neither imposes nor lifts a restriction.
    pub is_import: bool,
    counters: Counters,
    counted: Counters,
    who: Option<String>,
    what: String,
    mutations: Vec<Mutation>,
}

impl<'a> ChangeSet<'a> {
    /// Starts a command. Its time is never earlier than that of a previous command.
    pub fn new(view: &'a dyn Reader, format: u8, envelope: &Envelope<impl CommandSet>) -> Result<Self, StoreError> {
        let mut meta = read::meta(view)?;
        let counters = read::counters(view)?;
        meta.time = meta.time.max(envelope.time);
        let who = envelope.who.clone();
        let what = envelope.command.name();
        Ok(Self { view, meta, format, is_import: false, counters, counted: counters, who, what, mutations: Vec::new() })
    }

    /// The time of the command.
    pub fn time(&self) -> Timestamp {
        self.meta.time
    }

    /// The caller; empty for commands of version 1.
    pub fn who(&self) -> String {
        self.who.clone().unwrap_or_default()
    }

    /// Whether formats of version 2 may be written. A command of version 1 has no caller, and then a member of the group may still read only version 1.
    pub fn names_somebody(&self) -> bool {
        self.who.is_some()
    }

    /// Reads an account, or refuses the command if there is none.
    pub fn require_account(&self, id: AccountId) -> Decision<Account> {
        Ok(read::account(self.view, id)?.ok_or(Refusal::NoSuchAccount(id))?)
    }

    /// Reads an account, or refuses the command unless the account is active.
    pub fn require_active_account(&self, id: AccountId) -> Decision<Account> {
        let account = self.require_account(id)?;
        if account.state != AccountState::Active {
            return Err(Refusal::AccountNotActive { account: id, state: account.state }.into());
        }
        Ok(account)
    }

    /// Reads a cell, or refuses the command if there is none.
    pub fn require_cell(&self, id: &CellId) -> Decision<Cell> {
        Ok(read::cell(self.view, id)?.ok_or_else(|| Refusal::NoSuchCell(id.clone()))?)
    }

    pub fn mutations(&self) -> &[Mutation] {
        &self.mutations
    }

    pub fn put<T: Record>(&mut self, family: Family, key: Vec<u8>, value: &T) {
        self.mutations.push(Mutation::Put { family, key, value: format::encode(value) });
    }

    pub fn delete(&mut self, family: Family, key: Vec<u8>) {
        self.mutations.push(Mutation::Delete { family, key });
    }

    pub fn put_account(&mut self, id: AccountId, record: &Account) -> Result<(), StoreError> {
        self.audit(format!("account {id}"), read::account(self.view, id)?.as_ref(), Some(record));
        self.put(keys::ACCOUNTS, keys::account(id), record);
        Ok(())
    }

    pub fn delete_account(&mut self, id: AccountId) -> Result<(), StoreError> {
        self.audit(format!("account {id}"), read::account(self.view, id)?.as_ref(), None);
        self.delete(keys::ACCOUNTS, keys::account(id));
        Ok(())
    }

    pub fn put_written_off(&mut self, id: AccountId, record: &WrittenOff) {
        self.put(keys::WRITTEN_OFF, keys::account(id), record);
    }

    pub fn put_written_off_bucket(&mut self, id: AccountId, name: &str) {
        self.put(keys::WRITTEN_OFF, keys::written_off_bucket(id, name), &());
    }

    /// Stores an account whose number of bucket names changed. This is the tenant's doing, so there is no audit entry.
    pub fn count_buckets(&mut self, id: AccountId, record: &Account) {
        self.put(keys::ACCOUNTS, keys::account(id), record);
    }

    pub fn put_email(&mut self, unique: &str, account: AccountId) {
        self.put(keys::EMAILS, unique.into(), &EmailHolder(account));
    }

    pub fn delete_email(&mut self, unique: &str) {
        self.delete(keys::EMAILS, unique.into());
    }

    pub fn put_key(&mut self, id: &AccessKeyId, record: &Key) -> Result<(), StoreError> {
        self.audit(format!("key {id}"), read::key(self.view, id)?.as_ref(), Some(record));
        self.put(keys::KEYS, keys::key(id), record);
        Ok(())
    }

    pub fn delete_key(&mut self, id: &AccessKeyId) -> Result<(), StoreError> {
        self.audit(format!("key {id}"), read::key(self.view, id)?.as_ref(), None);
        self.delete(keys::KEYS, keys::key(id));
        Ok(())
    }

    pub fn put_cell(&mut self, id: &CellId, record: &Cell) -> Result<(), StoreError> {
        self.audit(format!("cell {id}"), read::cell(self.view, id)?.as_ref(), Some(record));
        self.put(keys::CELLS, keys::cell(id), record);
        Ok(())
    }

    /// Stores a cell of which the reserved capacity changed. The audit log has the account that caused it, so there is no entry for the cell.
    pub fn reserve(&mut self, id: &CellId, record: &Cell) {
        self.put(keys::CELLS, keys::cell(id), record);
    }

    pub fn delete_cell(&mut self, id: &CellId) -> Result<(), StoreError> {
        self.audit(format!("cell {id}"), read::cell(self.view, id)?.as_ref(), None);
        self.delete(keys::CELLS, keys::cell(id));
        self.delete(keys::CERTIFICATES, keys::cell(id));
        self.delete(keys::META, keys::probed(id));
        Ok(())
    }

    /// Stores a move that has begun or has made a step.
    pub fn put_move(&mut self, id: AccountId, record: &MoveRecord) -> Result<(), StoreError> {
        let before = read::moves::running(self.view, id)?.map(|before| before.state);
        self.audit(format!("move of account {id}"), before.as_ref(), Some(&record.state));
        self.note_move(id, record);
        Ok(())
    }

    /// Stores a move without an audit entry.
    pub fn note_move(&mut self, id: AccountId, record: &MoveRecord) {
        let running = keys::running_move(id);
        let ended = keys::ended_move(id);
        let (key, other) = if record.state.has_ended() { (ended, running) } else { (running, ended) };
        self.delete(keys::META, other);
        self.put(keys::META, key, record);
    }

    pub fn forget_move(&mut self, id: AccountId) {
        self.delete(keys::META, keys::ended_move(id));
    }

    /// Stores or deletes a copy. The audit log has only changes of its state.
    pub fn put_copy(&mut self, id: AccountId, cell: &CellId, record: Option<&CopyRecord>) -> Result<(), StoreError> {
        let before = read::moves::copy(self.view, id, cell)?.map(|before| before.state);
        let what = if record.is_some_and(|record| record.standby.is_some()) { "standby" } else { "copy" };
        self.audit(
            format!("{what} of account {id} in cell {cell}"),
            before.as_ref(),
            record.map(|record| &record.state),
        );
        self.put_or_delete(keys::copy(id, cell), record);
        Ok(())
    }

    pub fn put_drain(&mut self, cell: &CellId, record: Option<&Drain>) -> Result<(), StoreError> {
        self.audit(format!("drain of cell {cell}"), read::moves::drain(self.view, cell)?.as_ref(), record);
        self.put_or_delete(keys::drain(cell), record);
        Ok(())
    }

    pub fn put_host(&mut self, name: &HostName, record: &HostRecord) -> Result<(), StoreError> {
        let before = read::hosts::host(self.view, name)?;
        self.audit(format!("host {name}"), before.map(audited).as_ref(), Some(&audited(record.clone())));
        self.put(keys::META, keys::host(name), record);
        Ok(())
    }

    pub fn remove_host(&mut self, name: &HostName, record: &HostRecord) {
        self.audit(format!("host {name}"), Some(&audited(record.clone())), None);
        self.delete(keys::META, keys::host(name));
        self.put(keys::META, keys::removed_host(&record.token_digest), &RemovedHost { address: record.address });
    }

    pub fn put_rollout(&mut self, record: &BuildRollout) {
        self.put(keys::META, keys::ROLLOUT_KEY.into(), record);
    }

    pub fn put_proofs(&mut self, proofs: &Proofs) {
        self.put(keys::META, keys::PROOFS_KEY.into(), proofs);
    }

    /// Stores or deletes a record of [`keys::META`], without an audit entry.
    pub fn put_or_delete<T: Record>(&mut self, key: Vec<u8>, record: Option<&T>) {
        match record {
            Some(record) => self.put(keys::META, key, record),
            None => self.delete(keys::META, key),
        }
    }

    pub fn put_certificate(&mut self, id: &CellId, document: String) {
        self.put(keys::CERTIFICATES, keys::cell(id), &CertificateRecord { document });
    }

    pub fn put_blueprint(&mut self, hash: &str, text: String) {
        self.put(keys::BLUEPRINTS, hash.into(), &BlueprintRecord { text });
    }

    pub fn put_bucket(&mut self, name: &str, record: &Bucket) {
        self.put(keys::BUCKETS, name.into(), record);
    }

    pub fn delete_bucket(&mut self, name: &str) {
        self.delete(keys::BUCKETS, name.into());
    }

    pub fn put_apart(&mut self, group: &str, cell: &CellId) {
        self.put(keys::APART, keys::apart(group, cell), &());
    }

    pub fn delete_apart(&mut self, group: &str, cell: &CellId) {
        self.delete(keys::APART, keys::apart(group, cell));
    }

    pub fn put_token(&mut self, name: &str, record: &TokenRecord) -> Result<(), StoreError> {
        let before = read::token(self.view, name)?.map(|before| before.role);
        self.audit(format!("token {name}"), before.as_ref(), Some(&record.role));
        self.put(keys::TOKENS, name.into(), record);
        Ok(())
    }

    pub fn delete_token(&mut self, name: &str) -> Result<(), StoreError> {
        let role = read::token(self.view, name)?.map(|record| record.role);
        self.audit(format!("token {name}"), role.as_ref(), None);
        self.delete(keys::TOKENS, name.into());
        Ok(())
    }

    pub fn revoke_first_token(&mut self, digest: &str) {
        self.audit("token admin".into(), Some(&Role::Admin), None);
        self.put(keys::META, keys::revoked(digest), &());
    }

    /// Stores the identity of the fleet.
    pub fn put_fleet(&mut self, fleet: &Fleet) -> Result<(), StoreError> {
        self.audit("fleet".into(), read::fleet(self.view)?.as_ref(), Some(fleet));
        self.put(keys::META, keys::FLEET_KEY.into(), fleet);
        Ok(())
    }

    /// Stores a row of a snapshot of the directory.
    pub fn import(&mut self, family: Family, row: ImportedRow) -> Result<(), StoreError> {
        if family == keys::META && row.key == keys::META_KEY {
            let meta: Meta = format::decode(&row.value)?;
            self.meta = Meta { time: self.meta.time.max(meta.time), ..meta };
            return Ok(());
        }
        self.mutations.push(Mutation::Put { family, key: row.key, value: row.value });
        Ok(())
    }

    /// Increments the version counter of all settings, and returns it.
    pub fn next_settings_version(&mut self) -> Result<u64, StoreError> {
        let version = SettingsVersion(read::settings_version(self.view)?.0 + 1);
        self.put(keys::META, keys::SETTINGS_KEY.into(), &version);
        Ok(version.0)
    }

    /// Hands an item to the controllers until it is settled.
    pub fn unsettled(&mut self, thing: &keys::Unsettled) {
        self.put(keys::UNSETTLED, thing.encode(), &());
    }

    pub fn settled(&mut self, thing: &keys::Unsettled) {
        self.delete(keys::UNSETTLED, thing.encode());
    }

    /// Publishes a change to routers under the next version, and deletes the oldest one kept.
    pub fn publish(&mut self, change: &routing::Change) {
        self.meta.routing_version += 1;
        let version = self.meta.routing_version;
        self.put(keys::CHANGES, keys::change(version), &PublishedChange(change.clone()));
        if let Some(expired) = version.checked_sub(CHANGES_KEPT).filter(|&expired| expired > 0) {
            self.delete(keys::CHANGES, keys::change(expired));
        }
    }

    /// Deletes all stored routing changes.
    pub fn clear_changes(&mut self) -> Result<(), StoreError> {
        for key in read::scan(self.view, keys::CHANGES, &[], usize::MAX, |key, _| Ok(key.to_vec()))? {
            self.delete(keys::CHANGES, key);
        }
        Ok(())
    }

    /// Starts an operation, and deletes the oldest one kept unless it is still running.
    pub fn begin_operation(&mut self, kind: OperationKind, target: String, step: &str) -> Result<u64, StoreError> {
        self.add_operation(kind, target, step, OperationState::Running)
    }

    /// Stores an operation that is complete with this command.
    pub fn finished_operation(&mut self, kind: OperationKind, target: String, step: &str) -> Result<u64, StoreError> {
        self.add_operation(kind, target, step, OperationState::Succeeded)
    }

    fn add_operation(
        &mut self,
        kind: OperationKind,
        target: String,
        step: &str,
        state: OperationState,
    ) -> Result<u64, StoreError> {
        self.counters.last_operation += 1;
        let number = self.counters.last_operation;
        let at = self.time();
        let steps = vec![OperationStep { at, what: step.into() }];
        let record = OperationRecord { kind, target, state, steps, began: at, by: self.who() };
        self.put(keys::OPERATIONS, keys::number(number), &record);
        if let Some(expired) = number.checked_sub(OPERATIONS_KEPT).filter(|&expired| expired > 0) {
            let ended = read::operation(self.view, expired)?.is_some_and(|old| old.state != OperationState::Running);
            if ended {
                self.delete(keys::OPERATIONS, keys::number(expired));
            }
        }
        Ok(number)
    }

    /// Adds a step to an operation. An operation that has ended does not change.
    pub fn note_operation(
        &mut self,
        number: Option<u64>,
        step: Option<String>,
        state: OperationState,
    ) -> Result<(), StoreError> {
        let Some(number) = number else { return Ok(()) };
        let known = read::operation(self.view, number)?;
        let Some(mut record) = known.filter(|record| record.state == OperationState::Running) else { return Ok(()) };
        if let Some(what) = step.filter(|what| record.steps.last().is_none_or(|last| last.what != *what)) {
            if record.steps.len() >= OPERATION_STEPS_MAX {
                record.steps.remove(1);
            }
            record.steps.push(OperationStep { at: self.time(), what });
        }
        record.state = state;
        self.put(keys::OPERATIONS, keys::number(number), &record);
        Ok(())
    }

    /// Stores a new request by its idempotency key, and deletes the oldest one kept.
    pub fn begin_idempotent(&mut self, key: String, request: String) -> Result<(), StoreError> {
        self.counters.last_idempotent += 1;
        let number = self.counters.last_idempotent;
        self.put_idempotent(&key, &Idempotent { request, began: self.time(), answer: None });
        self.put(keys::IDEMPOTENT, keys::idempotent_number(number), &IdempotencyKey(key));
        if let Some(expired) = number.checked_sub(IDEMPOTENT_KEPT).filter(|&expired| expired > 0) {
            if let Some(old) = read::idempotent_number(self.view, expired)? {
                self.delete_idempotent(&old);
            }
            self.delete(keys::IDEMPOTENT, keys::idempotent_number(expired));
        }
        Ok(())
    }

    pub fn put_idempotent(&mut self, key: &str, record: &Idempotent) {
        self.put(keys::IDEMPOTENT, keys::idempotent(key), record);
    }

    pub fn delete_idempotent(&mut self, key: &str) {
        self.delete(keys::IDEMPOTENT, keys::idempotent(key));
    }

    pub fn audit<T: Serialize + PartialEq>(&mut self, target: String, before: Option<&T>, after: Option<&T>) {
        let json = |record: &T| serde_json::to_string(record).expect("records have string keys and plain values");
        if before != after {
            self.add_audit(target, before.map(json), after.map(json));
        }
    }

    pub fn put_hold(&mut self, hold: Option<&Hold>) -> Result<(), StoreError> {
        self.audit("hold of the recovery".into(), read::hold(self.view)?.as_ref(), hold);
        self.put_or_delete(keys::HOLD_KEY.into(), hold);
        Ok(())
    }

    /// Keeps the directory on hold until an operator has reviewed the changes of a revoked token. The routing table stays published.
    pub fn hold_for_review(&mut self) -> Result<(), StoreError> {
        if read::hold(self.view)?.is_none() {
            self.put_hold(Some(&Hold { unheard: BTreeSet::new() }))?;
        }
        Ok(())
    }

    /// Adds an audit entry without records.
    pub fn note_change(&mut self, what: String, target: String) {
        self.what = what;
        self.note_change_of(target);
    }

    /// The same under the command's own name.
    pub fn note_change_of(&mut self, target: String) {
        self.add_audit(target, None, None);
    }

    fn add_audit(&mut self, target: String, before: Option<String>, after: Option<String>) {
        let Some(who) = self.who.clone() else { return };
        self.counters.last_audit += 1;
        let number = self.counters.last_audit;
        let at = self.time();
        let record = AuditRecord { at, who, what: self.what.clone(), target, before, after };
        self.put(keys::AUDIT, keys::number(number), &record);
        if let Some(expired) = number.checked_sub(AUDIT_KEPT).filter(|&expired| expired > 0) {
            self.delete(keys::AUDIT, keys::number(expired));
        }
    }

    /// All mutations, the counters included.
    pub fn into_mutations(mut self) -> Vec<Mutation> {
        let meta = self.meta;
        let counters = self.counters;
        self.put(keys::META, keys::META_KEY.into(), &meta);
        if counters != self.counted {
            self.put(keys::META, keys::COUNTERS_KEY.into(), &counters);
        }
        self.mutations
    }
}

/// A host for the audit log, which has nothing of tokens.
fn audited(record: HostRecord) -> HostRecord {
    HostRecord { token_digest: String::new(), ..record }
}
