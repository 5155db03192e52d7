"""Builds the manual with mdBook from the repository's Markdown files, and checks the result.

Usage: build.py WORK_DIR REPOSITORY_URL

The table of contents consists of the tables "Contents" in docs/README.md and "Clients" in README.md. The
script copies the pages to WORK_DIR/src with rewritten links, and mdBook writes WORK_DIR/site. If
REPOSITORY_URL is empty, links to source files become plain text.
"""

import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit

SITE_FILES = Path(__file__).resolve().parent
ROOT = SITE_FILES.parents[1]
FRONT_PAGE = Path("README.md")
CONTENTS_PAGE = Path("docs/README.md")
# The number of parts of the table "Contents" that come before the part "Clients".
PARTS_BEFORE_CLIENTS = 2

CODE_BLOCK = r"^[ >]*(?P<fence>`{3,}|~{3,})[^`\n]*\n(?s:.*?)^[ >]*(?P=fence)"
CODE_SPAN = r"(?P<ticks>`+)(?:[^\n]|\n(?!\n))+?(?P=ticks)"
LINK = r'(?P<image>!?)\[(?P<text>(?:[^\[\]]|\[[^\[\]]*\])*)\]\((?P<url>[^\s()]+)(?:\s+"[^"]*")?\)'
# The name of a setting or a metric that is too long for a narrow column.
LONG_NAME = re.compile(r"<code>[a-z0-9._]{24,}</code>")
# Code is matched too, so that text in it is not mistaken for a link or a heading.
LINK_OR_CODE = re.compile(rf"{CODE_BLOCK}|\\.|{CODE_SPAN}|{LINK}", re.MULTILINE)
HEADING_OR_CODE = re.compile(rf"{CODE_BLOCK}|^#{{1,6}} +(?P<heading>.+)", re.MULTILINE)


