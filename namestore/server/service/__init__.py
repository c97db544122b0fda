"""The calls of a node, independent of how they arrive and of who makes them."""
