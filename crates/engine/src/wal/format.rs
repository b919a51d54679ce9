//! The on-disk format of a segment: header, groups and records. Decoding checks all bounds, because data from
//! disk may be corrupt.

use crate::invariant::Invariant;
use crate::types::Sequence;

/// The size of the segment header. It has its own page, so that no later write touches it.
pub(crate) const HEADER_BYTES: usize = 4096;
/// The size of a group header.
pub(crate) const GROUP_HEADER_BYTES: usize = 24;
/// The size of a record header.
pub(crate) const RECORD_HEADER_BYTES: usize = 8;
/// Groups start at multiples of this, so that a search for the next group after damage has fewer offsets to
/// try.
pub(crate) const ALIGNMENT: usize = 8;

const MAGIC: &[u8; 8] = b"KVRMWAL\0";
/// The format written, and the only one read so far.
pub(crate) const FORMAT: u32 = 1;
const HEADER_USED_BYTES: usize = 56;
/// The end offset of the header's `reserved_bytes` field and its checksum, which follow the other fields. The
/// field has a checksum of its own so that releases up to 0.2.0, which wrote zeros there, still read the header.
const RESERVED_END: usize = HEADER_USED_BYTES + 12;

/// The header of a segment, which also describes the previous segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    /// The segment's id, which is also in its file name.
    pub(crate) id: u64,
    /// The id of the previous segment, or 0 for the first.
    pub(crate) previous_id: u64,
    /// The offset at which the previous segment ends, or 0 for the first.
    pub(crate) previous_end: u64,
    /// The sequence of the segment's first operation.
    pub(crate) first_sequence: Sequence,
    /// A value that is mixed into the checksum of every group in the segment.
    pub(crate) salt: u64,
    /// The length of the file, which was durable before the header was written; 0 if unknown.
    pub(crate) reserved_bytes: u64,
}

/// The contents of the first page of a segment.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HeaderPage {
    /// A valid header.
    Valid(SegmentHeader),
    /// Only zeros: the segment was preallocated and is not used yet.
    Blank,
    /// Invalid contents, with a description.
    Bad(String),
    /// A header in an unknown format.
    UnknownFormat(u32),
}

impl SegmentHeader {
    /// Encodes the header as a full page.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut page = Vec::with_capacity(HEADER_BYTES);
        page.extend_from_slice(MAGIC);
        page.extend_from_slice(&FORMAT.to_le_bytes());
        // The checksum is filled in below.
        page.extend_from_slice(&[0; 4]);
        for number in [self.id, self.previous_id, self.previous_end, self.first_sequence, self.salt] {
            page.extend_from_slice(&number.to_le_bytes());
        }

        let checksum = header_checksum(&page);
        page[12..16].copy_from_slice(&checksum.to_le_bytes());

        // This field has a checksum of its own, so that releases that do not know it can still read the header.
        page.extend_from_slice(&self.reserved_bytes.to_le_bytes());
        page.extend_from_slice(&crc32c::crc32c(&page).to_le_bytes());
        page.resize(HEADER_BYTES, 0);
        page
    }

    /// Classifies the first bytes of a segment as blank, invalid, of an unknown format, or a valid header.
    pub(crate) fn decode(page: &[u8]) -> HeaderPage {
        if page.iter().all(|&byte| byte == 0) {
            return HeaderPage::Blank;
        }

        // `used` is what the main checksum covers. The page must also have room for the field that follows it.
        let Some(used) = page.get(..HEADER_USED_BYTES).filter(|_| page.len() >= RESERVED_END) else {
            return HeaderPage::Bad(format!("{} bytes", page.len()));
        };
        if !used.starts_with(MAGIC) {
            return HeaderPage::Bad("another magic number".to_owned());
        }

        let stored = u32_at(used, 12);
        let computed = header_checksum(used);
        if stored != Some(computed) {
            return HeaderPage::Bad(format!("checksum {computed:08x}, stored {:08x}", stored.unwrap_or(0)));
        }

        // The magic number, the format (at 8) and the checksum (at 12) are followed by five numbers of 8 bytes.
        let number = |offset| u64_at(used, offset).unwrap_or(0);
        match u32_at(used, 8) {
            Some(FORMAT) => HeaderPage::Valid(SegmentHeader {
                id: number(16),
                previous_id: number(24),
                previous_end: number(32),
                first_sequence: number(40),
                salt: number(48),
                reserved_bytes: reserved_bytes(page).unwrap_or(0),
            }),
            other => HeaderPage::UnknownFormat(other.unwrap_or(0)),
        }
    }
}

