//! The server side of SASL PLAIN (RFC 4616) and SCRAM (RFC 5802), as Kafka clients use them.

use base64::prelude::{BASE64_STANDARD as BASE64, Engine};
use subtle::ConstantTimeEq;
use uuid::Uuid;

use super::users::{Credential, Hash, Users};

const PLAIN: &str = "PLAIN";

/// The state of a SASL exchange, named after the message that the client must send next.
pub(in crate::server) enum Exchange {
    Plain,
    ScramFirst(Hash),
    ScramFinal(Box<Challenge>),
}

/// The state of a SCRAM exchange between the server's challenge and the client's proof.
pub(in crate::server) struct Challenge {
    hash: Hash,
    user: String,
    /// The base64-encoded GS2 header. The client must repeat it, along with both nonces.
    header: String,
    client_nonce: String,
    nonce: String,
    /// The client-first and server-first messages, which the proof signs.
    said: String,
}

/// The state after one SASL message from the client.
pub(in crate::server) enum Step {
    Next(Exchange),
    /// The client has authenticated as this user.
    Done(String),
}

impl Exchange {
    pub(in crate::server) fn mechanisms(with_plain: bool) -> impl Iterator<Item = &'static str> {
        Hash::ALL.into_iter().map(Hash::mechanism).chain(with_plain.then_some(PLAIN))
    }

    pub(in crate::server) fn begin(mechanism: &str, with_plain: bool) -> Option<Self> {
        let plain = (with_plain && mechanism == PLAIN).then_some(Exchange::Plain);
        Hash::of_mechanism(mechanism).map(Exchange::ScramFirst).or(plain)
    }

    /// Processes a client message and returns the next state and the response. Returns `None` if authentication fails;
    /// the client does not learn why.
    pub(in crate::server) fn step(self, users: &Users, message: &[u8]) -> Option<(Step, String)> {
        let message = str::from_utf8(message).ok()?;
        match self {
            Exchange::Plain => plain(users, message),
            Exchange::ScramFirst(hash) => challenge(users, hash, message),
            Exchange::ScramFinal(challenge) => verify(users, *challenge, message),
        }
    }
}

fn plain(users: &Users, message: &str) -> Option<(Step, String)> {
    let (acts_as, rest) = message.split_once('\0')?;
    let (user, password) = rest.split_once('\0')?;
    let known = users.credential(user, Hash::Sha256);
    let shown = Credential::derive(Hash::Sha256, password, &known.salt, known.iterations);
    let is_right = bool::from(shown.stored_key.ct_eq(&known.stored_key)) && !password.contains('\0');
    (is_right && ["", user].contains(&acts_as)).then(|| (Step::Done(user.to_owned()), String::new()))
}

fn challenge(users: &Users, hash: Hash, message: &str) -> Option<(Step, String)> {
    let (acts_as, bare) = message.strip_prefix(['n', 'y'])?.strip_prefix(',')?.split_once(',')?;
    let mut attributes = bare.split(',');
    // No unescaping is needed, because user names cannot contain `,` or `=`.
    let (user, client_nonce) = (attributes.next()?.strip_prefix("n=")?, attributes.next()?.strip_prefix("r=")?);
    if !acts_as.is_empty() && acts_as.strip_prefix("a=") != Some(user) {
        return None;
    }
    let known = users.credential(user, hash);
    let nonce = format!("{client_nonce}{}", Uuid::new_v4().simple());
    let answer = format!("r={nonce},s={},i={}", BASE64.encode(&known.salt), known.iterations);
    let challenge = Challenge {
        hash,
        user: user.to_owned(),
        header: BASE64.encode(message.strip_suffix(bare)?),
        client_nonce: client_nonce.to_owned(),
        nonce,
        said: format!("{bare},{answer}"),
    };
    Some((Step::Next(Exchange::ScramFinal(Box::new(challenge))), answer))
}

fn verify(users: &Users, challenge: Challenge, message: &str) -> Option<(Step, String)> {
    let Challenge { hash, user, header, client_nonce, nonce, said } = challenge;
    let (unproved, proof) = message.rsplit_once(",p=")?;
    let mut attributes = unproved.split(',');
    let (its_header, its_nonce) = (attributes.next()?.strip_prefix("c=")?, attributes.next()?.strip_prefix("r=")?);
    // Older librdkafka releases send their client nonce twice.
    if its_header != header || !["", &client_nonce].contains(&its_nonce.strip_suffix(&nonce)?) {
        return None;
    }
    let (known, signed) = (users.credential(&user, hash), format!("{said},{unproved}"));
    let signature = hash.sign(&known.stored_key, signed.as_bytes());
    let proof = BASE64.decode(proof).ok().filter(|proof| proof.len() == signature.len())?;
    let client_key: Vec<_> = proof.iter().zip(signature).map(|(proof, signature)| proof ^ signature).collect();
    let is_right = bool::from(hash.digest(&client_key).ct_eq(&known.stored_key));
    is_right
        .then(|| (Step::Done(user), format!("v={}", BASE64.encode(hash.sign(&known.server_key, signed.as_bytes())))))
}
