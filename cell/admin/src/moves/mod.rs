//! Handles the calls for moves, standbys, backups and replication ([`bulkhead_moves::call`]).
//!
//! ```text
//!  source:  export ─► secrets ─► page ══► secrets ─► translate ─► arrivals ─► Import  :target
//!                               chunks ═══════════════════════════════┘
//! ```
//!
//! The control plane makes all decisions. Every change here is an index command, which `apply` validates against the account's presence. This module
//! must not know about other cells.

mod arrivals;
mod backup;
#[cfg(test)]
mod backup_tests;
mod batch;
pub mod damage;
mod discard;
mod error;
pub mod export;
mod flatten;
mod inspect;
pub(crate) mod key_pair;
mod objects;
pub mod origins;
mod outdated;
mod placed;
pub mod proof;
mod receive;
pub mod replicas;
pub mod rescue;
mod restore_object;
mod secrets;
pub mod sources;
mod spill;
pub mod standby;
#[cfg(test)]
mod tests;
pub(crate) mod tickets;
pub mod translate;
pub mod undo;
mod verify;

use arrivals::Arrivals;
use axum::{
    Extension, Router,
    extract::{DefaultBodyLimit, Path, State},
    routing::post,
};
use bulkhead_cell_index::{
    command::{Command, Done, Refusal},
    feed::FeedCommand,
    format::{self, FORMAT_OF_MOVES, FORMAT_OF_REPLICAS},
    index::Origin,
    keys,
    record::BucketId,
    residence::{self, MoveCommand, Position},
    view::IndexView,
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    moves::{BUSY_PERCENT, READ_NOTED_ENTRIES, READ_NOTED_EVERY, SUMS_PER_CALL},
};
use bulkhead_cell_ops::{NodeContext, streamed::Via};
use bulkhead_model::AccountId;
use bulkhead_moves::{
    backup::RestoreObject,
    call::{self, Call, Exported, Proof, Status},
    limits::MESSAGE_BYTES_MAX,
    response::{self, CodedFailure},
    ticket::{PublicKey, TicketError},
};
use bulkhead_service::auth::Token;
use bytes::Bytes;
use error::MoveError;
use futures::{FutureExt as _, future::join};
use parking_lot::Mutex;
use secrets::{Message, TransferKey};
use serde::Serialize;
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};
use tokio::time::Instant;

/// Each call gets its own clone.
#[derive(Clone)]
pub struct Moves {
    cell: NodeContext,
    key: TransferKey,
    /// `None` if the caller has the admin token.
    ticket_account: Option<AccountId>,
    shared_secrets: Arc<Mutex<BTreeMap<PublicKey, [u8; 32]>>>,
    exported_blobs: Arc<Mutex<tickets::ExportedBlobs>>,
    arrivals: Arc<Arrivals>,
    pub(crate) holders: Arc<damage::holders::Search>,
    rescued: rescue::rescued::Rescued,
    /// The private key for transfers out of an expelled node. Created on first use.
    expelled_key: Arc<OnceLock<[u8; 32]>>,
}

/// The next page for a follower, and the state that it was read from.
struct Next {
    found: export::Found,
    /// The page has changes that the follower has not seen.
    is_new: bool,
    proof: Option<Proof>,
    view: IndexView,
}

impl Moves {
    /// `fleet_token` protects secrets in transit only if a call has the admin token and no peer, which older cells and control planes require.
    pub fn new(cell: NodeContext, fleet_token: &Token) -> Self {
        Self {
            rescued: rescue::rescued::Rescued::default(),
            cell,
            key: TransferKey::new(fleet_token),
            ticket_account: None,
            shared_secrets: Arc::default(),
            exported_blobs: Arc::default(),
            arrivals: Arc::default(),
            holders: Arc::default(),
            expelled_key: Arc::default(),
        }
    }

