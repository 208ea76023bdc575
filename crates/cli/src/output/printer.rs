//! All CLI output: data on standard output, diagnostics on standard error.
//!
//! Standard output holds only the data, as a table, JSON, YAML or CSV. A closed pipe ends the output
//! silently.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

use indicatif::{ProgressBar, ProgressFinish};
use serde::Serialize;
use slotkeeper_telemetry::log;

use super::columns::Columns;
use crate::failure::Failure;

/// Whether a stream's CSV header is printed.
static HAS_HEADER: AtomicBool = AtomicBool::new(false);

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Output {
    /// For people.
    Table,
    /// The JSON types of the HTTP API.
    Json,
    /// The same types as YAML.
    Yaml,
    /// One row for each item, with every member of the JSON as a column.
    Csv,
    /// For people, with the columns of csv.
    Wide,
}

/// Prints data and diagnostics.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Printer {
    output: Output,
    /// Whether the output repeats, as with `--watch`.
    repeats: bool,
}

impl Printer {
    pub(crate) fn new(output: Output) -> Self {
        Self { output, repeats: false }
    }

    /// A printer for repeated output: each JSON value takes one line, and each table a fresh screen.
    pub(crate) fn repeating(self) -> Self {
        Self { repeats: true, ..self }
    }

    pub(crate) fn is_for_people(&self) -> bool {
        matches!(self.output, Output::Table | Output::Wide)
    }

    /// Prints data: `value` as JSON, or the text that `table` makes of it.
    pub(crate) fn data<T: Serialize + ?Sized>(&self, value: &T, table: impl FnOnce(&T) -> String) {
        if !self.is_for_people() {
            return self.print(&value, String::new());
        }

        let wide = (self.output == Output::Wide).then(|| Columns::of(&value).table()).flatten();
        self.print(&value, wide.unwrap_or_else(|| table(value)));
    }

    /// Takes a trait object, so that each type is compiled once for all formats.
    fn print(&self, value: &dyn erased_serde::Serialize, for_people: String) {
        let text = match self.output {
            Output::Table | Output::Wide if self.repeats && io::stdout().is_terminal() => {
                format!("\x1b[H\x1b[2J{}", highlighted(for_people))
            }
            Output::Table | Output::Wide => highlighted(for_people),
            Output::Csv => Columns::of(value).csv(true),
            Output::Json if self.repeats => as_json(serde_json::to_string(value)),
            Output::Json => as_json(serde_json::to_string_pretty(value)),
            Output::Yaml if self.repeats => format!("---\n{}", as_yaml(value)),
            Output::Yaml => as_yaml(value),
        };
        write_out(&text);
    }

    /// As [`Self::data`], for a list. Its CSV has a header also without items.
    pub(crate) fn list<T: Serialize + utoipa::ToSchema>(
        &self,
        items: &[T],
        table: impl FnOnce(&[T]) -> String,
    ) {
        if self.output == Output::Csv && items.is_empty() {
            write_out(&Columns::of_schema::<T>().csv(true));
        } else {
            self.data(items, table);
        }
    }

    /// Prints what precedes the items of a stream.
    pub(crate) fn begin_stream(&self) {
        if self.output == Output::Csv && !HAS_HEADER.swap(true, Ordering::Relaxed) {
            write_out(&Columns::of_event(&serde_json::json!({})).without_rows().csv(true));
        }
    }

    /// Prints one item of a stream. Returns false once the reader has closed standard output.
    pub(crate) fn line<T: Serialize>(&self, value: &T, line: impl FnOnce(&T) -> String) -> bool {
        write_out(&self.line_text(value, line))
    }

    /// Prints and empties `lines`, which are from [`Self::line_text`]. Returns what [`Self::line`] does.
    pub(crate) fn flush_lines(lines: &mut String) -> bool {
        write_out(&std::mem::take(lines))
    }

    pub(crate) fn line_text<T: Serialize>(&self, value: &T, line: impl FnOnce(&T) -> String) -> String {
        match self.output {
            Output::Table | Output::Wide => format!("{}\n", line(value)),
            Output::Csv => Columns::of_event(value).csv(!HAS_HEADER.swap(true, Ordering::Relaxed)),
            Output::Json => as_json(serde_json::to_string(value)),
            Output::Yaml => format!("---\n{}", as_yaml(value)),
        }
    }

