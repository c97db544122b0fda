"""Makes the models of the module under test those of this Django app."""

import sys
from importlib import import_module

import_module(f"{__package__}.{sys.argv[1]}")
