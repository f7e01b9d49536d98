//! Names and layout of segment and index files. docs/internals/formats.md has the drawings.

use super::Offset;
use bytes::Buf;
use crc_fast::crc32_iscsi;
use storage::ids::PartitionId;

/// Size of the file header. Batches or index entries follow.
pub(super) const FILE_HEADER: u64 = 64;

pub(super) const ENTRY_LEN: usize = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum FileKind {
    Segment,
    /// The index of a segment: it maps offsets to the byte positions and append times of batches.
    Index,
    /// A segment that compaction is still writing.
    Draft,
}

impl FileKind {
    fn magic(self) -> &'static [u8; 8] {
        match self {
            Self::Segment | Self::Draft => b"TESSSEGM",
            Self::Index => b"TESSINDX",
        }
    }

    fn extension(self) -> &'static str {
        match self {
            Self::Segment => "log",
            Self::Index => "index",
            Self::Draft => "draft",
        }
    }
}

/// A segment of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct SegmentId {
    /// The segment's first offset.
    pub base: Offset,
    /// Set if compaction or a repair wrote the segment.
    pub rewrite: Option<Rewrite>,
}

impl SegmentId {
    /// The id of a segment that was written by appends, rather than by compaction.
    pub fn appended(base: Offset) -> Self {
        Self { base, rewrite: None }
    }

    /// The id of this segment's file of the given kind.
    pub fn file(self, partition: PartitionId, kind: FileKind) -> FileId {
        FileId {
            partition,
            segment: self,
            kind,
        }
    }
}

/// Identifies a segment that compaction wrote. Such a segment replaces all older segments (those of a lower
/// `generation`) in its offset range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Rewrite {
    /// The first offset after the segment's last offset.
    pub end: Offset,
    /// Orders successive rewrites of the same offsets: the higher generation is newer. It starts at 1, and segments
    /// that were never rewritten count as 0.
    pub generation: u64,
}

/// The compaction state of a rewritten segment. It is stored in the segment's header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CompactionMarks {
    /// Below this offset, the log has at most one record of each key.
    pub compacted_end: Offset,
    /// For the segment's tombstone that expires first: its expiry time (delete horizon) and its offset.
    pub tombstone: Option<(i64, Offset)>,
}

impl CompactionMarks {
    pub fn decode(head: &[u8; FILE_HEADER as usize]) -> Self {
        let mut marks = &head[32..];
        let compacted_end = Offset(marks.get_i64());
        let tombstone = (marks.get_i64(), Offset(marks.get_i64()));
        let has_tombstone = marks.get_u8() != 0;
        Self {
            compacted_end,
            tombstone: has_tombstone.then_some(tombstone),
        }
    }
}

/// A file of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct FileId {
    pub partition: PartitionId,
    pub segment: SegmentId,
    pub kind: FileKind,
}

impl FileId {
    /// The file's name: `<topic>-<partition>-<base offset>.<kind>`. After compaction, `-<end offset>-<generation>`
    /// follows the base offset.
    pub fn name(&self) -> String {
        let SegmentId { base, rewrite } = self.segment;
        let rewrite = rewrite.map_or_else(String::new, |Rewrite { end, generation }| {
            format!("-{end}-{generation}")
        });
        format!("{}-{base:020}{rewrite}.{}", self.partition, self.kind.extension())
    }