/// Returns the file length that a segment's header records, or `None` if that field's own checksum is wrong. Releases
/// up to 0.2.0 wrote zeros there.
fn reserved_bytes(page: &[u8]) -> Option<u64> {
    let covered = page.get(..RESERVED_END - 4)?;
    let is_whole = u32_at(page, covered.len())? == crc32c::crc32c(covered);
    u64_at(page, HEADER_USED_BYTES).filter(|_| is_whole)
}

/// Computes the checksum of the header, excluding the checksum field itself.
fn header_checksum(used: &[u8]) -> u32 {
    let front = crc32c::crc32c(used.get(..12).expect_or_default());
    crc32c::crc32c_append(front, used.get(16..HEADER_USED_BYTES).expect_or_default())
}

/// The fixed part of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GroupHeader {
    /// The size of this header and the records, excluding alignment padding.
    pub(crate) length: u32,
    /// The CRC-32C of the commit group, its file offset and the segment's salt. See [`group_checksum`].
    pub(crate) checksum: u32,
    /// The sequence of the group's first operation. In a group without records, the next sequence to be
    /// assigned.
    pub(crate) first_sequence: Sequence,
    /// The sequence up to which the log was synced when the group was formed.
    pub(crate) durable_seq: Sequence,
}

impl GroupHeader {
    /// Decodes a group header. Returns `None` if `bytes` is too short.
    pub(crate) fn decode(bytes: &[u8]) -> Option<GroupHeader> {
        Some(GroupHeader {
            length: u32_at(bytes, 0)?,
            checksum: u32_at(bytes, 4)?,
            first_sequence: u64_at(bytes, 8)?,
            durable_seq: u64_at(bytes, 16)?,
        })
    }
}

/// Computes the checksum of `group`, which is a whole group at `offset` in a segment with this salt. Including those
/// two makes data from another place invalid. Bytes 4 to 8 are left out, because they hold the checksum itself.
pub(crate) fn group_checksum(salt: u64, offset: u64, group: &[u8]) -> u32 {
    let mut location = [0; 16];
    location[..8].copy_from_slice(&salt.to_le_bytes());
    location[8..].copy_from_slice(&offset.to_le_bytes());

    let checksum = crc32c::crc32c(&location);
    let checksum = crc32c::crc32c_append(checksum, group.get(..4).expect_or_default());
    crc32c::crc32c_append(checksum, group.get(8..).expect_or_default())
}

/// Fills in the header of a group whose records follow [`GROUP_HEADER_BYTES`] reserved bytes. `durable_seq` is the
/// sequence up to which the log is already synced. The checksum also covers the segment's `salt` and the group's
/// `offset`.
pub(crate) fn seal_group(
    group: &mut [u8],
    salt: u64,
    offset: u64,
    first_sequence: Sequence,
    durable_seq: Sequence,
) {
    // The log's buffer limit is far below 4 GiB, asserted where it is set.
    let length = group.len() as u32;
    group[..4].copy_from_slice(&length.to_le_bytes());
    group[8..16].copy_from_slice(&first_sequence.to_le_bytes());
    group[16..24].copy_from_slice(&durable_seq.to_le_bytes());

    let checksum = group_checksum(salt, offset, group);
    group[4..8].copy_from_slice(&checksum.to_le_bytes());
}

/// Appends a record to a forming group. The log's limits ensure that its length and operation count fit into
/// 32 bits.
pub(crate) fn append_record(group: &mut Vec<u8>, record: &[u8], operations: u32) {
    group.extend_from_slice(&(record.len() as u32).to_le_bytes());
    group.extend_from_slice(&operations.to_le_bytes());
    group.extend_from_slice(record);
}

