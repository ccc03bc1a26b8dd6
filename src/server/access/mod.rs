//! Who gets in, and what they may do: certificates, users and rules, as their files say at the moment.

mod files;
mod rules;
mod sasl;
mod tls;
mod users;

use rules::Rules;
pub(super) use rules::{Operation, Resource};
pub(super) use sasl::{Exchange, Step};
pub(super) use tls::{explain, principal_of};
use tokio_rustls::TlsAcceptor;
pub(super) use users::Users;
pub use users::{remove_user, set_password};

use self::files::Loaded;
use crate::config::ServerConfig;
use crate::error::Result;
use crate::sync::Arc;

/// Kafka's principal of clients that are not asked who they are.
pub(super) const ANONYMOUS: &str = "ANONYMOUS";

pub(super) struct Access {
    tls: Option<Loaded<TlsAcceptor>>,
    users: Option<Loaded<Users>>,
    rules: Option<Loaded<Rules>>,
}

impl Access {
    pub(super) fn load(config: &ServerConfig) -> Result<Self> {
        let tls = config.get_ssl_identity().map(|(certificate, key)| {
            let files = [certificate, key].into_iter().chain(config.get_ssl_ca_location());
            let client_auth = config.get_ssl_client_auth();
            Loaded::new(files, move |files| tls::acceptor(&files[0], &files[1], files.get(2), client_auth))
        });
        let users = config.get_credentials_file().map(|file| Loaded::new([file], |files| Users::read(&files[0])));
        let rules = config.get_acl_file().map(|file| Loaded::new([file], |files| Rules::read(&files[0])));
        Ok(Access { tls: tls.transpose()?, users: users.transpose()?, rules: rules.transpose()? })
    }

    pub(super) fn has_files(&self) -> bool {
        self.tls.is_some() || self.users.is_some() || self.rules.is_some()
    }

    /// Reads the files that have changed.
    pub(super) fn reload(&self) {
        self.tls.iter().for_each(Loaded::reload);
        self.users.iter().for_each(Loaded::reload);
        self.rules.iter().for_each(Loaded::reload);
    }

    pub(super) fn tls(&self) -> Option<Arc<TlsAcceptor>> {
        self.tls.as_ref().map(Loaded::get)
    }

    pub(super) fn users(&self) -> Arc<Users> {
        self.users.as_ref().map(Loaded::get).unwrap_or_default()
    }

    pub(super) fn allows(&self, principal: &str, operation: Operation, resource: Resource<'_>) -> bool {
        self.rules.as_ref().is_none_or(|rules| rules.get().allow(principal, operation, resource))
    }
}
