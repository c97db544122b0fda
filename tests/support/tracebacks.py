"""What a logger of local variables shows for an error."""

import traceback


def variables_with(text: str, error: BaseException | None) -> list[str]:
    """Returns the local variables whose `repr` has a text, in an error's traceback and its causes.

    Each is given as `function.variable`. It also searches the causes that `from None` hides.
    """
    if error is None:
        return []
    found = [
        f"{frame.f_code.co_name}.{name}"
        for frame, _ in traceback.walk_tb(error.__traceback__)
        for name, value in frame.f_locals.items()
        if text in repr(value)
    ]
    for cause in {error.__cause__, error.__context__}:
        found += variables_with(text, cause)
    return found
