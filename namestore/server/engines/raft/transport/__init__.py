"""The network between Raft nodes: connections, greetings, frames and messages.

`tcp.TcpTransport` is the transport of a cluster, `tcp.SingleNodeTransport` that of a single node.
Invariant: a peer proves its identity before any of its messages reaches Raft.
"""
