//! A tessaridb process on a pseudo-terminal.

use harness::paths;
use harness::wait::{TIMEOUT, eventually};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::Instant;
use tempfile::TempDir;

pub const CTRL_C: &str = "\x03";

/// What the terminal has shown so far, without escape sequences.
#[derive(Default)]
struct Screen {
    text: Mutex<String>,
    grown: Condvar,
}

pub struct Terminal {
    child: Child,
    keyboard: File,
    screen: Arc<Screen>,
    /// Bytes of the text that `see` has found.
    seen: usize,
    reader: Option<JoinHandle<()>>,
    _home: TempDir,
}

impl Terminal {
    #[allow(unsafe_code)]
    pub fn start(arguments: &[&str]) -> Self {
        let (keyboard, terminal) = open();
        let home = tempfile::tempdir().expect("a temporary directory");
        let mut command = Command::new(paths::broker());
        command
            .args(arguments)
            .env("HOME", home.path())
            .env("TERM", "xterm")
            .env("NO_COLOR", "1")
            .stdin(terminal.try_clone().expect("a descriptor"))
            .stdout(terminal.try_clone().expect("a descriptor"))
            .stderr(terminal);
        // SAFETY: only system calls, which may follow a fork. They make the terminal that of a new session, so that
        // Ctrl-C becomes a signal.
        unsafe {
            command.pre_exec(|| {
                if libc::setsid() < 0 || libc::ioctl(0, libc::TIOCSCTTY, 0) < 0 {
                    Err(io::Error::last_os_error())
                } else {
                    Ok(())
                }
            });
        }
        let child = command.spawn().expect("tessaridb starts");
        let screen = Arc::<Screen>::default();
        let shown = screen.clone();
        let output = keyboard.try_clone().expect("a descriptor");
        let reader = std::thread::spawn(move || show(output, &shown));
        Self {
            child,
            keyboard,
            screen,
            seen: 0,
            reader: Some(reader),
            _home: home,
        }
    }

    /// Types. Wait for the prompt first: the line editor drops what was typed before it.
    pub fn press(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).expect("the terminal is open");
    }

    /// Types a line.
    pub fn enter(&mut self, line: &str) {
        self.press(&format!("{line}\r"));
    }

    /// Waits until the terminal shows this after what was seen before. Returns the text in between.
    pub fn see(&mut self, text: &str) -> String {
        let end = Instant::now() + TIMEOUT;
        let mut shown = self.screen.text.lock().expect("no thread panicked");
        loop {
            if let Some(at) = shown[self.seen..].find(text) {
                let between = shown[self.seen..self.seen + at].to_owned();
                self.seen += at + text.len();
                return between;
            }
            let left = end.saturating_duration_since(Instant::now());
            assert!(!left.is_zero(), "no {text:?} on the terminal: {shown}");
            let waited = self.screen.grown.wait_timeout(shown, left);
            shown = waited.expect("no thread panicked").0;
        }
    }

    /// All that was shown.
    pub fn text(&self) -> String {
        self.screen.text.lock().expect("no thread panicked").clone()
    }

    /// Waits until the process ends, and returns all that it has shown.
    pub fn read_to_end(mut self) -> String {
        self.ended();
        self.reader.take().expect("a reader").join().expect("no panic");
        self.text()
    }

    /// Waits until the process ends, and returns its exit status.
    pub fn ended(&mut self) -> Option<i32> {
        eventually("the shell ends", || {
            self.child.try_wait().expect("wait").ok_or_else(|| self.text())
        })
        .code()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // It has ended in most tests.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The two ends of a new pseudo-terminal.
#[allow(unsafe_code)]
fn open() -> (File, File) {
    let size = libc::winsize {
        ws_row: 50,
        ws_col: 150,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    let mut ours = 0;
    let mut theirs = 0;
    // SAFETY: the descriptors are new, and belong to the files from here on.
    let ends = unsafe {
        let opened = libc::openpty(&mut ours, &mut theirs, std::ptr::null_mut(), std::ptr::null(), &size);
        assert_eq!(opened, 0, "{}", io::Error::last_os_error());
        [File::from_raw_fd(ours), File::from_raw_fd(theirs)]
    };
    for end in &ends {
        // SAFETY: the file is open. Processes of other tests must not keep the terminal open.
        unsafe { libc::fcntl(end.as_raw_fd(), libc::F_SETFD, libc::FD_CLOEXEC) };
    }
    let [ours, theirs] = ends;
    (ours, theirs)
}

/// Copies the output to the screen until the process ends.
fn show(output: File, screen: &Screen) {
    let mut bytes = io::BufReader::new(output).bytes().map_while(Result::ok);
    let mut line = Vec::new();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\x1b' => skip_sequence(&mut bytes),
            b'\r' | b'\x07' => {}
            byte => line.push(byte),
        }
        if let Ok(text) = std::str::from_utf8(&line) {
            screen.text.lock().expect("no thread panicked").push_str(text);
            screen.grown.notify_all();
            line.clear();
        }
    }
}

/// Skips an escape sequence, such as `ESC [ 2 K`.
fn skip_sequence(bytes: &mut impl Iterator<Item = u8>) {
    if bytes.next() == Some(b'[') {
        bytes.find(|byte| (0x40..0x7f).contains(byte));
    }
}
