//! A request that the shell gives up ends on the server, too.

use super::terminal::{CTRL_C, Terminal};
use super::{address, node};
use harness::wait::TIMEOUT;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Sender, channel};

/// The relay passes on no request with this text.
const HELD: &str = "held_by_the_relay";

#[derive(Debug, PartialEq)]
enum HeldRequest {
    Arrived,
    Closed,
}

fn relay(mut client: TcpStream, port: u16, events: &Sender<HeldRequest>) -> std::io::Result<()> {
    let mut node = TcpStream::connect(address(port))?;
    let mut back = (node.try_clone()?, client.try_clone()?);
    std::thread::spawn(move || std::io::copy(&mut back.0, &mut back.1));
    let mut buffer = [0; 4096];
    while let length @ 1.. = client.read(&mut buffer)? {
        if String::from_utf8_lossy(&buffer[..length]).contains(HELD) {
            let _ = events.send(HeldRequest::Arrived);
            let _ = client.read_to_end(&mut Vec::new());
            let _ = events.send(HeldRequest::Closed);
            break;
        }
        node.write_all(&buffer[..length])?;
    }
    Ok(())
}

#[test]
fn ctrl_c_closes_the_connection_of_a_request_and_the_shell_goes_on() {
    let node = node();
    let port = node.http;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut shell = Terminal::start(&["--at", &listener.local_addr().unwrap().to_string()]);
    let (sender, events) = channel();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let sender = sender.clone();
            std::thread::spawn(move || relay(client, port, &sender));
        }
    });
    shell.see("\n> ");
    for statement in [format!("INFO FOR TOPIC {HELD};"), format!("READ FROM {HELD} FOLLOW;")] {
        shell.enter(&statement);
        assert_eq!(events.recv_timeout(TIMEOUT), Ok(HeldRequest::Arrived));
        shell.press(CTRL_C);
        assert_eq!(events.recv_timeout(TIMEOUT), Ok(HeldRequest::Closed), "{statement}");
        shell.see("\n> ");
    }
    shell.enter("INFO FOR STORE;");
    shell.see(" | shop\n");
}
