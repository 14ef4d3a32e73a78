//! Encoding of a member's description: everything except id and boot nonce, which every claim has.
//!
//! Invariants: each version writes a description in exactly one way; a digest identifies one
//! description.

use std::ops::Deref;

use bytes::{BufMut, Bytes, BytesMut};
use shoal_protocol::feature::Features;
use shoal_protocol::id::{Actor, LayoutId, NodeId};

use super::{Malformed, Reader};
use crate::claim::Version;
use crate::member::{
    ADDRESS_BYTES_MAX, ADDRESSES_COUNT_MAX, LAYOUTS_COUNT_MAX, Member, MemberCondition, Presence,
    TEXT_BYTES_MAX,
};

/// An encoded description within its limits, with its digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DescriptionBytes {
    bytes: Bytes,
    digest: u64,
}

impl DescriptionBytes {
    /// Encodes a member that is within its limits.
    pub(crate) fn of(member: &Member) -> Self {
        let mut out = BytesMut::new();
        for text in [&member.name, &member.zone, &member.version] {
            put_text(&mut out, text);
        }
        out.put_u32(member.weight);
        for addresses in [&member.advertise_peer, &member.advertise_client] {
            out.put_u8(addresses.len() as u8);
            for address in addresses.iter() {
                put_text(&mut out, address);
            }
        }

        out.put_u64(member.incarnation.0);
        out.put_u8(member.layouts.len() as u8);
        for layout in member.layouts.iter() {
            out.put_u64(layout.0);
        }

        out.put_u8(match member.presence {
            Presence::Stays => 0,
            Presence::Parting => 1,
            Presence::Parted => 2,
        });
        out.put_u8(match member.condition {
            MemberCondition::Working => 0,
            MemberCondition::Incomplete => 1,
            MemberCondition::DiskFull => 2,
            MemberCondition::DiskStalled => 3,
            MemberCondition::StoreFailed => 4,
            MemberCondition::Slow => 5,
        });
        out.put_u64(member.features.0);
        put_text(&mut out, &member.region);
        Self { digest: digest(&out), bytes: out.freeze() }
    }

    /// Returns the first 64 bits of the BLAKE3 hash.
    pub(crate) const fn digest(&self) -> u64 {
        self.digest
    }

    /// Returns the length in bytes; the limits of a member keep it far below 64 KiB.
    pub(crate) fn len(&self) -> u16 {
        u16::try_from(self.bytes.len()).expect("a member within its limits takes 9 KB")
    }
}

impl Deref for DescriptionBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A valid description, decoded and encoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Description {
    pub(crate) member: Member,
    pub(crate) bytes: DescriptionBytes,
}

impl Description {
    /// Makes the description of a member met on a connection, cut to its limits.
    pub(crate) fn of(member: Member) -> Self {
        let member = member.within_limits();
        let bytes = DescriptionBytes::of(&member);
        Self { member, bytes }
    }

    /// Decodes the description of `node`. Fails if it is not the one that the claim's `version`
    /// names.
    pub(crate) fn decode(node: NodeId, version: Version, bytes: &Bytes) -> Result<Self, Malformed> {
        if digest(bytes) != version.digest {
            return Err(Malformed::BadValue { value: version.digest });
        }

        let mut reader = Reader::new(bytes);
        let mut text = || reader.text(TEXT_BYTES_MAX).map(str::to_owned);
        let name = text()?;
        let zone = text()?;
        let software = text()?;

        let member = Member {
            node,
            name,
            zone,
            version: software,
            weight: reader.u32()?,
            advertise_peer: list(&mut reader, ADDRESSES_COUNT_MAX, address)?,
            advertise_client: list(&mut reader, ADDRESSES_COUNT_MAX, address)?,
            incarnation: Actor(reader.u64()?),
            boot_nonce: version.boot_nonce,
            layouts: list(&mut reader, LAYOUTS_COUNT_MAX, |reader| Ok(LayoutId(reader.u64()?)))?,
            presence: presence(&mut reader)?,
            condition: condition(&mut reader)?,
            features: Features(reader.u64()?),
            region: reader.text(TEXT_BYTES_MAX)?.to_owned(),
        };
        // The rest are fields of a later version. They are kept, so that the digest stays valid.
        // Copied, because a slice would keep the whole received message in memory.
        let bytes =
            DescriptionBytes { bytes: Bytes::copy_from_slice(bytes), digest: version.digest };
        Ok(Self { member, bytes })
    }
}

fn digest(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(*blake3::hash(bytes).as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

fn put_text(out: &mut BytesMut, text: &str) {
    out.put_u16(text.len() as u16);
    out.put_slice(text.as_bytes());
}

fn presence(reader: &mut Reader<'_>) -> Result<Presence, Malformed> {
    match reader.u8()? {
        0 => Ok(Presence::Stays),
        1 => Ok(Presence::Parting),
        2 => Ok(Presence::Parted),
        value => Err(Malformed::BadValue { value: value.into() }),
    }
}

fn condition(reader: &mut Reader<'_>) -> Result<MemberCondition, Malformed> {
    match reader.u8()? {
        0 => Ok(MemberCondition::Working),
        1 => Ok(MemberCondition::Incomplete),
        2 => Ok(MemberCondition::DiskFull),
        3 => Ok(MemberCondition::DiskStalled),
        4 => Ok(MemberCondition::StoreFailed),
        5 => Ok(MemberCondition::Slow),
        value => Err(Malformed::BadValue { value: value.into() }),
    }
}

fn address(reader: &mut Reader<'_>) -> Result<String, Malformed> {
    reader.text(ADDRESS_BYTES_MAX).map(str::to_owned)
}

fn list<'a, T>(
    reader: &mut Reader<'a>,
    count_max: usize,
    mut item: impl FnMut(&mut Reader<'a>) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    let count = usize::from(reader.u8()?);
    if count > count_max {
        return Err(Malformed::BadValue { value: count as u64 });
    }
    (0..count).map(|_| item(reader)).collect()
}
