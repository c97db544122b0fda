"""Makes a file of authorities mean the same on every connection, with every version of Python.

gRPC verifies callers with its own library, and Python's `ssl` verifies all other peers. If their
rules differed, a cluster could look healthy until a node calls the others for a repair.
"""

from __future__ import annotations

import ssl


def verify_like_grpc(context: ssl.SSLContext) -> None:
    """Gives a context the rules by which gRPC accepts a chain of certificates.

    Every trusted authority can end a chain, also an intermediate one whose root is missing. Other
    authorities below that root stay untrusted.
    """
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    # From Python 3.13, a default context also refuses some authorities that gRPC accepts, such as
    # those of `openssl req -x509`, which lack the extension keyUsage.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
