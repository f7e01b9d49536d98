//! A client of RESP2. Unlike redis-benchmark, it can vary the sizes and ids of its commands, and count the responses.

use anyhow::{Context, Result, bail, ensure};
use std::io::Write;
use std::ops::Range;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

pub struct Connection {
    stream: BufReader<TcpStream>,
    queued: Vec<u8>,
    commands: usize,
    received: Vec<u8>,
    /// Where `received` has the strings and numbers. Arrays are flattened, and nil is left out.
    values: Vec<Range<usize>>,
}

impl Connection {
    pub async fn open(port: u16) -> Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream: BufReader::with_capacity(64 << 10, stream),
            queued: Vec::new(),
            commands: 0,
            received: Vec::new(),
            values: Vec::new(),
        })
    }

    /// Adds a command to the pipeline.
    pub fn queue(&mut self, words: &[&str]) -> Result<()> {
        write!(self.queued, "*{}\r\n", words.len())?;
        for word in words {
            write!(self.queued, "${}\r\n{word}\r\n", word.len())?;
        }
        self.commands += 1;
        Ok(())
    }

    /// Sends the pipeline, and receives its responses. Returns the number of their values.
    pub async fn exchange(&mut self) -> Result<usize> {
        self.stream.write_all(&self.queued).await?;
        self.queued.clear();
        self.received.clear();
        self.values.clear();
        let mut missing = std::mem::take(&mut self.commands);
        while missing > 0 {
            missing -= 1;
            let start = self.received.len();
            let length = self.stream.read_until(b'\n', &mut self.received).await?;
            ensure!(length >= 3, "the connection was closed");
            let end = start + length;
            let line = str::from_utf8(&self.received[start + 1..end - 2])?;
            match self.received[start] {
                b'*' | b'$' if line == "-1" => {}
                b'*' => missing += line.parse::<usize>()?,
                b'$' => {
                    let length: usize = line.parse()?;
                    self.received.resize(end + length + 2, 0);
                    self.stream.read_exact(&mut self.received[end..]).await?;
                    self.values.push(end..end + length);
                }
                b'+' | b':' => self.values.push(start + 1..end - 2),
                _ => bail!("{line}"),
            }
        }
        Ok(self.values.len())
    }

    /// Like [`Self::exchange`], for one command.
    pub async fn call(&mut self, words: &[&str]) -> Result<usize> {
        self.queue(words)?;
        self.exchange().await
    }

    /// The values of the last responses.
    pub fn values(&self) -> impl Iterator<Item = &str> {
        let text = |range: &Range<usize>| str::from_utf8(&self.received[range.clone()]).unwrap_or_default();
        self.values.iter().map(text)
    }

    /// Runs a command whose response begins with a number.
    pub async fn number(&mut self, words: &[&str]) -> Result<u64> {
        self.call(words).await?;
        Ok(self.values().next().context("an empty response")?.parse()?)
    }
}
