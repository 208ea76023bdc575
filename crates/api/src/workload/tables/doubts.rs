//! Finds the rows of a new table that are probably no tasks. Stored tables are read without these rules.

use super::{Table, parse};

/// Words that name a row of totals, in lower case.
const TOTALS: [&str; 17] = [
    "average",
    "total",
    "totals",
    "subtotal",
    "sum",
    "summe",
    "gesamt",
    "gesamtergebnis",
    "totale",
    "totaal",
    "somme",
    "suma",
    "razem",
    "итого",
    "合计",
    "总计",
    "合計",
];
/// Words that a parameter can have in place of a number, in lower case.
const SPECIAL_VALUES: [&str; 20] = [
    "none",
    "null",
    "nil",
    "na",
    "n/a",
    "nan",
    "inf",
    "-inf",
    "infinity",
    "auto",
    "default",
    "all",
    "full",
    "max",
    "off",
    "false",
    "unlimited",
    "sqrt",
    "log2",
    "scale",
];

/// What a spreadsheet saves in place of a value that it could not compute.
const FORMULA_ERRORS: [&str; 6] = ["#DIV/0!", "#N/A", "#NAME?", "#NUM!", "#REF!", "#VALUE!"];

/// A row that would become a task, although its author probably did not mean that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RowDoubt {
    #[error("line {0} of the table repeats the column names; remove it")]
    Header(u64),
    #[error("line {0} of the table looks like a row of totals; remove it")]
    Totals(u64),
    #[error(
        "line {0} of the table has text above columns of numbers, like a row of units or a second header"
    )]
    Units(u64),
    #[error("line {0} of the table looks like a comment or a note, but would become a task; remove it")]
    Note(u64),
    #[error("line {0} of the table has an error of a spreadsheet, such as `#REF!`, in place of a value")]
    FormulaError(u64),
}

/// As a spreadsheet shows it, for example `$1,200.50` or `1.200,5 %`.
fn number(cell: &str) -> Option<f64> {
    let digits = cell.trim_matches(|sign: char| sign.is_whitespace() || "$€£¥%".contains(sign));
    if !digits.ends_with(|last: char| last.is_ascii_digit()) {
        return None;
    }
    parse::number(digits).or_else(|| {
        let thousands = if digits.rfind(',') > digits.rfind('.') { '.' } else { ',' };
        parse::number(&digits.replace([thousands, '\u{a0}', '\u{202f}'], ""))
    })
}

/// What the cells of a column have in common.
#[derive(Clone, Default)]
struct Summary {
    numbers: usize,
    texts: usize,
    sum: f64,
    last: f64,
}

impl Summary {
    fn add(&mut self, cell: &str) {
        match number(cell) {
            Some(value) => {
                self.numbers += 1;
                self.sum += value;
                self.last = value;
            }
            None => self.texts += usize::from(!cell.is_empty()),
        }
    }

    fn is_numeric(&self) -> bool {
        self.numbers > 0 && self.texts == 0
    }

    fn has_sum(&self, cell: &str, tolerance: f64) -> bool {
        let is_near = |value: f64| value != 0.0 && (value - self.sum).abs() <= value.abs() * tolerance;
        self.is_numeric() && self.numbers > 1 && number(cell).is_some_and(is_near)
    }
}

/// The first doubtful row, except for a repeated header, which the parser finds.
pub(super) fn find(table: &Table) -> Option<RowDoubt> {
    let is_csv = !table.columns[0].name.is_empty();
    let comment = comment_line(table, if is_csv { "#" } else { "# " }).map(RowDoubt::Note);
    if comment.is_some() || !is_csv {
        return comment;
    }

    let mut above = vec![Summary::default(); table.columns.len()];
    let mut below_first = above.clone();
    for (index, row) in table.rows.iter().enumerate() {
        let cells: Vec<_> = row.cells().collect();
        let is_last = index + 1 == table.rows.len();
        if cells.iter().any(|cell| FORMULA_ERRORS.contains(cell)) {
            return Some(RowDoubt::FormulaError(row.line));
        }
        if cells.iter().all(|cell| cell.starts_with("---")) {
            return Some(RowDoubt::Note(row.line));
        }
        if index > 0 && is_totals(&cells, &above, index, is_last) {
            return Some(RowDoubt::Totals(row.line));
        }
        if index > 1 && is_last && is_footnote(&cells, &above) {
            return Some(RowDoubt::Note(row.line));
        }

        for (column, cell) in cells.iter().enumerate() {
            above[column].add(cell);
            if index > 0 {
                below_first[column].add(cell);
            }
        }
    }

    let first = table.rows.first()?;
    let cells: Vec<_> = first.cells().collect();
    is_units(&cells, &below_first, table.rows.len() - 1).then_some(RowDoubt::Units(first.line))
}

