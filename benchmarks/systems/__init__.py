"""The systems that `make bench` compares, and their clients."""
