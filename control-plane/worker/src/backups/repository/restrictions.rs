//! Stores an account's latest restrictions (revocations of access) next to its backup chains, so that they also apply
//! when an earlier backup is restored.

use super::{BackupError, BackupRepository, Chain, claims::ClaimTag};
use crate::limits::backups::{RESTRICTIONS_FILES_KEPT, RESTRICTIONS_FILES_PER_CHAIN_MAX, RESTRICTIONS_WRITE_ATTEMPTS};
use bulkhead_model::{
    AccountId,
    restrictions::{RestrictionState, Restrictions},
};
use bulkhead_service::cipher::RecordCipher;
use serde::{Serialize, de::IgnoredAny};

const RESTRICTIONS_FILE_SUFFIX: &str = ".restrictions";

enum RestrictionsFile {
    Intact(Restrictions),
    /// Written by a copy that the original has disowned.
    Disowned,
    MissingOrDamaged,
}

/// The file's claim is a field of its first entry, where release 0.1.0 ignores it.
#[derive(Serialize)]
struct TaggedState {
    #[serde(flatten)]
    state: RestrictionState,
    #[serde(flatten)]
    tag: ClaimTag,
}

fn encode(restrictions: &Restrictions, mut claim: Option<u32>) -> Vec<u8> {
    let entries = restrictions
        .entries()
        .map(|(restriction, &state)| (restriction, TaggedState { state, tag: ClaimTag { claim: claim.take() } }));
    serde_json::to_vec(&Vec::from_iter(entries)).expect("plain data")
}

fn decode(plaintext: &[u8]) -> Option<(Restrictions, Option<u32>)> {
    let tags: Vec<(IgnoredAny, ClaimTag)> = serde_json::from_slice(plaintext).ok()?;
    Some((serde_json::from_slice(plaintext).ok()?, tags.first().and_then(|(_, tag)| tag.claim)))
}

impl Chain {
    /// Whether a new chain should be started, because this one would become slow to list.
    pub(super) fn has_too_many_restrictions_files(&self) -> bool {
        file_numbers(&self.file_names).len() >= RESTRICTIONS_FILES_PER_CHAIN_MAX
    }
}

impl BackupRepository {
    /// Adds `restrictions` to those that apply to the account's backups, if it has any backups. Returns whether the
    /// target lacked some of them.
    ///
    /// # Errors
    /// Fails if the target cannot be used. Also fails if the latest restrictions file is damaged, unless
    /// `skips_damaged_files` is set, because a new file would hide the damage from a restore.
    pub async fn update_restrictions(
        &self,
        account: AccountId,
        restrictions: &Restrictions,
        skips_damaged_files: bool,
    ) -> Result<bool, BackupError> {
        let Some((chain, _)) = self.list_chains(account).await?.pop() else { return Ok(false) };
        let saved_restrictions = self.load_restrictions(account, skips_damaged_files).await?;
        let merged_restrictions = saved_restrictions.merge_at(restrictions, Some(self.env.clock.expiry_time()));
        if merged_restrictions == saved_restrictions {
            return Ok(false);
        }

        self.save_restrictions(account, &chain, &merged_restrictions).await.map(|()| true)
    }

    /// Adds a restrictions file to the chain, unless the chain's latest such file already includes `restrictions`.
    pub async fn save_restrictions(
        &self,
        account: AccountId,
        chain: &str,
        restrictions: &Restrictions,
    ) -> Result<(), BackupError> {
        if restrictions.is_empty() {
            return Ok(());
        }

        let chain_path = format!("{account}/{chain}");
        self.require_key_of(&chain_path)?;
        let mut numbers = self.restrictions_numbers(&chain_path).await?;
        let mut attempts = 1;
        while let Err(error) = self.append_restrictions(account, chain, &numbers, restrictions).await {
            // A backup and a revocation can choose the same number at the same time.
            let current_numbers = self.restrictions_numbers(&chain_path).await?;
            if current_numbers.last() == numbers.last() || attempts >= RESTRICTIONS_WRITE_ATTEMPTS {
                return Err(error);
            }
            numbers = current_numbers;
            attempts += 1;
        }

        Ok(())
    }

