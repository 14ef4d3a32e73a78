//! Gossip messages and their bytes. The format is described in docs/formats/gossip.md.
//!
//! Shape: version, kind, the sender's claim about itself, the fields of the kind, then claims about
//! members up to the end. The sender's id is not in the message: the connection gives it. Datagrams
//! and stream messages have the same format.
//! Invariants: decoding returns a value or an error, never panics, and uses memory in proportion to
//! the length of the input; an encoded message decodes to itself.

mod description;
mod reader;

use bytes::{BufMut, Bytes, BytesMut};
use shoal_protocol::id::NodeId;

use crate::claim::{Claim, Version};
use crate::member::Liveness;

pub(crate) use description::{Description, DescriptionBytes};
use reader::Reader;

/// One datagram or stream message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Message {
    /// The sender's claim about itself: alive or left.
    pub(crate) sender: Claim,
    pub(crate) body: Body,
    pub(crate) claims: Vec<ReceivedClaim>,
}

/// Kind of a message, with its fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Body {
    /// The receiver responds at once with an `Ack` of the same number.
    Ping { sequence: u32 },
    /// The probed member responded.
    Ack { sequence: u32 },
    /// The probed member has not responded yet, but the member asked to probe it is reachable.
    Nack { sequence: u32 },
    /// The receiver pings `target`. It sends `Ack` when the target responds, or `Nack` when it has
    /// not responded by 80 % of the timeout.
    PingRequest { sequence: u32, target: NodeId },
    /// Carries only news.
    News,
    /// Summary of the sender's list. A receiver with another summary sends `Claims`.
    PushPull { summary: u64 },
    /// All claims of the sender. The receiver sends `NewerClaims` with its own claims that win over
    /// them.
    Claims,
    /// Claims that win over those in the received `Claims`.
    NewerClaims,
    /// The receiver sends `Described` with the descriptions it knows of these members.
    Want { nodes: Vec<NodeId> },
    /// Claims with descriptions.
    Described,
}

/// A claim as received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReceivedClaim {
    pub(crate) claim: Claim,
    /// Not decoded yet.
    pub(crate) description: Option<Bytes>,
}

/// Why bytes could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    /// Another format version. The sender may be a newer one, so this is counted apart.
    #[error("unsupported format version {version}; this node reads version {VERSION}")]
    ForeignVersion { version: u8 },
    #[error("message ends in the middle of a field")]
    Truncated,
    #[error("message has {bytes} bytes; the limit is {BYTES_MAX}")]
    TooLarge { bytes: usize },
    #[error("invalid field value {value}")]
    BadValue { value: u64 },
    #[error("a text is not UTF-8, is too long, or has control characters")]
    BadText,
}

impl Message {
    pub(crate) fn decode(from: NodeId, bytes: &Bytes) -> Result<Self, Malformed> {
        if bytes.len() > BYTES_MAX {
            return Err(Malformed::TooLarge { bytes: bytes.len() });
        }

        let mut reader = Reader::new(bytes);
        let version = reader.u8()?;
        if version != VERSION {
            return Err(Malformed::ForeignVersion { version });
        }

        let kind = reader.u8()?;
        let state = match reader.u8()? {
            0 => Liveness::Alive,
            3 => Liveness::Left,
            value => return Err(Malformed::BadValue { value: value.into() }),
        };
        let sender = Claim::new(from, state, read_version(&mut reader)?);
        let body = read_body(kind, &mut reader)?;

        let mut claims = Vec::new();
        while !reader.is_empty() {
            claims.push(read_claim(&mut reader, bytes)?);
        }
        Ok(Self { sender, body, claims })
    }
}

/// A message being written, up to a maximum length.
#[derive(Debug)]
pub(crate) struct Draft {
    bytes: BytesMut,
    bytes_max: usize,
}

impl Draft {
    /// Begins a message from the sender with the claim `own`.
    pub(crate) fn new(own: &Claim, body: &Body, bytes_max: usize) -> Self {
        let mut bytes = BytesMut::with_capacity(128);
        bytes.put_slice(&[VERSION, kind(body), state_byte(own.state)]);
        write_version(&mut bytes, own.version);
        match body {
            Body::Ping { sequence } | Body::Ack { sequence } | Body::Nack { sequence } => {
                bytes.put_u32(*sequence)
            }
            Body::PingRequest { sequence, target } => {
                bytes.put_u32(*sequence);
                bytes.put_u64(target.0);
            }
            Body::News | Body::Claims | Body::NewerClaims | Body::Described => {}
            Body::PushPull { summary } => bytes.put_u64(*summary),
            Body::Want { nodes } => {
                debug_assert!(nodes.len() <= WANT_COUNT_MAX);
                bytes.put_u16(nodes.len() as u16);
                for node in nodes.iter() {
                    bytes.put_u64(node.0);
                }
            }
        }
        Self { bytes, bytes_max: bytes_max.min(BYTES_MAX) }
    }

