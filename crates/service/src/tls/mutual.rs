//! A process's certificate, key and CA for mutual TLS, which can all be replaced while the process runs.

use super::{
    ClientTls, RevokedKeys, TlsConfig, TlsError, crypto_provider, expiry,
    identity::{self, PemFiles},
    renewal::RenewableCertificates,
    replacement,
    verification_time::VerificationTime,
    x509,
};
use crate::{
    access::{Identity, Role},
    env::Clock,
    isolation::Peers,
    reload::{self, Reload},
};
use arc_swap::ArcSwap;
use bulkhead_model::api::control_plane::{TlsCertificateInfo, TlsPurpose};
use parking_lot::Mutex;
use rustls::{
    ClientConfig, CommonState, ServerConfig,
    pki_types::{CertificateDer, UnixTime},
    server::{ClientHello, ResolvesServerCert, danger::ClientCertVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
};
use std::{
    fmt,
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// Mutual TLS with the files of a [`TlsConfig`]. Cheap to clone.
#[derive(Clone)]
pub struct MutualTls(Arc<Shared>);

struct Shared {
    config: TlsConfig,
    role: Option<Role>,
    listen_addresses: Vec<SocketAddr>,
    clock: Clock,
    current: ArcSwap<Generation>,
    /// The number of the current generation. It is read for every request.
    current_number: AtomicU64,
    /// The files as they were last read, whether or not they were usable.
    last_read_files: Mutex<PemFiles>,
    revoked_keys: RevokedKeys,
    peers: OnceLock<Peers>,
}

/// Everything that is built from one version of the files. Each generation has its own session caches, because a
/// resumed session would keep the certificates of an earlier one.
struct Generation {
    number: u64,
    files: PemFiles,
    certified_key: Arc<CertifiedKey>,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    client_verifier: Arc<dyn ClientCertVerifier>,
    certificates: Vec<TlsCertificateInfo>,
}

impl Generation {
    fn build(
        number: u64,
        files: PemFiles,
        config: &TlsConfig,
        listen_addresses: &[SocketAddr],
        clock: &Clock,
    ) -> Result<Self, TlsError> {
        let certified_key = Arc::new(files.validated_identity(config, listen_addresses, clock)?);
        let own_info = expiry::chain_expiry_info(TlsPurpose::ProcessIdentity, &config.certificate, &certified_key.cert);
        let time = Arc::new(VerificationTime::new(clock, own_info.as_ref().map(|info| info.expires_at)));
        let certificates = own_info.into_iter().chain(files.ca_expiry_info(config)).collect();

        let resolver = Arc::new(SingleCertAndKey::from(Arc::clone(&certified_key)));
        let roots = Arc::new(files.roots(config)?);
        let client_verifier = identity::client_verifier(&config.ca, &roots)?;
        let server = ServerConfig::builder_with_details(crypto_provider(), Arc::<VerificationTime>::clone(&time))
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(Arc::clone(&client_verifier))
            .with_cert_resolver(resolver.clone());
        let client = ClientConfig::builder_with_details(crypto_provider(), time)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_cert_resolver(resolver);

        Ok(Self {
            number,
            files,
            certified_key,
            server: Arc::new(server),
            client: Arc::new(client),
            client_verifier,
            certificates,
        })
    }
}

/// Returns the files of a process with this role.
fn select_files(config: &TlsConfig, role: Option<&Role>) -> TlsConfig {
    match role.map(|role| config.certificate_of_role(role)).filter(|file| file.exists()) {
        Some(certificate) => TlsConfig { certificate, ..config.clone() },
        None => config.clone(),
    }
}

impl MutualTls {
    /// Reads and validates the certificate, key and CA files. The key must belong to the certificate, the CA must
    /// accept the certificate at the time of `clock`, and the certificate must be valid for `listen_addresses`. If that
    /// list is empty, it is validated only as a client certificate.
    ///
    /// # Errors
    /// Reports the file and its problem.
    pub fn open(config: &TlsConfig, listen_addresses: &[SocketAddr], clock: &Clock) -> Result<Self, TlsError> {
        Self::open_as(None, config, listen_addresses, clock)
    }

    pub(super) fn open_as(
        role: Option<Role>,
        config: &TlsConfig,
        listen_addresses: &[SocketAddr],
        clock: &Clock,
    ) -> Result<Self, TlsError> {
        let current = replacement::read_until_usable(
            || {
                let selected = select_files(config, role.as_ref());
                Ok((PemFiles::read(&selected)?, selected))
            },
            |(files, selected)| Generation::build(0, files, &selected, listen_addresses, clock),
        )?;
        let files = current.files.clone();
        let shared = Arc::new(Shared {
            config: config.clone(),
            role,
            listen_addresses: listen_addresses.into(),
            clock: clock.clone(),
            current: ArcSwap::from_pointee(current),
            current_number: AtomicU64::new(0),
            last_read_files: Mutex::new(files),
            revoked_keys: RevokedKeys::open(config.revoked_keys_file())?,
            peers: OnceLock::new(),
        });

        Ok(Self(shared))
    }

    /// Includes the files in [`reload::reload_all`].
    pub fn watch(&self) {
        reload::watch(Arc::<Shared>::downgrade(&self.0));
    }

    /// Lets clients connect only to these addresses. Only the first call has an effect.
    pub(super) fn restrict_to(&self, peers: &Peers) {
        self.0.peers.get_or_init(|| peers.clone());
    }

    /// `authority` is the host and port of a URL.
    pub(crate) fn may_connect_to(&self, authority: &str) -> bool {
        self.0.peers.get().is_none_or(|peers| peers.include(authority))
    }

    pub fn revoked_keys(&self) -> &RevokedKeys {
        &self.0.revoked_keys
    }

    /// Returns a client configuration that trusts only the CA, and presents this process's certificate.
    pub fn client_config(&self) -> ClientTls {
        ClientTls::Mutual(self.clone())
    }

    /// Returns a server configuration that presents this process's certificate, and asks clients for none.
    ///
    /// # Errors
    /// Fails if the cryptographic provider supports no safe protocol version.
    pub fn server_config_without_client_auth(&self) -> Result<Arc<ServerConfig>, TlsError> {
        let builder = ServerConfig::builder_with_provider(crypto_provider()).with_safe_default_protocol_versions()?;
        Ok(Arc::new(builder.with_no_client_auth().with_cert_resolver(Arc::new(self.clone()))))
    }

    pub(crate) fn current_client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.0.current.load().client)
    }

    /// Returns a configuration that requires every client to present a certificate from the CA, and its generation.
    pub(crate) fn current_server_config(&self) -> (Arc<ServerConfig>, u64) {
        let current = self.0.current.load();
        (Arc::clone(&current.server), current.number)
    }

    /// Returns a number that changes when the files do.
    pub(crate) fn generation(&self) -> u64 {
        self.0.current_number.load(Ordering::Acquire)
    }

    /// Reads the files again, and uses them for new connections. Returns whether they had changed.
    ///
    /// # Errors
    /// Fails if the files would be rejected at startup. The current certificate stays in use, and the same file
    /// contents are not tried again.
    pub fn reload_if_changed(&self) -> Result<bool, TlsError> {
        self.0.load(false)
    }

    /// The certificates in use: this process's own, and the CA.
    pub fn active_certificates(&self) -> Vec<TlsCertificateInfo> {
        self.0.current.load().certificates.clone()
    }
}

