//! Re-encrypts the secrets in a page, first for transit and then for the importing cell. These are the access keys, the account secret and the account
//! key.
//!
//! A cell's own keys never leave it. Objects need no re-encryption, because the account key does not change.

use super::{Moves, error::MoveError, export::Parcel};
use bulkhead_cell_index::{
    encryption::AccountKey,
    feed::RowChange,
    format::{self, Record},
    keys::{self, accounts, credentials, tags::CredentialTag},
    record::Credential,
    residence::{AccountSecret, Page},
    seal::CellKey,
    view::IndexView,
};
use bulkhead_cell_ops::encryption::Secret;
use bulkhead_model::AccountId;
use bulkhead_moves::ticket::TicketError;
use bulkhead_service::{auth::Token, env::Rng};
use bytes::Bytes;

const OBJECT: &[u8] = b"object";

/// The key that encrypts secrets in transit between cells.
#[derive(Clone)]
pub struct TransferKey {
    wraps: Secret,
    seals: CellKey,
    /// `None` for backups and older cells, whose messages have no MAC.
    signs: Option<[u8; 32]>,
}

/// The kinds of messages between cells. A MAC covers the kind, so these numbers must not change.
#[derive(Clone, Copy)]
pub enum Message {
    Page = 1,
    UndoPage = 2,
    Replica = 3,
    Unsent = 4,
}

impl TransferKey {
    pub fn new(fleet_token: &Token) -> Self {
        Self::of(blake3::derive_key("Bulkhead: secrets of accounts that move", fleet_token.as_bytes()))
    }

    pub fn of(bytes: [u8; 32]) -> Self {
        let wraps = Secret::new(bytes);
        Self { seals: CellKey::new(wraps.derive_bytes("seals secrets", &[])), wraps, signs: None }
    }

    /// The key of two cells for one account, or for their replicas.
    pub fn of_pair(shared_secret: &[u8; 32], account: Option<AccountId>) -> Self {
        let material: Vec<u8> = shared_secret.iter().copied().chain(account.into_iter().flat_map(bound)).collect();
        let signs = Some(blake3::derive_key("Bulkhead: messages between two cells", &material));
        Self { signs, ..Self::of(blake3::derive_key("Bulkhead: secrets between two cells", &material)) }
    }

    /// Appends a MAC, so that a worker cannot alter the message.
    pub fn sign(&self, kind: Message, message: impl Into<Bytes>) -> Bytes {
        let message: Bytes = message.into();
        let Some(key) = &self.signs else { return message };
        [&message[..], mac(key, kind, &message).as_bytes()].concat().into()
    }

    /// Returns the message without its MAC.
    pub fn verify<'m>(&self, kind: Message, signed: &'m [u8]) -> Result<&'m [u8], TicketError> {
        let Some(key) = &self.signs else { return Ok(signed) };
        let (message, tag) = signed.split_last_chunk::<32>().ok_or(TicketError::NotAuthentic)?;
        // A hash compares in constant time.
        if mac(key, kind, message) == *tag { Ok(message) } else { Err(TicketError::NotAuthentic) }
    }

    /// Wraps the secret of an object. Part of the format of backups.
    pub fn wrap(&self, rng: &Rng, secret: &Secret) -> Vec<u8> {
        self.wraps.wrap(rng, secret, OBJECT)
    }

    pub fn open(&self, wrapped: &[u8]) -> Result<Secret, MoveError> {
        self.wraps.unwrap(wrapped, OBJECT).map_err(|_| MoveError::Secrets)
    }
}

impl Moves {
    /// Makes the secrets of an exported page readable for other cells.
    pub(super) async fn seal(&self, view: &IndexView, account: AccountId, page: &mut Page) -> Result<(), MoveError> {
        let own = &self.cell.cell_key;
        let rng = &self.cell.env.rng;
        // An account in its first cell has no row for its secret, so the secret goes with the record.
        let secret = accounts::secret(account);
        if has(page, &accounts::record(account).key) && !has(page, &secret.key) {
            let value = format::encode(&own.seal_account(rng, account, &own.of_account(view.reader(), account)?));
            page.rows.push(RowChange {
                family: secret.family.index,
                key: secret.key.into(),
                value: Some(value.into()),
            });
        }
        self.reseal(account, page, own, &self.key.seals)?;
        if let Some((row, stored)) = account_key(page, account)? {
            let open = self.cell.keyring.open(account, &stored).await?;
            let wrapped = self.key.wraps.wrap(rng, &open.secret, &bound(account)).into();
            *row = encoded(&AccountKey { wrapped, ..stored });
        }
        Ok(())
    }

