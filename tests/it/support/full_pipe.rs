//! A named pipe that blocks its writers until the test reads it.

use harness::wait::until;
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Command;

pub(crate) struct FullPipe {
    file: File,
    received: Vec<u8>,
}

impl FullPipe {
    pub(crate) fn create(path: &Path) -> Self {
        assert!(Command::new("mkfifo").arg(path).status().expect("mkfifo").success());
        let file = File::options()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(path);
        let mut file = file.expect("a pipe");
        while file.write_all(&[b'\n'; 512]).is_ok() {}
        Self {
            file,
            received: Vec::new(),
        }
    }

    /// Reads until `text` is among all that was read so far.
    pub(crate) fn read_until(&mut self, text: &str) {
        until(text, || {
            // The read ends with an error when the pipe is empty.
            let _ = self.file.read_to_end(&mut self.received);
            String::from_utf8_lossy(&self.received).contains(text)
        });
    }
}
