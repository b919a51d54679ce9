//! The handshake messages that two nodes exchange before the first frame, and the rules for rejecting a
//! connection. The format is described in `docs/internals/formats/peer.md`.

use crate::types::{Identity, Secret};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use hmac::{Hmac, KeyInit, Mac};
use kvorum_sync::{Lane, StoreId};
use sha2::Sha256;
use xxhash_rust::xxh3::xxh3_64;

const MAGIC: [u8; 8] = *b"KVRMPEER";

/// The range of supported protocol versions: that of this release and that of the previous one.
pub(super) const VERSION_MIN: u16 = 1;
pub(super) const VERSION_MAX: u16 = 1;

/// The size of a greeting and of the answer to it. It is the same in all protocol versions.
pub(super) const GREETING_BYTES: usize = 16;

/// The sizes of a record's header (length and kind), of its trailing checksum, and of its largest body.
const RECORD_HEADER_BYTES: usize = 5;
const CHECKSUM_BYTES: usize = 8;
pub(super) const RECORD_BYTES_MAX: usize = 4096;

/// The refusals after which a node tries its previous credentials. All releases use these words.
pub(super) const HAS_NO_TLS: &str = "one node requests TLS, the other has no certificate";
pub(super) const SECRET_MISSING: &str =
    "one node has a cluster secret, the other has none: give both the same --cluster-secret-file";
pub(super) const SECRETS_DIFFER: &str =
    "the cluster secrets of the two nodes differ: give both the same --cluster-secret-file";

/// The refusal of a node whose release this one cannot run beside.
pub(super) const OLD_RELEASE: &str = "one node runs release 0.4.0 or an earlier one: upgrade the cluster through release 0.5.0, or stop all nodes and then start them with the new release";

const NONCE_BYTES: usize = 32;
const NAME_BYTES_MAX: usize = 255;
const REASON_BYTES_MAX: usize = 1024;

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The control connection of a session between two nodes. The session begins and ends with this
    /// connection.
    Control,
    /// One of the numbered data connections (lanes) of a session between two nodes.
    Data(u8),
    /// One call, to a node that need not be a peer.
    Ask,
    /// The connection of a session for transfers between replicas.
    Bulk,
}

impl Purpose {
    pub(super) fn of_lane(lane: Lane) -> Purpose {
        match lane {
            Lane::Control => Purpose::Control,
            Lane::Data(number) => Purpose::Data(number),
            Lane::Bulk => Purpose::Bulk,
        }
    }

    /// Returns the lane of a connection that joins an existing session.
    pub(super) fn joining_lane(self) -> Option<Lane> {
        match self {
            Purpose::Data(number) => Some(Lane::Data(number)),
            Purpose::Bulk => Some(Lane::Bulk),
            Purpose::Control | Purpose::Ask => None,
        }
    }

    fn numbers(self) -> (u8, u8) {
        match self {
            Purpose::Control => (0, 0),
            Purpose::Data(lane) => (1, lane),
            Purpose::Ask => (2, 0),
            Purpose::Bulk => (3, 0),
        }
    }

    fn of(purpose: u8, lane: u8) -> Result<Purpose, String> {
        match (purpose, lane) {
            (0, 0) => Ok(Purpose::Control),
            (1, lane) => Ok(Purpose::Data(lane)),
            (2, 0) => Ok(Purpose::Ask),
            (3, 0) => Ok(Purpose::Bulk),
            _ => Err(format!("unknown connection purpose {purpose}.{lane}")),
        }
    }
}

/// The first bytes sent by the dialling side. They are in plain text even when TLS is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Greeting {
    pub(super) versions: (u16, u16),
    pub(super) purpose: Purpose,
    pub(super) tls: bool,
}

impl Greeting {
    pub(super) fn new(purpose: Purpose, tls: bool) -> Greeting {
        Greeting { versions: (VERSION_MIN, VERSION_MAX), purpose, tls }
    }

    pub(super) fn encode(self) -> [u8; GREETING_BYTES] {
        let (purpose, lane) = self.purpose.numbers();
        greeting_bytes(self.versions, [purpose, lane, u8::from(self.tls), 0])
    }

    pub(super) fn decode(bytes: &[u8; GREETING_BYTES]) -> Result<Greeting, String> {
        let (versions, [purpose, lane, tls, _]) = read_greeting(bytes)?;
        Ok(Greeting { versions, purpose: Purpose::of(purpose, lane)?, tls: tls == 1 })
    }
}

/// The answer to a greeting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Answer {
    pub(super) versions: (u16, u16),
    pub(super) verdict: Verdict,
}

