"""The clients that applications import. Begin with `sync_client`, which documents the calls.

The calls:

- `sync_client`, `async_client`: `NameStore`, with the calls on names and namespaces. The blocking
  class runs the coroutines of the asyncio class.
- `cluster`, `claims`, `databases`: `names.cluster` and so on, each with both of its classes.

The way of a call:

- `blocking`, `portal`: from a blocking caller to the background event loop.
- `arguments`: the checks of what the caller passes.
- `batches`, `requests`: the requests that several calls share, for many names and for one.
- `dispatcher`: the client's settings, and its channel for each event loop.
- `transport/`: from there to a node, with retries.
- `values/`: what the call returns.

Parts of single calls:

- `slugs`, `suggestions`: the names that `register_slug` and `suggest` try.
- `streams`: lists, exports, backups and feeds.
- `backlog`: the background work of `claims.settle_soon`.

`credentials` reads the environment, `json_lines` writes values for the commands, and `for_tests`
knows the open registries of `namestore.testing`. importlinter.toml says which may import which.
"""
