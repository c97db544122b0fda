"""Plants small faults in one module, one at a time, and prints those that pass the tests.

tests/README.md says how to read the output. A *mutant* is the module with one changed line. It
exists only in the memory of a process that runs tests, so no file changes.

1. pytest collects the test files that can import the module.
2. The *survey* runs them once, and notes how long each test takes and which lines it reaches.
   build/mutate keeps the result for a test file until that file or one of its imports changes.
3. For each mutant, a fork of this process replaces the code of the module's functions, and runs the
   tests that reach the line. This process itself runs no test, since threads do not survive a fork.
   If the line has already run during an import, the mutant needs a new process, which is slower.
"""

import argparse
import ast
import ctypes
import gc
import hashlib
import io
import multiprocessing
import os
import pickle
import re
import signal
import sys
import tempfile
import time
import warnings
from collections import Counter, defaultdict
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager, redirect_stdout, suppress
from dataclasses import dataclass
from functools import cache, partial
from importlib.machinery import SourceFileLoader
from multiprocessing.connection import Connection
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any

import coverage
import pytest
from universalmutator.mutator import mutants_regexp

ROOT = Path(__file__).resolve().parents[1]
SURVEYS = ROOT / "build/mutate"
VERDICTS = "killed", "survived", "out of time", "not reached"
EXITS = ast.Raise, ast.Return, ast.Continue, ast.Break  # the ends of guards; no rule changes them
# By default, all forks would share one file for their output, and pytest would load the project's
# modules itself to rewrite their assertions, which bypasses `NewProcess`.
PYTEST_OPTIONS = "-qq", "--capture=sys", "--assert=plain", "-p", "no:cacheprovider"
STOP_SIGNALS = signal.SIGINT, signal.SIGTERM, signal.SIGHUP
_PR_SET_CHILD_SUBREAPER = 36

# -- the mutants -----------------------------------------------------------------------------------


@dataclass
class Line:
    """`node` is its statement. `statement` has the lines of that, without a block below it."""

    number: int
    text: str
    function: str
    node: ast.stmt
    statement: range

    def __str__(self) -> str:
        return f"line {self.number} in {self.function}"


@dataclass
class Mutant:
    """`source` is the whole module, with `new` in place of the line."""

    line: Line
    new: str
    source: str


def lines_of(file: Path, parts: list[str]) -> dict[int, Line]:
    """The lines of code in these ranges, functions and classes, or else in the whole file."""
    texts = file.read_text().splitlines(keepends=True)
    around = defaultdict(list)
    for node in ast.walk(ast.parse("".join(texts))):  # outer statements come first
        if isinstance(node, ast.stmt):
            for number in _span(node):
                around[number].append(node)
    lines = {}
    for number, nodes in sorted(around.items()):
        names, node = [each.name for each in nodes if hasattr(each, "name")], nodes[-1]
        is_docstring = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
        if _is_chosen(parts, number, names) and not is_docstring:
            end = _span(node.body[0]).start if hasattr(node, "body") else _span(node).stop
            function, statement = ".".join(names) or "the module", range(_span(node).start, end)
            lines[number] = Line(number, texts[number - 1], function, node, statement)
    return lines


def mutants_of(file: Path, lines: dict[int, Line]) -> Iterator[Mutant]:
    """Applies tools/mutate.rules to these lines."""
    texts = file.read_text().splitlines(keepends=True)
    # The library takes /* and {- for the start of a comment, even in glob("*/*").
    masked = [re.sub(r"(?<=/)(?=\*)|(?<={)(?=-)", "\0", text) for text in texts]
    with redirect_stdout(io.StringIO()):
        changes = mutants_regexp(masked, [str(ROOT / "tools/mutate.rules")], ignorePatterns=[])
    for number, changed, *_ in changes:
        new = changed.replace("\0", "")
        if number in lines and not _changes_only_words(lines[number], new):
            source = "".join([*texts[: number - 1], new, *texts[number:]])
            with suppress(SyntaxError):
                _compiled(source, file)
                yield Mutant(lines[number], new, source)


