//! SASL authentication of one connection, and the check of which requests are allowed in each phase.

use bytes::Bytes;
use tokio::time::Instant;

use crate::server::access::{ClientCertChain, SaslExchange, SaslProgress};
use crate::server::client::Client;
use crate::server::protocol::{Api, ApiError, Disconnect, ErrorCode, RequestHeader, Response, message, text, wire};
use crate::server::threads::WorkQueue;
use crate::sync::Arc;
use crate::types::whole_millis;

pub(in crate::server) struct Authenticator {
    phase: AuthPhase,
    with_plain: bool,
    /// The version of the latest `SaslHandshake` request.
    handshake_version: Option<i16>,
    chain: Option<Box<ClientCertChain>>,
}

enum AuthPhase {
    /// The listener does not use SASL.
    NotNeeded,
    /// The client has not authenticated yet, and must do so before the `Instant`. The `SaslExchange` is `None` until
    /// the client has chosen a SASL mechanism.
    Pending(Instant, Option<SaslExchange>),
    /// The client is authenticated. Holds the session's expiry, if any (KIP-368), and the fingerprint of the password
    /// that was used.
    Authenticated(Option<Instant>, Vec<u8>),
}

const AUTHENTICATION_FAILED: &str = "authentication failed: wrong user or password";

/// A response, and an error if the connection must be closed after sending it.
pub(in crate::server) type SaslReply = (Response, Result<(), Disconnect>);

impl Authenticator {
    /// Creates the state of a new connection. With a `sasl_deadline`, the client must authenticate with SASL by then.
    pub(in crate::server) fn new(
        sasl_deadline: Option<Instant>,
        with_plain: bool,
        chain: Option<Box<ClientCertChain>>,
    ) -> Self {
        let phase = sasl_deadline.map_or(AuthPhase::NotNeeded, |deadline| AuthPhase::Pending(deadline, None));
        Authenticator { phase, with_plain, handshake_version: None, chain }
    }

    /// Returns the deadline for authentication, or `None` if none is pending.
    pub(in crate::server) fn deadline(&self) -> Option<Instant> {
        if let AuthPhase::Pending(deadline, _) = self.phase { Some(deadline) } else { None }
    }

    /// Fails if the client may not send a request of this type in its current authentication phase.
    pub(in crate::server) fn check_api_is_allowed(&self, client: &Client, api: Api) -> Result<(), Disconnect> {
        let reason = match (&self.phase, api) {
            (AuthPhase::NotNeeded, _) | (_, Api::ApiVersions | Api::SaslHandshake | Api::SaslAuthenticate) => {
                return Ok(());
            }
            (AuthPhase::Pending(..), _) => "the client has not authenticated with SASL",
            (AuthPhase::Authenticated(Some(end), _), _) if *end < Instant::now() => {
                "the SASL session expired and the client did not re-authenticate"
            }
            (AuthPhase::Authenticated(..), _) => return self.check_password_is_unchanged(client),
        };
        Err(Disconnect::because(reason))
    }

    /// Fails if the client's certificate or password is no longer valid after a reload.
    pub(in crate::server) fn revalidate_credentials(&self, client: &Client) -> Result<(), Disconnect> {
        match self.chain.as_ref().zip(client.server_context.access.tls()) {
            Some((chain, tls)) if !chain.is_accepted_by(&tls) => {
                Err(Disconnect::because("the client's certificate is no longer trusted"))
            }
            _ => self.check_password_is_unchanged(client),
        }
    }

    fn check_password_is_unchanged(&self, client: &Client) -> Result<(), Disconnect> {
        let AuthPhase::Authenticated(_, fingerprint) = &self.phase else { return Ok(()) };
        match client
            .principal()
            .is_some_and(|user| client.server_context.access.users().password_fingerprint(user) == Some(fingerprint))
        {
            true => Ok(()),
            false => Err(Disconnect::because("the user was removed, or the password was changed")),
        }
    }

