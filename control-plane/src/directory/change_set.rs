//! The mutations of one directory command: records to put and delete, with their routing changes, operation steps and
//! audit entries.
//!
//! Reads see the state before the command, so a command may write each record at most once. Each audit entry holds the
//! caller (who sent the command) and the record before and after the change. Commands in version 1 of the directory's
//! format have no caller, so they leave no audit entries.

use super::{
    command::{CommandEnvelope, CommandResult, DirectoryCommand, Rejection, recovery::ImportedRow},
    format::{self, Record},
    keys, read,
    reason::Reason,
    record::{
        AccessKeyRecord, Account, AuditRecord, BlueprintRecord, BucketRecord, Cell, Counters, DirectoryMeta,
        EmailOwner, IdempotencyKey, IdempotentRequest, OperationRecord, RoutingChangeRecord, TokenRecord,
        fleet::{DirectoryHold, FleetRecord},
        hosts::{HostRecord, RemovedHost},
        moves::{CopyRecord, Drain, MoveRecord},
        rollout::{BuildProofs, BuildRollout},
        setting::SettingsVersion,
    },
};
use crate::limits::{
    AUDIT_ENTRIES_KEPT, IDEMPOTENCY_KEYS_KEPT, OPERATION_STEPS_MAX, OPERATIONS_KEPT, ROUTING_CHANGES_KEPT,
};
use bulkhead_api::{OperationKind, OperationState, OperationStep, Role};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, Epoch, HostName, Timestamp, api::control_plane::AccountState, routing,
    tagged::Tagged,
};
use bulkhead_raft_store::{Mutation, StateColumnFamily, StateReader, StoreError};
use serde::Serialize;
use std::collections::BTreeSet;

/// An error that stops a command from being applied.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The rejection becomes the command's outcome, and its change set is discarded.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The store cannot be read, so the node must stop.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The result of applying a command, or of one step that may reject it.
pub type ApplyResult<T = CommandResult> = Result<T, ApplyError>;

pub struct ChangeSet<'a> {
    pub view: &'a dyn StateReader,
    pub meta: DirectoryMeta,
    /// The newest version of the directory's format that all members of the Raft group can read.
    pub format_version: u8,
    /// Whether the command must not impose or lift restrictions as a side effect. This is set for commands that only
    /// copy existing state from cells or a snapshot.
    pub skips_derived_restrictions: bool,
    /// The expiry time of the proposer, if the format honours it.
    pub expiry_time: Option<Timestamp>,
    counters: Counters,
    initial_counters: Counters,
    caller: Option<String>,
    audit_action_name: String,
    mutations: Vec<Mutation>,
}

impl<'a> ChangeSet<'a> {
    /// Creates an empty change set for a command. The command's time is raised if necessary, so that it is never
    /// earlier than that of a previous command.
    pub fn new(
        view: &'a dyn StateReader,
        format_version: u8,
        envelope: &CommandEnvelope<impl DirectoryCommand>,
    ) -> Result<Self, StoreError> {
        let mut meta = read::meta(view)?;
        let counters = read::counters(view)?;
        meta.last_command_at = meta.last_command_at.max(envelope.time);

        let caller = envelope.caller.clone();
        let audit_action_name = envelope.command.name();
        Ok(Self {
            view,
            meta,
            format_version,
            skips_derived_restrictions: false,
            counters,
            initial_counters: counters,
            caller,
            expiry_time: (format_version >= super::format::V14).then(|| envelope.expiry_time.unwrap_or(envelope.time)),
            audit_action_name,
            mutations: Vec::new(),
        })
    }

    /// The time of the command.
    pub fn command_time(&self) -> Timestamp {
        self.meta.last_command_at
    }

    /// The time with which the command adds to `restrictions`.
    pub fn imposition_time(&self, restrictions: &bulkhead_model::restrictions::Restrictions) -> Timestamp {
        let now = self.command_time();
        if self.format_version >= super::format::V14 { restrictions.next_time(now) } else { now }
    }

