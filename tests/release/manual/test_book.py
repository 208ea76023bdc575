"""docs/SUMMARY.md has the order of the pages. The check is offline, so it leaves out links to other sites."""

import shutil
import sys
from pathlib import Path

from commands import output
from harness import TARGET, tools

HERE = Path(__file__).parent
MANUAL = TARGET / "manual"


def test_the_book_builds_and_its_links_work():
    tools.conda("mdbook", "mdbook=0.5.2", "lychee=0.23.0")
    shutil.rmtree(MANUAL, ignore_errors=True)
    output(Path(sys.executable), HERE / "stage.py", MANUAL / "src")
    shutil.copy(HERE / "book.toml", MANUAL)

    output("mdbook build", MANUAL)
    output("lychee --offline --include-fragments --no-progress --root-dir", MANUAL / "book", MANUAL / "book/**/*.html")
