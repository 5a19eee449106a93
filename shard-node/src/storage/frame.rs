//! The header, checksum and compression around each block of a file.
//!
//! lsm-tree has these functions too, but fjall selects the slower variant of its LZ4 library.

use std::io::Write;

use lsm_tree::{
    Checksum, CompressionType, Error, Result,
    coding::Encode,
    table::{
        Block,
        block::{BlockType, Header},
    },
};
use xxhash_rust::xxh3::xxh3_128;

/// Writes a block, and returns its size in the file. Data blocks are compressed.
pub(super) fn write_block(to: &mut impl Write, bytes: &[u8], kind: BlockType) -> Result<u32> {
    let compressed = (kind == BlockType::Data).then(|| lz4_flex::block::compress(bytes));
    let stored = compressed.as_deref().unwrap_or(bytes);
    let header = Header {
        block_type: kind,
        checksum: Checksum::from_raw(xxh3_128(stored)),
        data_length: stored.len() as u32,
        uncompressed_length: bytes.len() as u32,
    };
    header.encode_into(to)?;
    to.write_all(stored)?;
    Ok((Header::serialized_len() + stored.len()) as u32)
}

/// Verifies and decompresses the bytes after a header.
pub(super) fn open_block(
    header: Header,
    stored: &[u8],
    (kind, compression): (BlockType, CompressionType),
) -> Result<Block> {
    let got = Checksum::from_raw(xxh3_128(stored));
    if got != header.checksum {
        return Err(Error::ChecksumMismatch { got, expected: header.checksum });
    } else if header.block_type != kind {
        return Err(Error::InvalidHeader("block type"));
    }
    let data = match compression {
        CompressionType::None => stored.to_vec(),
        CompressionType::Lz4 => {
            lz4_flex::block::decompress(stored, header.uncompressed_length as usize)
                .map_err(|_| Error::Decompress(compression))?
        }
    };
    Ok(Block { header, data: bytes::Bytes::from(data).into() })
}