def _is_chosen(parts: list[str], line: int, names: list[str]) -> bool:
    for part in parts:
        if span := re.fullmatch(r"(\d+)-(\d+)", part):
            if int(span[1]) <= line <= int(span[2]):
                return True
        elif part in (*names, ".".join(names), str(line)):
            return True
    return not parts


def _span(node: ast.stmt) -> range:
    first = min(each.lineno for each in [node, *getattr(node, "decorator_list", [])])
    return range(first, node.end_lineno + 1)


def _changes_only_words(line: Line, new: str) -> bool:
    """True for the `and` in a message, but not for the `<` in SQL."""
    if re.sub(r"[A-Za-z ]", "", line.text) != re.sub(r"[A-Za-z ]", "", new):
        return False
    same = os.path.commonprefix([line.text.encode(), new.encode()])  # noqa: RUF071  # not paths
    place = line.number, len(same)
    return any(
        (node.lineno, node.col_offset) < place < (node.end_lineno, node.end_col_offset)
        for node in ast.walk(line.node)
        if isinstance(node, ast.Constant) and isinstance(node.value, str)
    )


def _compiled(source: str, file: Path) -> CodeType:
    with warnings.catch_warnings(action="ignore"):
        return compile(source, file, "exec", dont_inherit=True)


def _code_within(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _code_within(constant)


# -- which tests can reach the module --------------------------------------------------------------


def needed_by(test_file: Path) -> set[str]:
    """The project's files that a test file and its conftest.py can import, also indirectly."""
    found: set[str] = set()
    waiting = {str(test_file)}
    while waiting:
        file = waiting.pop()
        found.add(file)
        waiting |= _imports_of(file) - found
    return found


@cache
def _imports_of(file: str) -> set[str]:
    text = Path(file).read_text()  # parsing all files would take ten seconds
    files = {up / name for up in Path(file).parents for name in ("__init__.py", "conftest.py")}
    modules = re.findall(r"(?m)^ *import ([\w.]+)", text)
    for package, names in re.findall(r"(?m)^ *from (\w[\w.]*) import (\([^)]*|.*)", text):
        modules += [package, *(f"{package}.{name}" for name in re.findall(r"\w+", names))]
    # Django imports what its settings name, and parts of such a package, such as its commands.
    for module in re.findall(r'"(namestore\.contrib[\w.]+)"', text):
        modules.append(module)
        files.update(ROOT.joinpath(*module.split(".")).rglob("*.py"))
    for module in modules:
        path = ROOT.joinpath(*module.split("."))
        files |= {path.with_suffix(".py"), path / "__init__.py"}
    return {str(each) for each in files if each.is_file()}


# -- processes -------------------------------------------------------------------------------------


@contextmanager
def leaving_nothing() -> Iterator[None]:
    """Ends all processes that the block starts, and removes their temporary files."""
    # A node has a session of its own. With this, it becomes our child when its parent ends.
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    outer = tempfile.gettempdir()
    with tempfile.TemporaryDirectory(prefix="m") as folder:  # paths of sockets must be short
        Path(folder).chmod(0o1777)  # PostgreSQL can run as another user
        os.environ["TMPDIR"] = tempfile.tempdir = folder
        try:
            yield
        finally:
            while children := _children():
                for pid in children:
                    os.kill(pid, signal.SIGKILL)
                    os.waitpid(pid, 0)
            os.environ["TMPDIR"] = tempfile.tempdir = outer


def _children() -> list[int]:
    lists = Path("/proc/self/task").glob("*/children")
    return [int(pid) for of_thread in lists for pid in of_thread.read_text().split()]


@contextmanager
def forked(work: Callable[[Connection], None]) -> Iterator[Connection]:
    """Runs `work` in a silent process, and yields a pipe to it."""
    ours, theirs = multiprocessing.Pipe()
    with leaving_nothing(), ours:
        if os.fork() == 0:
            try:
                os.setsid()
                multiprocessing.current_process().daemon = False  # a test may start processes
                for descriptor in 0, 1, 2:
                    os.dup2(os.open(os.devnull, os.O_RDWR), descriptor)
                work(theirs)
            finally:
                os._exit(0)
        theirs.close()
        yield ours


def in_parallel(
    step: str, work: Callable[[Any], Any], tasks: list[Any], jobs: int
) -> Iterator[Any]:
    """Yields the results as they come, and shows the progress."""
    if not tasks:
        return
    global _work  # the workers inherit it, since pytest's objects cannot be pickled
    _work = work
    started = shown = time.monotonic()
    print(f"{step}: {len(tasks)}")
    with multiprocessing.get_context("fork").Pool(jobs, _start_worker) as pool:
        for done, result in enumerate(pool.imap_unordered(_do_work, tasks), start=1):
            yield result
            if done == len(tasks) or time.monotonic() > shown + 30:
                shown = time.monotonic()
                print(f"{step}: {done} of {len(tasks)} done after {shown - started:.0f} s")


def _start_worker() -> None:
    os.setsid()  # Ctrl-C reaches only the main process, which ends the others
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)  # as tests expect


