//! Performs the handshake on a new TCP connection, as the dialling or the accepting side.

use crate::connection::Io;
use crate::handshake::{
    Answer, GREETING_BYTES, Greeting, Hello, Purpose, Record, Side, check_same_cluster,
    check_secret_presence, is_proven, judge, prove,
};
use crate::handshake::{HAS_NO_TLS, OLD_RELEASE, SECRET_MISSING, SECRETS_DIFFER};
use crate::tls::{self, Tls};
use crate::types::{Identity, Secret};
use bytes::Bytes;
use kvorum_sync::StoreId;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// This node's parameters for every handshake.
#[derive(Clone)]
pub(super) struct SessionRules<'a> {
    pub(super) identity: Identity,
    pub(super) lanes: u8,
    pub(super) secret: Option<&'a Secret>,
    pub(super) previous_secret: Option<Option<&'a Secret>>,
    pub(super) tls: Option<Tls>,
    pub(super) is_tls_optional: bool,
}

/// The parameters of one outgoing connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct DialRequest {
    pub(super) purpose: Purpose,
    pub(super) session: u64,
    /// The id of the node that is expected at the dialled address.
    pub(super) expected: Option<StoreId>,
}

/// A connection that has completed the handshake.
pub(super) struct Established {
    pub(super) io: Box<dyn Io>,
    /// The handshake message in which the other node stated its identity and the connection's parameters.
    pub(super) hello: Hello,
}

/// An incoming connection whose other side has been verified, but not yet accepted or refused.
pub(super) struct IncomingConnection {
    pub(super) hello: Hello,
    io: Box<dyn Io>,
    proof: Bytes,
}

impl IncomingConnection {
    /// Accepts the connection by sending the last message of the handshake.
    pub(super) async fn welcome(mut self) -> Result<Box<dyn Io>, String> {
        self.io.write_all(&Record::Proof(self.proof).encode()).await.map_err(ended)?;
        self.io.flush().await.map_err(ended)?;
        Ok(self.io)
    }

    pub(super) async fn refuse(mut self, reason: String) -> String {
        refuse(&mut *self.io, &reason).await;
        reason
    }
}

/// The prefix of the error for an address where nothing is listening, because the other node is down or has
/// not started yet.
pub(super) const UNREACHABLE: &str = "it cannot be reached: ";

/// Connects to `address` and performs the handshake. Tries again in plaintext if TLS is optional and the other node has
/// no certificate, and with the previous cluster secret (which may be none) if the secrets do not match.
pub(super) async fn dial(
    rules: &SessionRules<'_>,
    address: &str,
    request: DialRequest,
) -> Result<Established, String> {
    let mut rules = rules.clone();
    loop {
        let dialled = dial_once(&rules, address, request).await;
        // Each fallback removes its own condition from `rules`, so it is tried at most once.
        match dialled.as_ref().map_err(String::as_str) {
            Err(HAS_NO_TLS) if rules.is_tls_optional && rules.tls.is_some() => rules.tls = None,
            Err(SECRET_MISSING | SECRETS_DIFFER) if rules.previous_secret.is_some() => {
                rules.secret = rules.previous_secret.take().flatten();
            }
            _ => return dialled,
        }
    }
}

/// Makes one attempt to connect: exchanges greetings, starts TLS if `rules` has it, checks the other node's identity, and
/// exchanges proofs of the cluster secret. The error is the reason for the failure.
async fn dial_once(
    rules: &SessionRules<'_>,
    address: &str,
    request: DialRequest,
) -> Result<Established, String> {
    let mut stream = TcpStream::connect(address).await.map_err(|error| format!("{UNREACHABLE}{error}"))?;
    stream.set_nodelay(true).map_err(ended)?;

    let greeting = Greeting::new(request.purpose, rules.tls.is_some());
    let greeting_bytes = greeting.encode();
    stream.write_all(&greeting_bytes).await.map_err(ended)?;

    let mut answer_bytes = [0; GREETING_BYTES];
    stream.read_exact(&mut answer_bytes).await.map_err(ended)?;
    let answer = Answer::decode(&answer_bytes)?;
    // This fails if the other node has rejected the greeting.
    answer.reason(answer.versions)?;

    let mut io: Box<dyn Io> = match &rules.tls {
        Some(tls) => tls.connect(address, stream).await?,
        None => Box::new(stream),
    };

    let own_hello = Record::Hello(rules.hello(request.purpose, request.session)?).encode();
    io.write_all(&own_hello).await.map_err(ended)?;
    io.flush().await.map_err(ended)?;

    let (hello, peer_hello) = read_hello(&mut *io).await?;
    if let Err(reason) = rules.judge(&hello, request.expected) {
        refuse(&mut *io, &reason).await;
        return Err(reason);
    }

    // The proofs cover all earlier messages, with both sides' random challenges, so they cannot be replayed.
    let transcript: [&[u8]; 4] = [&greeting_bytes, &answer_bytes, &own_hello, &peer_hello];
    let proof = prove(rules.secret, Side::Dialer, &transcript);
    io.write_all(&Record::Proof(proof).encode()).await.map_err(ended)?;
    io.flush().await.map_err(ended)?;

    let (Record::Proof(proof), _) = read_record(&mut *io).await? else { return Err(out_of_order()) };
    if !is_proven(rules.secret, Side::Acceptor, &transcript, &proof) {
        return Err("it does not know the cluster secret".into());
    }
    Ok(Established { io, hello })
}

/// Reads the greeting of a node that connected.
pub(super) async fn read_greeting(
    stream: &mut TcpStream,
) -> Result<(Greeting, [u8; GREETING_BYTES]), String> {
    let mut bytes = [0; GREETING_BYTES];
    stream.read_exact(&mut bytes).await.map_err(ended)?;
    Ok((Greeting::decode(&bytes)?, bytes))
}