class Book:
    """The pages of the manual. All paths of pages are relative to the repository's root."""

    def __init__(self, work_dir: Path, repository_url: str) -> None:
        """Read the table of contents."""
        self.work_dir = work_dir
        self.repository_url = repository_url
        self.errors: list[str] = []
        # The Markdown text of each page.
        self.pages = {page: read_text(page) for page in (FRONT_PAGE, CONTENTS_PAGE)}
        # The lines of SUMMARY.md under each part title.
        self.parts: list[tuple[str, list[str]]] = []

        for row in self._table_rows(CONTENTS_PAGE, "Contents"):
            if title := re.match(r"\| *\*\*(.+?)\*\* *\|", row):
                self.parts.append((title[1], []))
            elif self.parts:
                self.parts[-1][1].extend(self._add_row(CONTENTS_PAGE, row))
        unlisted = {path.relative_to(ROOT) for path in ROOT.glob("docs/**/*.md")} - self.pages.keys()
        self.errors += [f"{page}: add this page to the table in {CONTENTS_PAGE}" for page in sorted(unlisted)]
        client_rows = self._table_rows(FRONT_PAGE, "Clients")
        clients = [line for row in client_rows for line in self._add_row(FRONT_PAGE, row)]
        self.parts.insert(PARTS_BEFORE_CLIENTS, ("Clients", clients))

    def write_sources(self) -> None:
        """Write mdBook's input, including the pages that only other pages link to."""
        shutil.rmtree(self.work_dir / "src", ignore_errors=True)
        listed, written = set(self.pages), set[Path]()
        while pending := self.pages.keys() - written:
            page = min(pending)
            self._create_source(site_path(page, ".md")).write_text(self._rewrite_links(page), "utf-8")
            written.add(page)
        appendix = [summary_line(read_title(page), page) for page in sorted(written - listed)]

        summary = [
            f"[Overview]({site_path(FRONT_PAGE, '.md')})",
            f"[Contents]({site_path(CONTENTS_PAGE, '.md')})",
        ]
        for title, lines in [*self.parts, ("Appendix", appendix)]:
            summary += [f"\n# {title}\n", *lines] if lines else []
        self._create_source(Path("SUMMARY.md")).write_text("\n".join(summary) + "\n", "utf-8")
        for name in ("book.toml", "site.css"):
            shutil.copyfile(SITE_FILES / name, self.work_dir / name)

    def run_mdbook(self) -> bool:
        """Return whether mdBook wrote the site. It also does so after warnings, which count as errors."""
        result = subprocess.run(
            ["mdbook", "build", self.work_dir],
            env={**os.environ, "MDBOOK_LOG": "warn"},
            stderr=subprocess.PIPE,
            text=True,
        )
        if result.returncode != 0 or result.stderr:
            self.errors.append(f"mdBook: {result.stderr.strip()}")
        return result.returncode == 0

    def add_line_breaks(self) -> None:
        """Let long names wrap after `.` and `_`. In mdBook's input, this would split their search terms."""
        for file in (self.work_dir / "site").rglob("*.html"):
            html = LONG_NAME.sub(
                lambda name: re.sub(r"[._]", r"\g<0><wbr>", name[0]), file.read_text("utf-8")
            )
            file.write_text(html, "utf-8")

    def check_site(self) -> None:
        """Check the links, anchors and embedded resources in the generated HTML."""
        site = self.work_dir / "site"
        pages = {site / site_path(page, ".html"): page for page in self.pages}
        documents = {file: HtmlDocument(file) for file in pages}
        for file, document in documents.items():
            page = pages[file]
            self.errors += [
                f"{page}: {url} is loaded from the network" for url in document.resources if is_external(url)
            ]
            for url in document.links + document.resources:
                if is_external(url):
                    continue
                path, anchor = unquote(urlsplit(url).path), unquote(urlsplit(url).fragment)
                target = (file.parent / path).resolve() if path else file
                if not (target.is_file() and target.is_relative_to(site)):
                    self.errors.append(f"{page}: {url} is not in the site; write links as [text](path)")
                elif anchor and target in pages:
                    name = pages[target]
                    if anchor not in documents[target].ids:
                        self.errors.append(f"{page}: {name} has no anchor #{anchor}")
                    elif anchor not in github_anchors(self.pages[name]):
                        self.errors.append(f"{page}: {name} has no anchor #{anchor} on GitHub")

    def _table_rows(self, page: Path, heading: str) -> list[str]:
        section = self.pages[page].partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
        table = re.search(r"(^\|.*\n)+", section, re.MULTILINE)
        if not table:
            sys.exit(f'{page}: there is no table under "## {heading}"')
        return table[0].splitlines()

    def _add_row(self, source: Path, row: str) -> list[str]:
        """Add the new pages that a row of `source` links to, and return their lines for SUMMARY.md."""
        lines = []
        for link in re.finditer(LINK, row):
            target = resolve_link(source, link["url"])
            page = self._find_page(target)
            if page in self.pages or is_external(link["url"]):
                continue
            if page:
                self.pages[page] = read_text(page)
                lines.append(summary_line(link["text"], page))
            elif children := sorted(path.relative_to(ROOT) for path in (ROOT / target).glob("*.md")):
                # GitHub lists the files of a directory. The site needs a page for that.
                index = target / "README.md"
                entries = "".join(f"- [{read_title(child)}]({child.name})\n" for child in children)
                self.pages[index] = f"# {link['text']}\n\n{entries}"
                self.pages.update({child: read_text(child) for child in children})
                lines.append(summary_line(link["text"], index))
                lines += [f"  {summary_line(read_title(child), child)}" for child in children]
        return lines

    def _find_page(self, target: Path) -> Path | None:
        """Return the page that a link to a file or directory shows, if any."""
        page = target if target.suffix == ".md" else target / "README.md"
        return page if page in self.pages or exists(page) else None

    def _rewrite_links(self, page: Path) -> str:
        def rewrite(link: re.Match[str]) -> str:
            url, text = link["url"], link["text"]
            if not url or url.startswith("#") or is_external(url):
                return link[0]
            target = resolve_link(page, url)
            anchor = "".join(url.partition("#")[1:])
            if not exists(target):
                self.errors.append(f"{page}: {url} does not exist")
                return text
            if link["image"]:
                shutil.copyfile(ROOT / target, self._create_source(target))
                return link[0]
            if linked := self._find_page(target):
                if linked not in self.pages:
                    self.pages[linked] = read_text(linked)
                return f"[{text}]({quote(os.path.relpath(site_path(linked, '.md'), page.parent))}{anchor})"
            if self.repository_url:
                view = "tree" if (ROOT / target).is_dir() else "blob"
                return f"[{text}]({self.repository_url}/{view}/HEAD/{quote(str(target))}{anchor})"
            return text

        return LINK_OR_CODE.sub(rewrite, self.pages[page])

    def _create_source(self, path: Path) -> Path:
        """Return the location of a file in mdBook's input, after creating its directory."""
        file = self.work_dir / "src" / path
        file.parent.mkdir(parents=True, exist_ok=True)
        return file


