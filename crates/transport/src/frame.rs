//! Frames, the unit of data on a connection after the handshake. The format is described in
//! `docs/internals/formats/peer.md`.

use crate::types::Channel;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::fmt;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Bytes before the body: length (4), kind (1), channel (1), zero (2), call (8), checksum (8).
pub(super) const HEADER_BYTES: usize = 24;

/// Bytes of the header that the checksum covers.
const SUMMED_BYTES: usize = 16;

/// The type of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A message that expects no reply.
    Message,
    /// A call. The reply carries the same call number.
    Call,
    /// The result of a call.
    Answer,
    /// An error message in reply to a call.
    Refusal,
    /// A liveness probe, which expects a pong.
    Ping,
    /// The reply to a ping.
    Pong,
    /// The sender's identity has changed.
    Identity,
}

const KINDS: [Kind; 7] =
    [Kind::Message, Kind::Call, Kind::Answer, Kind::Refusal, Kind::Ping, Kind::Pong, Kind::Identity];

impl Kind {
    fn number(self) -> u8 {
        self as u8
    }
}

/// One frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) kind: Kind,
    pub(super) channel: Channel,
    /// The call number, for a call or its reply; otherwise zero.
    pub(super) call: u64,
    pub(super) body: Bytes,
}

/// A framing error. No later bytes on the connection can be trusted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BadFrame {
    /// The byte offset of the frame in the connection.
    offset: u64,
    what: String,
}

impl fmt::Display for BadFrame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "bad frame at byte {} of the connection: {}", self.offset, self.what)
    }
}

impl Frame {
    pub(super) fn bytes(&self) -> usize {
        HEADER_BYTES + self.body.len()
    }

    /// Appends the header to `to`. The caller writes the body after it, and must have checked the body's
    /// size.
    pub(super) fn put_header(&self, to: &mut BytesMut) {
        let mut summed = [0; SUMMED_BYTES];
        let mut rest = &mut summed[..];
        rest.put_u32_le(u32::try_from(self.body.len()).unwrap_or(u32::MAX));
        rest.put_u8(self.kind.number());
        rest.put_u8(self.channel.number());
        rest.put_u16_le(0);
        rest.put_u64_le(self.call);

        to.put_slice(&summed);
        to.put_u64_le(checksum(&summed, &self.body));
    }
}

/// Computes the checksum of the header's fields and the body.
fn checksum(summed: &[u8], body: &[u8]) -> u64 {
    xxh3_64_with_seed(body, xxh3_64(summed))
}

/// Decodes frames from the front of a read buffer.
#[derive(Debug)]
pub(super) struct Decoder {
    body_bytes_max: usize,
    offset: u64,
}

impl Decoder {
    pub(super) fn new(body_bytes_max: usize) -> Decoder {
        Decoder { body_bytes_max, offset: 0 }
    }

    /// Removes the next frame from `from`. If the frame is incomplete, [`Next::Wants`] gives the number of
    /// bytes that its header lacks, or else its body.
    pub(super) fn next(&mut self, from: &mut BytesMut) -> Result<Next, BadFrame> {
        let Some((summed, mut rest)) = from.split_at_checked(SUMMED_BYTES) else {
            return Ok(Next::Wants(HEADER_BYTES - from.len()));
        };

        let mut fields = summed;
        let length = fields.get_u32_le() as usize;
        let kind = fields.get_u8();
        let channel = fields.get_u8();
        let reserved = fields.get_u16_le();
        let call = fields.get_u64_le();

        // Check the length before reading the body or allocating memory for it.
        if length > self.body_bytes_max {
            let limit = self.body_bytes_max;
            return Err(self.bad(format!("its body length of {length} bytes exceeds the limit of {limit}")));
        }

        let kind = KINDS.get(usize::from(kind)).copied();
        let kind = kind.ok_or_else(|| self.bad("its kind is unknown".into()))?;
        let channel = Channel::of(channel).ok_or_else(|| self.bad("its channel is unknown".into()))?;
        if reserved != 0 {
            return Err(self.bad("its reserved bytes are not zero".into()));
        }

        let frame_bytes = HEADER_BYTES + length;
        if from.len() < frame_bytes {
            return Ok(Next::Wants(frame_bytes - from.len()));
        }

        let expected = rest.get_u64_le();
        let found = checksum(summed, rest.get(..length).unwrap_or_default());
        if expected != found {
            return Err(self.bad(format!("checksum mismatch: expected {expected:016x}, found {found:016x}")));
        }

        let mut frame = from.split_to(frame_bytes);
        frame.advance(HEADER_BYTES);
        self.offset += frame_bytes as u64;
        Ok(Next::Frame(Frame { kind, channel, call, body: frame.freeze() }))
    }