    /// Returns the caller's name, which is empty for commands of directory format 1.
    pub fn caller(&self) -> String {
        self.caller.clone().unwrap_or_default()
    }

    /// Returns whether the command has a caller. Callers were added in format 2, so this also tells whether records of
    /// format 2 may be written. If there is no caller, some member of the Raft group may be able to read only format 1.
    pub fn has_caller(&self) -> bool {
        self.caller.is_some()
    }

    /// Reads an account, or rejects the command if there is none.
    pub fn require_account(&self, id: AccountId) -> ApplyResult<Account> {
        Ok(read::account(self.view, id)?.ok_or(Rejection::NoSuchAccount(id))?)
    }

    /// Reads an account, or rejects the command unless the account is active.
    pub fn require_active_account(&self, id: AccountId) -> ApplyResult<Account> {
        let account = self.require_account(id)?;
        if account.state != AccountState::Active {
            return Err(Rejection::AccountNotActive { account: id, state: account.state }.into());
        }
        Ok(account)
    }

    /// Reads a cell, or rejects the command if there is none.
    pub fn require_cell(&self, id: &CellId) -> ApplyResult<Cell> {
        Ok(read::cell(self.view, id)?.ok_or_else(|| Rejection::NoSuchCell(id.clone()))?)
    }

    pub fn mutations(&self) -> &[Mutation] {
        &self.mutations
    }

    pub fn put<T: Record>(&mut self, family: StateColumnFamily, key: Vec<u8>, value: &T) {
        self.mutations.push(Mutation::Put { family, key, value: format::encode(value) });
    }

    pub fn delete(&mut self, family: StateColumnFamily, key: Vec<u8>) {
        self.mutations.push(Mutation::Delete { family, key });
    }

    pub fn put_account(&mut self, id: AccountId, record: &Account) -> Result<(), StoreError> {
        self.audit_change(format!("account {id}"), read::account(self.view, id)?.as_ref(), Some(record));
        self.put(keys::ACCOUNTS, keys::account(id), record);
        Ok(())
    }

    pub fn delete_account(&mut self, id: AccountId) -> Result<(), StoreError> {
        self.audit_change(format!("account {id}"), read::account(self.view, id)?.as_ref(), None);
        self.delete(keys::ACCOUNTS, keys::account(id));
        Ok(())
    }

    /// Stores an account without an audit entry. Used when its number of bucket names has changed, because the audit
    /// log does not cover a tenant's own changes.
    pub fn put_account_without_audit(&mut self, id: AccountId, record: &Account) {
        self.put(keys::ACCOUNTS, keys::account(id), record);
    }

    pub fn put_email(&mut self, normalized_email: &str, account: AccountId) {
        self.put(keys::EMAILS, normalized_email.into(), &EmailOwner(account));
    }

    pub fn delete_email(&mut self, normalized_email: &str) {
        self.delete(keys::EMAILS, normalized_email.into());
    }

    pub fn put_access_key(&mut self, id: &AccessKeyId, record: &AccessKeyRecord) -> Result<(), StoreError> {
        self.audit_change(format!("key {id}"), read::access_key(self.view, id)?.as_ref(), Some(record));
        self.put(keys::ACCESS_KEYS, keys::access_key(id), record);
        Ok(())
    }

    pub fn delete_access_key(&mut self, id: &AccessKeyId) -> Result<(), StoreError> {
        self.audit_change(format!("key {id}"), read::access_key(self.view, id)?.as_ref(), None);
        self.delete(keys::ACCESS_KEYS, keys::access_key(id));
        Ok(())
    }

    pub fn put_cell(&mut self, id: &CellId, record: &Cell) -> Result<(), StoreError> {
        self.audit_change(format!("cell {id}"), read::cell(self.view, id)?.as_ref(), Some(record));
        self.put(keys::CELLS, keys::cell(id), record);
        Ok(())
    }