    /// Parses a file name. `None` if it is not a log file's name.
    pub fn parse(name: &str) -> Option<Self> {
        let (stem, extension) = name.split_once('.')?;
        let kind = [FileKind::Segment, FileKind::Index, FileKind::Draft]
            .into_iter()
            .find(|kind| kind.extension() == extension)?;
        let mut parts = stem.split('-');
        let partition = PartitionId::new(parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let base = Offset(parts.next()?.parse().ok()?);
        let rewrite = match parts.next() {
            Some(end) => Some(Rewrite {
                end: Offset(end.parse().ok()?),
                generation: parts.next()?.parse().ok()?,
            }),
            None => None,
        };
        let id = SegmentId { base, rewrite }.file(partition, kind);
        (parts.next().is_none() && id.name() == name).then_some(id)
    }

    /// Encodes the file's header, with its checksum.
    pub fn header(&self, marks: CompactionMarks) -> [u8; FILE_HEADER as usize] {
        let mut head = [0; FILE_HEADER as usize];
        head[..8].copy_from_slice(self.kind.magic());
        head[12..16].copy_from_slice(&self.partition.index.to_be_bytes());
        head[16..24].copy_from_slice(&self.partition.topic.0.to_be_bytes());
        head[24..32].copy_from_slice(&self.segment.base.0.to_be_bytes());
        head[32..40].copy_from_slice(&marks.compacted_end.0.to_be_bytes());
        if let Some((horizon_ms, offset)) = marks.tombstone {
            head[40..48].copy_from_slice(&horizon_ms.to_be_bytes());
            head[48..56].copy_from_slice(&offset.0.to_be_bytes());
            head[56] = 1;
        }
        let generation = self.segment.rewrite.map_or(0, |rewrite| rewrite.generation);
        head[57..60].copy_from_slice(&generation.to_be_bytes()[5..]);
        let crc = crc32_iscsi(&head[..60]);
        head[60..].copy_from_slice(&crc.to_be_bytes());
        head
    }

    /// Checks that `head` is this file's header. The error says what is wrong.
    pub fn check_header(&self, head: &[u8; FILE_HEADER as usize]) -> Result<(), String> {
        if head != &self.header(CompactionMarks::decode(head)) {
            return Err("the file header is damaged, or belongs to another segment".to_owned());
        }
        Ok(())
    }
}

/// An index entry. It marks the start of a batch in the segment file. All batches from there to the next entry have the
/// same append time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexEntry {
    /// Offset of the batch's first record. In the last entry of a closed segment: the next segment's first offset.
    pub offset: Offset,
    /// Position of the batch in the segment file. In the last entry of a closed segment: the file's length.
    pub position: u64,
    /// Append time of the batch. In the last entry of a closed segment: the append time of the segment's last batch.
    pub append_ms: i64,
    /// The largest record timestamp among the segment's batches before this entry's offset; `i64::MIN` if there are
    /// none.
    pub max_before: i64,
}

impl IndexEntry {
    pub fn encode(&self) -> [u8; ENTRY_LEN] {
        let mut bytes = [0; ENTRY_LEN];
        bytes[..8].copy_from_slice(&self.offset.0.to_be_bytes());
        bytes[8..16].copy_from_slice(&self.position.to_be_bytes());
        bytes[16..24].copy_from_slice(&self.append_ms.to_be_bytes());
        bytes[24..32].copy_from_slice(&self.max_before.to_be_bytes());
        let crc = crc32_iscsi(&bytes[..36]);
        bytes[36..].copy_from_slice(&crc.to_be_bytes());
        bytes
    }

    /// Decodes an entry. `None` if the bytes are too few or the checksum is wrong.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; ENTRY_LEN] = bytes.first_chunk()?;
        if crc32_iscsi(&bytes[..36]).to_be_bytes() != bytes[36..] {
            return None;
        }
        let mut bytes = &bytes[..];
        Some(Self {
            offset: Offset(bytes.get_i64()),
            position: bytes.get_u64(),
            append_ms: bytes.get_i64(),
            max_before: bytes.get_i64(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_back_and_others_refused() {
        let id = FileId {
            partition: PartitionId {
                topic: storage::ids::TopicId(7),
                index: 3,
            },
            segment: SegmentId::appended(Offset(42)),
            kind: FileKind::Segment,
        };
        assert_eq!(id.name(), "7-3-00000000000000000042.log");
        assert_eq!(FileId::parse(&id.name()), Some(id));
        for other in ["7-3-42.log", "7-3-00000000000000000042.txt", "lock", "7-3.log", ".log"] {
            assert_eq!(FileId::parse(other), None, "{other}");
        }
    }

    #[test]
    fn the_name_of_an_unfinished_repair_or_compaction_is_read_in_its_released_form() {
        let id = FileId::parse("7-3-00000000000000000042-50-1.draft").unwrap();
        assert_eq!(id.kind, FileKind::Draft);
    }

    #[test]
    fn a_flipped_bit_is_noticed() {
        let entry = IndexEntry {
            offset: Offset(1),
            position: 2,
            append_ms: 3,
            max_before: -4,
        };
        let bytes = entry.encode();
        assert_eq!(IndexEntry::decode(&bytes), Some(entry));
        for bit in 0..ENTRY_LEN * 8 {
            let mut bytes = bytes;
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(IndexEntry::decode(&bytes), None);
        }
        let id = FileId::parse("7-3-00000000000000000042.index").unwrap();
        assert_eq!(id.check_header(&id.header(CompactionMarks::default())), Ok(()));
        for bit in 0..FILE_HEADER as usize * 8 {
            let mut head = id.header(CompactionMarks::default());
            head[bit / 8] ^= 1 << (bit % 8);
            assert!(id.check_header(&head).is_err());
        }
    }
}
