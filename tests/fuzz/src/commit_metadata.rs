//! Metadata of an offset commit, which any member of the group can write. The first eight bytes are the committed
//! offset, which also selects the order and the form.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use tessaridb_connect::config::Order;
use tessaridb_connect::ledger::{Ledger, MAX_METADATA_BYTES};

/// If a ledger accepts the metadata, it must continue from there, and its state can be committed again.
pub(crate) fn run(data: &[u8]) {
    let Some((offset, content)) = data.split_first_chunk::<8>() else {
        return;
    };
    let offset = i64::from_be_bytes(*offset) & (i64::MAX >> 1);
    let (order, letter) = [(Order::Key, b"k"), (Order::Partition, b"p"), (Order::None, b"n")][offset as usize % 3];
    let _ = Ledger::restore(offset, order, &String::from_utf8_lossy(content));
    let prefix = ["t2:", "t3:"][offset as usize % 2];
    let Ok(mut ledger) = Ledger::restore(offset, order, &sealed(prefix, offset, letter, content)) else {
        return;
    };
    for n in 0..64 {
        // Some records were deleted before they were read.
        let record = offset + n + (n / 8) * 3;
        let key = [n as u8 % 7];
        if ledger.take(record, (n % 5 > 0).then_some(&key), 0).is_some() {
            match record % 4 {
                0 => drop(ledger.fail(record)),
                1 => {}
                _ => ledger.finish(record),
            }
        }
    }
    let text = ledger.metadata();
    assert!(text.len() <= MAX_METADATA_BYTES, "{} characters", text.len());
    let again = Ledger::restore(ledger.frontier(), order, &text).expect("what a ledger wrote");
    assert_eq!(again.metadata(), text);
}

/// `content` as a ledger's metadata, with the correct checksum, which random bytes would never have.
fn sealed(prefix: &str, offset: i64, order: &[u8], content: &[u8]) -> String {
    let covered = [&offset.to_be_bytes(), order, content].concat();
    let checksum = crc_fast::crc32_iscsi(&covered);
    let bytes = [&checksum.to_be_bytes(), content].concat();
    format!("{prefix}{}", URL_SAFE_NO_PAD.encode(bytes))
}
