//! Reads and uploads the file of `--each-line` or `--each-row`.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use slotkeeper_api::ids::{JobId, QueueName};
use slotkeeper_api::workload::sweeps::TableOutline;
use slotkeeper_api::workload::tables::{TABLE_BYTES_MAX, Table, TableError, TableFormat, TaskTable};
use slotkeeper_base::terminal::printable;
use slotkeeper_server::text_file;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::printer::Printer;

const VARIABLES_NAMED_MAX: usize = 20;

#[derive(Debug, Clone, Default, clap::Args)]
#[group(multiple = false)]
pub(crate) struct TableOptions {
    /// One task for each line of this file that is not blank, which it gets in SLOTKEEPER_TASK_INPUT; `-` is
    /// standard input
    #[arg(long, value_name = "FILE")]
    pub(super) each_line: Option<PathBuf>,
    /// One task for each row of this CSV file; it gets the column `rate` in SLOTKEEPER_ROW_RATE
    #[arg(long, value_name = "FILE")]
    pub(super) each_row: Option<PathBuf>,
}

/// A table without mistakes.
pub(super) struct LocalTable {
    text: String,
    format: TableFormat,
    pub(super) outline: TableOutline,
}

impl TableOptions {
    pub(super) fn given(&self) -> Option<(&Path, TableFormat)> {
        let lines = self.each_line.as_deref().map(|path| (path, TableFormat::Lines));
        lines.or_else(|| Some((self.each_row.as_deref()?, TableFormat::Csv)))
    }

    pub(super) fn read(&self, printer: Printer) -> Result<Option<LocalTable>, Failure> {
        let Some((path, format)) = self.given() else { return Ok(None) };
        let name = printable(&path.display().to_string());
        let refuse = |problem: &dyn std::fmt::Display| Failure::usage(format!("`{name}`: {problem}"));

        let bytes = read_bytes(path).map_err(|error| refuse(&error))?;
        let text = text_file::decode(&bytes).map_err(|problem| refuse(&problem))?;

        let text = if format == TableFormat::Lines { without_trailing_blanks(&text) } else { text };
        let table = Table::parse(text.as_bytes(), format).map_err(|error| refuse(&error))?;
        table.check_new().map_err(|error| refuse(&error))?;
        let mut variables: Vec<_> = table.variable_names().collect();
        if variables.len() > VARIABLES_NAMED_MAX {
            variables.splice(VARIABLES_NAMED_MAX.., ["…"]);
        }
        let tasks = if table.tasks() == 1 { "task" } else { "tasks" };
        printer.talk(&format!("`{name}` gives {} {tasks}, with {}", table.tasks(), variables.join(", ")));
        Ok(Some(LocalTable { text, format, outline: table.outline() }))
    }
}

/// An editor does not show them, and a task would look for the file `a.csv `.
fn without_trailing_blanks(text: &str) -> String {
    let text = text.replace("\r\n", "\n");
    text.split(['\n', '\r']).map(str::trim_end).collect::<Vec<_>>().join("\n")
}

fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> = if path == "-" { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
    let mut bytes = Vec::new();
    source.take(TABLE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;

    let is_workbook = bytes.starts_with(b"PK\x03\x04") || bytes.starts_with(b"\xd0\xcf\x11\xe0");
    match bytes.len() {
        _ if is_workbook => Err(io::Error::other(TableError::NotText)),
        0..=TABLE_BYTES_MAX => Ok(bytes),
        _ => Err(io::Error::other(TableError::TooLarge)),
    }
}

impl LocalTable {
    pub(super) async fn upload(
        &self,
        queue: Option<&QueueName>,
        job: Option<&JobId>,
        context: &Context,
    ) -> Result<TaskTable, Failure> {
        Ok(context.client.upload_table(&self.text, self.format, queue, job).await?)
    }
}
