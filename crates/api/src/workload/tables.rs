//! The table of a batch, which has a task for each line or row.

mod doubts;
mod parse;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use self::doubts::RowDoubt;
pub use self::parse::TableError;
use crate::workload::sweeps::TableOutline;
use crate::workload::work_files::StoredDir;

/// Size of a table.
pub const TABLE_BYTES_MAX: usize = 64 << 20;
const LABEL_CHARS_MAX: usize = 200;

/// How a file gives the tasks of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TableFormat {
    /// Each line that is not blank is in `SLOTKEEPER_TASK_INPUT` of one task.
    Lines,
    /// The first row names the columns. The column `rate` is in `SLOTKEEPER_ROW_RATE`.
    Csv,
}

/// A file in the store with a line or row for each task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TaskTable {
    /// The answer of `POST /v1/store/dirs` for chunks with the file's text: UTF-8, at most 64 MiB.
    pub dir_id: String,
    /// How to read it.
    pub format: TableFormat,
}

impl TaskTable {
    /// Names an uploaded file.
    pub fn new(dir_id: String, format: TableFormat) -> Self {
        Self { dir_id, format }
    }
}

/// Names the line or row of a task for people.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TaskRow {
    /// The line of the file on which it starts, from 1.
    pub line: u64,
    /// Its values, cut to 200 characters. Missing if the job's variables are private.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
}

/// A table as a launch names it. Its JSON is also that of a [`StoredDir`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoredTable {
    #[serde(flatten)]
    pub dir: StoredDir,
    pub format: TableFormat,
}

#[derive(Debug)]
struct Column {
    /// Empty for a file of lines.
    name: String,
    variable: String,
}

#[derive(Debug)]
struct Row {
    line: u64,
    /// Separated by NUL, which no value has.
    values: Box<str>,
}

impl Row {
    /// The values without the blanks around them.
    fn cells(&self) -> impl Iterator<Item = &str> {
        self.values.split('\0').map(str::trim)
    }
}

/// A table that was read. The store keeps its text, so every release must find the same rows in that.
#[derive(Debug)]
pub struct Table {
    columns: Vec<Column>,
    rows: Vec<Row>,
    /// The first mistake in its quotes.
    misquoted: Option<TableError>,
    doubt: Option<RowDoubt>,
    /// Whether the first row of a CSV file looks like values.
    may_lack_header: bool,
}

impl Table {
    pub fn tasks(&self) -> u32 {
        u32::try_from(self.rows.len()).unwrap_or(u32::MAX)
    }

    /// Refuses what a new batch must not have, although stored tables are still read with it.
    pub fn check_new(&self) -> Result<(), TableError> {
        self.misquoted.clone().map_or(Ok(()), Err)
    }

    /// What the checks of a sweep need to know about this table.
    pub fn outline(&self) -> TableOutline {
        let variables = self.variable_names().map(str::to_owned).collect();
        TableOutline { variables, doubt: self.doubt, may_lack_header: self.may_lack_header }
    }

    /// The first line of the CSV file that tells a later job which row has made each input.
    pub fn csv_header(&self, with_values: bool) -> String {
        let columns = if with_values { &self.columns[..] } else { &[] };
        let names = columns.iter().map(|column| if column.name.is_empty() { "input" } else { &column.name });
        csv_line(["slotkeeper_task", "slotkeeper_line"].into_iter().chain(names))
    }

    /// The line of a task in that file.
    pub fn csv_row(&self, task: u32, with_values: bool) -> Option<String> {
        let row = self.rows.get(task as usize)?;
        let place = [task.to_string(), row.line.to_string()];
        let values = with_values.then(|| row.values.split('\0')).into_iter().flatten();
        Some(csv_line(place.iter().map(String::as_str).chain(values)))
    }

    /// The memory that it takes.
    pub fn bytes(&self) -> u64 {
        self.rows.iter().map(|row| (size_of::<Row>() + row.values.len()) as u64).sum()
    }

    pub fn variable_names(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|column| column.variable.as_str())
    }

    fn cells(&self, task: u32) -> Option<impl Iterator<Item = (&Column, &str)>> {
        Some(self.columns.iter().zip(self.rows.get(task as usize)?.values.split('\0')))
    }

    pub fn variables(&self, task: u32) -> Option<BTreeMap<String, String>> {
        Some(self.cells(task)?.map(|(column, value)| (column.variable.clone(), value.to_owned())).collect())
    }

    /// Whether `other` gives the task all the variables that this table gives it.
    pub fn is_kept_by(&self, other: &Self, task: u32) -> bool {
        let variables = other.variables(task).unwrap_or_default();
        let mut cells = self.cells(task).into_iter().flatten();
        cells.all(|(column, value)| variables.get(&column.variable).is_some_and(|kept| kept == value))
    }

    pub fn label(&self, task: u32) -> Option<TaskRow> {
        let cell = |(column, value): (&Column, &str)| match column.name.as_str() {
            "" => value.to_owned(),
            name => format!("{name}={value}"),
        };

        let mut text = self.cells(task)?.map(cell).collect::<Vec<_>>().join(", ");
        if text.chars().nth(LABEL_CHARS_MAX).is_some() {
            text = text.chars().take(LABEL_CHARS_MAX - 1).chain(['…']).collect();
        }
        Some(TaskRow { line: self.rows[task as usize].line, text: Some(text) })
    }
}

fn csv_line<'a>(values: impl Iterator<Item = &'a str>) -> String {
    let mut writer = csv::Writer::from_writer(Vec::new());
    writer.write_record(values).expect("memory takes every write");
    String::from_utf8(writer.into_inner().expect("memory takes every write")).expect("the values are text")
}
