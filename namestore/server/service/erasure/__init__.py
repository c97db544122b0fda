"""The node's side of an erasure: it searches a view of the state, and proposes steps.

Start with `calls`. The state machine executes the steps in `core/erasure.py`. It never runs this
package, so a change here needs no new format of the log. Only `marks` has a stored format.
"""
