//! Output that the commands share: tables, durations and colours.

use std::io::{self, Write as _};
use std::sync::OnceLock;
use std::time::Duration;

use clap::{Args, ValueEnum};
use indicatif::ProgressStyle;
use tabwriter::TabWriter;

/// The `--output` flag.
#[derive(Args, Clone, Copy)]
pub struct Format {
    /// Output format.
    #[arg(
        short = 'o',
        long = "output",
        value_name = "FORMAT",
        value_enum,
        default_value_t = Output::Table
    )]
    pub output: Output,
}

/// The values of `--output`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
#[allow(missing_docs, reason = "the names say it all")]
pub enum Output {
    #[value(alias = "text")]
    Table,
    Json,
}

/// Rows with aligned columns, each ending in a newline.
pub fn table<R: AsRef<[String]>>(rows: &[R]) -> String {
    let mut aligned = Vec::new();
    let mut writer = TabWriter::new(&mut aligned).minwidth(0).padding(2);
    // Writing to memory cannot fail.
    for row in rows {
        let cells: Vec<String> = row.as_ref().iter().map(|cell| one_line(cell)).collect();
        let _ = writeln!(writer, "{}", cells.join("\t"));
    }
    let _ = writer.flush();
    drop(writer);
    String::from_utf8_lossy(&aligned).lines().flat_map(|line| [line.trim_end(), "\n"]).collect()
}

/// Replaces tabs, newlines and other control characters, which would break a table or a redraw.
pub fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Joins a subject and its detail with a colon. An object's status may lack either of them.
pub fn with_detail(subject: &str, detail: &str) -> String {
    match (subject, detail) {
        ("", text) | (text, "") => text.to_owned(),
        _ => format!("{subject}: {detail}"),
    }
}

/// Escapes the control characters with which text from an API object or a file could command a
/// terminal. The escapes are JSON's, so JSON keeps its meaning.
pub fn printable(text: &str) -> String {
    let escape = |c: char| {
        if c.is_control() && c != '\n' && c != '\t' {
            format!("\\u{:04x}", u32::from(c))
        } else {
            c.to_string()
        }
    };
    text.chars().map(escape).collect()
}

/// The first failure to write to stdout, other than a closed pipe.
static STDOUT_ERROR: OnceLock<io::Error> = OnceLock::new();

/// Prints text that may contain untrusted input. A failure does not abort a command half way: a
/// closed pipe (`| head`) is ignored, and any other failure is reported when the command ends.
pub fn print(text: &str) {
    if let Err(error) = io::stdout().write_all(printable(text).as_bytes())
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        STDOUT_ERROR.get_or_init(|| error);
    }
}

/// Like [`print()`], to stderr. A failure is ignored, because nothing could report it.
pub fn print_to_stderr(text: &str) {
    let _ = io::stderr().write_all(printable(text).as_bytes());
}

/// Why a part of the output is lost, as on a full disk.
pub(crate) fn stdout_error() -> Option<&'static io::Error> {
    STDOUT_ERROR.get()
}

/// Prints a line with [`print()`].
#[macro_export]
macro_rules! say {
    ($($text:tt)*) => { $crate::output::print(&(format!($($text)*) + "\n")) };
}
/// Prints a line to stderr with [`print_to_stderr`].
#[macro_export]
macro_rules! errln {
    ($($text:tt)*) => { $crate::output::print_to_stderr(&(format!($($text)*) + "\n")) };
}
pub use {errln, say};

/// Asks a question, and returns whether the answer is yes.
pub fn confirm(question: &str) -> bool {
    print_to_stderr(&format!("{question} [y/N] "));
    let answer = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    if !io::IsTerminal::is_terminal(&io::stdin()) {
        print_to_stderr("\n");
    }
    ["y", "yes"].contains(&answer.trim().to_lowercase().as_str())
}

/// Like [`confirm`], in a thread of its own, so that the caller can also wait for a signal.
pub async fn ask(question: String) -> bool {
    let (sender, answer) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(confirm(&question)));
    answer.await == Ok(true)
}

/// A number with its noun: `1 member`, `3 members`.
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// The innermost cause of an error. That of a failed connection says the most.
pub fn root_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

/// A duration to the second: `45s`, `2m05s`.
pub fn duration(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 0..60 => format!("{seconds}s"),
        seconds => format!("{}m{:02}s", seconds / 60, seconds % 60),
    }
}

/// A duration in the largest unit that fits twice, like the ages that kubectl shows.
pub fn coarse_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7_200 => format!("{}m", seconds / 60),
        7_200..172_800 => format!("{}h", seconds / 3600),
        172_800.. => format!("{}d", seconds / 86_400),
    }
}

/// What a terminal may be sent besides ASCII.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Theme {
    /// Colours, unless `NO_COLOR` is set.
    pub color: bool,
    /// Characters beyond ASCII, if the locale is UTF-8.
    pub unicode: bool,
}

/// ANSI text attributes, by their SGR codes.
#[derive(Clone, Copy)]
#[allow(missing_docs, reason = "the names say it all")]
pub enum Color {
    Dim = 2,
    Red = 31,
    Green = 32,
    Yellow = 33,
    Cyan = 36,
}

impl Theme {
    /// What `NO_COLOR` and the locale allow.
    pub fn from_environment() -> Self {
        let set = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let locale = ["LC_ALL", "LC_CTYPE", "LANG"].into_iter().find_map(set).unwrap_or_default();
        Self {
            color: set("NO_COLOR").is_none(),
            unicode: locale.to_lowercase().replace('-', "").contains("utf8"),
        }
    }

    /// The text in a colour, if colours are allowed.
    pub fn paint(self, color: Color, text: &str) -> String {
        if self.color { format!("\x1b[{}m{text}\x1b[0m", color as u8) } else { text.to_owned() }
    }
}

/// The style of a progress bar.
pub fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}

/// Quotes a word for a shell, if that is needed.
#[must_use]
pub fn quote(word: &str) -> String {
    // The only error is for a NUL, which this allows.
    shlex::Quoter::new().allow_nul(true).quote(word).unwrap_or_default().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_stay_aligned_whatever_the_cells_contain() {
        let rows = [["NODE", "NOTE", "AGE"], ["nœud-1", "a\tb\nc", "1s"], ["", "\x1b[2J", ""]]
            .map(|row| row.map(str::to_owned));
        assert_eq!(table(&rows), "NODE    NOTE   AGE\nnœud-1  a b c  1s\n         [2J\n");
    }

    #[test]
    fn control_characters_are_escaped_and_json_keeps_its_meaning() {
        let text = "a\x1b]0;b\x07\r\u{9b}2J\x7f\tü\n";
        assert_eq!(printable(text), "a\\u001b]0;b\\u0007\\u000d\\u009b2J\\u007f\tü\n");
        assert_eq!(
            serde_json::from_str::<String>(&printable(&serde_json::to_string(text).unwrap()))
                .unwrap(),
            text
        );
    }

    #[test]
    fn durations_have_minutes_from_sixty_seconds_on() {
        let texts = [0, 59, 60, 125, 6000].map(|seconds| duration(Duration::from_secs(seconds)));
        assert_eq!(texts, ["0s", "59s", "1m00s", "2m05s", "100m00s"]);
    }
}
