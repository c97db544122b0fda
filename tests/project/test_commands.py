"""Each command in a message, a document or an example file can be run as it is printed.

The test finds the commands by the names of their programs. A command is *whole* if the reader would
paste it: it begins a line, follows a colon, or has an argument. It must then have all that it
requires, although a placeholder such as NAME can stand for a value. Any other text, such as "repeat
namestore-cli protect with --replaces", only mentions a command, whose words must exist.
"""

import ast
import re
import shlex
from collections.abc import Iterator
from itertools import chain
from pathlib import Path

import click
import pytest

from namestore.cli.main import cli
from tests.project.test_documents import DOCUMENTS, ROOT
from tools.docs.references import PROGRAMS

_OTHER_FILES = (
    "*.toml",
    "clients/javascript/src/**/*.ts",
    "deploy/**/*.*",
    "namestore/**/*.js",
    "namestore/**/*.sql",
    "namestore/**/*.toml",
    "protos/**/*.proto",
)
_POLICY = "--profile --preset --policy"
# These commands check by themselves that they get one parameter of each group.
_ONE_OF = {
    "backup create": ["url --config"],
    "backup list": ["url --config"],
    "backup restore": ["--data-dir"],
    "backup verify": ["url --config"],
    "claims settle": ["--committed --rolled-back"],
    "erase": ["--owner"],
    "monitor": ["--config"],
    "namespace check": [_POLICY],
    "namespace reserve": ["word --all"],
    "namespace set": [_POLICY],
    "namestore-server": ["--dev --config", "--dev --node"],
}

_PROGRAM = re.compile(rf"(?<![\w.\[-])(?<!^# )({'|'.join(PROGRAMS)}) (?=[a-z-])")
# In prose, a command ends with its clause, its quotation or its line.
_END_IN_PROSE = re.compile(r"""[.,;:]?(['"`)\n]|$)|[.,;:] | [>#&|(]""")
# In a shell, it ends with its line, an operator, or the quotation that it is part of.
_IN_SHELL = re.compile(r"""(?:"[^"\n]*"|'[^'\n]*'|(?! 2?[>#&|<]|; )[^"'`\n])*""")
_PLACEHOLDER = re.compile(r"[A-Z][A-Z_.:]*|.*[:./].*")
# These stand for any number of words, so the command cannot be judged.
_OPEN_ENDED = re.compile(r"[\[|…]|\.\.\.|\$\(|\$OPTIONS")
# A guide can leave the program out, as in "Run `backup create`".
_GROUPS = [name for name, each in cli.commands.items() if isinstance(each, click.Group)]
_BEFORE_SHORT_FORM = re.compile(rf"(?<=[Rr]un `)(?=(?:{'|'.join(_GROUPS)}) )")


def _parse(program: str, words: list[str], *, is_whole: bool) -> None:
    """Raises `click.UsageError` if the words cannot follow the program."""
    command, path, given = PROGRAMS[program], [], set()
    while True:
        context = click.Context(command, help_option_names=["--help"])
        values, words, _ = command.make_parser(context).parse_args(words)
        parameters = command.get_params(context)
        for each in parameters:
            value = values.get(each.name)
            if not value or not isinstance(value, str | bool | list | tuple):
                continue
            given.add(each.opts[0])
            is_choice = isinstance(each.type, click.Choice) and isinstance(value, str)
            if is_choice and not _PLACEHOLDER.fullmatch(value):
                each.type.convert(value, each, context)
        if not (isinstance(command, click.Group) and words):
            break
        name, *words = words
        if name not in command.commands:
            raise click.UsageError(f"no command {name}")
        command = command.commands[name]
        path.append(name)
    if not is_whole or given & {"--help", "--version"}:
        return
    if words:
        raise click.UsageError(f"too many arguments: {words}")
    required = [each.opts[0] for each in parameters if each.required]
    for choices in required + _ONE_OF.get(" ".join(path) or program, []):
        if given.isdisjoint(choices.split()):
            raise click.UsageError(f"it lacks {' or '.join(choices.split())}")


def _without_prose(command: click.Command, words: list[str]) -> tuple[list[str], bool]:
    """Cuts words off where their sentence goes on. Also returns whether they have an argument."""
    kept, has_argument, rest = [], False, iter(words)
    for word in rest:
        if word in getattr(command, "commands", ()):
            command = command.commands[word]
        elif word.startswith("--"):
            if any(word in each.opts and not each.is_flag for each in command.params):
                kept += [word, next(rest, "VALUE")]
                continue
        elif _PLACEHOLDER.fullmatch(word):
            has_argument = True
        elif not isinstance(command, click.Group) or not kept:
            break
        kept.append(word)
    return kept, has_argument