def _do_work(task: Any) -> Any:
    return _work(task)


# -- running tests ---------------------------------------------------------------------------------


@dataclass
class Test:
    """What the survey found. `shared_s` is the time to set up the fixtures that tests share."""

    name: str
    lines: set[int]
    own_s: float
    shared_s: float


class Runner:
    """A plugin of pytest that runs chosen tests instead of all."""

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        """Leaves out the tests that draw random seeds."""
        self.session = session
        self.items = {
            item.nodeid: item for item in session.items if "note_drawn" not in item.fixturenames
        }

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Called for the setup, the call and the teardown of a test."""
        self.has_failed |= report.failed

    def passes(self, name: str, following: str | None) -> bool:
        """Runs a test, and keeps the fixtures that the following test shares with it."""
        self.has_failed = False
        item = self.items[name]
        item.ihook.pytest_runtest_protocol(item=item, nextitem=self.items.get(following))
        return not self.has_failed

    def run_in_turn(self, tests: list[Test], limit_s: float, pipe: Connection) -> None:
        """Sends "started" before each test, and a verdict at the end."""
        deadline = time.monotonic() + limit_s
        verdict = "survived"
        for test, following in zip(tests, [*(each.name for each in tests[1:]), None], strict=True):
            if test is not tests[0] and time.monotonic() + test.own_s > deadline:
                verdict = "out of time"
                break
            pipe.send("started")
            if not self.passes(test.name, following):
                verdict = "killed"
                break
        with suppress(Exception):  # a PostgreSQL that is killed leaves its shared memory
            self.session._setupstate.teardown_exact(None)
        pipe.send(verdict)


class NewProcess(Runner):
    """Imports the module from the mutant's source, and then runs the tests."""

    def __init__(self, task: Path, pipe: Connection) -> None:
        file, source, arguments, tests, limit_s = pickle.loads(task.read_bytes())  # noqa: S301
        self.run = partial(self.run_in_turn, tests, limit_s, pipe)
        self.test_files = {ROOT / test.name.partition("::")[0] for test in tests}
        real_code = SourceFileLoader.get_code

        def get_code(loader: SourceFileLoader, name: str) -> CodeType | None:
            return _compiled(source, file) if loader.path == str(file) else real_code(loader, name)

        SourceFileLoader.get_code = get_code
        pytest.main([*PYTEST_OPTIONS, *arguments], plugins=[self])

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        """Collects only the files that it needs."""
        if collection_path.is_file() and collection_path not in self.test_files:
            return True
        return None

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        """Without a verdict, the mutant counts as killed. So it does if an import has failed."""
        if not session.testsfailed:
            self.run()
        return True


