//! The server side of SASL PLAIN (RFC 4616) and SCRAM (RFC 5802), as Kafka clients use them.

use base64::prelude::{BASE64_STANDARD as BASE64, Engine};
use subtle::ConstantTimeEq;
use uuid::Uuid;

use super::users::{Credential, ScramHash, Users};

const PLAIN: &str = "PLAIN";

/// The state of a SASL exchange, named after the message that the client must send next.
pub(in crate::server) enum SaslExchange {
    Plain,
    ScramFirst(ScramHash),
    ScramFinal(Box<ScramChallenge>),
}

/// The state of a SCRAM exchange between the server's challenge and the client's proof.
pub(in crate::server) struct ScramChallenge {
    hash: ScramHash,
    user: String,
    /// The base64-encoded GS2 header (RFC 5802) from the client's first message. The client's final message must repeat
    /// this header and the client and server nonces.
    header: String,
    client_nonce: String,
    nonce: String,
    /// The client's first SCRAM message and the server's reply. The client's proof is a signature over this text and
    /// its final message.
    transcript: String,
}

/// The state after one SASL message from the client.
pub(in crate::server) enum SaslProgress {
    Next(SaslExchange),
    /// The client has authenticated as this user.
    Authenticated(String),
}

impl SaslExchange {
    pub(in crate::server) fn mechanisms(with_plain: bool) -> impl Iterator<Item = &'static str> {
        ScramHash::ALL.into_iter().map(ScramHash::mechanism).chain(with_plain.then_some(PLAIN))
    }

    pub(in crate::server) fn begin(mechanism: &str, with_plain: bool) -> Option<Self> {
        let plain = (with_plain && mechanism == PLAIN).then_some(SaslExchange::Plain);
        ScramHash::from_mechanism(mechanism).map(SaslExchange::ScramFirst).or(plain)
    }

    /// Processes a client message and returns the next state and the response. Returns `None` if authentication fails;
    /// the client does not learn why.
    pub(in crate::server) fn step(self, users: &Users, message: &[u8]) -> Option<(SaslProgress, String)> {
        let message = str::from_utf8(message).ok()?;
        match self {
            SaslExchange::Plain => authenticate_plain(users, message),
            SaslExchange::ScramFirst(hash) => create_scram_challenge(users, hash, message),
            SaslExchange::ScramFinal(challenge) => verify_scram_proof(users, *challenge, message),
        }
    }
}

fn authenticate_plain(users: &Users, message: &str) -> Option<(SaslProgress, String)> {
    let (authorization_id, rest) = message.split_once('\0')?;
    let (user, password) = rest.split_once('\0')?;
    let credential = users.credential(user, ScramHash::Sha256);
    let presented = Credential::derive(ScramHash::Sha256, password, &credential.salt, credential.iterations);
    let is_valid = bool::from(presented.stored_key.ct_eq(&credential.stored_key)) && !password.contains('\0');
    (is_valid && ["", user].contains(&authorization_id))
        .then(|| (SaslProgress::Authenticated(user.to_owned()), String::new()))
}

fn create_scram_challenge(users: &Users, hash: ScramHash, message: &str) -> Option<(SaslProgress, String)> {
    let (authorization_id, bare) = message.strip_prefix(['n', 'y'])?.strip_prefix(',')?.split_once(',')?;
    let mut attributes = bare.split(',');
    // No unescaping is needed, because user names cannot contain `,` or `=`.
    let (user, client_nonce) = (attributes.next()?.strip_prefix("n=")?, attributes.next()?.strip_prefix("r=")?);
    if !authorization_id.is_empty() && authorization_id.strip_prefix("a=") != Some(user) {
        return None;
    }
    let credential = users.credential(user, hash);
    let nonce = format!("{client_nonce}{}", Uuid::new_v4().simple());
    let response = format!("r={nonce},s={},i={}", BASE64.encode(&credential.salt), credential.iterations);
    let challenge = ScramChallenge {
        hash,
        user: user.to_owned(),
        header: BASE64.encode(message.strip_suffix(bare)?),
        client_nonce: client_nonce.to_owned(),
        nonce,
        transcript: format!("{bare},{response}"),
    };
    Some((SaslProgress::Next(SaslExchange::ScramFinal(Box::new(challenge))), response))
}

fn verify_scram_proof(users: &Users, challenge: ScramChallenge, message: &str) -> Option<(SaslProgress, String)> {
    let ScramChallenge { hash, user, header, client_nonce, nonce, transcript } = challenge;
    let (without_proof, proof) = message.rsplit_once(",p=")?;
    let mut attributes = without_proof.split(',');
    let (received_header, received_nonce) =
        (attributes.next()?.strip_prefix("c=")?, attributes.next()?.strip_prefix("r=")?);
    // Older librdkafka releases send their client nonce twice.
    if received_header != header || !["", &client_nonce].contains(&received_nonce.strip_suffix(&nonce)?) {
        return None;
    }
    let (credential, signed) = (users.credential(&user, hash), format!("{transcript},{without_proof}"));
    let signature = hash.sign(&credential.stored_key, signed.as_bytes());
    let proof = BASE64.decode(proof).ok().filter(|proof| proof.len() == signature.len())?;
    let client_key: Vec<_> = proof.iter().zip(signature).map(|(proof, signature)| proof ^ signature).collect();
    let is_valid = bool::from(hash.digest(&client_key).ct_eq(&credential.stored_key));
    is_valid.then(|| {
        (
            SaslProgress::Authenticated(user),
            format!("v={}", BASE64.encode(hash.sign(&credential.server_key, signed.as_bytes()))),
        )
    })
}