    /// Seals the secrets of a page from another cell with this cell's keys.
    pub(super) async fn unseal(&self, view: &IndexView, account: AccountId, page: &mut Page) -> Result<(), MoveError> {
        self.reseal(account, page, &self.key.seals, &self.cell.cell_key)?;
        if let Some((row, sent)) = account_key(page, account)? {
            let secret = self.key.wraps.unwrap(&sent.wrapped, &bound(account)).map_err(|_| MoveError::Secrets)?;
            let root = self.cell.keyring.root_for_new_key(view.root_keys()?);
            *row = encoded(&self.cell.keyring.wrap(&self.cell.env.rng, &root, account, &secret).await?);
        }
        Ok(())
    }

    fn reseal(&self, account: AccountId, page: &mut Page, from: &CellKey, to: &CellKey) -> Result<(), MoveError> {
        let rng = &self.cell.env.rng;
        let secret_row = accounts::secret(account);
        for RowChange { family, key, value } in &mut page.rows {
            let Some(value) = value else { continue };
            if *family == credentials::FAMILY.index && CredentialTag::of(key) == Some(CredentialTag::Credential) {
                let id = credentials::access_key(&key[1..])?;
                let credential: Credential = format::decode(value)?;
                let secret = from.open(&id, &credential).map_err(|_| MoveError::Secrets)?;
                *value = encoded(&to.seal(rng, credential.account, &id, &secret));
            } else if *family == secret_row.family.index && *key == secret_row.key {
                let secret = from.open_account(account, &format::decode(value)?).map_err(|_| MoveError::Secrets)?;
                *value = encoded(&to.seal_account(rng, account, &secret));
            }
        }
        Ok(())
    }

    /// A page with the account's record and its keys, as this cell would export it.
    pub(super) async fn sample(&self, account: AccountId) -> Result<Bytes, MoveError> {
        let view = self.cell.index.read(self.deadline()).await?;
        let mut parcel = Parcel::default();
        for key in [accounts::record(account).key, keys::encryption::account_key(account).key] {
            let value = bulkhead_replica::Reader::get(view.reader(), accounts::FAMILY, &key)?;
            parcel.page.rows.push(RowChange { family: accounts::FAMILY.index, key: key.into(), value });
        }
        self.seal(&view, account, &mut parcel.page).await?;
        Ok(parcel.encode())
    }

    /// Performs a dry-run import of a sample page, and checks that its account secret matches the local one.
    pub(super) async fn try_sample(&self, account: AccountId, page: &[u8]) -> Result<(), MoveError> {
        let view = self.cell.index.read(self.deadline()).await?;
        let mut parcel: Parcel = format::decode(page)?;
        self.unseal(&view, account, &mut parcel.page).await?;
        let own = &self.cell.cell_key;
        let key = accounts::secret(account).key;
        let sealed = parcel.page.rows.iter().find(|row| row.key == key).and_then(|row| row.value.as_ref());
        let sealed: AccountSecret = format::decode(sealed.ok_or(MoveError::Secrets)?)?;
        let is_same = own.open_account(account, &sealed) == Ok(own.of_account(view.reader(), account)?);
        if is_same { Ok(()) } else { Err(MoveError::Secrets) }
    }
}

fn mac(key: &[u8; 32], kind: Message, message: &[u8]) -> blake3::Hash {
    blake3::Hasher::new_keyed(key).update(message).update(&[kind as u8]).finalize()
}

fn has(page: &Page, key: &[u8]) -> bool {
    page.rows.iter().any(|row| row.family == accounts::FAMILY.index && row.key == key)
}

/// The account's key, if the page has it, and the place of its value.
fn account_key(page: &mut Page, account: AccountId) -> Result<Option<(&mut Bytes, AccountKey)>, MoveError> {
    let wanted = keys::encryption::account_key(account);
    let row = page.rows.iter_mut().find(|row| row.family == wanted.family.index && row.key == wanted.key);
    let Some(value) = row.and_then(|row| row.value.as_mut()) else { return Ok(None) };
    let key = format::decode(value)?;
    Ok(Some((value, key)))
}

fn bound(account: AccountId) -> [u8; 8] {
    account.value().to_be_bytes()
}

fn encoded(record: &impl Record) -> Bytes {
    format::encode(record).into()
}
