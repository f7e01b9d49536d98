//! The stored batches of a partition, fetched with a raw request.

use harness::requests::{fetch_partition, fetch_request, fetch_topic};
use harness::wire::Wire;
use kafka_protocol::messages::{ApiKey, FetchResponse};
use record::BatchHeader;

pub fn batches(bootstrap: &str, topic: &str, partition: i32) -> Vec<BatchHeader> {
    let (_, port) = bootstrap.rsplit_once(':').expect("an address");
    let mut wire = Wire::connect(port.parse().expect("a port"));
    let mut headers: Vec<BatchHeader> = Vec::new();
    loop {
        let next = headers
            .last()
            .map_or(0, |last| (last.base_offset + last.offset_count()).0);
        let (records, high_watermark) = fetch(&mut wire, topic, partition, next);
        let mut rest = &records[..];
        while let Ok(header) = BatchHeader::parse(rest) {
            let Some(after) = rest.get(header.batch_len() as usize..) else {
                break;
            };
            headers.push(header);
            rest = after;
        }
        let end = headers
            .last()
            .map_or(0, |last| (last.base_offset + last.offset_count()).0);
        if end >= high_watermark {
            return headers;
        }
        assert!(end > next, "no batch at offset {next} of {high_watermark}");
    }
}

fn fetch(wire: &mut Wire, topic: &str, partition: i32, offset: i64) -> (Vec<u8>, i64) {
    let wanted = fetch_partition(partition, offset, 8 << 20);
    let request = fetch_request(vec![fetch_topic(topic, vec![wanted])]).with_max_wait_ms(100);
    let response: FetchResponse = wire.call(ApiKey::Fetch, 11, &request);
    let data = &response.responses[0].partitions[0];
    assert_eq!((response.error_code, data.error_code), (0, 0), "{topic} {partition}");
    let records = data
        .records
        .as_ref()
        .map(|records| records.to_vec())
        .unwrap_or_default();
    (records, data.high_watermark)
}
