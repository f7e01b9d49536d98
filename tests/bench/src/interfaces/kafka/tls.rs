//! kcat writes and reads with TLS. Each broker also has a listener without it, for the bench's own clients.

use super::broker;
use crate::interfaces::commands::{Lines, kcat_consume, kcat_produce};
use crate::interfaces::side::{KAFKA_PORT, NODE_FLAGS, Side};
use crate::interfaces::topic::Topic;
use crate::interfaces::trial::{Sample, Stopwatch, Trial, check_count, run};
use crate::peer::{Brokers, tessaridb_command};
use anyhow::Result;
use harness::launch::make_certificates;
use std::fs;
use std::path::Path;
use std::rc::Rc;

/// The path of a file with the certificates, which all sides share.
fn certificate_file(side: &Side, name: &str) -> Result<String> {
    let dir = side.shared.dir.join("certificates");
    if !dir.exists() {
        make_certificates(&side.program, &dir, &["node"])?;
        let both = [fs::read(dir.join("node.key"))?, fs::read(dir.join("node.pem"))?];
        fs::write(dir.join("both.pem"), both.concat())?;
    }
    Ok(dir.join(name).display().to_string())
}

/// The port with TLS.
fn port(side: &Side) -> u16 {
    if side.is_peer {
        KAFKA_PORT + 1
    } else {
        side.spare_port()
    }
}

/// The lines of properties that add the listener to Kafka.
pub fn kafka_settings(side: &Side) -> Result<String> {
    let clients = format!("PLAINTEXT://127.0.0.1:{KAFKA_PORT},SSL://127.0.0.1:{}", port(side));
    Ok(format!(
        "listeners={clients},CONTROLLER://127.0.0.1:{}\nadvertised.listeners={clients}\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT\n\
         ssl.keystore.type=PEM\nssl.keystore.location={}\n",
        KAFKA_PORT + 1000,
        certificate_file(side, "both.pem")?,
    ))
}

fn start(side: &Side) -> Result<Rc<Brokers>> {
    if side.is_peer {
        return broker(side, &[]);
    }
    let mut command = tessaridb_command(&side.program, &side.dir, port(side), side.http());
    command.args(NODE_FLAGS).arg("--kafka-plaintext=admin");
    command.arg(format!("--kafka=admin=127.0.0.1:{}", side.port()));
    command.env("TESSARIDB_TLS_CERT", certificate_file(side, "node.pem")?);
    command.env("TESSARIDB_TLS_KEY", certificate_file(side, "node.key")?);
    let mut node = Brokers::default();
    node.start(command, &side.dir.join("log"), side.port())?;
    node.wait()?;
    Ok(Rc::new(node))
}

/// Runs kcat with the arguments in `args`. Only the broker's CPU time counts.
fn kcat(side: &Side, topic: &Topic, args: &str, lines: &Lines) -> Result<Sample> {
    let authority = format!("-Xssl.ca.location={}", certificate_file(side, "ca.pem")?);
    let args = format!("{args} -b 127.0.0.1:{} -Xsecurity.protocol=ssl", port(side));
    let args = Vec::from_iter(args.split(' ').chain([authority.as_str()]));
    let watch = Stopwatch::start(&topic.pids());
    run(Path::new("kcat"), &args, &lines.input, &lines.output)?;
    Ok(watch.stop(lines.records as f64))
}

fn write(side: &Side, brokers: &Rc<Brokers>, lines: &Lines) -> Result<(Topic, Sample)> {
    let topic = Topic::new(brokers.clone(), 1)?;
    let sample = kcat(side, &topic, &kcat_produce(&topic), lines)?;
    check_count("stored records", topic.records()?, lines.records)?;
    Ok((topic, sample))
}

pub fn produce(mut side: Side) -> Result<Trial> {
    let brokers = start(&side)?;
    let lines = Lines::write(&mut side, 500_000, 40_000)?;
    Ok(Trial::new(
        brokers.pids(),
        move || Ok(write(&side, &brokers, &lines)?.1),
    ))
}

pub fn consume(mut side: Side) -> Result<Trial> {
    let lines = Lines::write(&mut side, 500_000, 40_000)?;
    let (topic, _) = write(&side, &start(&side)?, &lines)?;
    Ok(Trial::new(topic.pids(), move || {
        let sample = kcat(&side, &topic, &kcat_consume(&topic, lines.records), &lines)?;
        lines.check_copy()?;
        Ok(sample)
    }))
}