/// Whether the connection is accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The connection is accepted. The TLS handshake follows if the dialling node asked for it, and then the
    /// remaining handshake messages.
    Accepted,
    /// This node requires TLS.
    WantsTls,
    /// This node has no TLS certificate.
    HasNoTls,
    /// The nodes have no protocol version in common.
    Versions,
}

const VERDICTS: [Verdict; 4] = [Verdict::Accepted, Verdict::WantsTls, Verdict::HasNoTls, Verdict::Versions];

impl Answer {
    /// Returns the answer to `greeting`. `tls` is whether this node uses TLS.
    pub(super) fn to(greeting: &Greeting, tls: bool) -> Answer {
        let verdict = match (version(greeting.versions), greeting.tls, tls) {
            (None, ..) => Verdict::Versions,
            (_, false, true) => Verdict::WantsTls,
            (_, true, false) => Verdict::HasNoTls,
            _ => Verdict::Accepted,
        };
        Answer { versions: (VERSION_MIN, VERSION_MAX), verdict }
    }

    pub(super) fn encode(self) -> [u8; GREETING_BYTES] {
        greeting_bytes(self.versions, [self.verdict as u8, 0, 0, 0])
    }

    pub(super) fn decode(bytes: &[u8; GREETING_BYTES]) -> Result<Answer, String> {
        let (versions, [verdict, ..]) = read_greeting(bytes)?;
        let verdict = VERDICTS.get(usize::from(verdict)).copied();
        let verdict = verdict.ok_or("unknown reply to the greeting")?;
        Ok(Answer { versions, verdict })
    }

    /// Returns the reason for a rejection as an error, worded so that it applies to either side. `theirs` is
    /// the other side's version range.
    pub(super) fn reason(self, theirs: (u16, u16)) -> Result<(), String> {
        let (least, most) = theirs;
        Err(match self.verdict {
            Verdict::Accepted => return Ok(()),
            Verdict::WantsTls => "one node requires TLS, the other has no certificate".into(),
            Verdict::HasNoTls => HAS_NO_TLS.into(),
            Verdict::Versions => format!(
                "no common version of the peer protocol: the other node speaks {least} to {most}, this one {VERSION_MIN} to {VERSION_MAX}. \
                 Upgrade one release at a time"
            ),
        })
    }
}

/// Returns the highest protocol version that both nodes support.
fn version((least, most): (u16, u16)) -> Option<u16> {
    let common = most.min(VERSION_MAX);
    (common >= least.max(VERSION_MIN)).then_some(common)
}

fn greeting_bytes((least, most): (u16, u16), last: [u8; 4]) -> [u8; GREETING_BYTES] {
    let mut bytes = [0; GREETING_BYTES];
    let mut rest = &mut bytes[..];
    rest.put_slice(&MAGIC);
    rest.put_u16_le(least);
    rest.put_u16_le(most);
    rest.put_slice(&last);
    bytes
}

fn read_greeting(bytes: &[u8; GREETING_BYTES]) -> Result<((u16, u16), [u8; 4]), String> {
    let mut rest = bytes.strip_prefix(&MAGIC).ok_or("it does not speak the peer protocol")?;
    let versions = (rest.get_u16_le(), rest.get_u16_le());
    let mut last = [0; 4];
    rest.copy_to_slice(&mut last);
    Ok((versions, last))
}

/// The record in which each side states its identity and the connection's parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) identity: Identity,
    pub(super) purpose: Purpose,
    /// The number of the connection's session, chosen by the dialling side.
    pub(super) session: u64,
    /// The number of data connections (lanes) that this side proposes for the session.
    pub(super) lanes: u8,
    /// Whether this side runs release 0.4.0 or an earlier one, whose hello lacks the last byte.
    pub(super) is_old_release: bool,
    /// Whether this side has a cluster secret.
    pub(super) secret: bool,
    /// This side's random challenge.
    pub(super) nonce: [u8; NONCE_BYTES],
}

/// A handshake message after the greeting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Record {
    Hello(Hello),
    /// The proof that this side knows the cluster secret; empty if there is no secret.
    Proof(Bytes),
    /// The reason why this side closes the connection.
    Refusal(String),
}