/// Removes the first record from `records` and returns its operation count and bytes. Returns `None` if the
/// framing is invalid.
pub(crate) fn split_record<'a>(records: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let length = u32_at(records, 0)? as usize;
    let operations = u32_at(records, 4)?;
    let end = RECORD_HEADER_BYTES.checked_add(length)?;
    let record = records.get(RECORD_HEADER_BYTES..end)?;
    *records = records.get(end..)?;
    Some((operations, record))
}

/// Rounds `bytes` up to the alignment of groups.
pub(crate) fn aligned(bytes: u64) -> u64 {
    bytes.next_multiple_of(ALIGNMENT as u64)
}

fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(offset..offset.checked_add(4)?)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(offset..offset.checked_add(8)?)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: SegmentHeader = SegmentHeader {
        id: 7,
        previous_id: 6,
        previous_end: 4711,
        first_sequence: 99,
        salt: 0xdead_beef,
        reserved_bytes: 1 << 20,
    };

    #[test]
    fn a_segment_header_round_trips() {
        let page = HEADER.encode();
        assert_eq!(page.len(), HEADER_BYTES);
        assert_eq!(SegmentHeader::decode(&page), HeaderPage::Valid(HEADER));
        assert_eq!(SegmentHeader::decode(&[0; HEADER_BYTES]), HeaderPage::Blank);
        assert!(matches!(SegmentHeader::decode(&page[..40]), HeaderPage::Bad(_)));
        let mut of_earlier_build = page;
        of_earlier_build[HEADER_USED_BYTES..].fill(0);
        let expected = SegmentHeader { reserved_bytes: 0, ..HEADER };
        assert_eq!(SegmentHeader::decode(&of_earlier_build), HeaderPage::Valid(expected));
    }

    #[test]
    fn every_flipped_bit_of_a_header_is_detected() {
        for bit in 0..HEADER_USED_BYTES * 8 {
            let mut page = HEADER.encode();
            page[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(SegmentHeader::decode(&page), HeaderPage::Bad(_)), "bit {bit}");
        }
    }

    #[test]
    fn a_newer_format_is_reported_as_unknown() {
        let mut page = HEADER.encode();
        page[8] = 2;
        let checksum = header_checksum(&page);
        page[12..16].copy_from_slice(&checksum.to_le_bytes());
        assert_eq!(SegmentHeader::decode(&page), HeaderPage::UnknownFormat(2));
    }

    #[test]
    fn a_group_checksum_is_valid_only_for_its_offset_and_segment() {
        let mut group = vec![0; GROUP_HEADER_BYTES];
        append_record(&mut group, b"hello", 3);
        append_record(&mut group, b"", 1);
        seal_group(&mut group, 1, 4096, 10, 9);
        let header = GroupHeader::decode(&group).unwrap();
        assert_eq!((header.first_sequence, header.durable_seq), (10, 9));
        assert_eq!(header.length as usize, group.len());
        assert_eq!(header.checksum, group_checksum(1, 4096, &group));
        assert_ne!(header.checksum, group_checksum(1, 4104, &group));
        assert_ne!(header.checksum, group_checksum(2, 4096, &group));
        for bit in 0..group.len() * 8 {
            group[bit / 8] ^= 1 << (bit % 8);
            let header = GroupHeader::decode(&group).unwrap();
            let whole = header.length as usize == group.len();
            assert!(!whole || header.checksum != group_checksum(1, 4096, &group), "bit {bit}");
            group[bit / 8] ^= 1 << (bit % 8);
        }
        let mut records = &group[GROUP_HEADER_BYTES..];
        assert_eq!(split_record(&mut records), Some((3, &b"hello"[..])));
        assert_eq!(split_record(&mut records), Some((1, &b""[..])));
        assert_eq!(split_record(&mut records), None);
    }

    #[test]
    fn a_truncated_record_is_rejected() {
        let mut group = Vec::new();
        append_record(&mut group, b"hello", 3);
        for len in 0..group.len() {
            assert_eq!(split_record(&mut &group[..len]), None);
        }
        assert_eq!(split_record(&mut &[0xff; 16][..]), None);
    }
}
