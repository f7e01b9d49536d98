//! Reads the files that users give to either program, in the forms in which editors and Windows save them.

use encoding_rs_io::DecodeReaderBytesBuilder;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Reads a text file: see [`read_from`].
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    read_from(File::open(path)?)
}

/// Reads UTF-8, or UTF-16 with a byte order mark. The result has no such mark, and its lines end with `\n`.
///
/// # Errors
/// Other encodings are refused, with the number of the line.
pub fn read_from(input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    decoded(input).read_to_end(&mut bytes)?;
    match std::str::from_utf8(&bytes) {
        Ok(text) => Ok(text.replace("\r\n", "\n")),
        Err(error) => {
            let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
            let why = format!("line {line} is not UTF-8; save the file as UTF-8");
            Err(io::Error::new(io::ErrorKind::InvalidData, why))
        }
    }
}

/// Removes a byte order mark, and converts the UTF-16 that it announces to UTF-8. Other input passes unchanged. The
/// first read waits for three bytes.
pub fn decoded(input: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new()
        .utf8_passthru(true)
        .strip_bom(true)
        .build(input)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_reads_the_same_however_it_was_saved() {
        let saved = "\u{feff}é\r\nb\r\n";
        let little_endian = Vec::from_iter(saved.encode_utf16().flat_map(u16::to_le_bytes));
        let big_endian = Vec::from_iter(saved.encode_utf16().flat_map(u16::to_be_bytes));
        for bytes in ["é\nb\n".as_bytes(), saved.as_bytes(), &little_endian, &big_endian] {
            assert_eq!(read_from(bytes).unwrap(), "é\nb\n");
        }
        let error = read_from(&b"a\ncaf\xe9"[..]).unwrap_err();
        assert_eq!(error.to_string(), "line 2 is not UTF-8; save the file as UTF-8");
    }
}