    /// Writes the file that follows the chain's files with these `numbers`.
    async fn append_restrictions(
        &self,
        account: AccountId,
        chain: &str,
        numbers: &[u32],
        restrictions: &Restrictions,
    ) -> Result<(), BackupError> {
        let chain_path = format!("{account}/{chain}");
        let saved_restrictions = match numbers.last() {
            Some(&number) => match self.read_restrictions(&chain_path, number).await? {
                RestrictionsFile::Intact(restrictions) => restrictions,
                RestrictionsFile::Disowned | RestrictionsFile::MissingOrDamaged => Restrictions::default(),
            },
            None => Restrictions::default(),
        };

        let merged_restrictions = saved_restrictions.merge_at(restrictions, Some(self.env.clock.expiry_time()));
        if merged_restrictions == saved_restrictions {
            return Ok(());
        }

        let file = file_name(&chain_path, numbers.last().map_or(0, |last_number| last_number.saturating_add(1)));
        let plaintext = encode(&merged_restrictions, self.claim);
        let mut ciphertext = Vec::new();
        self.restrictions_cipher(&chain_path).encrypt_into(&self.env.rng, &file, &plaintext, &mut ciphertext);
        self.write(&file, ciphertext.into(), self.retain_until(chain)).await?;

        // Each file includes all earlier ones, so the oldest is not needed. Under object lock, it goes with its chain.
        if numbers.len() >= RESTRICTIONS_FILES_KEPT
            && !self.store.has_object_lock()
            && let Some(&oldest) = numbers.first()
            && let Err(error) = self.remove_file(&file_name(&chain_path, oldest)).await
        {
            tracing::warn!(%account, %error, "could not remove an outdated restrictions file");
        }
        Ok(())
    }

    /// Returns the restrictions stored in the account's newest chain that has any. With `skips_damaged_files`, a
    /// damaged file is replaced by the one before it.
    pub async fn load_restrictions(
        &self,
        account: AccountId,
        skips_damaged_files: bool,
    ) -> Result<Restrictions, BackupError> {
        for (chain, _) in self.list_chains(account).await?.into_iter().rev() {
            let chain_path = format!("{account}/{chain}");
            let mut damaged_count = 0;
            for number in self.restrictions_numbers(&chain_path).await?.into_iter().rev() {
                match self.read_restrictions(&chain_path, number).await? {
                    RestrictionsFile::Intact(restrictions) => return Ok(restrictions),
                    RestrictionsFile::Disowned => {}
                    RestrictionsFile::MissingOrDamaged if skips_damaged_files => damaged_count += 1,
                    RestrictionsFile::MissingOrDamaged => {
                        return Err(self.unreadable_restrictions_error(&chain_path, number));
                    }
                }
                if damaged_count == RESTRICTIONS_FILES_KEPT {
                    break;
                }
            }
        }

        Ok(Restrictions::default())
    }

    fn unreadable_restrictions_error(&self, chain_path: &str, number: u32) -> BackupError {
        BackupError::Refused(match self.require_key_of(chain_path) {
            Err(error) => {
                format!("{error}. With --skip-damaged, access that was revoked since the rotation could return")
            }
            Ok(()) => format!(
                "{} is damaged, so revoked access could return; take another backup, or use --skip-damaged",
                file_name(chain_path, number)
            ),
        })
    }

    async fn restrictions_numbers(&self, chain_path: &str) -> Result<Vec<u32>, BackupError> {
        Ok(file_numbers(&self.store.list(&format!("{chain_path}/")).await?))
    }

    /// Reads and decrypts a restrictions file.
    async fn read_restrictions(&self, chain_path: &str, number: u32) -> Result<RestrictionsFile, BackupError> {
        let file = file_name(chain_path, number);
        let ciphertext = self.store.read_range(&file, None).await?;
        let plaintext =
            ciphertext.and_then(|ciphertext| self.restrictions_cipher(chain_path).decrypt(&file, &ciphertext));
        Ok(match plaintext.and_then(|plaintext| decode(&plaintext)) {
            Some((_, claim)) if self.is_disowned(claim).await? => RestrictionsFile::Disowned,
            Some((restrictions, _)) => RestrictionsFile::Intact(restrictions),
            None => RestrictionsFile::MissingOrDamaged,
        })
    }

    /// Returns the cipher for restrictions files. It uses a separate key, because transfer workers have the key of the
    /// chain's other files and must not be able to remove a restriction.
    fn restrictions_cipher(&self, chain_path: &str) -> RecordCipher {
        RecordCipher::new(&self.keys.file_key(&format!("{chain_path}/restrictions")))
    }
}

/// Returns the numbers of the restrictions files among `names`, in ascending order.
fn file_numbers(names: &[String]) -> Vec<u32> {
    let numbers = names.iter().filter_map(|name| name.strip_suffix(RESTRICTIONS_FILE_SUFFIX)?.parse().ok());
    let mut numbers: Vec<u32> = numbers.collect();
    numbers.sort_unstable();
    numbers
}

fn file_name(chain_path: &str, number: u32) -> String {
    format!("{chain_path}/{number:08}{RESTRICTIONS_FILE_SUFFIX}")
}