/// Also finds the fence around text that was copied from Markdown.
fn comment_line(table: &Table, mark: &str) -> Option<u64> {
    let is_comment = |values: &str| {
        let first = values.split('\0').next().unwrap_or_default();
        let is_colour = first.len() == 7 && first.chars().skip(1).all(|digit| digit.is_ascii_hexdigit());
        (values.starts_with(mark) && !is_colour)
            || (values.starts_with("```") && !values.contains(char::is_whitespace))
    };
    let comment = table.rows.iter().find(|row| is_comment(&row.values))?;
    table.rows.iter().any(|row| !is_comment(&row.values)).then_some(comment.line)
}

/// Whether the row has no text in a column in which each of the `others` has some.
fn lacks_label(cells: &[&str], columns: &[Summary], others: usize) -> bool {
    cells.iter().zip(columns).any(|(cell, column)| cell.is_empty() && column.texts == others)
}

/// `sum` and `total` can be a parameter's values, and 3 can follow 1 and 2, so one sign is seldom enough.
fn is_totals(cells: &[&str], above: &[Summary], rows_above: usize, is_last: bool) -> bool {
    let label = cells.iter().find(|cell| !cell.is_empty() && number(cell).is_none());
    let words = label.into_iter().flat_map(|label| label.split([' ', ':']));
    let is_named = words.take(3).any(|word| TOTALS.contains(&word.to_lowercase().as_str()));
    if !is_named && !is_last {
        return false;
    }

    // A spreadsheet saves rounded numbers. But each power of two is also near the sum of the smaller ones.
    let tolerance = if is_named { 1e-3 } else { 1e-12 };
    let sums = cells.iter().zip(above).filter(|(cell, column)| column.has_sum(cell, tolerance)).count();
    let lacks_label = lacks_label(cells, above, rows_above);
    let name = label.map_or("", |label| label.trim_end_matches(':')).to_lowercase();
    let is_only_name = TOTALS.contains(&name.trim_start_matches("grand "));
    let is_title = label.is_some_and(|label| !label.starts_with(char::is_lowercase));
    if is_named {
        return sums > 0 || (is_only_name && (lacks_label || (is_last && is_title)));
    }

    let numeric_columns = above.iter().filter(|column| column.is_numeric()).count();
    // In 1, 1, 2, 4, each value is the sum of the earlier ones.
    let doubles = above.iter().all(|column| (column.sum - 2.0 * column.last).abs() <= tolerance);
    let are_all_sums = sums == numeric_columns && sums > 1 && rows_above > 2 && !doubles;
    are_all_sums || (sums > 0 && label.is_none() && lacks_label)
}

/// As in `Source: own data,,`.
fn is_footnote(cells: &[&str], above: &[Summary]) -> bool {
    let [first, rest @ ..] = cells else { return false };
    let is_alone = rest.iter().all(|cell| cell.is_empty()) && above[1..].iter().any(Summary::is_numeric);
    is_alone && (first.contains(": ") || first.starts_with('*') || first.split(' ').count() > 3)
}

fn is_units(cells: &[&str], below: &[Summary], rows_below: usize) -> bool {
    if cells.iter().any(|cell| number(cell).is_some()) {
        return false;
    }

    let over_numbers =
        cells.iter().zip(below).filter(|(cell, column)| column.is_numeric() && !cell.is_empty());
    let mut over_numbers = over_numbers.map(|(cell, _)| cell.to_lowercase());
    if lacks_label(cells, below, rows_below) {
        return over_numbers.next().is_some();
    }

    // As in `10k`, or a dash beside the name of a baseline.
    let has_label = below.iter().any(|column| column.texts > 0);
    let is_value = |cell: &str| {
        SPECIAL_VALUES.contains(&cell)
            || cell.starts_with(|first: char| first.is_ascii_digit())
            || (cell == "-" && has_label)
    };
    rows_below > 1 && over_numbers.any(|cell| !is_value(&cell))
}

/// Whether the first row looks like values: it has a number, a date, an address, or a value of its column.
pub(super) fn lacks_header(table: &Table) -> bool {
    let is_value = |name: &str| {
        let has_digit = name.contains(|letter: char| letter.is_ascii_digit());
        number(name).is_some() || name.contains("://") || (has_digit && !name.contains(char::is_alphabetic))
    };
    let names = || table.columns.iter().map(|column| column.name.as_str());
    names().any(is_value)
        || table.rows.iter().any(|row| row.cells().zip(names()).any(|(cell, name)| cell == name))
}
