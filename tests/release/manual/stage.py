"""Copies the manual into the folder that the argument names, as the source of an mdBook.

The pages are written for a checkout, and keep their paths. The copy differs in two ways:

- A folder in docs/SUMMARY.md becomes a chapter with its pages below it. A folder without a README.md gets a list of its files.
- A link to source code becomes text with the file's path, because no site publishes the source.
"""

import os
import re
import shutil
import sys
from pathlib import Path

TOP = Path(__file__).resolve().parents[3]
DOCS = TOP / "docs"
SUMMARY = DOCS / "SUMMARY.md"

LINK = re.compile(r"\[(?P<text>[^\[\]]*)\]\((?P<target>[^()\s]+)\)")
# Code comes first, so that brackets in code are not taken for a link.
CODE_OR_LINK = re.compile(rf"(?P<ticks>`+).*?(?P=ticks)|{LINK.pattern}", re.DOTALL)


def read(page):
    return page.read_text(encoding="utf-8")


def folder_index(folder, title):
    """Returns the folder's README.md, which must link to each of its files, or else a list of them."""
    index = folder / "README.md"
    files = sorted(file for file in folder.iterdir() if file != index)
    if not index.exists():
        return f"# {title}\n\n" + "".join(f"- [`{file.stem}`]({file.name})\n" for file in files)

    text = read(index)
    for file in files:
        if f"]({file.name})" not in text:
            sys.exit(f"add {file.name} to {index.relative_to(TOP)}")
    return text


def read_book():
    """Returns the summary for mdBook, and the text of each page by its path."""
    summary, pages = [], {}
    for line in read(SUMMARY).splitlines():
        link = LINK.search(line)
        if not link:
            summary.append(line)
            continue

        target = (DOCS / link["target"]).resolve()
        if target.is_dir():
            chapter = target / "README.md"
            pages[chapter] = folder_index(target, link["text"])
            children = sorted(set(target.glob("*.md")) - {chapter})
        else:
            chapter = target
            pages[chapter] = read(target)
            children = []
        summary.append(line.replace(link[0], f"[{link['text']}]({chapter.relative_to(TOP)})"))

        for child in children:
            pages[child] = read(child)
            title = pages[child].splitlines()[0].removeprefix("# ")
            summary.append(f"  - [{title}]({child.relative_to(TOP)})")

    return "\n".join(summary), pages


def adapt_links(page, pages):
    """Returns the text of a page, with only such links as work in the book."""

    def adapt(match):
        file = (match["target"] or "").partition("#")[0]
        if not file or "://" in file:
            return match[0]

        target = (page.parent / file).resolve()
        if not target.exists():
            sys.exit(f"{page.relative_to(TOP)} links to {file}, which does not exist")
        if target == SUMMARY:
            return match["text"]
        if target / "README.md" in pages:
            return f"[{match['text']}]({os.path.relpath(target / 'README.md', page.parent)})"
        if target in pages or target.is_relative_to(DOCS):
            return match[0]

        path = str(target.relative_to(TOP))
        if f"/{path}".endswith("/" + match["text"].strip("`").rstrip("/")):
            return f"`{path}`"
        return f"{match['text']} (`{path}`)"

    return CODE_OR_LINK.sub(adapt, pages[page])


def main(destination):
    summary, pages = read_book()
    for page in DOCS.rglob("*.md"):
        if page not in pages and page != SUMMARY:
            sys.exit(f"add {page.relative_to(DOCS)} to docs/SUMMARY.md")

    shutil.copytree(DOCS, destination / "docs", ignore=shutil.ignore_patterns("*.md"))
    (destination / "SUMMARY.md").write_text(summary, encoding="utf-8")
    for page in pages:
        copy = destination / page.relative_to(TOP)
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_text(adapt_links(page, pages), encoding="utf-8")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
