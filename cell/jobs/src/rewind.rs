//! Advances the rewinds of accounts, a page in each step and all accounts in turn. On the leader only; the index has how far each is.

use super::{IndexError, Job, blocking, execute};
use bulkhead_cell_index::{
    command::{Command, Refusal},
    index::IndexHandle,
    keys::{self, within},
    rewind::{self, Page, Planned, Position, Rewind, Work},
    undo::UndoCommand,
};
use bulkhead_cell_limits::{COMMIT_TIMEOUT, undo::REWIND_LOOK};
use bulkhead_cell_ops::names::{ClaimError, Names};
use bulkhead_model::{AccountId, Timestamp, api::cell::Effect};
use bulkhead_replica::{Reader, StoreError};
use bulkhead_service::Env;
use std::time::Duration;

pub struct Rewinds {
    index: IndexHandle,
    names: Names,
    env: Env,
    last: Option<AccountId>,
}

#[derive(Debug, thiserror::Error)]
pub enum RewindError {
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the name of a deleted bucket cannot be claimed again: {0}")]
    Claim(ClaimError),
}

/// The next account after `last` with a running rewind, or else the first.
fn next(view: &dyn Reader, last: Option<AccountId>) -> Result<Option<(AccountId, Rewind)>, StoreError> {
    let mut cursor = view.cursor(keys::replays::FAMILY);
    let after = last.map(|last| [keys::undo::rewinding(last).key, vec![0]].concat());
    for from in after.into_iter().chain([keys::undo::REWINDINGS.into()]) {
        cursor.seek(&from)?;
        if let Some((rest, _)) = within(&*cursor, &keys::undo::REWINDINGS) {
            let account = keys::undo::account(rest)?;
            return Ok(keys::undo::rewind(account).get(view)?.map(|rewind| (account, rewind)));
        }
    }
    Ok(None)
}

/// A rewind of format 12 cannot pause lifecycle rules or keep replication rules. It skips the settings of an existing bucket where that matters.
fn without_rule_changes(
    view: &dyn Reader,
    account: AccountId,
    at: Timestamp,
    planned: Planned,
) -> Result<Planned, StoreError> {
    let (Work::Bucket { name, .. }, [Effect::Revert]) = (&planned.page.work, &planned.effects[..]) else {
        return Ok(planned);
    };
    let changes = rewind::rule_changes(view, account, name, at)?;
    if changes.revived.is_empty() && !changes.replication_differs {
        return Ok(planned);
    }
    let work = Work::Fail(format!(
        "the settings of bucket {name}: its lifecycle or replication rules have changed; retry the rewind \
         after all nodes in the cell are upgraded"
    ));
    Ok(Planned { page: Page { work, ..planned.page }, effects: Vec::new() })
}

impl Rewinds {
    pub fn new(index: IndexHandle, names: Names, env: Env) -> Self {
        Self { index, names, env, last: None }
    }

    /// Adds the claim to a page that brings a bucket back. The control plane settles a claim that makes no bucket.
    async fn claimed(&self, account: AccountId, Planned { page, effects }: Planned) -> Result<Page, RewindError> {
        let (Work::Bucket { name, .. }, [Effect::BringBack]) = (&page.work, &effects[..]) else { return Ok(page) };
        let why = match self.names.claim(name, account, self.env.clock.now() + COMMIT_TIMEOUT).await {
            Ok(claim) => return Ok(Page { work: Work::Bucket { name: name.clone(), claim: Some(claim) }, ..page }),
            Err(ClaimError::Taken) => "the name now belongs to another account, or this account is suspended".into(),
            Err(ClaimError::Invalid(why)) => why,
            Err(error @ ClaimError::Unavailable(_)) => return Err(RewindError::Claim(error)),
        };
        Ok(Page { work: Work::Fail(format!("bucket {name}: {why}")), next: Position::after_bucket(name), ..page })
    }
}

impl Job for Rewinds {
    const NAME: &'static str = "restore";
    type Error = RewindError;

    async fn step(&mut self) -> Result<Duration, RewindError> {
        let view = self.index.local();
        let found = if self.index.replica().is_leader() { next(view.reader(), self.last)? } else { None };
        let Some((account, Rewind { id, step, target, position, is_guarded, .. })) = found else {
            return Ok(REWIND_LOOK);
        };
        self.last = Some(account);
        let began = self.env.clock.now();
        let planned = blocking(&self.env.tasks, move || {
            let planned = rewind::plan(view.reader(), account, &target, &position)?;
            if is_guarded { Ok(planned) } else { without_rule_changes(view.reader(), account, target.at, planned) }
        });
        let page = self.claimed(account, planned.await?).await?;
        let run = |page| {
            let command = Command::Undo(UndoCommand::Rewind { account, id, step, page });
            execute(&self.index, command, self.env.clock.now() + COMMIT_TIMEOUT)
        };
        match run(page).await {
            // The bucket was deleted since the page was planned.
            Ok(_) | Err(IndexError::Refused(Refusal::NoSuchBucket)) => {}
            Err(IndexError::Refused(refusal)) if refusal.is_final() => {
                run(Page {
                    work: Work::Fail(format!("all remaining changes: {refusal}")),
                    compared: 0,
                    next: Position::Done,
                })
                .await?;
            }
            Err(error) => return Err(error.into()),
        }
        // Pause for as long as the step took, because other accounts use the same log. A stalled step must not double the delay.
        Ok(REWIND_LOOK.min(self.env.clock.now() - began))
    }
}
