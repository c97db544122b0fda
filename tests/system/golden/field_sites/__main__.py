"""Runs a site with one field, in the database eu.db of the working directory.

Arguments: the framework, the registry's endpoint, and the steps to take. See test_field_tables.py.
"""

import os
import sys
from importlib import import_module
from pathlib import Path

_real_stat = Path.stat


def _stat(path, **options):
    """Gives eu.db a fixed inode. Otherwise, the unpacked file would count as a copy."""
    found = _real_stat(path, **options)
    return os.stat_result((found.st_mode, 17, *found[2:])) if path.name == "eu.db" else found


Path.stat = _stat
framework, os.environ["NAMESTORE_ENDPOINTS"], *steps = sys.argv[1:]
site = import_module(f"tests.system.golden.field_sites.with_{framework}")
for step in steps:
    getattr(site, step)()
