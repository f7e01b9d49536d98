//! TCP proxies between the members, which delay and count their bytes. Unlike `netem`, they need no root.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::sync_channel;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

const CHUNK_BYTES: usize = 256 << 10;
/// The most chunks that are under way in one direction of a connection.
const CHUNKS_IN_FLIGHT: usize = 1024;

/// All links of one store. Their listeners end with the process.
#[derive(Default)]
pub struct Links {
    one_way_us: AtomicU64,
    bytes: AtomicU64,
}

impl Links {
    /// Starts a proxy in front of `target`, and returns its address.
    pub fn proxy(self: &Arc<Self>, target: String) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let links = self.clone();
        spawn(move || {
            for client in listener.incoming().flatten() {
                // After a failure, the member sees a closed connection and opens another.
                let _ = links.connect(client, &target);
            }
        });
        Ok(address)
    }

    /// Sets the time that the proxies add to a round trip.
    pub fn set_round_trip(&self, time: Duration) {
        self.one_way_us.store(time.as_micros() as u64 / 2, Relaxed);
    }

    /// The bytes of all links and both directions so far, without the headers of packets.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    fn connect(self: &Arc<Self>, client: TcpStream, target: &str) -> io::Result<()> {
        let server = TcpStream::connect(target)?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        self.clone().relay(client.try_clone()?, server.try_clone()?);
        self.clone().relay(server, client);
        Ok(())
    }

    /// Relays one direction of a connection. One thread reads while another waits out the delay, so the delay does not
    /// limit the rate.
    fn relay(self: Arc<Self>, mut from: TcpStream, mut to: TcpStream) {
        let (sender, chunks) = sync_channel(CHUNKS_IN_FLIGHT);
        spawn(move || {
            let mut buffer = vec![0; CHUNK_BYTES];
            while let Ok(length @ 1..) = from.read(&mut buffer) {
                self.bytes.fetch_add(length as u64, Relaxed);
                let due = Instant::now() + Duration::from_micros(self.one_way_us.load(Relaxed));
                if sender.send((due, buffer[..length].to_vec())).is_err() {
                    break;
                }
            }
        });
        spawn(move || {
            for (due, chunk) in chunks {
                sleep(due.saturating_duration_since(Instant::now()));
                if to.write_all(&chunk).is_err() {
                    break;
                }
            }
            let _ = to.shutdown(Shutdown::Both);
        });
    }
}
