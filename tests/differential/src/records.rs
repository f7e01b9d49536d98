//! Decodes the records of fetched batches. Compaction encodes batches again, so their bytes may differ between servers.

use anyhow::{Context, Result, bail, ensure};
use bytes::Buf;
use serde_json::{Value, json};
use std::io::Read;

/// The records of one whole batch: offset, timestamp, and the rest as text.
pub fn decode(batch: &[u8]) -> Result<Vec<Value>> {
    let (header, payload) = batch.split_at_checked(61).context("no header")?;
    let base_offset = (&header[..8]).get_i64();
    let base_timestamp = (&header[27..]).get_i64();
    let count = (&header[57..]).get_i32();
    let plain = decompress(header[22] & 7, payload)?;
    let rest = &mut &plain[..];
    let mut records = Vec::new();
    for at in 0..count {
        let record = &mut nullable(rest)?.context("a record without a length")?;
        record.try_get_u8()?;
        let timestamp = base_timestamp + varint(record)?;
        let offset = base_offset + varint(record)?;
        let mut content = pair(record)?;
        for _ in 0..varint(record)? {
            content += &format!(", header {}", pair(record)?);
        }
        ensure!(record.is_empty(), "extra bytes in a record");
        // The normaliser sorts by the first field, so `at` keeps the order visible.
        records.push(json!({ "at": at, "content": content, "offset": offset, "timestamp": timestamp }));
    }
    ensure!(rest.is_empty(), "extra bytes after the records");
    Ok(records)
}

fn decompress(codec: u8, payload: &[u8]) -> Result<Vec<u8>> {
    let mut plain = Vec::new();
    match codec {
        0 => plain.extend(payload),
        1 => _ = flate2::read::GzDecoder::new(payload).read_to_end(&mut plain)?,
        2 if payload.starts_with(b"\x82SNAPPY\0") => {
            let mut rest = payload.get(16..).context("a short snappy header")?;
            while !rest.is_empty() {
                let length = rest.try_get_u32()? as usize;
                let block = rest.split_off(..length).context("a short snappy block")?;
                plain.extend(snap::raw::Decoder::new().decompress_vec(block)?);
            }
        }
        2 => plain = snap::raw::Decoder::new().decompress_vec(payload)?,
        3 => _ = lz4_flex::frame::FrameDecoder::new(payload).read_to_end(&mut plain)?,
        4 => plain = zstd::stream::decode_all(payload)?,
        other => bail!("unknown codec {other}"),
    }
    Ok(plain)
}

/// A key and a value, as `key=value`.
fn pair(rest: &mut &[u8]) -> Result<String> {
    let [key, value] = [nullable(rest)?, nullable(rest)?].map(|part| part.unwrap_or(b"(null)").escape_ascii());
    Ok(format!("{key}={value}"))
}

fn nullable<'a>(rest: &mut &'a [u8]) -> Result<Option<&'a [u8]>> {
    match varint(rest)? {
        -1 => Ok(None),
        length => Ok(Some(
            rest.split_off(..usize::try_from(length)?).context("a short field")?,
        )),
    }
}

fn varint(rest: &mut &[u8]) -> Result<i64> {
    let mut zigzag = 0;
    for shift in (0..64).step_by(7) {
        let byte = rest.try_get_u8()?;
        zigzag |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64));
        }
    }
    bail!("a varint of more than 64 bits")
}
