//! Most cases follow reports on Nextflow's `splitCsv`: 795, 2297 and 3596, and nf-validation's 62.

use super::*;

fn labels(text: &str, format: TableFormat) -> Result<String, TableError> {
    let table = Table::parse(text.as_bytes(), format)?;
    let rows = (0..table.tasks()).map(|task| table.label(task).unwrap());
    Ok(rows.map(|row| format!("{}: {}", row.line, row.text.unwrap())).collect::<Vec<_>>().join(" | "))
}

#[test]
fn tables_are_read_as_spreadsheets_save_them() {
    for (text, meant) in [
        ("\u{feff}a,b\r\n1,2\r\n", "2: a=1, b=2"),
        ("a,b\r1,2\r3,", "2: a=1, b=2 | 3: a=3, b="),
        ("a;size, mm\n0,5;2\n", "2: a=0,5, size, mm=2"),
        ("a\tb\n1,5\tx;y\n", "2: a=1,5, b=x;y"),
        ("sep=|\na|b\n1|2", "3: a=1, b=2"),
        ("\"a;x\",b\n\"1,\"\"2\"\"\",\"x\ny\"\n3,5\" disk", "2: a;x=1,\"2\", b=x\ny | 4: a;x=3, b=5\" disk"),
        ("\na,b,,\n\n1,2,,\n,,,\n \n3,4\n\n", "4: a=1, b=2 | 7: a=3, b=4"),
        (",a\n0,007\n", "2: column_1=0, a=007"),
        ("a, b\n1, 2\n", "2: a=1, b=2"),
        ("a,b\n1, 2\n", "2: a=1, b= 2"),
        ("rate\n0,5\n", "2: rate=0,5"),
    ] {
        assert_eq!(labels(text, TableFormat::Csv).as_deref(), Ok(meant), "{text:?}");
    }
    assert_eq!(labels("\u{feff}a,\"b\r\n\r\n \n #c", TableFormat::Lines).unwrap(), "1: a,\"b | 4:  #c");
}

#[test]
fn a_table_that_would_lose_rows_or_values_is_refused() {
    let other_length = |values| TableError::OtherLength { line: 2, values, columns: 2, delimiter: ',' };
    for (text, error) in [
        ("a,b\n1,\"x\n2,y\n", TableError::OpenQuote(2)),
        ("a,b\n1,\"x\n2,\"y\n", TableError::OpenQuote(2)),
        ("a,b\n1,2,3\n", other_length(3)),
        ("a,b\n1\n", other_length(1)),
        ("0.1,3\n0.2,4\n", TableError::NoHeader(1)),
        ("a b,A-B\n1,2\n", TableError::SameVariable("SLOTKEEPER_ROW_A_B".to_owned())),
        ("a,b\n", TableError::NoRows),
        ("PK\u{3}\0", TableError::NotText),
        (&"a\n".repeat(100_002), TableError::TooManyRows),
        (&format!("a\n{}", "x".repeat(70_000)), TableError::LongRow(2)),
    ] {
        assert_eq!(labels(text, TableFormat::Csv), Err(error));
    }
}

#[test]
fn each_column_gives_a_variable_that_a_shell_can_read() {
    let table = Table::parse("Learning rate (%),名前\n1,$(x)".as_bytes(), TableFormat::Csv).unwrap();
    let meant = serde_json::json!({"SLOTKEEPER_ROW_LEARNING_RATE": "1", "SLOTKEEPER_ROW_COLUMN_2": "$(x)"});
    assert_eq!(serde_json::json!(table.variables(0)), meant);
}

#[test]
fn a_row_that_is_no_task_is_doubted_and_a_stored_table_keeps_it() {
    for (text, doubt) in [
        ("a,n\nx,1\ny,5\nTotal,6\n", RowDoubt::Totals(4)),
        ("a;n\nx;1 €\ny;5 €\nSumme:;6 €\n", RowDoubt::Totals(4)),
        ("a,n\nx,1\ny,5\nnorth total,6\nz,1\n", RowDoubt::Totals(4)),
        ("a,n\nx,1\ny,5\n,6\n", RowDoubt::Totals(4)),
        ("a,n,m\nx,1,2\ny,5,2\nz,1,1\nYhteensä,7,5\n", RowDoubt::Totals(5)),
        ("a;n\n;net\nx;$1,200.50\n", RowDoubt::Units(2)),
        ("a,n\n,EUR\nx,1\n", RowDoubt::Units(2)),
        ("a,n\ntext,kg\nx,1\ny,2\n", RowDoubt::Units(2)),
        ("a,n\nx,1\n\u{feff}\"a\",\"N\"\ny,2\n", RowDoubt::Header(3)),
        ("a,n\nx,1\n#y,2\n", RowDoubt::Note(3)),
        ("a,n\nx,1\ny,2\nSource: own,\n", RowDoubt::Note(4)),
    ] {
        let table = Table::parse(text.as_bytes(), TableFormat::Csv).unwrap();
        assert_eq!((table.doubt, table.rows.len()), (Some(doubt), text.lines().count() - 1), "{text}");
    }

    let table = Table::parse(b"a, b\nx, \"1\"\n", TableFormat::Csv).unwrap();
    assert_eq!(table.check_new(), Err(TableError::QuoteAfterBlank(2)));
    assert_eq!(table.label(0).unwrap().text.unwrap(), "a=x, b=\"1\"");
}

#[test]
fn an_ordinary_table_is_not_doubted() {
    for text in [
        "a,n\nx,1\ny,2\nz,3\n",
        "n,m\n1,1\n2,2\n3,3\n",
        "reduction,rate\nmean,0.1\nmax,0.1\nsum,0.1\n",
        "film,year\nAlien,1979\nTotal Recall,1990\n",
        "model,depth\nbase,None\nsmall,2\nlarge,4\n",
        "model,depth\nbase,\nsmall,2\nlarge,4\nthe last,\n",
        "colour\nred\n#00ff00\n",
        "n,m\n1,2\n1000,2000\n2000,4000\n3002,6004\n",
        "size,note\n10k,\"a, \"\"b\"\"\"\n5,5\" disk\n7,\n",
    ] {
        let table = Table::parse(text.as_bytes(), TableFormat::Csv).unwrap();
        assert_eq!((table.doubt, table.may_lack_header, table.check_new()), (None, false, Ok(())), "{text}");
    }
}
