"""Random names, written as real programs write them, are read exactly or refused."""

import csv
import io
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random

import pytest

from namestore.cli.name_files import read_rows, seekable, understand
from namestore.cli.options import DamagedFile

pytestmark = pytest.mark.full

Row = Sequence[str | None]


def as_csv(delimiter: str, quoting: int = csv.QUOTE_MINIMAL) -> Callable[[Row], str]:
    def write(row: Row) -> str:
        line = io.StringIO()
        csv.writer(line, delimiter=delimiter, quoting=quoting).writerow(row)  # type: ignore[arg-type]
        return line.getvalue().removesuffix("\r\n")

    return write


def as_sqlite_csv(row: Row) -> str:
    """sqlite3 also quotes a text with a space, an apostrophe, or a character beyond ASCII."""

    def cell(text: str) -> str:
        is_bare = text.isascii() and not set(text) & set(" ,'\"\n")
        return text if is_bare else '"' + text.replace('"', '""') + '"'

    return ",".join(cell(text or "") for text in row)


def escaped(null: str) -> Callable[[Row], str]:
    escapes = str.maketrans({"\\": "\\\\", "\t": "\\t", "\n": "\\n"})
    return lambda row: "\t".join(null if text is None else text.translate(escapes) for text in row)


def unchanged(delimiter: str) -> Callable[[Row], str]:
    return lambda row: delimiter.join(text or "" for text in row)


@dataclass(frozen=True)
class Program:
    """How a program writes a table.

    Attributes:
        is_csv: With several columns, its file is CSV, which no name makes ambiguous.
    """

    write: Callable[[Row], str]
    is_csv: bool = False
    newline: str = "\n"
    encoding: str = "utf-8"


PROGRAMS = {
    "psql --csv": Program(as_csv(","), is_csv=True),
    "psql -A": Program(unchanged("|")),
    "COPY": Program(escaped("\\N")),
    "mysql": Program(escaped("NULL")),
    "sqlite3 -csv": Program(as_sqlite_csv, is_csv=True, newline="\r\n"),
    "sqlite3 -tabs": Program(unchanged("\t")),
    "Export-Csv": Program(as_csv(",", csv.QUOTE_ALL), True, "\r\n", "utf-8-sig"),
    "Excel in Germany": Program(as_csv(";"), True, "\r\n", "utf-8-sig"),
    "Excel with tabs": Program(as_csv("\t"), False, "\r\n", "utf-16"),
}
ORDINARY = ("ann", "Ben", "c.doe", "d_9", "1984", "zo\u00e9", "\u738b\u660e", "Eva Roe", "o'hara")
AWKWARD = (
    *("login", "Name", "username", "owner", "NULL", "SET", "#1", "(2 cats)", None),
    *('"Red"', '"Red" Jo', '"half', '6"', "HQ\\nina", "\\\\share", "Doe, Jo", "a;b", "a|b"),
)
TEXTS = ("hello", "tea, please")
AWKWARD_TEXTS = ('"To be', 'a 12"', "one\ntwo", "C:\\new", None)
# The first of these are certain above any heading.
CLEAR_TITLES = ((), (), ("# our users",), ("Timing is on.",), ("Users of the shop", ""))
TITLES = (*CLEAR_TITLES, ("Users", ""), ("Users",), ("Users of the shop",))
FILES = 400


@dataclass(frozen=True)
class Sample:
    """A file, and its names with their owners.

    Attributes:
        is_clear: A person could tell its title from a name, and its quotes from a part of one.
    """

    content: bytes
    rows: list[tuple[str, str]]
    width: int
    is_clear: bool


def sample(random: Random, program: Program, *, is_awkward: bool) -> Sample:
    width = random.choice((1, 1, 2, 3))
    heading = random.choice(("username", "Login", "NAME", *[None, None] * (width == 1)))
    # Without a heading, a title directly above the names is one of them.
    title = random.choice(TITLES if heading else (*CLEAR_TITLES, ("Users", "")))
    names: list[str | None] = list(random.sample(ORDINARY, random.randint(3, 7)))
    if is_awkward:
        # The first names decide whether a list begins with a heading or a title. Such a file is,
        # byte for byte, also another one. So is one whose only plain name has real quotes.
        names.insert(0, "first")
        for name in random.sample(AWKWARD, random.randint(1, 3)):
            names.insert(random.randint(1 if heading else 2, len(names)), name)
    texts = TEXTS + AWKWARD_TEXTS * is_awkward
    table = [[name, f"id-{n}", random.choice(texts)][:width] for n, name in enumerate(names)]
    rows = [(name, f"id-{n}" if width > 1 else "") for n, name in enumerate(names) if name]
    if heading:
        table.insert(0, [heading, "owner", "about"][:width])
    lines = [program.write(row) for row in table]
    text = "".join(line + program.newline for line in (*title, *lines))
    if heading:
        is_clear = width > 1 or title in CLEAR_TITLES
    else:
        is_clear = "" not in title and '"' not in text
    return Sample(text.encode(program.encoding), rows, width, is_clear)


def read(content: bytes) -> list[tuple[str, str]] | None:
    """Returns the names and owners that `reconcile` would take, or None if it refuses the file."""
    try:
        with seekable(io.BytesIO(content)) as stream:
            rows = list(read_rows(stream, understand(stream, None)))
    except DamagedFile:
        return None
    if any(row.problem for row in rows):
        return None
    return [(row.name, row.owner or "") for row in rows if row.name]


@pytest.mark.parametrize("program", PROGRAMS)
def test_ordinary_names_are_refused_only_in_a_file_that_is_not_clear(program: str) -> None:
    random = Random(program)
    for _ in range(FILES):
        file = sample(random, PROGRAMS[program], is_awkward=False)
        found = read(file.content)
        assert found == file.rows or (found is None and not file.is_clear), file.content


@pytest.mark.parametrize("program", PROGRAMS)
def test_awkward_names_are_read_exactly_or_refused(program: str) -> None:
    random = Random(program)
    for _ in range(FILES):
        file = sample(random, PROGRAMS[program], is_awkward=True)
        found = read(file.content)
        is_csv = PROGRAMS[program].is_csv and file.width > 1
        assert found == file.rows or (found is None and not is_csv), file.content
