"""Lets Python's `ssl` accept the same files of authorities as gRPC, with every version of Python.

gRPC verifies callers with its own library, and Python's `ssl` verifies all other peers. If their
rules differed, a cluster could look healthy until a node calls the others for a repair.
"""

import ssl


def verify_like_grpc(context: ssl.SSLContext) -> None:
    """Lets a context trust an intermediate authority whose root is missing, as gRPC does.

    Other authorities below that root stay untrusted. The two libraries still differ in rare cases:
    if a file has the root too, only gRPC checks the root's dates and constraints.
    """
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    # From Python 3.13, a default context also refuses some authorities that gRPC accepts, such as
    # those of `openssl req -x509`, which lack the extension keyUsage.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