impl Shared {
    fn load(&self, retries_unusable_files: bool) -> Result<bool, TlsError> {
        let mut last_read_files = self.last_read_files.lock();
        let selected = select_files(&self.config, self.role.as_ref());
        let files = PemFiles::read(&selected)?;
        let was_tried = std::mem::replace(&mut *last_read_files, files.clone()) == files;
        let current = self.current.load();
        if current.files == files || (was_tried && !retries_unusable_files) {
            return Ok(false);
        }

        let number = current.number + 1;
        self.current.store(Arc::new(Generation::build(number, files, &selected, &self.listen_addresses, &self.clock)?));
        self.current_number.store(number, Ordering::Release);
        Ok(true)
    }
}

impl Reload for Shared {
    fn reload(&self) -> Result<(), String> {
        self.load(true).map(drop).map_err(|error| error.to_string())
    }
}

impl RenewableCertificates for MutualTls {
    fn reload_if_changed(&self) -> Result<bool, TlsError> {
        Self::reload_if_changed(self)
    }

    fn active_certificates(&self) -> Vec<TlsCertificateInfo> {
        Self::active_certificates(self)
    }
}

impl ResolvesServerCert for MutualTls {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.current.load().certified_key))
    }
}

impl fmt::Debug for MutualTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MutualTls").field(&self.0.config).finish()
    }
}

/// The client of a connection, whose certificate the handshake has verified.
pub(crate) struct VerifiedClient {
    pub identity: Option<Identity>,
    tls: MutualTls,
    chain: Vec<CertificateDer<'static>>,
    verified_at: UnixTime,
    verified_generation: AtomicU64,
}

impl VerifiedClient {
    pub fn new(tls: &MutualTls, generation: u64, session: &CommonState) -> Self {
        let chain = session.peer_certificates().unwrap_or_default().to_vec();
        let leaf = chain.first().and_then(|leaf| x509::Certificate::parse(leaf).ok());
        // The time only has to be within the certificate's validity, so that a later check tests the issuer alone.
        let now = tls.0.clock.machine_time();
        let time = leaf.as_ref().map_or(now, |leaf| now.min(leaf.expires_at).max(leaf.valid_from));
        Self {
            identity: leaf.and_then(|leaf| leaf.identity()),
            tls: tls.clone(),
            chain,
            verified_at: UnixTime::since_unix_epoch(Duration::from_secs(time.unix_seconds())),
            verified_generation: AtomicU64::new(generation),
        }
    }

    /// Whether this process still trusts the CA that issued the client's certificate.
    pub fn is_trusted(&self) -> bool {
        if self.verified_generation.load(Ordering::Relaxed) == self.tls.generation() {
            return true;
        }

        let current = self.tls.0.current.load();
        let is_trusted = self.chain.split_first().is_some_and(|(leaf, intermediates)| {
            current.client_verifier.verify_client_cert(leaf, intermediates, self.verified_at).is_ok()
        });
        if is_trusted {
            self.verified_generation.store(current.number, Ordering::Relaxed);
        }
        is_trusted
    }
}
