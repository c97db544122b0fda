"""The gRPC interface of a node."""