    fn bad(&self, what: String) -> BadFrame {
        BadFrame { offset: self.offset, what }
    }
}

/// The result of decoding the next frame.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// A complete frame.
    Frame(Frame),
    /// The frame is incomplete. This many more bytes are needed to complete its header or its body.
    Wants(usize),
}

/// Decodes all frames in `bytes` and returns their number.
#[cfg(any(test, feature = "fuzzing"))]
pub fn decode_all(bytes: &[u8]) -> Result<usize, String> {
    let mut decoder = Decoder::new(1 << 16);
    let mut rest = BytesMut::from(bytes);
    let mut frames = 0;
    while let Next::Frame(_) = decoder.next(&mut rest).map_err(|bad| bad.to_string())? {
        frames += 1;
    }
    Ok(frames)
}

/// Returns one encoded frame of each kind, concatenated.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn one_of_each() -> BytesMut {
    let mut bytes = BytesMut::new();
    for (call, kind) in (7..).zip(KINDS) {
        let frame = Frame { kind, channel: Channel::Forward, call, body: Bytes::from_static(b"some body") };
        frame.put_header(&mut bytes);
        bytes.put_slice(&frame.body);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn frame() -> impl Strategy<Value = Frame> {
        let body = proptest::collection::vec(any::<u8>(), 0..300);
        (0..KINDS.len(), 0..4_u8, any::<u64>(), body).prop_map(|(kind, channel, call, body)| Frame {
            kind: KINDS[kind],
            channel: Channel::of(channel).unwrap(),
            call,
            body: body.into(),
        })
    }

    fn encode(frames: &[Frame]) -> BytesMut {
        let mut bytes = BytesMut::new();
        for frame in frames {
            frame.put_header(&mut bytes);
            bytes.put_slice(&frame.body);
        }
        bytes
    }

    /// Feeds the bytes to a decoder in pieces that end at `cuts`, and collects the frames.
    fn decode(bytes: &[u8], cuts: &[usize], most: usize) -> Result<Vec<Frame>, BadFrame> {
        let (mut decoder, mut buffer, mut frames) = (Decoder::new(most), BytesMut::new(), Vec::new());
        let mut ends: Vec<_> = cuts.iter().map(|cut| cut % (bytes.len() + 1)).collect();
        ends.sort_unstable();
        ends.push(bytes.len());
        let mut from = 0;
        for end in ends {
            buffer.extend_from_slice(&bytes[from..end]);
            from = end;
            loop {
                match decoder.next(&mut buffer)? {
                    Next::Frame(frame) => frames.push(frame),
                    Next::Wants(more) => {
                        assert!(more > 0);
                        break;
                    }
                }
            }
        }
        Ok(frames)
    }

    proptest! {
        #[test]
        fn frames_round_trip_however_the_input_is_split(frames in proptest::collection::vec(frame(), 0..6), cuts in proptest::collection::vec(any::<usize>(), 0..8)) {
            prop_assert_eq!(decode(&encode(&frames), &cuts, 300), Ok(frames));
        }

        #[test]
        fn a_flipped_bit_is_detected_or_leaves_the_frame_incomplete(frames in proptest::collection::vec(frame(), 1..4), at in any::<usize>(), bit in 0..8_u8) {
            let mut bytes = encode(&frames);
            let at = at % bytes.len();
            bytes[at] ^= 1_u8 << bit;
            // If the flipped bit increases a frame's length, the decoder waits for more bytes instead of
            // failing. It must then have decoded only a prefix of the frames.
            if let Ok(found) = decode(&bytes, &[], 300) {
                prop_assert!(found.len() < frames.len() && frames.starts_with(&found));
            }
        }

        #[test]
        fn any_bytes_are_read_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200), cuts in proptest::collection::vec(any::<usize>(), 0..4)) {
            let _ = decode(&bytes, &cuts, 1 << 20);
        }
    }

    #[test]
    fn an_oversized_frame_is_rejected_before_its_body_arrives() {
        let frame = Frame { kind: Kind::Call, channel: Channel::Forward, call: 7, body: vec![1; 101].into() };
        let bytes = encode(std::slice::from_ref(&frame));
        let bad = decode(&bytes[..HEADER_BYTES], &[], 100).unwrap_err();
        assert_eq!(
            bad.to_string(),
            "bad frame at byte 0 of the connection: its body length of 101 bytes exceeds the limit of 100"
        );
        let mut rest = BytesMut::from(&bytes[..HEADER_BYTES + 1]);
        assert_eq!(Decoder::new(101).next(&mut rest), Ok(Next::Wants(100)));
        assert_eq!(decode(&bytes, &[], 101), Ok(vec![frame]));
    }
}
