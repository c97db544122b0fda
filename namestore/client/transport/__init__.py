"""How a call reaches a node, and what happens if that node is slow or gone.

Take `register("user:alice")`, which arrives here with its request id and its timeout:

1. `channel` is in charge of the call until its deadline. For each attempt, it asks `endpoints` for
   a node: the leader for a write, and for a read the node that `score` rates best.
2. `batcher` puts the call into one message with the other small calls for that node. A large call,
   or a stream, travels alone.
3. A connection sends the message. `interfaces` says what a connection does. `http2` implements it
   with gRPC over TCP, and `local` for a node in this process.
4. `freshness` notes the revision of the answer, so that a later stale read includes this write.
5. If the attempt fails, `retry` decides whether `channel` tries again, and when. At the end, it
   chooses the error: "not applied" or "outcome unknown".

In a *rush*, callers want more than the cluster can answer. The node then says that it is *busy*
(`server/service/load.py`), and the excess waits here. design/overload.md has the reasons.

- `window` decides how many names may be in progress at a node.
- `batcher` holds the other calls back, and sends the newest first. It fails a call unsent once only
  its *reserve* of time is left. Each sign of progress renews an attempt's *patience*: the silence
  after which the call tries another node.
- `retry` has the lengths of the reserve and of the patience, and keeps retries out of the reserve.
- `channel` applies the longer patience at every node, stays with a busy leader, and probes rarely.
"""
