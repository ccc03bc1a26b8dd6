//! Authentication and authorization: TLS certificates, SASL users and ACL rules, reloaded when their files change.

mod files;
mod rules;
mod sasl;
mod tls;
mod users;

use rules::AclRules;
pub(super) use rules::{AclBinding, Operation, Resource};
pub(super) use sasl::{SaslExchange, SaslProgress};
use tls::TlsContext;
pub(super) use tls::{ClientCertChain, describe_tls_error, principal_of};
use tokio::sync::watch;
pub(super) use users::Users;
pub use users::{list_users, remove_user, set_password};

use self::files::Reloadable;
use crate::config::ServerConfig;
use crate::error::Result;
use crate::sync::Arc;

/// Kafka's principal for clients that do not authenticate.
pub(super) const ANONYMOUS: &str = "ANONYMOUS";

pub(super) struct AccessControl {
    tls: Option<Reloadable<TlsContext>>,
    users: Option<Reloadable<Users>>,
    rules: Option<Reloadable<AclRules>>,
    /// Notifies connections when the TLS files or the users have been reloaded.
    reload_notifications: watch::Sender<()>,
}

impl AccessControl {
    pub(super) fn load(config: &ServerConfig) -> Result<Self> {
        let tls = config.ssl_certificate_and_key_paths().map(|(certificate, key)| {
            let files = [certificate, key].into_iter().chain(config.get_ssl_ca_location());
            let client_auth = config.get_ssl_client_auth();
            Reloadable::new(files, move |files| tls::load(&files[0], &files[1], files.get(2), client_auth))
        });
        let users = config.get_credentials_file().map(|file| Reloadable::new([file], |files| Users::read(&files[0])));
        let rules = config.get_acl_file().map(|file| Reloadable::new([file], |files| AclRules::read(&files[0])));
        Ok(AccessControl {
            tls: tls.transpose()?,
            users: users.transpose()?,
            rules: rules.transpose()?,
            reload_notifications: watch::Sender::new(()),
        })
    }

    pub(super) fn has_reloadable_files(&self) -> bool {
        self.tls.is_some() || self.users.is_some() || self.rules.is_some()
    }

    /// Reloads the files that have changed.
    pub(super) fn reload(&self) {
        if self.tls.as_ref().is_some_and(Reloadable::reload) | self.users.as_ref().is_some_and(Reloadable::reload) {
            self.reload_notifications.send_replace(());
        }
        self.rules.as_ref().map(Reloadable::reload);
    }

    /// Returns a receiver that is notified whenever the TLS files or the SASL credentials are reloaded. It starts with
    /// a pending notification, because a reload may have happened during the connection's TLS handshake.
    pub(super) fn reload_notifications(&self) -> watch::Receiver<()> {
        let mut changes = self.reload_notifications.subscribe();
        changes.mark_changed();
        changes
    }

    pub(super) fn tls(&self) -> Option<Arc<TlsContext>> {
        self.tls.as_ref().map(Reloadable::get)
    }

    pub(super) fn users(&self) -> Arc<Users> {
        self.users.as_ref().map(Reloadable::get).unwrap_or_default()
    }

    /// Returns the current rules in Kafka's form, or `None` if there is no ACL file.
    pub(super) fn acl_bindings(&self) -> Option<Vec<AclBinding>> {
        self.rules.as_ref().map(|rules| rules.get().bindings())
    }

    pub(super) fn allows(&self, principal: &str, operation: Operation, resource: Resource<'_>) -> bool {
        self.rules.as_ref().is_none_or(|rules| rules.get().is_allowed(principal, operation, resource))
    }
}