    /// The route of the calls. The caller adds authentication.
    pub fn routes<S: Clone + Send + Sync + 'static>(self) -> Router<S> {
        let route = post(Self::serve).layer(DefaultBodyLimit::max(MESSAGE_BYTES_MAX));
        Router::new().route("/admin/v1/accounts/{account}/move", route).with_state(self)
    }

    async fn serve(
        State(mut moves): State<Self>,
        Path(account): Path<AccountId>,
        caller: Option<Extension<tickets::Caller>>,
        body: Bytes,
    ) -> Bytes {
        let call = match response::decode_call(&body) {
            Ok(call) => call,
            Err(failure) => return response::encode::<()>(Err(failure)),
        };

        if let Some(Extension(caller)) = caller.as_ref().filter(|caller| caller.reads_expelled_node()) {
            let answer = Box::pin(moves.answer_as_expelled(caller.clone(), account, call)).await;
            return answer.unwrap_or_else(|error| encode::<()>(Err(error)));
        }

        let admitted = match caller {
            Some(Extension(caller)) => moves.admit(caller, account, call).await,
            None => Ok(call),
        };
        match admitted {
            Ok(call) => Box::pin(moves.answer(account, call)).await,
            Err(error) => encode::<()>(Err(error)),
        }
    }

    async fn answer(&self, account: AccountId, call: Call) -> Bytes {
        #[cfg(debug_assertions)]
        bulkhead_service::flaw::travel().await;
        let format = if call.is_of_moves() { FORMAT_OF_MOVES } else { FORMAT_OF_REPLICAS };
        if self.cell.index.replica().version() < format {
            return encode::<()>(Err(MoveError::OlderNodes));
        }
        if self.cell.index.gate().is_outdated() {
            return encode::<()>(Err(MoveError::Outdated));
        }
        self.dispatch(account, call).await
    }

    async fn dispatch(&self, account: AccountId, call: Call) -> Bytes {
        let hold = |epoch, ways| self.cell.streamed.hold((account, epoch), ways, &self.cell.env.clock);
        match call {
            Call::Status => encode(self.status(account).await),
            Call::Order(order, terms) => encode(self.order(account, (order, terms), None).await),
            Call::Follow { follower } => encode(self.follow(account, follower).await),
            Call::Unfollow { follower } => encode(self.unfollow(account, follower).await),
            Call::Sum => encode(self.sum(account).await),
            Call::Export { follower, position } => {
                encode(self.export(account, follower, &position, false).await.map(|(exported, _)| exported))
            }
            Call::Import { began, step, page } => encode(self.import(account, (began, step), &page).await),
            Call::ReadChunk { blob, index, len } => encode(self.read_chunk(blob, index, len).await),
            Call::WriteChunk { import, blob, index, chunk } => {
                encode(self.write_chunk(account, import, (blob, index), chunk).await)
            }
            Call::Commit { import } => encode(self.commit(account, import).await),
            Call::ExportPages(wanted) => encode(self.export_pages(account, wanted).await),
            Call::Stage(stage) => encode(self.stage(account, stage).await),
            Call::ImportPages(sent) => encode(self.import_pages(account, sent).await),
            Call::Sample => encode(self.sample(account).await),
            Call::Try { page } => encode(self.try_sample(account, &page).await),
            Call::AwaitUploads { epoch } => encode(hold(epoch, &[Via::Router, Via::Endpoint]).map(|_| Ok(())).await),
            Call::AwaitEndpointUploads { epoch } => {
                encode(Ok(join(hold(epoch, &[Via::Endpoint]), self.report_traffic()).await.0))
            }
            Call::Prove => encode(self.prove(account).await),
            Call::Inspect { from } => encode(self.inspect(account, from).await.map(|read| (read.next, read.bytes))),
            Call::Pin { follower } => encode(self.pin(account, follower).await),
            Call::Forget { step } => encode(self.forget(account, step, None).await),
            Call::ProvenOrder { order, terms, proof } => encode(self.order(account, (order, terms), Some(proof)).await),
            Call::ProvenForget { step, proof } => encode(self.forget(account, step, Some(proof)).await),
            Call::BeginSeries { began } => encode(self.begin_series(account, began).await),
            Call::ChangeSource { step, terms } => encode(self.change_source(account, step, terms).await),
            Call::IsProvisional => encode(self.is_provisional(account).await),
            Call::ExportProven { follower, position } => encode(self.export(account, follower, &position, true).await),
            Call::Lag { position } => encode(self.lag(account, &position).await),
            Call::Canary(chunk) => encode(self.canary(account, chunk).await),
            Call::Holdings => encode(self.holdings(account).await),
            Call::Drop { buckets, keys } => encode(self.drop_from_copy(account, buckets, &keys).await),
            Call::Unsent { position } => encode(self.unsent(account, &position).await),
            Call::Rescue(call) => Box::pin(self.rescue(account, call)).await,
            Call::Back { follower, position, stored, key } => {
                encode(self.back(account, follower, (&position, &stored), key).await)
            }
            Call::Restore { began, step, page, bodies, lost, key } => {
                encode(self.restore(account, (began, step), (&page, bodies), &lost, key).await)
            }
            Call::BackSealed { .. } | Call::RestoreSealed { .. } => encode::<()>(Err(TicketError::Invalid.into())),
            Call::PutBack { bucket, key, object, body, began } => {
                let wanted = RestoreObject { bucket, key, object: *object, body, began, verified: 0, secrets: None };
                encode(self.put_back(account, wanted).await)
            }
            Call::Damage(call) => self.answer_about_damage(account, call).await,
            Call::ActivateOutdated { began, epoch, terms } => {
                encode(self.activate_outdated(account, (began, epoch), terms).await)
            }
            Call::RestoreObject(wanted) => encode(self.restore_object(account, *wanted).await),
            Call::Locks(call) => Box::pin(self.answer_about_locks(account, call)).await,
            Call::KeepRegion => encode(self.keep_region(account).await),
            Call::BeginReplication => encode(self.begin_replication(account).await),
            Call::Queues => encode(self.queues(account).await),
            Call::ReplicationSources { after } => encode(self.replication_sources(after).await),
            Call::Queued { queue, after } => encode(self.queued(queue, after).await),
            Call::Deliver { replica } => encode(self.deliver(account, &replica).await),
            Call::ReadFlattened { replica, blob, index } => encode(self.read_replica(&replica, (blob, index)).await),
            Call::Settle { bucket, versions } => encode(self.settle(BucketId(bucket), versions).await),
            Call::Undo(call) => self.answer_undo(account, call).await,
        }
    }

    async fn import(
        &self,
        account: AccountId,
        step: (bulkhead_model::Epoch, u64),
        page: &[u8],
    ) -> Result<call::Receipt, MoveError> {
        self.receive(account, step, format::decode(self.key.verify(Message::Page, page)?)?).await
    }

    /// Requests that are reported after the fence no longer count towards the account's usage.
    async fn report_traffic(&self) {
        if let Err(error) = self.cell.traffic.report(&self.cell.index, &self.cell.env).await {
            tracing::warn!(%error, "cannot report recent requests before a move");
        }
    }

    async fn prove(&self, account: AccountId) -> Result<Proof, MoveError> {
        let key = self.cell.cell_key.clone();
        Ok(self.read(move |view| proof::of(view.reader(), account, &key)).await?.0)
    }

    fn deadline(&self) -> Instant {
        self.cell.env.clock.now() + COMMIT_TIMEOUT
    }

    async fn run(&self, command: Command) -> Result<Done, MoveError> {
        Ok(self.cell.index.execute(Origin::default(), command, self.deadline()).await??)
    }

    async fn execute(&self, command: Command) -> Result<(), MoveError> {
        self.run(command).await.map(drop)
    }

    async fn follow(&self, account: AccountId, follower: String) -> Result<(), MoveError> {
        self.create_key(account).await?;
        self.execute(Command::Move(MoveCommand::Follow { account, follower })).await
    }

    async fn unfollow(&self, account: AccountId, follower: String) -> Result<(), MoveError> {
        self.execute(Command::Feed(FeedCommand::Unfollow { account, follower })).await
    }

    /// Executes a command, and returns the status after it.
    async fn change(&self, account: AccountId, command: MoveCommand) -> Result<Status, MoveError> {
        self.execute(Command::Move(command)).await?;
        self.status(account).await
    }

    /// Reads a linearizable view, on a thread where that does not delay requests. Also returns the view.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&IndexView) -> Result<T, MoveError> + Send + 'static,
    ) -> Result<(T, IndexView), MoveError> {
        let view = self.cell.index.read(self.deadline()).await?;
        self.cell.env.tasks.blocking(move || Ok((read(&view)?, view))).await?
    }

    fn is_busy(&self) -> bool {
        self.cell.admission.utilisation() > BUSY_PERCENT || self.cell.admission.is_slow()
    }

    async fn status(&self, account: AccountId) -> Result<Status, MoveError> {
        let view = self.cell.index.read(self.deadline()).await?;
        let residence = residence::of(view.reader(), account)?;
        let usage = view.account_totals(account)?.usage;
        Ok(Status {
            presence: residence.presence,
            step: residence.step,
            position: call::encode(&residence.position),
            read_to: residence.position.feed.map(|(entry, _)| entry),
            feed_end: keys::feeds::feed(account).get(view.reader())?.map_or(0, |feed| feed.next),
            served_from: residence.served_from,
            objects: usage.objects,
            bytes: usage.bytes,
            is_busy: self.is_busy(),
        })
    }

    /// Works on the digests of the account's buckets. Returns whether all are complete.
    async fn sum(&self, account: AccountId) -> Result<bool, MoveError> {
        let (mut lacking, _) = self.read(move |view| Ok(proof::without_digest(view.reader(), account)?)).await?;
        for _ in 0..SUMS_PER_CALL {
            let Some(&bucket) = lacking.last() else { break };
            match self.run(Command::Feed(FeedCommand::Sum { bucket })).await {
                Ok(Done::Summed { is_complete: false }) => {}
                Ok(_) | Err(MoveError::Refused(Refusal::NoSuchBucket)) => drop(lacking.pop()),
                Err(error) => return Err(error),
            }
        }
        Ok(lacking.is_empty())
    }

    async fn export(
        &self,
        account: AccountId,
        follower: String,
        position: &[u8],
        proves: bool,
    ) -> Result<(Exported, Option<Proof>), MoveError> {
        let next = self.next_page(account, follower, (position, position), proves).await?;
        Ok((self.exported(&next), next.proof))
    }

    /// Exports the page after `position`, with secrets encrypted for transit. Feed entries before `stored` may be discarded.
    async fn next_page(
        &self,
        account: AccountId,
        follower: String,
        (position, stored): (&[u8], &[u8]),
        proves: bool,
    ) -> Result<Next, MoveError> {
        // A backup begins without a position.
        let read = |bytes: &[u8]| if bytes.is_empty() { Ok(Position::default()) } else { call::decode(bytes) };
        let from = read(position)?;
        let next = read(stored)?.feed.map(|(entry, _)| entry);
        let name = follower.clone();
        let before = from.clone();
        let key = self.cell.cell_key.clone();
        let page = move |view: &IndexView| {
            let found = export::page(view.reader(), account, &name, from)?;
            let proof = match (proves && found.is_last).then(|| proof::at_any_time(view.reader(), account, &key)) {
                None | Some(Err(MoveError::NoDigest(_))) => None,
                Some(proof) => Some(proof?),
            };
            Ok((found, proof))
        };
        let ((mut found, proof), view) = self.read(page).await?;
        let is_far = next.is_some_and(|next| next >= found.follower.next + READ_NOTED_ENTRIES);
        if is_far || found.follower.seen.plus(READ_NOTED_EVERY) <= view.time()? {
            self.execute(Command::Feed(FeedCommand::Read { account, follower, next: next.unwrap_or(0) })).await?;
        }
        let is_new = found.parcel.page.position != before;
        if is_new {
            self.note_exported(found.parcel.sources.values().copied());
            self.seal(&view, account, &mut found.parcel.page).await?;
        }
        Ok(Next { found, is_new, proof, view })
    }

    fn exported(&self, Next { found, is_new, .. }: &Next) -> Exported {
        let page = is_new.then(|| self.key.sign(Message::Page, found.parcel.encode()));
        let position = call::encode(&found.parcel.page.position);
        Exported { page, position, is_last: found.is_last, is_busy: self.is_busy() }
    }
}

fn encode<T: Serialize>(answer: Result<T, MoveError>) -> Bytes {
    response::encode(answer.map_err(CodedFailure::from))
}
