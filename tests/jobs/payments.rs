// Rust: cargo add rdkafka, and cargo add tokio --features full
use rdkafka::consumer::{Consumer, StreamConsumer};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{ClientConfig, Message};
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", "127.0.0.1:9092");
    let producer: FutureProducer = config.clone().set("partitioner", "murmur2_random").create()?;
    let record = FutureRecord::to("payments").key("c-17").payload("from Rust");
    producer.send(record, Duration::ZERO).await.map_err(|(error, _)| error)?;

    config.set("group.id", "rust").set("auto.offset.reset", "earliest");
    let consumer: StreamConsumer = config.create()?;
    consumer.subscribe(&["payments"])?;
    loop {
        let message = consumer.recv().await?;
        let text = |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or_default()).into_owned();
        println!("{} {}", text(message.key()), text(message.payload()));
    }
}