impl Record {
    /// Encodes the record as the length of its body, its kind, the body, and a checksum of all that.
    pub(super) fn encode(&self) -> Bytes {
        let mut body = BytesMut::new();
        let kind = match self {
            Record::Hello(hello) => {
                hello.put(&mut body);
                0
            }
            Record::Proof(proof) => {
                body.put_slice(proof);
                1
            }
            Record::Refusal(reason) => {
                body.put_slice(cut(reason, REASON_BYTES_MAX).as_bytes());
                2
            }
        };

        let mut bytes = BytesMut::with_capacity(RECORD_HEADER_BYTES + body.len() + CHECKSUM_BYTES);
        bytes.put_u32_le(u32::try_from(body.len()).unwrap_or(u32::MAX));
        bytes.put_u8(kind);
        bytes.put_slice(&body);
        let sum = xxh3_64(&bytes);
        bytes.put_u64_le(sum);
        bytes.freeze()
    }

    /// Returns the total size of the record that starts with `begin`, or `None` if more bytes are needed to
    /// tell.
    pub(super) fn length(begin: &[u8]) -> Result<Option<usize>, String> {
        let Some(mut length) = begin.get(..4) else { return Ok(None) };
        let body = length.get_u32_le() as usize;
        if body > RECORD_BYTES_MAX {
            return Err(format!(
                "a handshake record of {body} bytes exceeds the limit of {RECORD_BYTES_MAX}"
            ));
        }
        Ok(Some(RECORD_HEADER_BYTES + body + CHECKSUM_BYTES))
    }

    /// Decodes a complete record.
    pub(super) fn decode(bytes: &[u8]) -> Result<Record, String> {
        let truncated = || "truncated handshake record".to_owned();
        if Record::length(bytes)? != Some(bytes.len()) {
            return Err(truncated());
        }

        let (summed, mut sum) = bytes.split_at_checked(bytes.len() - CHECKSUM_BYTES).ok_or_else(truncated)?;
        if sum.get_u64_le() != xxh3_64(summed) {
            return Err("checksum mismatch in a handshake record".into());
        }

        let (header, body) = summed.split_at_checked(RECORD_HEADER_BYTES).ok_or_else(truncated)?;
        let kind = header.last();
        match kind {
            Some(0) => Hello::read(body).ok_or_else(truncated)?.map(Record::Hello),
            Some(1) => Ok(Record::Proof(Bytes::copy_from_slice(body))),
            Some(2) => Ok(Record::Refusal(printable(body))),
            _ => Err("unknown handshake record".into()),
        }
    }
}

impl Hello {
    fn put(&self, to: &mut BytesMut) {
        let (purpose, lane) = self.purpose.numbers();
        to.put_slice(&self.nonce);
        to.put_u8(purpose);
        to.put_u8(lane);
        to.put_u8(self.lanes);
        to.put_u8(u8::from(self.secret));
        to.put_u64_le(self.session);
        put_identity(&self.identity, to);
        to.put_u8(u8::from(!self.is_old_release));
    }

    /// Decodes a hello. Returns `None` if the body is truncated, and an error if the connection's purpose is unknown.
    fn read(mut body: &[u8]) -> Option<Result<Hello, String>> {
        let mut nonce = [0; NONCE_BYTES];
        body.try_copy_to_slice(&mut nonce).ok()?;
        let purpose = body.try_get_u8().ok()?;
        let lane = body.try_get_u8().ok()?;
        let lanes = body.try_get_u8().ok()?;
        let secret = body.try_get_u8().ok()? == 1;
        let session = body.try_get_u64_le().ok()?;

        let identity = read_identity(&mut body)?;
        let is_old_release = body.first() != Some(&1);

        let to_hello = |purpose| Hello { identity, purpose, session, lanes, is_old_release, secret, nonce };
        Some(Purpose::of(purpose, lane).map(to_hello))
    }
}

/// Encodes an identity. Readers ignore unknown trailing bytes, so later versions can append fields to a hello.
pub(super) fn put_identity(identity: &Identity, to: &mut BytesMut) {
    to.put_u64_le(identity.store.0);
    to.put_u8(u8::from(identity.cluster.is_some()));
    to.put_u128_le(identity.cluster.unwrap_or_default());
    to.put_u8(u8::from(identity.empty));
    to.put_u64_le(identity.map_version);
    let name = cut(&identity.name, NAME_BYTES_MAX);
    to.put_u16_le(u16::try_from(name.len()).unwrap_or(u16::MAX));
    to.put_slice(name.as_bytes());
    to.put_u64_le(identity.life);
}