    /// Stores a cell without an audit entry. Used when its reserved capacity has changed, because the audit log records
    /// the account that caused the change instead.
    pub fn put_cell_without_audit(&mut self, id: &CellId, record: &Cell) {
        self.put(keys::CELLS, keys::cell(id), record);
    }

    pub fn delete_cell(&mut self, id: &CellId) -> Result<(), StoreError> {
        self.audit_change(format!("cell {id}"), read::cell(self.view, id)?.as_ref(), None);
        self.delete(keys::CELLS, keys::cell(id));
        self.delete(keys::CERTIFICATES, keys::cell(id));
        self.delete(keys::META, keys::probe_results(id));
        Ok(())
    }

    /// Stores a move that has started or has advanced by a step.
    pub fn put_move(&mut self, id: AccountId, record: &MoveRecord) -> Result<(), StoreError> {
        let before = read::moves::running_move(self.view, id)?.map(|before| before.state);
        self.audit_change(format!("move of account {id}"), before.as_ref(), Some(&record.state));
        self.put_move_without_audit(id, record);
        Ok(())
    }

    /// Stores a move without an audit entry.
    pub fn put_move_without_audit(&mut self, id: AccountId, record: &MoveRecord) {
        let running_key = keys::running_move(id);
        let finished_key = keys::finished_move(id);
        let (key, other_key) =
            if record.state.is_finished() { (finished_key, running_key) } else { (running_key, finished_key) };
        self.delete(keys::META, other_key);
        self.put(keys::META, key, record);
    }

    /// Stores or deletes the record of an account's copy in a cell. Only changes of its state are audited.
    pub fn put_or_delete_account_copy(
        &mut self,
        id: AccountId,
        cell: &CellId,
        record: Option<&CopyRecord>,
    ) -> Result<(), StoreError> {
        let before = read::moves::account_copy(self.view, id, cell)?.map(|before| before.state);
        let kind = if record.is_some_and(|record| record.standby.is_some()) { "standby" } else { "copy" };
        self.audit_change(
            format!("{kind} of account {id} in cell {cell}"),
            before.as_ref(),
            record.map(|record| &record.state),
        );

        self.put_or_delete_meta(keys::account_copy(id, cell), record);
        Ok(())
    }

    pub fn put_or_delete_drain(&mut self, cell: &CellId, record: Option<&Drain>) -> Result<(), StoreError> {
        self.audit_change(format!("drain of cell {cell}"), read::moves::drain(self.view, cell)?.as_ref(), record);
        self.put_or_delete_meta(keys::drain(cell), record);
        Ok(())
    }

    pub fn put_host(&mut self, name: &HostName, record: &HostRecord) -> Result<(), StoreError> {
        let before = read::hosts::host(self.view, name)?;
        self.audit_change(
            format!("host {name}"),
            before.map(redact_token_digest).as_ref(),
            Some(&redact_token_digest(record.clone())),
        );
        self.put(keys::META, keys::host(name), record);
        Ok(())
    }

    pub fn remove_host(&mut self, name: &HostName, record: &HostRecord) {
        self.audit_change(format!("host {name}"), Some(&redact_token_digest(record.clone())), None);
        self.delete(keys::META, keys::host(name));
        self.revoke_host_token(record);

        // Older formats have none of these records, and every replica must produce the same mutations.
        if self.format_version >= format::V13 {
            self.delete(keys::META, keys::removed_roles(name));
            self.delete(keys::META, keys::host_replacement(name));
            for placed_node in &record.nodes {
                self.delete(keys::META, keys::allocation(&placed_node.node_ref.name()));
            }
        }
    }

    /// Records that the host's token is no longer valid. This also imposes restrictions on the token and the host's
    /// key, which survive a recovery of the directory.
    pub fn revoke_host_token(&mut self, record: &HostRecord) {
        self.put(keys::META, keys::removed_host(&record.token_digest), &RemovedHost { address: record.address });
    }

    pub fn put_rollout(&mut self, record: &BuildRollout) {
        self.put(keys::META, keys::ROLLOUT_KEY.into(), record);
    }

