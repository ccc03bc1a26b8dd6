//! TLS configuration: the server's certificate and the verification of client certificates.

use std::path::{Path, PathBuf};

use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::{self, RootCertStore, ServerConnection};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;

use super::ANONYMOUS;
use super::files::{self, AllowedFileReaders, invalid_file_error};
use crate::config::ClientAuth;
use crate::error::Result;
use crate::sync::Arc;

/// The server's certificate and the certificate authorities that it trusts for clients.
pub(in crate::server) struct TlsContext {
    pub(in crate::server) acceptor: TlsAcceptor,
    verifier: Arc<dyn ClientCertVerifier>,
}

/// The certificate chain of a connected client.
pub(in crate::server) struct ClientCertChain {
    leaf: CertificateDer<'static>,
    intermediates: Vec<CertificateDer<'static>>,
    accepted_by: Arc<TlsContext>,
}

impl ClientCertChain {
    /// Returns the client's certificate chain, or `None` if it presented no certificate.
    pub(in crate::server) fn from_connection(
        connection: &ServerConnection,
        accepted_by: Arc<TlsContext>,
    ) -> Option<Box<Self>> {
        let (leaf, intermediates) = connection.peer_certificates()?.split_first()?;
        Some(Box::new(ClientCertChain { leaf: leaf.clone(), intermediates: intermediates.to_vec(), accepted_by }))
    }

    /// Returns whether the certificate authorities of `tls` accept this chain.
    pub(in crate::server) fn is_accepted_by(&self, tls: &Arc<TlsContext>) -> bool {
        Arc::ptr_eq(tls, &self.accepted_by)
            || tls.verifier.verify_client_cert(&self.leaf, &self.intermediates, UnixTime::now()).is_ok()
    }
}

pub(super) fn load(
    certificate: &Path,
    key: &Path,
    authorities: Option<&PathBuf>,
    client_auth: ClientAuth,
) -> Result<TlsContext> {
    let provider = crypto_provider();
    let verifier = match authorities {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(file) => {
            let mut roots = RootCertStore::empty();
            read_certificates(file)?
                .into_iter()
                .try_for_each(|one| roots.add(one))
                .map_err(|error| invalid_file_error(file, error))?;
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
            let verifier =
                if client_auth == ClientAuth::Requested { verifier.allow_unauthenticated() } else { verifier };
            verifier.build().map_err(|error| invalid_file_error(file, error))?
        }
    };
    let chain = read_certificates(certificate)?;
    let secret = PrivateKeyDer::from_pem_slice(files::read(key, AllowedFileReaders::Group)?.as_bytes());
    let secret = secret.map_err(|_| invalid_file_error(key, "expected an unencrypted private key in PEM format"))?;
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_client_cert_verifier(Arc::clone(&verifier)).with_single_cert(chain, secret))
        .map_err(|error| invalid_file_error(certificate, describe_tls_error(&error)))?;
    Ok(TlsContext { acceptor: TlsAcceptor::from(Arc::new(config)), verifier })
}

/// Describes a TLS error, with plain explanations for common configuration mistakes.
pub(in crate::server) fn describe_tls_error(error: &rustls::Error) -> String {
    let text = error.to_string();
    let plain = match error {
        rustls::Error::InconsistentKeys(_) => {
            "the private key does not match the first certificate, which must be the server's own"
        }
        rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType) => "the client is not using TLS",
        _ if text.contains("UnsupportedCertVersion") => {
            "the certificate is not X.509 version 3: create it with an extension, such as subjectAltName"
        }
        _ => return text,
    };
    plain.to_owned()
}

/// Returns the process's default crypto provider if the application has installed one, and otherwise `ring`.
#[allow(deprecated, reason = "ring lacks post-quantum key exchange, but compiles much faster")]
fn crypto_provider() -> Arc<CryptoProvider> {
    CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(rustls::crypto::ring::default_provider()))
}

fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let text = files::read(file, AllowedFileReaders::Anybody)?;
    let found: Option<Vec<_>> = CertificateDer::pem_slice_iter(text.as_bytes()).map(|one| one.ok()).collect();
    found
        .filter(|found| !found.is_empty())
        .ok_or_else(|| invalid_file_error(file, "expected certificates in PEM format"))
}

/// Returns the client's principal: the last (most specific) common name of its certificate, or `ANONYMOUS` without a
/// certificate. Returns `None` if the certificate has no common name.
pub(in crate::server) fn principal_of(connection: &ServerConnection) -> Option<String> {
    let Some([leaf, ..]) = connection.peer_certificates() else { return Some(ANONYMOUS.to_owned()) };
    let certificate = Certificate::from_der(leaf).ok()?;
    let name = certificate.tbs_certificate().subject().iter().filter(|part| part.oid == COMMON_NAME).last()?;
    String::from_utf8(name.value.value().to_vec()).ok()
}
