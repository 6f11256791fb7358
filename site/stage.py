"""Prepares mdBook's sources in a directory: stage.py DIRECTORY

The Markdown is written to be read in the repository. For the site, this script
derives the navigation from docs/README.md, shows the linked examples in place,
and adds a page for every other file or directory that a page links to. It also
keeps the pages about internals out of the search index.
"""

import os
import re
import shutil
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"
INDEX = DOCS / "README.md"
IMAGES = {".png", ".svg"}

ENTRY = re.compile(r"- \[(.+?)\]\((.+?)\)")
EXAMPLE = re.compile(r"^\[[^\]]+\]\(\.\./\.\./(examples/[^)]+)\)$", re.MULTILINE)
# Code is matched first, so that nothing in it counts as a link. URLs have a colon.
CODE_OR_LINK = re.compile(r"(`+).+?\1|\]\((?P<path>[^):#\s]+)(?=[)#])", re.DOTALL)


def location(source: Path) -> Path:
    """The path of a file's or directory's page in the book."""
    if source.is_relative_to(DOCS):
        path = source.relative_to(DOCS)
    else:
        path = "source" / source.relative_to(ROOT)
    if source.is_dir():
        return path / "contents.md"
    if source.name == "README.md":
        return path.with_name("index.md")
    if source.suffix in IMAGES | {".md"}:
        return path
    return path.with_name(f"{path.name}.md")


def children(directory: Path) -> list[tuple[str, Path]]:
    """The title and path of each page in a directory of the manual."""
    pages = sorted(directory.glob("*.md"))
    return [(page.read_text().splitlines()[0].lstrip("# "), page) for page in pages]


def listing(file: Path) -> str:
    language = {".rs": "rust", ".mod": "text"}.get(file.suffix, file.suffix[1:])
    text = file.read_text().rstrip()
    return f"`{file.relative_to(ROOT)}`\n\n````{language}\n{text}\n````"


def markdown(source: Path) -> str:
    if source.name.endswith(".zh-CN.md"):
        # The book is English. Browsers choose fonts and voices by the language.
        return f'<div lang="zh-CN">\n\n{source.read_text()}\n</div>\n'
    if source.suffix == ".md":
        return EXAMPLE.sub(lambda link: listing(ROOT / link[1]), source.read_text())
    if source.is_file():
        return f"# {source.name}\n\n{listing(source)}\n"
    if source.is_relative_to(DOCS):
        lines = [f"- [{title}]({page.name})" for title, page in children(source)]
        return "\n".join([f"# {source.name.capitalize()}\n", *lines])
    lines = [f"- `{entry.name}`" for entry in sorted(source.iterdir())]
    heading = f"# {source.relative_to(ROOT)}\n\nIn the source tree, this contains:\n"
    return "\n".join([heading, *lines])


def stage(source: Path, book: Path, staged: set[Path]) -> None:
    """Writes a page, and everything that it links to."""
    if source in staged:
        return
    staged.add(source)
    output = book / location(source)
    output.parent.mkdir(parents=True, exist_ok=True)
    if source.suffix in IMAGES:
        shutil.copyfile(source, output)
        return

    def relink(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        base = source if source.is_dir() else source.parent
        target = (base / match["path"]).resolve()
        if not target.exists() or not target.is_relative_to(ROOT):
            sys.exit(f"{source.relative_to(ROOT)}: dead link to {match['path']}")
        stage(target, book, staged)
        return "](" + os.path.relpath(book / location(target), output.parent)

    output.write_text(CODE_OR_LINK.sub(relink, markdown(source)))


def summary(staged: set[Path]) -> str:
    lines = ["# Summary\n\n[Contents](index.md)"]
    listed = {INDEX}

    def add(title: str, page: Path, indent: str = "") -> None:
        lines.append(f"{indent}- [{title}]({location(page)})")
        listed.add(page)

    for line in INDEX.read_text().splitlines():
        if line.startswith("## "):
            lines.append(f"\n{line[1:]}\n")
        elif entry := ENTRY.match(line):
            page = (DOCS / entry[2]).resolve()
            add(entry[1], page)
            for title, child in children(page):
                add(title, child, "  ")
    if missing := set(DOCS.rglob("*.md")) - listed:
        sys.exit(f"docs/README.md must list {', '.join(p.name for p in missing)}")
    lines.append("- [Linked files]()")
    for page in sorted(staged - listed):
        if page.suffix not in IMAGES:
            add(f"{page.relative_to(ROOT)}", page, "  ")
    return "\n".join(lines) + "\n"


def search_exclusions() -> str:
    """Settings that keep the internals from displacing the answers for users."""
    section = INDEX.read_text().split("\n## Internals\n")[1].split("\n## ")[0]
    lines = []
    for _, link in ENTRY.findall(section):
        source = (DOCS / link).resolve()
        path = location(source).parent if source.is_dir() else location(source)
        lines.append(f'search.chapter."{path}".enable = false\n')
    return "".join(lines)


def main() -> None:
    directory = Path(sys.argv[1])
    book = directory / "src"
    staged: set[Path] = set()
    stage(INDEX, book, staged)
    (book / "SUMMARY.md").write_text(summary(staged))

    settings = (ROOT / "site/book.toml").read_text()
    (directory / "book.toml").write_text(settings + search_exclusions())


if __name__ == "__main__":
    main()