    pub fn put_build_proofs(&mut self, proofs: &BuildProofs) {
        self.put(keys::META, keys::BUILD_PROOFS_KEY.into(), proofs);
    }

    /// Stores or deletes a record of [`keys::META`], without an audit entry.
    pub fn put_or_delete_meta<T: Record>(&mut self, key: Vec<u8>, record: Option<&T>) {
        match record {
            Some(record) => self.put(keys::META, key, record),
            None => self.delete(keys::META, key),
        }
    }

    pub fn put_blueprint(&mut self, hash: &str, text: String) {
        self.put(keys::BLUEPRINTS, hash.into(), &BlueprintRecord { text });
    }

    pub fn put_bucket(&mut self, name: &str, record: &BucketRecord) {
        self.put(keys::BUCKETS, name.into(), record);
    }

    pub fn put_anti_affinity(&mut self, group: &str, cell: &CellId) {
        self.put(keys::ANTI_AFFINITY, keys::anti_affinity(group, cell), &());
    }

    pub fn delete_anti_affinity(&mut self, group: &str, cell: &CellId) {
        self.delete(keys::ANTI_AFFINITY, keys::anti_affinity(group, cell));
    }

    pub fn put_token(&mut self, name: &str, record: &TokenRecord) -> Result<(), StoreError> {
        let before = read::token(self.view, name)?.map(|before| before.role);
        self.audit_change(format!("token {name}"), before.as_ref(), Some(&record.role));
        self.put(keys::TOKENS, name.into(), record);
        Ok(())
    }

    pub fn delete_token(&mut self, name: &str) -> Result<(), StoreError> {
        let role = read::token(self.view, name)?.map(|record| record.role);
        self.audit_change(format!("token {name}"), role.as_ref(), None);
        self.delete(keys::TOKENS, name.into());
        Ok(())
    }

    pub fn revoke_initial_token(&mut self, digest: &str) {
        self.audit_change("token admin".into(), Some(&Role::Admin), None);
        self.put(keys::META, keys::revoked_token(digest), &());
    }

    /// Stores the identity of the fleet.
    pub fn put_fleet(&mut self, fleet: &FleetRecord) -> Result<(), StoreError> {
        self.audit_change("fleet".into(), read::fleet(self.view)?.as_ref(), Some(fleet));
        self.put(keys::META, keys::FLEET_RECORD_KEY.into(), fleet);
        Ok(())
    }

    /// Stores a row of a snapshot of the directory.
    pub fn import_snapshot_row(&mut self, family: StateColumnFamily, row: ImportedRow) -> Result<(), StoreError> {
        if family == keys::META && row.key == keys::META_KEY {
            let meta: DirectoryMeta = format::decode(&row.value)?;
            self.meta = DirectoryMeta { last_command_at: self.meta.last_command_at.max(meta.last_command_at), ..meta };
            return Ok(());
        }
        self.mutations.push(Mutation::Put { family, key: row.key, value: row.value });
        Ok(())
    }

    /// Increments the version counter of all settings, and returns it.
    pub fn increment_settings_version(&mut self) -> Result<u64, StoreError> {
        let version = SettingsVersion(read::settings_version(self.view)?.0 + 1);
        self.put(keys::META, keys::SETTINGS_VERSION_KEY.into(), &version);
        Ok(version.0)
    }

    /// Marks an item as pending, so that the controllers work on it until the mark is cleared.
    pub fn mark_pending(&mut self, item: &keys::PendingItem) {
        self.put(keys::PENDING, item.encode(), &());
    }

    pub fn clear_pending(&mut self, item: &keys::PendingItem) {
        self.delete(keys::PENDING, item.encode());
    }

    /// Publishes a change to routers under the next routing version, and deletes the change that is no longer among the
    /// newest [`ROUTING_CHANGES_KEPT`].
    pub fn publish_routing_change(&mut self, change: &routing::RoutingChange) {
        self.meta.routing_version += 1;
        let version = self.meta.routing_version;
        self.put(keys::ROUTING_CHANGES, keys::routing_change(version), &RoutingChangeRecord(change.clone()));
        if let Some(expired) = version.checked_sub(ROUTING_CHANGES_KEPT).filter(|&expired| expired > 0) {
            self.delete(keys::ROUTING_CHANGES, keys::routing_change(expired));
        }
    }