/// Performs the handshake on an incoming connection whose greeting has been read. Accepts plaintext if TLS is optional,
/// and the previous cluster secret as well as the current one. The caller sends the last message, with `welcome` or
/// `refuse`.
pub(super) async fn accept(
    rules: &SessionRules<'_>,
    mut stream: TcpStream,
    (greeting, greeting_bytes): (Greeting, [u8; GREETING_BYTES]),
) -> Result<IncomingConnection, String> {
    stream.set_nodelay(true).map_err(ended)?;
    let mut rules = rules.clone();
    if rules.is_tls_optional && !greeting.tls {
        rules.tls = None;
    }

    let answer = Answer::to(&greeting, rules.tls.is_some());
    let answer_bytes = answer.encode();
    stream.write_all(&answer_bytes).await.map_err(ended)?;
    // This fails if the answer has rejected the greeting.
    answer.reason(greeting.versions)?;

    let mut io: Box<dyn Io> = match &rules.tls {
        Some(tls) => tls.accept(stream).await?,
        None => Box::new(stream),
    };

    let (hello, peer_hello) = read_hello(&mut *io).await?;
    // The candidates are the current secret and the previous one, either of which may be "no secret". Only those
    // remain that agree with the other node on whether there is one; its proof then shows which it has.
    let secrets = std::iter::once(rules.secret).chain(rules.previous_secret);
    let mut secrets = secrets.filter(|secret| secret.is_some() == hello.secret);
    rules.secret = secrets.clone().next().unwrap_or(rules.secret);

    let judged = rules.judge(&hello, None);
    let judged =
        judged.and_then(|()| if hello.purpose == greeting.purpose { Ok(()) } else { Err(out_of_order()) });
    if let Err(reason) = judged {
        refuse(&mut *io, &reason).await;
        return Err(reason);
    }

    let own_hello = Record::Hello(rules.hello(hello.purpose, hello.session)?).encode();
    io.write_all(&own_hello).await.map_err(ended)?;
    io.flush().await.map_err(ended)?;

    let (Record::Proof(proof), _) = read_record(&mut *io).await? else { return Err(out_of_order()) };
    let transcript: [&[u8]; 4] = [&greeting_bytes, &answer_bytes, &peer_hello, &own_hello];
    let Some(secret) = secrets.find(|secret| is_proven(*secret, Side::Dialer, &transcript, &proof)) else {
        refuse(&mut *io, SECRETS_DIFFER).await;
        return Err(SECRETS_DIFFER.into());
    };
    Ok(IncomingConnection { io, hello, proof: prove(secret, Side::Acceptor, &transcript) })
}

impl SessionRules<'_> {
    /// Builds this node's hello for one connection, with a fresh random challenge for the proof of the cluster secret.
    fn hello(&self, purpose: Purpose, session: u64) -> Result<Hello, String> {
        let mut nonce = [0; 32];
        getrandom::fill(&mut nonce)
            .map_err(|error| format!("cannot get random bytes from the system: {error}"))?;

        let identity = self.identity.clone();
        let lanes = self.lanes;
        let secret = self.secret.is_some();
        Ok(Hello { identity, purpose, session, lanes, is_old_release: false, secret, nonce })
    }

    /// Checks the other node's hello. Fails if that node is in another cluster or of an old release, if only one side has a
    /// cluster secret, if it has this node's store id (except for a one-off call), or if it is not the `expected` node.
    fn judge(&self, hello: &Hello, expected: Option<StoreId>) -> Result<(), String> {
        let check_identity = if hello.purpose == Purpose::Ask { check_same_cluster } else { judge };
        check_identity(&self.identity, &hello.identity)?;
        if hello.is_old_release {
            return Err(OLD_RELEASE.into());
        }
        check_secret_presence(self.secret.is_some(), hello.secret)?;

        match expected {
            Some(StoreId(expected)) if expected != hello.identity.store.0 => {
                let Identity { store: StoreId(store), name, .. } = &hello.identity;
                Err(format!("{name} has store {store:016x} there, and {expected:016x} was expected"))
            }
            _ => Ok(()),
        }
    }
}

async fn read_hello(io: &mut dyn Io) -> Result<(Hello, Bytes), String> {
    match read_record(io).await? {
        (Record::Hello(hello), bytes) => Ok((hello, bytes)),
        _ => Err(out_of_order()),
    }
}

/// Reads a handshake record, which begins with its length in four bytes. Also returns its raw bytes, for the transcript
/// that the proofs cover. A refusal is returned as an error.
async fn read_record(io: &mut dyn Io) -> Result<(Record, Bytes), String> {
    let mut bytes = vec![0; 4];
    io.read_exact(&mut bytes).await.map_err(ended)?;

    let length = Record::length(&bytes)?.ok_or_else(out_of_order)?;
    bytes.resize(length, 0);
    io.read_exact(bytes.get_mut(4..).unwrap_or_default()).await.map_err(ended)?;

    match Record::decode(&bytes)? {
        Record::Refusal(reason) => Err(reason),
        record => Ok((record, bytes.into())),
    }
}

/// Sends the reason for a refusal. Errors are ignored, since the other side may already be gone.
async fn refuse(io: &mut dyn Io, reason: &str) {
    let written = io.write_all(&Record::Refusal(reason.to_owned()).encode()).await;
    if written.is_ok() && io.flush().await.is_ok() {
        let _ = io.shutdown().await;
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it maps an error")]
fn ended(error: io::Error) -> String {
    if tls::is_tls_error(&error) {
        return tls::failed(&error);
    }
    format!("the connection ended during the handshake: {error}")
}

fn out_of_order() -> String {
    "unexpected message during the handshake".into()
}
