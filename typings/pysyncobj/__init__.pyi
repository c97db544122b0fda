from typing import Any

from pysyncobj.node import Node
from pysyncobj.transport import Transport

class SyncObjConf:
    def __init__(self, **kwargs: Any) -> None: ...

class SyncObj:
    def __init__(
        self,
        selfNode: Node | str | None,
        otherNodes: list[Node] | list[str],
        conf: SyncObjConf | None = ...,
        consumers: list[Any] | None = ...,
        nodeClass: type[Node] = ...,
        transport: Transport | None = ...,
        transportClass: type[Transport] = ...,
    ) -> None: ...
    @property
    def selfNode(self) -> Node: ...
    @property
    def otherNodes(self) -> set[Node]: ...
    def isNodeConnected(self, node: Node) -> bool: ...
    def doTick(self, timeToWait: float = ...) -> None: ...
    def destroy(self) -> None: ...
    def _onTick(self, timeToWait: float = ...) -> None: ...
