//! SASL authentication of one connection, and the check of which requests are allowed in each phase.

use bytes::Bytes;
use tokio::time::Instant;

use crate::server::access::{Chain, Exchange, Step};
use crate::server::client::Client;
use crate::server::protocol::{Answer, Api, Call, Disconnect, ErrorCode, Refused, text, wire};
use crate::server::threads::Lane;
use crate::sync::Arc;

pub(in crate::server) struct Login {
    phase: Phase,
    with_plain: bool,
    chain: Option<Box<Chain>>,
}

enum Phase {
    /// The listener does not use SASL.
    NotNeeded,
    /// The client must authenticate by this deadline. The exchange is set once the client has chosen a mechanism.
    Outside(Instant, Option<Exchange>),
    /// The client is authenticated. Holds the session's expiry, if any (KIP-368), and the fingerprint of the password
    /// that was used.
    Inside(Option<Instant>, Vec<u8>),
}

/// A response, and an error if the connection must be closed after sending it.
type Outcome = (Answer, Result<(), Disconnect>);

impl Login {
    pub(in crate::server) fn not_needed() -> Self {
        Login { phase: Phase::NotNeeded, with_plain: false, chain: None }
    }

    pub(in crate::server) fn by(deadline: Instant, with_plain: bool) -> Self {
        Login { phase: Phase::Outside(deadline, None), with_plain, chain: None }
    }

    /// Attaches the client's certificate chain, if it presented one.
    pub(in crate::server) fn with_chain(self, chain: Option<Box<Chain>>) -> Self {
        Login { chain, ..self }
    }

    /// Returns the deadline for authentication, or `None` if none is pending.
    pub(in crate::server) fn deadline(&self) -> Option<Instant> {
        if let Phase::Outside(deadline, _) = self.phase { Some(deadline) } else { None }
    }

    /// Fails if the client may not send a request of this type in its current authentication phase.
    pub(in crate::server) fn admit(&self, client: &Client, api: Api) -> Result<(), Disconnect> {
        let reason = match (&self.phase, api) {
            (Phase::NotNeeded, _) | (_, Api::ApiVersions | Api::SaslHandshake | Api::SaslAuthenticate) => return Ok(()),
            (Phase::Outside(..), _) => "the client has not authenticated with SASL",
            (Phase::Inside(Some(end), _), _) if *end < Instant::now() => {
                "the SASL session expired and the client did not re-authenticate"
            }
            (Phase::Inside(..), _) => return self.check_password(client),
        };
        Err(Disconnect::because(reason))
    }

    /// Fails if the client's certificate or password is no longer valid after a reload.
    pub(in crate::server) fn check_again(&self, client: &Client) -> Result<(), Disconnect> {
        match self.chain.as_ref().zip(client.node.access.tls()) {
            Some((chain, tls)) if !chain.is_accepted_by(&tls) => {
                Err(Disconnect::because("the client's certificate is no longer trusted"))
            }
            _ => self.check_password(client),
        }
    }

    fn check_password(&self, client: &Client) -> Result<(), Disconnect> {
        let Phase::Inside(_, proved) = &self.phase else { return Ok(()) };
        match client.principal().is_some_and(|user| client.node.access.users().fingerprint(user) == Some(proved)) {
            true => Ok(()),
            false => Err(Disconnect::because("the user was removed, or the password was changed")),
        }
    }

    /// Handles a `SaslHandshake` or `SaslAuthenticate` request.
    pub(in crate::server) async fn step(
        &mut self,
        client: &Arc<Client>,
        call: &Call,
        body: Bytes,
    ) -> Result<Outcome, Disconnect> {
        if call.api == Api::SaslHandshake {
            let request: wire::SaslHandshakeRequestData = call.decode(body)?;
            let Refused { error_code, error_message } = Refused::of(self.handshake(client, request.mechanism.as_str()));
            let mechanisms = Exchange::mechanisms(self.with_plain).map(text).collect();
            let response = wire::SaslHandshakeResponseData { error_code, mechanisms, ..Default::default() };
            return Ok((
                Answer::to(call, &response)?,
                error_message.map_or(Ok(()), |reason| Err(Disconnect::because(reason))),
            ));
        }
        let message = call.decode::<wire::SaslAuthenticateRequestData>(body)?.auth_bytes;
        let response =
            self.authenticate(client, message).await.unwrap_or_else(|Refused { error_code, error_message }| {
                wire::SaslAuthenticateResponseData { error_code, error_message, ..Default::default() }
            });
        Ok((
            Answer::to(call, &response)?,
            response.error_message.map_or(Ok(()), |reason| Err(Disconnect::because(reason))),
        ))
    }

    fn handshake(&mut self, client: &Client, mechanism: &str) -> Result<(), Refused> {
        let deadline = match self.phase {
            Phase::Outside(deadline, None) => deadline,
            Phase::Inside(..) => Instant::now() + client.node.config.get_authentication_timeout(),
            Phase::NotNeeded | Phase::Outside(_, Some(_)) => return Err(unexpected()),
        };
        let reason = "unsupported SASL mechanism: use SCRAM, or PLAIN over TLS";
        let exchange = Exchange::begin(mechanism, self.with_plain);
        let exchange = exchange.ok_or_else(|| Refused::new(ErrorCode::UnsupportedSaslMechanism, reason))?;
        self.phase = Phase::Outside(deadline, Some(exchange));
        Ok(())
    }

    async fn authenticate(
        &mut self,
        client: &Arc<Client>,
        message: Bytes,
    ) -> Result<wire::SaslAuthenticateResponseData, Refused> {
        let failed =
            || Refused::new(ErrorCode::SaslAuthenticationFailed, "authentication failed: wrong user or password");
        let Phase::Outside(_, next) = &mut self.phase else { return Err(unexpected()) };
        let exchange = next.take().ok_or_else(unexpected)?;
        let users = client.node.access.users();
        let known = Arc::clone(&users);
        let step = client.wait_for(Lane::Passwords, move |_| exchange.step(&known, &message));
        let (step, answer) = step.await.ok().flatten().ok_or_else(failed)?;
        let mut response = wire::SaslAuthenticateResponseData { auth_bytes: answer.into(), ..Default::default() };
        match step {
            Step::Next(exchange) => *next = Some(exchange),
            Step::Done(user) if client.identify(&user) => {
                let lifetime = client.node.config.get_connections_max_reauth();
                let end = (!lifetime.is_zero()).then(|| Instant::now() + lifetime);
                self.phase = Phase::Inside(end, users.fingerprint(&user).ok_or_else(failed)?.to_vec());
                response.session_lifetime_ms = i64::try_from(lifetime.as_millis()).unwrap_or(i64::MAX);
            }
            Step::Done(_) => return Err(failed()),
        }
        Ok(response)
    }
}

fn unexpected() -> Refused {
    Refused::new(
        ErrorCode::IllegalSaslState,
        "unexpected SASL request: it is out of order, or the listener does not use SASL",
    )
}
