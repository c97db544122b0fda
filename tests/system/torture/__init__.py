"""Real nodes under random faults, and a judge of what their callers were told.

`make torture` runs it: `world` creates namespaces of their own for the run, `network` connects its
places, `faults` breaks them, `callers` asks and records.
"""
