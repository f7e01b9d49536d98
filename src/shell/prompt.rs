//! Prompts the user for input on the terminal, such as a name or a password.

use auth::MAX_PASSWORD;
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use zeroize::Zeroizing;

/// Whether standard input and standard error are terminals, so that the user can be prompted.
pub fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks for the password of a user, without showing it. `None` if there is no terminal, or after Ctrl-C.
pub fn ask_password(user: &str) -> Option<Zeroizing<String>> {
    ask(&format!("Password for {user}: "), Echo::Off)
}

/// Asks for the name of a user.
pub(super) fn ask_user() -> Option<String> {
    let name = ask("User: ", Echo::On)?;
    (!name.is_empty()).then(|| name.to_string())
}

/// Whether the terminal shows what is typed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Echo {
    On,
    Off,
}

/// Prompts on the terminal. Turns the echo off before it shows the question, so that not even a pasted password
/// appears.
fn ask(question: &str, echo: Echo) -> Option<Zeroizing<String>> {
    if !can_ask() {
        return None;
    }
    let mut terminal = &File::options().read(true).write(true).open("/dev/tty").ok()?;
    let _raw = RawTerminal::enter(terminal)?;
    terminal.write_all(question.as_bytes()).ok()?;
    // Allocate the full capacity now. A reallocation would leave a copy of the password in memory.
    let mut typed = Zeroizing::new(Vec::with_capacity(MAX_PASSWORD));
    let mut byte = [0];
    let is_submitted = loop {
        terminal.read_exact(&mut byte).ok()?;
        match byte[0] {
            b'\r' | b'\n' => break true,
            CTRL_C | CTRL_D => break false,
            BACKSPACE | DELETE if !typed.is_empty() => {
                // Delete the whole last character, which may have several UTF-8 bytes.
                while typed.pop().is_some_and(|last| last & 0xc0 == 0x80) {}
                if echo == Echo::On {
                    terminal.write_all(b"\x08 \x08").ok()?;
                }
            }
            CTRL_U if echo == Echo::Off => typed.clear(),
            b' '..=0x7e | 0x80..=0xff if typed.len() < MAX_PASSWORD => {
                typed.push(byte[0]);
                if echo == Echo::On {
                    terminal.write_all(&byte).ok()?;
                }
            }
            _ => {}
        }
    };
    terminal.write_all(b"\n").ok()?;
    let text = std::str::from_utf8(&typed).ok().filter(|_| is_submitted)?;
    Some(Zeroizing::new(text.to_owned()))
}

const CTRL_C: u8 = 3;
const CTRL_D: u8 = 4;
const BACKSPACE: u8 = 8;
const CTRL_U: u8 = 21;
const DELETE: u8 = 127;

/// A terminal in raw mode: it delivers each key at once, and echoes nothing. Dropping this value restores the previous
/// mode.
struct RawTerminal<'t> {
    terminal: &'t File,
    former: Termios,
}

impl<'t> RawTerminal<'t> {
    fn enter(terminal: &'t File) -> Option<Self> {
        let former = tcgetattr(terminal).ok()?;
        let mut raw = former.clone();
        raw.local_modes -= LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG | LocalModes::IEXTEN;
        raw.special_codes[SpecialCodeIndex::VMIN] = 1;
        raw.special_codes[SpecialCodeIndex::VTIME] = 0;
        tcsetattr(terminal, OptionalActions::Flush, &raw).ok()?;
        Some(Self { terminal, former })
    }
}

impl Drop for RawTerminal<'_> {
    fn drop(&mut self) {
        let _ = tcsetattr(self.terminal, OptionalActions::Now, &self.former);
    }
}
