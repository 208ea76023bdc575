"""Makes the UTF-8 text of `each_line` and `each_row`. The server parses it, so that all clients get the same rows."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import PurePath
from typing import Union

from .values import Word, decode_text, word

TABLE_BYTES_MAX = 64 << 20
ROWS_MAX, COLUMNS_MAX, ROW_BYTES_MAX = 100_000, 1_000, 64 << 10

Lines = Union[str, PurePath, Iterable[Word]]
Rows = Union[str, PurePath, Iterable[Mapping[str, object]]]


class Table:
    def __init__(self, format: str, content: bytes) -> None:
        if not content:
            raise ValueError("the table is empty, so there is no task")
        check_size(len(content))
        self.format, self.content = format, content

    def chunks(self) -> Iterator[bytes]:
        from .folder import cut

        return cut(bytearray(self.content), 1)


def check_size(size: int) -> None:
    if size > TABLE_BYTES_MAX:
        raise ValueError("a table has at most 64 MiB; name files in it, in place of their content")


def check_row(index: int, text: str, columns: int = 1) -> None:
    if index >= ROWS_MAX:
        raise ValueError(f"a table has at most {ROWS_MAX} rows; split it over several jobs")
    if columns > COLUMNS_MAX or len(text.encode()) > ROW_BYTES_MAX:
        raise ValueError(f"a row of a table has at most {COLUMNS_MAX} columns and 64 KiB; put large values into files")


def read_table(each_line: Lines | None, each_row: Rows | None) -> Table | None:
    if each_line is not None and each_row is not None:
        raise TypeError("give `each_line` or `each_row`, not both")
    if each_line is not None:
        return from_file(each_line, "lines") if isinstance(each_line, (str, PurePath)) else from_values(each_line)
    if each_row is not None:
        return from_file(each_row, "csv") if isinstance(each_row, (str, PurePath)) else from_dicts(each_row)
    return None


def from_file(path: str | PurePath, format: str) -> Table:
    with open(path, "rb") as file:
        content = file.read(TABLE_BYTES_MAX + 1)
    check_size(len(content))
    text = decode_text(content, path)

    # Only the server parses CSV. With a letter for each quoted part, the lines suffice to refuse a huge table early.
    is_csv = format == "csv"
    outline = re.sub('"[^"]*"', "q", text) if is_csv else text
    lines = (found[0].rstrip(",; \t" if is_csv else None) for found in re.finditer("[^\r\n]+", outline))
    for index, line in enumerate(filter(None, lines), -1 if is_csv else 0):
        check_row(index, line, max(map(line.count, "\t;,")) + 1 if index < 0 else 1)

    if not is_csv:
        # An editor does not show blanks at the end of a line, and a task would look for the file "a.csv ".
        text = "\n".join(line.rstrip() for line in re.split("\r\n?|\n", text))
    return Table(format, text.encode())


def from_values(values: Iterable[Word]) -> Table:
    if isinstance(values, (bytes, Mapping)):
        raise TypeError("`each_line` takes a path or a list of values")

    text = io.StringIO()
    for index, value in enumerate(values):
        # The lines of an open file keep their ends.
        line = word(value, "`each_line`").removesuffix("\n").removesuffix("\r")
        # Task N must get item N, and the server would skip or split this one.
        if not line.strip() or "\n" in line or "\r" in line:
            raise ValueError(f"item {index} of `each_line` is blank or has several lines")
        check_row(index, line)
        text.write(f"{line}\n")
        check_size(text.tell())
    return Table("lines", text.getvalue().encode())


def from_dicts(rows: Iterable[Mapping[str, object]]) -> Table:
    text = io.StringIO()
    # The quotes keep the server from taking a semicolon or tab in a value for the delimiter.
    writer = csv.writer(text, quoting=csv.QUOTE_ALL, lineterminator="\n")
    columns: list[str] = []

    for index, row in enumerate(rows):
        if not isinstance(row, Mapping):
            raise TypeError(f"`each_row` takes a path or a list of dicts, and item {index} is a {type(row).__name__}")
        if index == 0:
            columns = list(row)
            writer.writerow(columns)
        if set(row) != set(columns):
            raise ValueError(f"item {index} of `each_row` has the keys {list(row)}, but the first has {columns}")

        cells = ["" if row[column] is None else word(row[column], f"column `{column}`") for column in columns]
        if not "".join(cells).strip():
            raise ValueError(f"item {index} of `each_row` is blank")
        check_row(index, ",".join(cells), len(cells))
        writer.writerow(cells)
        check_size(text.tell())
    return Table("csv", text.getvalue().encode())