class HtmlDocument(HTMLParser):
    """The anchors and references of a generated page."""

    def __init__(self, file: Path) -> None:
        """Parse the file."""
        super().__init__()
        self.ids: set[str] = set()
        self.links: list[str] = []
        # The addresses that the browser loads without a click.
        self.resources: list[str] = []
        self.feed(file.read_text("utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        """Record the tag's anchor and references, except for the link from a heading to itself."""
        if ("class", "header") in attrs:
            return
        for name, value in attrs:
            if value and name == "id":
                self.ids.add(value)
            elif value and name in ("href", "src"):
                (self.links if tag == "a" else self.resources).append(value)


def github_anchors(markdown: str) -> set[str]:
    """Return the anchors that GitHub gives to the headings of a page."""
    headings = [match["heading"] for match in HEADING_OR_CODE.finditer(markdown) if match["heading"]]
    texts = [re.sub(LINK, r"\g<text>", heading).strip().lower() for heading in headings]
    slugs = Counter(re.sub(r"[^\w -]", "", text).replace(" ", "-") for text in texts)
    return {f"{slug}-{n}" if n else slug for slug, count in slugs.items() for n in range(count)}


def resolve_link(page: Path, url: str) -> Path:
    """Return the path in the repository that a relative link on a page names."""
    return Path(os.path.normpath(page.parent / unquote(urlsplit(url).path)))


def site_path(page: Path, suffix: str) -> Path:
    """Return the path of a page in mdBook's input or output, where a README is its directory's index."""
    return (page.with_stem("index") if page.name == "README.md" else page).with_suffix(suffix)


def summary_line(title: str, page: Path) -> str:
    """Return the entry of a page in SUMMARY.md."""
    return f"- [{title}](<{site_path(page, '.md')}>)"


def is_external(url: str) -> bool:
    """Return whether an address has a scheme or a host."""
    return any(urlsplit(url)[:2])


def exists(path: Path) -> bool:
    """Return whether a path names a file or directory inside the repository."""
    return not path.is_absolute() and ".." not in path.parts and (ROOT / path).exists()


def read_text(page: Path) -> str:
    """Read a page from the repository."""
    return (ROOT / page).read_text("utf-8")


def read_title(page: Path) -> str:
    """Return the first heading of a page, or its path if it has none."""
    headings = (match["heading"] for match in HEADING_OR_CODE.finditer(read_text(page)))
    return next(filter(None, headings), str(page))


def main() -> None:
    """Build the site, and report all errors together."""
    work_dir, repository_url = sys.argv[1:]
    book = Book(Path(work_dir).resolve(), repository_url)
    book.write_sources()
    if book.run_mdbook():
        book.add_line_breaks()
        book.check_site()
    if book.errors:
        sys.exit("\n".join(f"error: {error}" for error in dict.fromkeys(book.errors)))
    print(f"built {len(book.pages)} pages in {book.work_dir / 'site'}")


if __name__ == "__main__":
    main()