    /// Tells the routers which cell serves an account.
    pub fn publish_account_route(&mut self, account: AccountId, cell: CellId, epoch: Epoch) {
        let route = routing::AccountRoute { cell, epoch };
        self.publish_routing_change(&routing::RoutingChange::Account { account, route });
    }

    /// Deletes all stored routing changes.
    pub fn clear_routing_changes(&mut self) -> Result<(), StoreError> {
        for key in read::scan(self.view, keys::ROUTING_CHANGES, &[], usize::MAX, |key, _| Ok(key.to_vec()))? {
            self.delete(keys::ROUTING_CHANGES, key);
        }
        Ok(())
    }

    /// Starts an operation (a progress record) and returns its id. Also deletes the operation that is no longer among
    /// the newest [`OPERATIONS_KEPT`], unless it is still running.
    pub fn start_operation(&mut self, kind: OperationKind, target: String, step: &str) -> Result<u64, StoreError> {
        self.add_operation(kind, target, step, OperationState::Running)
    }

    /// Stores an operation that this command both starts and completes.
    pub fn add_finished_operation(
        &mut self,
        kind: OperationKind,
        target: String,
        step: &str,
    ) -> Result<u64, StoreError> {
        self.add_operation(kind, target, step, OperationState::Succeeded)
    }

    fn add_operation(
        &mut self,
        kind: OperationKind,
        target: String,
        step: &str,
        state: OperationState,
    ) -> Result<u64, StoreError> {
        self.counters.last_operation_id += 1;
        let operation_id = self.counters.last_operation_id;
        let now = self.command_time();
        let steps = vec![OperationStep { at: now, description: step.into() }];
        let started_by = self.caller();
        let record = OperationRecord { kind, target, state, steps, started_at: now, started_by, last_step_kind: None };
        self.put(keys::OPERATIONS, keys::numbered_record(operation_id), &record);

        if let Some(expired) = operation_id.checked_sub(OPERATIONS_KEPT).filter(|&expired| expired > 0) {
            let is_finished =
                read::operation(self.view, expired)?.is_some_and(|old| old.state != OperationState::Running);
            if is_finished {
                self.delete(keys::OPERATIONS, keys::numbered_record(expired));
            }
        }

        Ok(operation_id)
    }

    /// Adds a step to an operation. A finished operation does not change.
    pub fn update_operation(
        &mut self,
        operation_id: Option<u64>,
        step: Option<String>,
        state: OperationState,
    ) -> Result<(), StoreError> {
        operation_id.map_or(Ok(()), |id| self.add_operation_step(id, step.map(Reason::from), state))
    }

    pub fn add_operation_step(
        &mut self,
        operation_id: u64,
        step: Option<Reason>,
        state: OperationState,
    ) -> Result<(), StoreError> {
        let existing = read::operation(self.view, operation_id)?;
        let Some(mut record) = existing.filter(|record| record.state == OperationState::Running) else { return Ok(()) };
        if let Some(Reason { text: description, stored_kind }) =
            step.filter(|step| record.steps.last().is_none_or(|last| last.description != step.text))
        {
            if record.steps.len() >= OPERATION_STEPS_MAX {
                record.steps.remove(1);
            }
            record.steps.push(OperationStep { at: self.command_time(), description });
            record.last_step_kind = stored_kind.map(Tagged);
        }

        record.state = state;
        self.put(keys::OPERATIONS, keys::numbered_record(operation_id), &record);
        Ok(())
    }

