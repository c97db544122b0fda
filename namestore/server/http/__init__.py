"""The HTTP interface of a node: health, metrics and the API for names."""