/// Decodes an identity, or returns `None` if it is truncated. `life` may be missing, so that the oldest releases
/// are refused with the reason.
pub(super) fn read_identity(body: &mut &[u8]) -> Option<Identity> {
    let store = StoreId(body.try_get_u64_le().ok()?);
    let has_cluster = body.try_get_u8().ok()? == 1;
    let cluster = body.try_get_u128_le().ok()?;
    let empty = body.try_get_u8().ok()? == 1;
    let map_version = body.try_get_u64_le().ok()?;
    let name_bytes = body.try_get_u16_le().ok()?;
    let name = printable(body.split_off(..usize::from(name_bytes))?);
    let life = body.try_get_u64_le().unwrap_or_default();
    Some(Identity { store, name, cluster: has_cluster.then_some(cluster), empty, map_version, life })
}

/// Checks that two nodes may have a session, and returns the reason if not.
pub(super) fn judge(me: &Identity, other: &Identity) -> Result<(), String> {
    if me.store == other.store {
        return Err(
            "it has the same store id: it is this node itself, or a copy of its data directory".into()
        );
    }
    check_same_cluster(me, other)
}

/// Checks that two nodes do not belong to different clusters. This is the only identity check for a one-off
/// call outside a session: a node with the same id as this one may call, so that it can learn that its id is
/// in use.
pub(super) fn check_same_cluster(me: &Identity, other: &Identity) -> Result<(), String> {
    match (me.cluster, other.cluster) {
        (Some(mine), Some(theirs)) if mine != theirs => {
            let one = &me.name;
            let other = &other.name;
            Err(format!("{one} belongs to cluster {mine:032x}, {other} to cluster {theirs:032x}"))
        }
        _ => Ok(()),
    }
}

/// Checks that either both sides have a cluster secret or neither has.
pub(super) fn check_secret_presence(mine: bool, theirs: bool) -> Result<(), String> {
    if mine == theirs {
        return Ok(());
    }
    Err(SECRET_MISSING.into())
}

/// The side that proves knowledge of the secret. The two sides' proofs differ, so that a proof cannot be
/// reflected back to its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Dialer,
    Acceptor,
}

/// Computes one side's proof over the handshake transcript.
pub(super) fn prove(secret: Option<&Secret>, side: Side, transcript: &[&[u8]]) -> Bytes {
    secret.map_or_else(Bytes::new, |secret| {
        Bytes::copy_from_slice(&proof(secret, side, transcript).finalize().into_bytes())
    })
}

/// Verifies the other side's proof, in constant time.
pub(super) fn is_proven(secret: Option<&Secret>, side: Side, transcript: &[&[u8]], found: &[u8]) -> bool {
    secret.map_or(found.is_empty(), |secret| proof(secret, side, transcript).verify_slice(found).is_ok())
}

/// Returns the unfinalized HMAC of one side's label and the handshake transcript, keyed by the cluster secret. Each part
/// is prefixed with its length, so that different transcripts cannot give the same input.
fn proof(secret: &Secret, side: Side, transcript: &[&[u8]]) -> Hmac<Sha256> {
    #[expect(clippy::expect_used, reason = "a key of this function may have any length")]
    let mut mac = Hmac::<Sha256>::new_from_slice(secret.bytes()).expect("a key of any length");
    mac.update(match side {
        Side::Dialer => b"kvorum peer 1 dialer",
        Side::Acceptor => b"kvorum peer 1 acceptor",
    });

    for part in transcript {
        mac.update(&(part.len() as u64).to_le_bytes());
        mac.update(part);
    }
    mac
}

/// Truncates text to at most `bytes_max` bytes, at a character boundary.
fn cut(text: &str, bytes_max: usize) -> &str {
    text.get(..text.floor_char_boundary(bytes_max)).unwrap_or_default()
}

/// Sanitizes text from another node for logging.
fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).chars().map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect()
}

/// Runs every handshake decoder on `bytes`, for fuzzing.
#[cfg(any(test, feature = "fuzzing"))]
pub fn decode_handshake(bytes: &[u8]) -> Result<(), String> {
    if let Some(greeting) = bytes.first_chunk() {
        let _ = (Greeting::decode(greeting), Answer::decode(greeting));
    }
    let _ = read_identity(&mut &*bytes);

    let mut rest = bytes;
    while let Some(length) = Record::length(rest)? {
        let (record, behind) = rest.split_at_checked(length).ok_or("torn")?;
        Record::decode(record)?;
        rest = behind;
    }
    Ok(())
}

/// Example handshake messages, for tests and as a fuzzing corpus.
#[cfg(any(test, feature = "fuzzing"))]
#[path = "handshake_examples.rs"]
pub(crate) mod examples;

#[cfg(test)]
#[path = "handshake_tests.rs"]
mod tests;