    /// Handles a `SaslHandshake` or `SaslAuthenticate` request.
    pub(in crate::server) async fn handle_sasl_request(
        &mut self,
        client: &Arc<Client>,
        header: &RequestHeader,
        body: Bytes,
    ) -> Result<SaslReply, Disconnect> {
        let (response, error_message) = if header.api == Api::SaslHandshake {
            let request: wire::SaslHandshakeRequestData = header.decode(body)?;
            self.handshake_version = Some(header.version);
            let ApiError { error_code, error_message } =
                ApiError::from_result(self.handshake(client, request.mechanism.as_str()));
            let mechanisms = SaslExchange::mechanisms(self.with_plain).map(text).collect();
            let response = message!(wire::SaslHandshakeResponseData { error_code, mechanisms });
            (Response::encode(header, &response)?, error_message)
        } else {
            let message = header.decode::<wire::SaslAuthenticateRequestData>(body)?.auth_bytes;
            let response =
                self.authenticate(client, message).await.unwrap_or_else(|ApiError { error_code, error_message }| {
                    message!(wire::SaslAuthenticateResponseData { error_code, error_message })
                });
            (Response::encode(header, &response)?, response.error_message)
        };
        Ok((response, error_message.map_or(Ok(()), |reason| Err(Disconnect::because(reason)))))
    }

    /// Returns whether the next frame is a SASL token without a request header. Version 0 of `SaslHandshake` is followed
    /// by such tokens instead of `SaslAuthenticate` requests.
    pub(in crate::server) fn expects_bare_token(&self) -> bool {
        self.handshake_version == Some(0) && matches!(self.phase, AuthPhase::Pending(_, Some(_)))
    }

    /// Handles a [bare token](Self::expects_bare_token). The reply cannot carry an error, so a failure only closes the
    /// connection.
    pub(in crate::server) async fn handle_bare_token(
        &mut self,
        client: &Arc<Client>,
        token: Bytes,
    ) -> Result<SaslReply, Disconnect> {
        Ok(match self.authenticate(client, token).await {
            Ok(response) => (Response::bare_token(&response.auth_bytes)?, Ok(())),
            Err(_) => (Response::default(), Err(Disconnect::because(AUTHENTICATION_FAILED))),
        })
    }

    fn handshake(&mut self, client: &Client, mechanism: &str) -> Result<(), ApiError> {
        let deadline = match self.phase {
            AuthPhase::Pending(deadline, None) => deadline,
            AuthPhase::Authenticated(..) => Instant::now() + client.server_context.config.get_authentication_timeout(),
            AuthPhase::NotNeeded | AuthPhase::Pending(_, Some(_)) => return Err(illegal_sasl_state()),
        };
        let reason = "unsupported SASL mechanism: use SCRAM, or PLAIN over TLS";
        let exchange = SaslExchange::begin(mechanism, self.with_plain);
        let exchange = exchange.ok_or_else(|| ApiError::new(ErrorCode::UnsupportedSaslMechanism, reason))?;
        self.phase = AuthPhase::Pending(deadline, Some(exchange));
        Ok(())
    }

    async fn authenticate(
        &mut self,
        client: &Arc<Client>,
        message: Bytes,
    ) -> Result<wire::SaslAuthenticateResponseData, ApiError> {
        let failed = || ApiError::new(ErrorCode::SaslAuthenticationFailed, AUTHENTICATION_FAILED);
        let AuthPhase::Pending(_, next) = &mut self.phase else { return Err(illegal_sasl_state()) };
        let exchange = next.take().ok_or_else(illegal_sasl_state)?;
        let users = client.server_context.access.users();
        let known = Arc::clone(&users);
        let progress = client.run_blocking(WorkQueue::Authentication, move |_| exchange.step(&known, &message));
        let (progress, reply) = progress.await.ok().flatten().ok_or_else(failed)?;
        let mut response = message!(wire::SaslAuthenticateResponseData { auth_bytes: reply.into() });
        match progress {
            SaslProgress::Next(exchange) => *next = Some(exchange),
            SaslProgress::Authenticated(user) if client.set_principal(&user) => {
                let lifetime = client.server_context.config.get_connections_max_reauth();
                let end = (!lifetime.is_zero()).then(|| Instant::now() + lifetime);
                self.phase =
                    AuthPhase::Authenticated(end, users.password_fingerprint(&user).ok_or_else(failed)?.to_vec());
                response.session_lifetime_ms = whole_millis(lifetime);
            }
            SaslProgress::Authenticated(_) => return Err(failed()),
        }
        Ok(response)
    }
}

fn illegal_sasl_state() -> ApiError {
    ApiError::new(
        ErrorCode::IllegalSaslState,
        "unexpected SASL request: it is out of order, or the listener does not use SASL",
    )
}
