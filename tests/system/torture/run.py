"""One run: a cluster, callers, faults, and the judgement."""

import json
import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from random import Random

from namestore.localcluster import LocalClusterError
from tests.support.cluster import judge
from tests.support.history import History
from tests.support.linearizability import Violation
from tests.system.torture import claims, world
from tests.system.torture.callers import Task, check_batches, collect
from tests.system.torture.faults import play
from tests.system.torture.network import CALLERS, Network
from tests.system.torture.stage import RECOVERY_SECONDS, PlacedCluster, Stage

_END_SECONDS = 60.0


def torture(path: Path, seed: int, nodes: int, seconds: float) -> int:
    """Runs it, with files in `path`, and returns the exit code."""
    root = str(Path(__file__).resolve().parents[3])
    os.environ["PYTHONPATH"] = os.pathsep.join([root, os.environ.get("PYTHONPATH", "")])
    _say(f"seed {seed}: {nodes} nodes, {seconds:.0f} s; {path}")
    try:
        _say(f"no violation: {_play(path, seed, nodes, seconds)}")
    except KeyboardInterrupt:
        _say("interrupted; nothing was judged")
        return world.INTERRUPTED
    except (Violation, LocalClusterError) as error:
        again = f"make torture MINUTES={seconds / 60:g} SEED={seed} NODES={nodes}"
        _say(f"\n{error}\n\nkept: {path}\nagain: {again}\nVIOLATION with seed {seed}")
        return 1
    return 0


def _play(path: Path, seed: int, nodes: int, seconds: float) -> str:
    node_ids = [f"n{number}" for number in range(1, nodes + 1)]
    history = History(time.monotonic)
    with (
        Network(path, node_ids, seed) as network,
        PlacedCluster.place(path / "cluster", network, Random(seed)) as cluster,
    ):
        try:
            cluster.start()
            cluster.wait_until_serving(timeout=RECOVERY_SECONDS)
            began = time.monotonic()
            endpoints = [grpc for grpc, _ in network.addresses().values()]
            tasks = [
                Task(place, endpoints, seed, began, str(path / f"{place}.jsonl"))
                for place in CALLERS
            ]
            with (
                Stage(cluster, path / "diary") as stage,
                running_callers(tasks, network.command) as crew,
            ):

                def check() -> None:
                    stage.check()
                    for process in crew:
                        if process.poll() is not None:
                            raise Violation(f"callers ended: {_tail(tasks)}")
                    _say(f"{time.monotonic() - began:5.0f} s: term {max(stage.leaders, default=0)}")

                episodes = play(stage, seed, began + seconds, check)
                finish_callers(crew, tasks)
            collect(tasks, history)
            judge(cluster, history)
            check_batches(history.operations)
        except BaseException:
            # The disks disappear with the run.
            cluster.end()
            for node_id in node_ids:
                disk = cluster.config.node(node_id).data_dir
                subprocess.run(["cp", "-a", disk, path / f"{node_id}.disk"], check=False)  # noqa: S607
            raise
    said = Counter(each.said.value for each in history.operations)
    answers = ", ".join(f"{count} {answer}" for answer, count in said.most_common())
    of_claims = sum(each.name.startswith(claims.PREFIX) for each in history.operations)
    return (
        f"{episodes} episodes, {len(stage.leaders)} leaders, {network.lost} packets lost; "
        f"{answers}; {of_claims} of these about claimed names"
    )


@contextmanager
def running_callers(
    tasks: Sequence[Task], launcher: Callable[[str], Sequence[str]]
) -> Iterator[list[subprocess.Popen[str]]]:
    """Runs a process for each task. `launcher` gives the command to run a module in a place."""
    crew: list[subprocess.Popen[str]] = []
    try:
        for task in tasks:
            with Path(task.path).with_suffix(".log").open("w") as log:
                command = [*launcher(task.place), "tests.system.torture.callers"]
                process = subprocess.Popen(
                    command, stdin=subprocess.PIPE, stdout=log, stderr=log, text=True
                )
            crew.append(process)
            if process.stdin is not None:
                process.stdin.write(json.dumps(asdict(task)) + "\n")
                process.stdin.flush()
        yield crew
    finally:
        for process in crew:
            process.kill()
            process.wait()


def finish_callers(crew: list[subprocess.Popen[str]], tasks: Sequence[Task]) -> None:
    """Lets callers finish their calls."""
    for process in crew:
        if process.stdin is not None:
            process.stdin.close()
    for process in crew:
        try:
            code = process.wait(_END_SECONDS)
        except subprocess.TimeoutExpired:
            raise Violation("a call hangs") from None
        if code != 0:
            raise Violation(f"callers failed: {_tail(tasks)}")


def _tail(tasks: Sequence[Task]) -> str:
    return "\n".join(Path(task.path).with_suffix(".log").read_text()[-3000:] for task in tasks)


def _say(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()
