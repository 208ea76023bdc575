//! Reads a file of lines, or a CSV file as spreadsheets save it.

use csv::{ReaderBuilder, StringRecord, Trim};
use slotkeeper_state::limits::TASKS_MAX;

use super::{Column, Row, RowDoubt, TABLE_BYTES_MAX, Table, TableFormat, doubts};

/// Size of one row of a table.
const ROW_BYTES_MAX: usize = 64 << 10;
/// Columns of a table.
const COLUMNS_MAX: usize = 1_000;
/// The first is the least likely inside a column's name.
const DELIMITERS: [u8; 3] = *b"\t;,";

/// Why a file gives no tasks. No message has a value, because values can be private.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    #[error("it is larger than {} MiB; split it over several jobs", TABLE_BYTES_MAX >> 20)]
    TooLarge,
    #[error("it is not text; save it as CSV or plain text, in UTF-8")]
    NotText,
    #[error("it has no line for a task")]
    NoLines,
    #[error("it has no row for a task; the first row only names the columns")]
    NoRows,
    #[error("it has more than {TASKS_MAX} rows; split it over several jobs")]
    TooManyRows,
    #[error("it has more than {COLUMNS_MAX} columns")]
    TooManyColumns,
    #[error("line {0} has more than 64 KiB; put large values into files")]
    LongRow(u64),
    #[error("line {0} has only numbers, but the first row must name the columns")]
    NoHeader(u64),
    #[error("two columns give the variable {0}; rename one")]
    SameVariable(String),
    #[error("line {0} opens a quote that does not close at the end of a value")]
    OpenQuote(u64),
    #[error(
        "line {0} has text after a closing quote; separate values by commas, semicolons or tabs, and write a \
         value with quotes as in `\"\"\"Hello\"\" she said\"`"
    )]
    TextAfterQuote(u64),
    #[error(
        "line {0} has a blank before a quote, so the quotes would be part of the value; remove the blank"
    )]
    QuoteAfterBlank(u64),
    #[error(
        "line {line} has {values} values, and the first row has {columns}; remove any lines above the \
         column names, and note that a value with {delimiter:?} needs quotes"
    )]
    OtherLength { line: u64, values: usize, columns: usize, delimiter: char },
}

impl Table {
    pub fn parse(bytes: &[u8], format: TableFormat) -> Result<Self, TableError> {
        if bytes.len() > TABLE_BYTES_MAX {
            return Err(TableError::TooLarge);
        }
        let text =
            str::from_utf8(bytes).ok().filter(|text| !text.contains('\0')).ok_or(TableError::NotText)?;
        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n") + "\n";

        let mut table = match format {
            TableFormat::Lines => of_lines(&text)?,
            TableFormat::Csv => of_csv(&text)?,
        };
        table.doubt = table.doubt.or_else(|| doubts::find(&table));
        table.may_lack_header = format == TableFormat::Csv && doubts::lacks_header(&table);
        Ok(table)
    }

    fn new(columns: Vec<Column>) -> Self {
        Self { columns, rows: Vec::new(), misquoted: None, doubt: None, may_lack_header: false }
    }

    fn push(&mut self, line: u64, values: String) -> Result<(), TableError> {
        if values.len() > ROW_BYTES_MAX {
            return Err(TableError::LongRow(line));
        }
        if self.tasks() == TASKS_MAX {
            return Err(TableError::TooManyRows);
        }
        self.rows.push(Row { line, values: values.into() });
        Ok(())
    }
}

fn is_blank(text: &str) -> bool {
    text.trim().is_empty()
}

/// With a decimal point or a decimal comma.
pub(super) fn number(text: &str) -> Option<f64> {
    let text = text.trim();
    let value = if text.contains(',') { text.replace(',', ".").parse::<f64>() } else { text.parse() };
    value.ok().filter(|value| value.is_finite())
}

fn is_number(text: &str) -> bool {
    number(text).is_some()
}

fn of_lines(text: &str) -> Result<Table, TableError> {
    let column = Column { name: String::new(), variable: "SLOTKEEPER_TASK_INPUT".to_owned() };
    let mut table = Table::new(vec![column]);
    for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !is_blank(line)) {
        table.push(number, line.to_owned())?;
    }
    if table.rows.is_empty() { Err(TableError::NoLines) } else { Ok(table) }
}

fn of_csv(text: &str) -> Result<Table, TableError> {
    // Excel's way to name the delimiter. The line feed stays, so that the lines keep their numbers.
    if let [b's', b'e', b'p', b'=', delimiter, b'\n', ..] = text.as_bytes() {
        return with_delimiter(&text[5..], *delimiter);
    }

    let unquoted = text.trim_start_matches([' ', '\n']).split('"').step_by(2).flat_map(str::bytes);
    let header: Vec<u8> = unquoted.take_while(|byte| *byte != b'\n').collect();
    let delimiter =
        DELIMITERS.into_iter().find(|delimiter| header.contains(delimiter)).unwrap_or_else(|| {
            // A single column can have numbers with a decimal comma.
            if text.lines().filter(|line| !is_blank(line)).skip(1).all(is_number) { b';' } else { b',' }
        });
    with_delimiter(text, delimiter)
}

/// A row as the library has read it.
struct Record {
    line: u64,
    values: StringRecord,
    misquoted: Option<TableError>,
}