    /// The text of one item of a stream for programs. All items have the same members.
    pub(crate) fn item(&self, value: &serde_json::Value) -> String {
        match self.output {
            Output::Csv => Columns::of(value).csv(!HAS_HEADER.swap(true, Ordering::Relaxed)),
            Output::Yaml => format!("---\n{}", as_yaml(value)),
            Output::Json | Output::Table | Output::Wide => as_json(serde_json::to_string(value)),
        }
    }

    /// Prints the output of a launched process as it is. A slow reader blocks no other task.
    pub(crate) async fn bytes(self, bytes: Vec<u8>, to_stderr: bool) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }

        let write = move || match to_stderr {
            true => io::stderr().write_all(&bytes),
            false => io::stdout().write_all(&bytes).and_then(|()| io::stdout().flush()),
        };
        tokio::task::spawn_blocking(write).await?
    }

    /// Prints a note on standard error.
    pub(crate) fn talk(&self, text: &str) {
        write_err(&format!("{text}\n"));
    }

    /// Says that something was done.
    pub(crate) fn done<T: Serialize>(&self, value: &T, sentence: &str) {
        match self.output {
            Output::Table | Output::Wide => self.talk(sentence),
            Output::Json | Output::Yaml | Output::Csv => self.data(value, |_| String::new()),
        }
    }

    /// Asks a question, without a line end.
    pub(crate) fn ask(&self, question: &str) {
        write_err(question);
    }

    /// Prints why a verb failed.
    pub(crate) fn failure(&self, failure: &Failure) {
        let label = if has_colour(&io::stderr()) { "\x1b[1;31merror:\x1b[0m" } else { "error:" };
        let mut text = format!("{label} {}\n", failure.message);
        for cause in &failure.causes {
            text.push_str(&format!("  caused by: {cause}\n"));
        }
        if let Some(hint) = &failure.hint {
            text.push_str(&format!("hint: {hint}\n"));
        }
        // Write through the log, if there is one: the text follows its last lines, and a slow reader cannot
        // block it.
        log::say(text.as_bytes());
    }

    /// Prints what the parser of the command line has to say (help, version, or what is wrong).
    pub(crate) fn parsed(&self, error: &clap::Error) {
        // The reader may have closed the pipe, which needs no message.
        let _ = error.print();
    }
}

fn has_colour(stream: &impl io::IsTerminal) -> bool {
    stream.is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// On a terminal, headers of tables are bold and alarms are red.
fn highlighted(text: String) -> String {
    if !has_colour(&io::stdout()) {
        return text;
    }
    let is_header = |line: &str| {
        line.contains("  ") && line.chars().all(|c| c.is_ascii_uppercase() || matches!(c, ' ' | '_' | '.'))
    };
    let styled = |line: &str| match line {
        _ if line.starts_with("ALARM ") => format!("\x1b[31m{line}\x1b[0m\n"),
        _ if is_header(line) => format!("\x1b[1m{line}\x1b[0m\n"),
        _ => format!("{line}\n"),
    };
    text.lines().map(styled).collect()
}

/// A spinner on standard error for work of unknown length. It shows only on a terminal.
pub(crate) fn spinner(message: &'static str) -> ProgressBar {
    let bar = ProgressBar::new_spinner().with_message(message).with_finish(ProgressFinish::AndClear);
    bar.enable_steady_tick(std::time::Duration::from_millis(100));
    bar
}

/// A bar on standard error. It shows only on a terminal.
pub(crate) fn progress_bar() -> ProgressBar {
    let style = indicatif::ProgressStyle::with_template("{bar:24} {elapsed} {wide_msg}");
    ProgressBar::no_length().with_style(style.expect("the template is valid"))
}

fn as_json(text: serde_json::Result<String>) -> String {
    let mut text = text.expect("a shape of the API is always JSON");
    text.push('\n');
    text
}

fn as_yaml(value: &dyn erased_serde::Serialize) -> String {
    serde_saphyr::to_string(&value).expect("a shape of the API is always YAML")
}

fn write_out(text: &str) -> bool {
    let mut out = io::stdout().lock();
    // The reader may have closed the pipe, which needs no message.
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).is_ok()
}

fn write_err(text: &str) {
    let _ = io::stderr().lock().write_all(text.as_bytes());
}
