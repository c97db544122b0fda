"""Random choices of this test run. pytest prints them at the end, even if all tests pass."""

from collections.abc import Callable

# The fixture `note_drawn`. It takes a line that says how to repeat the test.
NoteDrawn = Callable[[str], None]