class Survey:
    """A plugin of pytest that finds out which lines the tests of one file reach."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self.shared_s = 0.0
        self.tracer = tracer_of(file)
        self.test = ""
        self.fixtures: list[str] = []
        self.setup_s: dict[str, float] = {}

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[Any]) -> Generator[None, Any, Any]:
        """A shared fixture runs once, but its lines count for every test that uses it."""
        if fixturedef.scope == "function":
            return (yield)
        self.tracer.switch_context(fixturedef.argname)
        started = time.monotonic()
        try:
            return (yield)
        finally:
            self.setup_s[fixturedef.argname] = time.monotonic() - started
            self.shared_s += self.setup_s[fixturedef.argname]
            self.tracer.switch_context(self.test)

    def pytest_runtest_call(self, item: pytest.Function) -> None:
        """Notes the fixtures, including those that another fixture has asked for."""
        self.fixtures = item._request.fixturenames

    def run(self, runner: Runner, names: list[str], pipe: Connection) -> None:
        """Sends the tests that reach the module, and the names of those that fail."""
        runner.session.config.pluginmanager.register(self)
        tests, failed = [], []
        self.tracer.start()
        for name, following in zip(names, [*names[1:], None], strict=True):
            self.test, self.fixtures, self.shared_s = name, [], 0.0
            self.tracer.switch_context(name)
            started = time.monotonic()
            if not runner.passes(name, following):
                failed.append(name)
                continue
            own_s = max(0, time.monotonic() - started - self.shared_s)
            data = self.tracer.get_data()
            data.set_query_contexts([f"^{re.escape(each)}$" for each in (name, *self.fixtures)])
            if lines := data.lines(str(self.file)):
                shared_s = sum(self.setup_s.get(each, 0) for each in self.fixtures)
                tests.append(Test(name, set(lines), own_s, shared_s))
        pipe.send((tests, failed))


def tracer_of(file: Path) -> coverage.Coverage:
    """Measures only this file. SQLAlchemy uses greenlets for asyncio."""
    options = {"data_file": None, "config_file": False, "concurrency": ["thread", "greenlet"]}
    tracer = coverage.Coverage(include=[str(file)], **options)
    tracer.set_option("run:disable_warnings", ["no-data-collected"])
    return tracer


class Mutation(Runner):
    """The whole run."""

    def __init__(self, file: Path, lines: dict[int, Line], options: argparse.Namespace) -> None:
        self.file, self.lines, self.options = file, lines, options
        self.mutants = [*mutants_of(file, lines)]
        self.counts: Counter[str] = Counter()
        self.tests: list[Test] = []
        # Each worker has its own copy of these three.
        self.killers: list[str] = []
        self.unreliable: set[str] = set()
        self.known_to_pass: set[tuple[str, ...]] = set()
        self.import_tracer = tracer_of(file)
        self.import_tracer.start()

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        """Skips the test files that cannot import the module."""
        if collection_path.match("test_*.py") and str(self.file) not in needed_by(collection_path):
            return True
        return None

    def pytest_runtestloop(self, session: pytest.Session) -> bool | None:
        """Takes the place of pytest's own loop, unless that has errors of collecting to report."""
        if session.testsfailed:
            return None
        if not self.items:
            print("none of the chosen tests can import the module; choose others with TESTS=")
            return True
        # A test may import the module later, but its functions must exist before they are replaced.
        module = self.file.relative_to(ROOT).with_suffix("").as_posix().removesuffix("/__init__")
        __import__(module.replace("/", "."))
        self.import_tracer.stop()
        self.import_lines = set(self.import_tracer.get_data().lines(str(self.file)) or ())
        self.functions = [
            each
            for each in gc.get_objects()
            if type(each) is FunctionType and each.__code__.co_filename == str(self.file)
        ]
        gc.freeze()  # or the collector of each fork would touch, and so copy, all memory
        # Only now: a Ctrl-C can get lost during the imports, and then a second one must still work.
        for number in STOP_SIGNALS:
            signal.signal(number, _stop_once)
        try:
            self.survey_all()
            self.judge_all()
        except KeyboardInterrupt:
            print("\ninterrupted")
        counts = ", ".join(f"{self.counts[verdict]} {verdict}" for verdict in VERDICTS)
        print(f"{self.counts.total()} of {len(self.mutants)} mutants: {counts}")
        return True

    def survey_all(self) -> None:
        """Fills `tests`, the quickest first."""
        by_file = defaultdict(list)
        for name, item in self.items.items():
            by_file[item.path].append(name)
        tasks = [*by_file.items()]
        for tests in in_parallel("test files to survey", self.survey, tasks, self.options.jobs):
            self.tests += tests
        # Quick tests that share a server stay together, so that it starts only once.
        self.tests.sort(key=lambda test: (max(test.own_s, test.shared_s), test.own_s))

    def survey(self, task: tuple[Path, list[str]]) -> list[Test]:
        """Returns the tests of one file that reach the module, and pass."""
        test_file, names = task
        inputs = sorted({*needed_by(test_file), str(self.file)})
        key = hashlib.sha256(f"{self.file} {names}".encode())
        for file in inputs:
            key.update(Path(file).read_bytes())
        saved = SURVEYS / key.hexdigest()
        if saved.exists():
            return pickle.loads(saved.read_bytes())  # noqa: S301  # written below
        with forked(lambda pipe: Survey(self.file).run(self, names, pipe)) as pipe:
            try:
                tests, failed = pipe.recv()
            except EOFError:
                tests, failed = [], [test_file]
        for name in failed:
            print(f"left out, since it fails without a mutant: {name}")
        if not failed:
            SURVEYS.mkdir(parents=True, exist_ok=True)
            saved.write_bytes(pickle.dumps(tests))
        return tests

    def judge_all(self) -> None:
        """Prints the lines that no test reaches, and then each mutant that is not killed."""
        mutated = {mutant.line.number for mutant in self.mutants}
        for number, line in self.lines.items():
            is_exit = isinstance(line.node, EXITS) and number == line.node.lineno
            if (is_exit or number in mutated) and not self.tests_of(line):
                print(f"NOT REACHED {line}: {line.text.strip()}")
        reached = [mutant for mutant in self.mutants if self.tests_of(mutant.line)]
        self.counts["not reached"] = len(self.mutants) - len(reached)
        for verdict, text in in_parallel("mutants to test", self.judge, reached, self.options.jobs):
            self.counts[verdict] += 1
            print(text, end="")

    def tests_of(self, line: Line) -> list[Test]:
        """A line that runs during an import, such as a constant, can affect any test."""
        if self.import_lines.intersection(line.statement):
            return self.tests
        return [test for test in self.tests if test.lines.intersection(line.statement)]

    def judge(self, mutant: Mutant) -> tuple[str, str]:
        """Returns the verdict, and the text to print."""
        tests = [test for test in self.tests_of(mutant.line) if test.name not in self.unreliable]
        tests.sort(key=lambda test: test.name not in self.killers)
        verdict, ran = self.attempt(mutant.source, mutant, tests, self.options.limit)
        if verdict == "killed":
            # The last test may also fail without the mutant, in this order or on a busy machine.
            names = tuple(test.name for test in ran)
            if names not in self.known_to_pass:
                control, again = self.attempt(self.file.read_text(), mutant, ran, float("inf"))
                if control == "killed":
                    print(f"left out, since it fails without a mutant: {again[-1].name}")
                    self.unreliable.add(again[-1].name)
                    return self.judge(mutant)
                self.known_to_pass.add(names)
            if ran[-1].own_s + ran[-1].shared_s < self.options.limit / 2:
                self.killers = [*self.killers[-2:], ran[-1].name]
            return verdict, ""
        return verdict, (
            f"{verdict.upper()} {mutant.line}, "
            f"after {len(ran)} of {len(tests)} tests\n"
            f"    < {mutant.line.text.strip()}\n    > {mutant.new.strip()}\n"
        )

    def attempt(
        self, source: str, mutant: Mutant, tests: list[Test], limit_s: float
    ) -> tuple[str, list[Test]]:
        """Runs tests on this source of the module. Returns the verdict and the tests that began."""
        if not tests:
            return "not reached", []
        with forked(partial(self.plant_and_run, source, mutant, tests, limit_s)) as pipe:
            patience_s, began = 120.0, 0  # a new process collects the tests first
            with suppress(EOFError):  # the process has crashed
                while pipe.poll(patience_s):
                    message = pipe.recv()
                    if message != "started":
                        return message, tests[:began]
                    # A test that takes far longer than in the survey hangs, which is a failure.
                    patience_s = 5 + 4 * (tests[began].own_s + tests[began].shared_s)
                    began += 1
        return "killed", tests[: max(began, 1)]

    def plant_and_run(
        self, source: str, mutant: Mutant, tests: list[Test], limit_s: float, pipe: Connection
    ) -> None:
        """Runs in a fork."""
        if not self.import_lines.intersection(mutant.line.statement) and self.replace_code(source):
            self.run_in_turn(tests, limit_s, pipe)
            return
        task = Path(tempfile.gettempdir(), "task")
        task.write_bytes(pickle.dumps((self.file, source, self.options.tests, tests, limit_s)))
        os.set_inheritable(pipe.fileno(), True)
        command = sys.executable, __file__, "--new-process", str(task), str(pipe.fileno())
        os.execv(sys.executable, command)  # noqa: S606

    def replace_code(self, source: str) -> bool:
        """Changes the functions themselves, since other modules have imported them by name.

        Returns False if that is impossible, because the mutant changes the variables of a closure.
        """
        codes = _code_within(_compiled(source, self.file))
        by_place = {(code.co_qualname, code.co_firstlineno): code for code in codes}
        for function in self.functions:
            old = function.__code__
            new = by_place.get((old.co_qualname, old.co_firstlineno))
            if new is None or new.co_freevars != old.co_freevars:
                return False
            if old.co_name != "<lambda>":  # a line can have several, and then ran during the import
                function.__code__ = new
        return True