def _problem(program: str, before: str, after: str, *, is_markdown: bool) -> str:
    """Checks one command. `before` is the start of its line, and `after` follows its program."""
    begins_line = bool(re.fullmatch(r"[\s#$]*", before))
    if is_markdown or begins_line:
        text = _IN_SHELL.match(after)[0]
    else:
        text = _END_IN_PROSE.split(after, maxsplit=1)[0]
    if _OPEN_ENDED.search(text):
        return ""
    is_pasted = begins_line or bool(re.search(r"(: |: `|[Rr]un `)$", before))
    try:
        words = shlex.split(text)
        mentioned, has_argument = _without_prose(PROGRAMS[program], words)
        if is_markdown:  # there, backticks keep the prose out
            _parse(program, words, is_whole=is_pasted or has_argument or words != mentioned)
        else:
            _parse(program, words if is_pasted else mentioned, is_whole=is_pasted or has_argument)
    except (click.UsageError, ValueError) as error:
        return f"{program} {text}: {error}"
    return ""


def _problems_in(text: str, *, is_markdown: bool = False) -> Iterator[str]:
    text = text.replace("\\\n", " ")
    for found in _PROGRAM.finditer(text):
        before = text[: found.start()].rpartition("\n")[2]
        if problem := _problem(found[1], before, text[found.end() :], is_markdown=is_markdown):
            yield problem


def _texts_in(node: ast.AST) -> Iterator[str]:
    """Yields the texts of Python's code, with a placeholder for each value that is filled in."""
    match node:
        case ast.Expr(ast.Constant()):
            pass  # a docstring; see `_help_texts`
        case ast.Constant(str(text)):
            yield text.replace("%s", "VALUE")
        case ast.JoinedStr(parts):
            text = "".join(map(_part_of_text, parts))
            yield re.sub(r"(?<=[a-z])VALUE", "", text)  # such a value has optional words
        case _:
            for child in ast.iter_child_nodes(node):
                yield from _texts_in(child)


def _part_of_text(part: ast.expr) -> str:
    match part:
        case ast.Constant(str(text)):
            return text
        case ast.FormattedValue(ast.Name("PROGRAM")):
            return "namestore-cli"
    return "VALUE"


def _help_texts(command: click.Command) -> Iterator[str]:
    yield " ".join((command.help or "").split())
    for each in getattr(command, "commands", {}).values():
        yield from _help_texts(each)


def _problems_of(path: Path) -> Iterator[str]:
    text = path.read_text("utf-8")
    if path.parent.name == "guides":
        text = _BEFORE_SHORT_FORM.sub("namestore-cli ", text)
    if path.suffix == ".md":
        yield from _problems_in(text, is_markdown=True)
    elif path.suffix != ".py":
        text = re.sub(r"""["`] \+\s+["`]|'\n\s+'""", "", text)  # a text in several lines
        text = re.sub(r"\n\s+(?=--\w)|(?<=description):", " ", text)  # the forms of YAML
        yield from _problems_in(re.sub(r"\$\{.*?\}|\{\{.*?\}\}", "VALUE", text))
    elif "namestore-" in text or "PROGRAM" in text:
        for each in _texts_in(ast.parse(text)):
            yield from _problems_in(each)


def test_each_command_can_be_run_as_it_is_printed() -> None:
    patterns = "namestore/**/*.py", *_OTHER_FILES
    paths = [*DOCUMENTS, *(path for each in patterns for path in sorted(ROOT.glob(each)))]
    found = [f"{path.relative_to(ROOT)}: {each}" for path in paths for each in _problems_of(path)]
    for text in chain.from_iterable(map(_help_texts, PROGRAMS.values())):
        found += _problems_in(text)
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("text", "is_markdown"),
    (
        ("if it has moved, run: namestore-cli members add n2", False),
        ("see namestore-cli members add VALUE, and wait", False),
        ("see: namestore-cli members show", False),
        ("repeat namestore-cli protect --replace with care", False),
        ("run: namestore-cli namespace set user --preset users", False),
        ("Run `namestore-cli backup create`.", True),
        ("    namestore-cli status now\n", True),
        ("$ namestore-server --config cluster.toml\n", True),
    ),
)
def test_a_wrong_command_is_found(text: str, is_markdown: bool) -> None:
    assert list(_problems_in(text, is_markdown=is_markdown))