    /// Appends a claim if it fits completely; returns whether it did.
    pub(crate) fn put(&mut self, claim: &Claim, description: Option<&DescriptionBytes>) -> bool {
        let before = self.bytes.len();
        self.bytes.put_u64(claim.node.0);
        self.bytes
            .put_u8(state_byte(claim.state) | if description.is_some() { DESCRIBED } else { 0 });
        write_version(&mut self.bytes, claim.version);
        if let Some(by) = claim.suspected_by {
            self.bytes.put_u64(by.0);
        }
        if let Some(description) = description {
            self.bytes.put_u16(description.len());
            self.bytes.put_slice(description);
        }
        let fits = self.bytes.len() <= self.bytes_max;
        if !fits {
            self.bytes.truncate(before);
        }
        fits
    }

    /// Returns whether not even the smallest claim fits.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes.len() + CLAIM_BYTES_MIN > self.bytes_max
    }

    pub(crate) fn finish(self) -> Bytes {
        self.bytes.freeze()
    }
}

fn kind(body: &Body) -> u8 {
    match body {
        Body::Ping { .. } => 1,
        Body::Ack { .. } => 2,
        Body::Nack { .. } => 3,
        Body::PingRequest { .. } => 4,
        Body::News => 5,
        Body::PushPull { .. } => 16,
        Body::Claims => 17,
        Body::NewerClaims => 18,
        Body::Want { .. } => 19,
        Body::Described => 20,
    }
}

fn read_body(kind: u8, reader: &mut Reader<'_>) -> Result<Body, Malformed> {
    Ok(match kind {
        1 => Body::Ping { sequence: reader.u32()? },
        2 => Body::Ack { sequence: reader.u32()? },
        3 => Body::Nack { sequence: reader.u32()? },
        4 => Body::PingRequest { sequence: reader.u32()?, target: NodeId(reader.u64()?) },
        5 => Body::News,
        16 => Body::PushPull { summary: reader.u64()? },
        17 => Body::Claims,
        18 => Body::NewerClaims,
        19 => {
            let count = usize::from(reader.u16()?);
            if count > WANT_COUNT_MAX {
                return Err(Malformed::BadValue { value: count as u64 });
            }
            Body::Want {
                nodes: (0..count).map(|_| reader.u64().map(NodeId)).collect::<Result<_, _>>()?,
            }
        }
        20 => Body::Described,
        value => return Err(Malformed::BadValue { value: value.into() }),
    })
}

fn read_claim(reader: &mut Reader<'_>, whole: &Bytes) -> Result<ReceivedClaim, Malformed> {
    let node = NodeId(reader.u64()?);
    let flags = reader.u8()?;
    let version = read_version(reader)?;
    let claim = match flags & !DESCRIBED {
        0 => Claim::new(node, Liveness::Alive, version),
        1 => Claim::suspect(node, version, NodeId(reader.u64()?)),
        2 => Claim::new(node, Liveness::Down, version),
        3 => Claim::new(node, Liveness::Left, version),
        value => return Err(Malformed::BadValue { value: value.into() }),
    };
    let description = if flags & DESCRIBED == 0 {
        None
    } else {
        let length = usize::from(reader.u16()?);
        Some(whole.slice_ref(reader.bytes(length)?))
    };
    Ok(ReceivedClaim { claim, description })
}

const fn state_byte(state: Liveness) -> u8 {
    match state {
        Liveness::Alive => 0,
        Liveness::Suspect => 1,
        Liveness::Down => 2,
        Liveness::Left => 3,
    }
}

fn write_version(bytes: &mut BytesMut, version: Version) {
    let mut rest = version.incarnation;
    while rest > 0x7f {
        bytes.put_u8(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.put_u8(rest as u8);
    bytes.put_u64(version.boot_nonce);
    bytes.put_u64(version.digest);
}

fn read_version(reader: &mut Reader<'_>) -> Result<Version, Malformed> {
    let incarnation = reader.varint()?;
    if incarnation > INCARNATION_MAX {
        return Err(Malformed::BadValue { value: incarnation });
    }
    Ok(Version { incarnation, boot_nonce: reader.u64()?, digest: reader.u64()? })
}

/// Version of this format.
const VERSION: u8 = 2;
/// Bit 7 of a claim's state: a description follows.
const DESCRIBED: u8 = 0x80;
/// Smallest claim: id, state, and a version with an incarnation of one byte.
const CLAIM_BYTES_MIN: usize = 8 + 1 + 1 + 8 + 8;
/// Largest message, in bytes. Claims about the largest possible number of members take 45 KB.
pub(crate) const BYTES_MAX: usize = 64 * 1024;
/// Most descriptions requested in one message.
pub(crate) const WANT_COUNT_MAX: usize = 256;
/// Highest accepted incarnation. It is far below the largest `u64`, so that raising it cannot
/// overflow.
pub(crate) const INCARNATION_MAX: u64 = 1 << 62;

#[cfg(test)]
mod tests;