def main() -> int:
    """Reads the command line."""
    parser = argparse.ArgumentParser(description="Plants small faults in a module.")
    parser.add_argument("--jobs", type=int, default=os.cpu_count())
    parser.add_argument("--limit", type=float, default=5, help="seconds for the tests of a mutant")
    parser.add_argument("file", help="a module, or parts of it: PATH:10-80,FUNCTION,CLASS")
    parser.add_argument("tests", nargs=argparse.REMAINDER, help="arguments for pytest")
    options = parser.parse_args()
    path, _, parts = options.file.partition(":")
    file = (ROOT / path).resolve()
    if not file.is_file() or not file.is_relative_to(ROOT / "namestore"):
        parser.error("name a module, as in: make mutate FILE=namestore/server/core/conflicts.py")
    if options.jobs < 1:
        parser.error("the number of jobs must be at least 1")
    chosen = parts.split(",") if parts else []
    for part in chosen:
        if not lines_of(file, [part]):
            parser.error(f"{part!r} is no function, class or range of lines with code in {path}")
    run = Mutation(file, lines_of(file, chosen), options)
    if not run.mutants:
        parser.error(f"no rule of tools/mutate.rules matches {options.file}; choose another part")

    os.chdir(ROOT)
    os.environ["HYPOTHESIS_PROFILE"] = "quick"
    sys.stdout.reconfigure(line_buffering=True)
    print(f"{len(run.mutants)} mutants; collecting the tests")
    with leaving_nothing(), suppress(KeyboardInterrupt):
        pytest.main([*PYTEST_OPTIONS, *options.tests], plugins=[run])
    return 0 if run.counts.total() == len(run.mutants) else 1


def _stop_once(*_: object) -> None:
    """A second Ctrl-C would interrupt the cleaning up."""
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: None)
    raise KeyboardInterrupt


if __name__ == "__main__":
    sys.path[0] = str(ROOT)  # this clone, even if the environment has another one installed
    if sys.argv[1:2] == ["--new-process"]:
        NewProcess(Path(sys.argv[2]), Connection(int(sys.argv[3])))
    else:
        sys.exit(main())