/// The library would drop the quotes of `"Hello" she said`, and keep those of `a, "b"`.
fn mistake_in_quotes(source: &str, delimiter: u8, line: u64) -> Option<TableError> {
    let delimiter = char::from(delimiter);
    let mut rest = source.trim_matches('\n');
    loop {
        let mut is_quoted = false;
        // A doubled quote ends one quoted part, and starts the next.
        while let Some((_, after)) = rest.strip_prefix('"').and_then(|inside| inside.split_once('"')) {
            is_quoted = true;
            rest = after;
        }

        let (unquoted, following) = rest.split_once(delimiter).unwrap_or((rest, ""));
        if is_quoted && !is_blank(unquoted) {
            return Some(TableError::TextAfterQuote(line));
        }
        if unquoted.starts_with(char::is_whitespace) && unquoted.trim_start().starts_with('"') {
            return Some(TableError::QuoteAfterBlank(line));
        }
        if following.is_empty() {
            return None;
        }
        rest = following;
    }
}

/// The rows that are not blank.
fn records(text: &str, delimiter: u8, trim: Trim) -> impl Iterator<Item = Result<Record, TableError>> {
    let mut builder = ReaderBuilder::new();
    builder.has_headers(false).flexible(true).delimiter(delimiter);
    let mut reader = builder.from_reader(text.as_bytes());

    let mut read = move || loop {
        let start = reader.position().clone();
        let mut record = StringRecord::new();
        if !reader.read_record(&mut record).map_err(|_| TableError::NotText)? {
            return Ok(None);
        }

        let offset = |position: &csv::Position| usize::try_from(position.byte()).unwrap_or(text.len());
        let source = &text[offset(&start)..offset(reader.position())];
        let line = start.line() + source.bytes().take_while(|byte| *byte == b'\n').count() as u64;
        // The library would take the following rows for a part of this value.
        let is_closed = |value: &str| source.contains(&format!("\"{}\"", value.replace('"', "\"\"")));
        if !record.iter().take(COLUMNS_MAX).filter(|value| value.contains('\n')).all(is_closed) {
            return Err(TableError::OpenQuote(line));
        }

        if trim == Trim::All {
            record.trim();
        }
        if !record.iter().all(is_blank) {
            let misquoted =
                if source.contains('"') { mistake_in_quotes(source, delimiter, line) } else { None };
            return Ok(Some(Record { line, values: record, misquoted }));
        }
    };
    std::iter::from_fn(move || read().transpose())
}

fn with_delimiter(text: &str, delimiter: u8) -> Result<Table, TableError> {
    let Record { line, values: header, misquoted } =
        records(text, delimiter, Trim::None).next().ok_or(TableError::NoRows)??;
    if header.as_slice().len() > ROW_BYTES_MAX {
        return Err(TableError::LongRow(line));
    }
    if header.iter().all(is_number) {
        return Err(TableError::NoHeader(line));
    }

    // A hand-written table has blanks around its delimiters.
    let trim = if header.iter().any(|name| name != name.trim()) { Trim::All } else { Trim::None };
    let width = used_width(&header);
    let mut table = Table::new(columns(header.iter().take(width))?);
    table.misquoted = misquoted;
    for record in records(text, delimiter, trim).skip(1) {
        let Record { line, values: record, misquoted } = record?;
        if repeats(&header, &record) {
            table.doubt.get_or_insert(RowDoubt::Header(line));
        }
        if record.len() < width || used_width(&record) > width {
            // The delimiter in `a, "b,c"` is not protected.
            if let Some(cause @ TableError::QuoteAfterBlank(_)) = misquoted {
                return Err(cause);
            }
            return Err(TableError::OtherLength {
                line,
                values: record.len(),
                columns: width,
                delimiter: delimiter.into(),
            });
        }

        table.misquoted = table.misquoted.take().or(misquoted);
        table.push(line, record.iter().take(width).collect::<Vec<_>>().join("\0"))?;
    }
    if table.rows.is_empty() { Err(TableError::NoRows) } else { Ok(table) }
}

/// After `cat a.csv b.csv`, a byte-order mark can precede the second header, and hide its first quote.
fn repeats(header: &StringRecord, record: &StringRecord) -> bool {
    let is_padding = |letter: char| letter.is_whitespace() || matches!(letter, '\u{feff}' | '"');
    let mut pairs = header.iter().zip(record);
    pairs.all(|(name, value)| {
        name.trim_matches(is_padding).eq_ignore_ascii_case(value.trim_matches(is_padding))
    })
}

/// Spreadsheets also save the empty cells to the right that once had a value.
fn used_width(record: &StringRecord) -> usize {
    record.len() - record.iter().rev().take_while(|value| is_blank(value)).count()
}

fn columns<'a>(names: impl Iterator<Item = &'a str>) -> Result<Vec<Column>, TableError> {
    let mut columns: Vec<Column> = Vec::new();
    for (number, name) in (1..).zip(names) {
        if number > COLUMNS_MAX {
            return Err(TableError::TooManyColumns);
        }

        // A shell can read only such names.
        let is_allowed = |character: char| character.is_ascii_alphanumeric() || character == '_';
        let words: Vec<_> =
            name.split(|character| !is_allowed(character)).filter(|word| !word.is_empty()).collect();
        let plain = if words.is_empty() { format!("column_{number}") } else { words.join("_") };
        let variable = format!("SLOTKEEPER_ROW_{}", plain.to_ascii_uppercase());
        if columns.iter().any(|earlier| earlier.variable == variable) {
            return Err(TableError::SameVariable(variable));
        }
        columns.push(Column { name: if is_blank(name) { plain } else { name.trim().to_owned() }, variable });
    }
    Ok(columns)
}
