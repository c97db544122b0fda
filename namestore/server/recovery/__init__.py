"""Continuous backups, and the ways to bring back a node or a cluster."""
