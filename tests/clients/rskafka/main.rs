//! `rskafka-client BOOTSTRAP TOPIC COUNT` produces records with rskafka, and fetches them. It prints "OFFSET KEY VALUE"
//! for each.

use rskafka::chrono::DateTime;
use rskafka::client::ClientBuilder;
use rskafka::client::partition::{Compression, OffsetAt, UnknownTopicHandling};
use rskafka::record::Record;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [bootstrap, topic, count] = &arguments[..] else {
        return Err("usage: rskafka-client BOOTSTRAP TOPIC COUNT".into());
    };
    let count: usize = count.parse()?;
    let client = ClientBuilder::new(vec![bootstrap.clone()]).build().await?;
    let partition = client.partition_client(topic, 0, UnknownTopicHandling::Error).await?;

    let record = |n| Record {
        key: Some(format!("k{n}").into()),
        value: Some(format!("v{n}").repeat(20).into()),
        headers: Default::default(),
        timestamp: DateTime::UNIX_EPOCH,
    };
    let records: Vec<Record> = (0..count).map(record).collect();
    let codecs = [Compression::NoCompression, Compression::Gzip, Compression::Snappy];
    for (batch, codec) in records.chunks(count.div_ceil(codecs.len())).zip(codecs) {
        partition.produce(batch.to_vec(), codec).await?;
    }

    let mut next = partition.get_offset(OffsetAt::Earliest).await?;
    let end = partition.get_offset(OffsetAt::Latest).await?;
    while next < end {
        for read in partition.fetch_records(next, 1..1_000_000, 1000).await?.0 {
            let key = String::from_utf8(read.record.key.unwrap_or_default())?;
            let value = String::from_utf8(read.record.value.unwrap_or_default())?;
            println!("{} {key} {value}", read.offset);
            next = read.offset + 1;
        }
    }
    Ok(())
}