    /// Stores a new request under its idempotency key, and deletes the request that is no longer among the newest
    /// [`IDEMPOTENCY_KEYS_KEPT`].
    pub fn start_idempotent_request(&mut self, key: String, request_digest: String) -> Result<(), StoreError> {
        self.counters.idempotent_request_count += 1;
        let number = self.counters.idempotent_request_count;
        self.put_idempotent_request(
            &key,
            &IdempotentRequest { request_digest, started_at: self.command_time(), response: None },
        );

        self.put(keys::IDEMPOTENT_REQUESTS, keys::idempotency_sequence_number(number), &IdempotencyKey(key));
        if let Some(expired) = number.checked_sub(IDEMPOTENCY_KEYS_KEPT).filter(|&expired| expired > 0) {
            if let Some(old) = read::idempotency_key_by_number(self.view, expired)? {
                self.delete_idempotent_request(&old);
            }
            self.delete(keys::IDEMPOTENT_REQUESTS, keys::idempotency_sequence_number(expired));
        }

        Ok(())
    }

    pub fn put_idempotent_request(&mut self, key: &str, record: &IdempotentRequest) {
        self.put(keys::IDEMPOTENT_REQUESTS, keys::idempotent_request(key), record);
    }

    pub fn delete_idempotent_request(&mut self, key: &str) {
        self.delete(keys::IDEMPOTENT_REQUESTS, keys::idempotent_request(key));
    }

    pub fn audit_change<T: Serialize + PartialEq>(&mut self, target: String, before: Option<&T>, after: Option<&T>) {
        let to_json = |record: &T| serde_json::to_string(record).expect("records have string keys and plain values");
        if before != after {
            self.add_audit_entry(target, before.map(to_json), after.map(to_json));
        }
    }

    pub fn put_or_delete_hold(&mut self, hold: Option<&DirectoryHold>) -> Result<(), StoreError> {
        self.audit_change("hold of the recovery".into(), read::directory_hold(self.view)?.as_ref(), hold);
        self.put_or_delete_meta(keys::HOLD_KEY.into(), hold);
        Ok(())
    }

    /// Puts the directory on hold, which blocks deletions, until an operator has reviewed the changes that were made
    /// with a revoked API token. Routers continue to receive the routing table.
    pub fn hold_for_token_misuse_review(&mut self) -> Result<(), StoreError> {
        if read::directory_hold(self.view)?.is_none() {
            self.put_or_delete_hold(Some(&DirectoryHold { awaited_cells: BTreeSet::new() }))?;
        }
        Ok(())
    }

    /// Adds an audit entry that names an action and its target, but holds no record of the state before or after it.
    pub fn audit_action(&mut self, audit_action_name: String, target: String) {
        self.audit_action_name = audit_action_name;
        self.audit_command(target);
    }

    /// Like [`Self::audit_action`], with the command's name as the action.
    pub fn audit_command(&mut self, target: String) {
        self.add_audit_entry(target, None, None);
    }

    fn add_audit_entry(&mut self, target: String, before: Option<String>, after: Option<String>) {
        let Some(caller) = self.caller.clone() else { return };
        self.counters.last_audit_entry_id += 1;
        let number = self.counters.last_audit_entry_id;
        let now = self.command_time();
        let record = AuditRecord { at: now, caller, action: self.audit_action_name.clone(), target, before, after };
        self.put(keys::AUDIT, keys::numbered_record(number), &record);
        if let Some(expired) = number.checked_sub(AUDIT_ENTRIES_KEPT).filter(|&expired| expired > 0) {
            self.delete(keys::AUDIT, keys::numbered_record(expired));
        }
    }

    /// Returns all mutations, including the updates of the counters.
    pub fn into_mutations(mut self) -> Vec<Mutation> {
        let meta = self.meta;
        let counters = self.counters;
        self.put(keys::META, keys::META_KEY.into(), &meta);
        if counters != self.initial_counters {
            self.put(keys::META, keys::COUNTERS_KEY.into(), &counters);
        }
        self.mutations
    }
}

/// Returns the host record without its token digest, which must not appear in the audit log.
fn redact_token_digest(record: HostRecord) -> HostRecord {
    HostRecord { token_digest: String::new(), ..record }
}
