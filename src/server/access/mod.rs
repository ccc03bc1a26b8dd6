//! Authentication and authorization: TLS certificates, SASL users and ACL rules, reloaded when their files change.

mod files;
mod rules;
mod sasl;
mod tls;
mod users;

use rules::Rules;
pub(super) use rules::{Operation, Resource};
pub(super) use sasl::{Exchange, Step};
use tls::Tls;
pub(super) use tls::{Chain, explain, principal_of};
use tokio::sync::watch;
pub(super) use users::Users;
pub use users::{remove_user, set_password};

use self::files::Loaded;
use crate::config::ServerConfig;
use crate::error::Result;
use crate::sync::Arc;

/// Kafka's principal for clients that do not authenticate.
pub(super) const ANONYMOUS: &str = "ANONYMOUS";

pub(super) struct Access {
    tls: Option<Loaded<Tls>>,
    users: Option<Loaded<Users>>,
    rules: Option<Loaded<Rules>>,
    /// Notifies connections when the TLS files or the users have been reloaded.
    changes: watch::Sender<()>,
}

impl Access {
    pub(super) fn load(config: &ServerConfig) -> Result<Self> {
        let tls = config.get_ssl_identity().map(|(certificate, key)| {
            let files = [certificate, key].into_iter().chain(config.get_ssl_ca_location());
            let client_auth = config.get_ssl_client_auth();
            Loaded::new(files, move |files| tls::load(&files[0], &files[1], files.get(2), client_auth))
        });
        let users = config.get_credentials_file().map(|file| Loaded::new([file], |files| Users::read(&files[0])));
        let rules = config.get_acl_file().map(|file| Loaded::new([file], |files| Rules::read(&files[0])));
        Ok(Access {
            tls: tls.transpose()?,
            users: users.transpose()?,
            rules: rules.transpose()?,
            changes: watch::Sender::new(()),
        })
    }

    pub(super) fn has_files(&self) -> bool {
        self.tls.is_some() || self.users.is_some() || self.rules.is_some()
    }

    /// Reloads the files that have changed.
    pub(super) fn reload(&self) {
        if self.tls.as_ref().is_some_and(Loaded::reload) | self.users.as_ref().is_some_and(Loaded::reload) {
            self.changes.send_replace(());
        }
        self.rules.as_ref().map(Loaded::reload);
    }

    /// Subscribes to reloads of the TLS files and the users. The receiver starts out as changed, because a reload may
    /// have happened during the TLS handshake.
    pub(super) fn changes(&self) -> watch::Receiver<()> {
        let mut changes = self.changes.subscribe();
        changes.mark_changed();
        changes
    }

    pub(super) fn tls(&self) -> Option<Arc<Tls>> {
        self.tls.as_ref().map(Loaded::get)
    }

    pub(super) fn users(&self) -> Arc<Users> {
        self.users.as_ref().map(Loaded::get).unwrap_or_default()
    }

    pub(super) fn allows(&self, principal: &str, operation: Operation, resource: Resource<'_>) -> bool {
        self.rules.as_ref().is_none_or(|rules| rules.get().allow(principal, operation, resource))
    }
}
