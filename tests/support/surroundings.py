"""Keeps the settings of the reader's shell from changing the tests, or the programs they start."""

import os


def forget_settings_of_other_programs() -> None:
    """Removes the variables that a reader has set for a database or a terminal."""
    for variable in list(os.environ):
        # For example, PGSSLMODE=require would refuse the tests' own PostgreSQL.
        is_for_postgres = variable.startswith("PG")
        # Tests compare the output of the programs that they start.
        forces_colours = variable in ("FORCE_COLOR", "PY_COLORS", "PYTHON_COLORS")
        if is_for_postgres or forces_colours:
            del os.environ[variable]


def bypass_proxy() -> None:
    """Lets the tests reach their own servers if the shell has a proxy, such as `http_proxy`.

    The proxy itself stays, because some tests install packages.
    """
    direct = os.environ.get("no_proxy") or os.environ.get("NO_PROXY") or "localhost"
    os.environ["no_proxy"] = os.environ["NO_PROXY"] = f"{direct},localhost,127.0.0.1,::1"
    # gRPC gets no proxy at all, because its tests also call other addresses of this machine.
    os.environ["grpc_proxy"] = ""  # noqa: SIM112  # gRPC reads only this spelling
    # With a proxy for SOCKS, httpx fails for lack of a further package, even if it calls localhost.
    for variable in ("all_proxy", "ALL_PROXY"):
        if os.environ.get(variable, "").startswith("socks"):
            del os.environ[variable]
