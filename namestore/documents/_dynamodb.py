"""The store for DynamoDB. Applications import it from `namestore.contrib.dynamodb`."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Callable, Sequence
from functools import cached_property
from typing import Any, SupportsBytes

from namestore.documents._store import STAMP, Document, Store
from namestore.errors import ConfigError, InvalidRequest, WrongCollection

# The type of a key's attribute, by the beginning of its text in an owner.
_TYPES = {"": "S", "int": "N", "bytes": "B"}


class DynamoStore(Store):
    """A table of DynamoDB, for `namestore.documents.UniqueNames`. Its reads are consistent.

    It needs the actions `DescribeTable`, `GetItem`, `PutItem`, `UpdateItem` and `DeleteItem`, and
    `Scan` for reconciling.

    Args:
        table: Such as `boto3.resource("dynamodb").Table("users")`. The store uses only its client,
            which threads can share.

    Raises:
        ConfigError: `table` is something else.
    """

    def __init__(self, table: Any) -> None:
        if not hasattr(table, "table_name"):
            raise ConfigError('DynamoStore needs a table: boto3.resource("dynamodb").Table(name)')
        self._client, self._name = table.meta.client, table.table_name

    @property
    def key_fields(self) -> Sequence[str]:
        """See `Store`."""
        return [*self._key_types]

    @cached_property
    def _key_types(self) -> dict[str, str]:
        table = self._describe()
        types = {e["AttributeName"]: e["AttributeType"] for e in table["AttributeDefinitions"]}
        schema = sorted(table["KeySchema"], key=lambda each: each["KeyType"] != "HASH")
        return {each["AttributeName"]: types[each["AttributeName"]] for each in schema}

    def _describe(self) -> Any:
        return self._call(self._client.describe_table)["Table"]

    def _call(self, call: Callable[..., object], **request: object) -> Any:
        try:
            return call(TableName=self._name, **request)
        except self._client.exceptions.ResourceNotFoundException as error:
            raise WrongCollection(
                f"there is no table {self._name!r} in {self._client.meta.region_name}; check the "
                "name, the region and the account"
            ) from error

    async def origin(self) -> str:
        """See `Store`."""
        table = self._describe()
        created = int(table["CreationDateTime"].timestamp())
        return f"dynamodb/{table['TableArn']}/{created}/{table.get('TableId', '')}"

    async def read(self, key: Document, fields: Sequence[str] | None) -> Document | None:
        """See `Store`."""
        answer = self._call(self._client.get_item, Key=key, **self._reading(fields))
        item: Document | None = answer.get("Item")
        return item

    async def scan(self, fields: Sequence[str]) -> AsyncIterator[list[Document]]:
        """See `Store`."""
        pages = self._call(self._client.get_paginator("scan").paginate, **self._reading(fields))
        for page in pages:
            yield page["Items"]

    def _reading(self, fields: Sequence[str] | None) -> dict[str, Any]:
        if fields is None:
            return {"ConsistentRead": True}
        names = {f"#f{place}": field for place, field in enumerate(fields)}
        return {
            "ConsistentRead": True,
            "ProjectionExpression": ", ".join(names),
            "ExpressionAttributeNames": names,
        }

    async def insert(self, document: Document) -> bool:
        """See `Store`."""
        answer = self._write(
            self._client.put_item,
            Item=document,
            ConditionExpression="attribute_not_exists(#key)",
            ExpressionAttributeNames={"#key": self.key_fields[0]},
        )
        return answer is not None and not answer["ResponseMetadata"]["RetryAttempts"]

    async def update(self, key: Document, stamp: str | None, values: Document) -> bool:
        """See `Store`."""
        parents = (path[: dot.start()] for path in values for dot in re.finditer(r"\.", path))
        for parent in dict.fromkeys(parents):  # DynamoDB does not create the maps on a path
            request = self._condition(key, stamp)
            request["ExpressionAttributeValues"][":empty"] = {}
            target = _placed(parent, request)
            change = f"SET {target} = if_not_exists({target}, :empty)"
            self._write(self._client.update_item, UpdateExpression=change, **request)
        request = self._condition(key, stamp)
        written, removed = [], []
        for place, (path, value) in enumerate(values.items()):
            if value is None:
                removed.append(_placed(path, request))
            else:
                request["ExpressionAttributeValues"][f":f{place}"] = value
                written.append(f"{_placed(path, request)} = :f{place}")
        change = f"SET {', '.join(written)}" + (f" REMOVE {', '.join(removed)}" if removed else "")
        return self._write(self._client.update_item, UpdateExpression=change, **request) is not None

    async def delete(self, key: Document, stamp: str | None) -> bool:
        """See `Store`."""
        return self._write(self._client.delete_item, **self._condition(key, stamp)) is not None

    def _condition(self, key: Document, stamp: str | None) -> dict[str, Any]:
        # Without `attribute_exists`, an update would create a deleted item again.
        absent = "" if stamp else "attribute_not_exists(#stamp) OR "
        return {
            "Key": key,
            "ConditionExpression": f"attribute_exists(#key) AND ({absent}#stamp = :stamp)",
            "ExpressionAttributeNames": {"#key": self.key_fields[0], "#stamp": STAMP},
            "ExpressionAttributeValues": {":stamp": stamp},
        }

    def _write(self, call: Callable[..., object], **request: object) -> Any:
        """Returns the answer, or None if the condition failed."""
        try:
            return self._call(call, **request)
        except self._client.exceptions.ConditionalCheckFailedException:
            return None

    def spell(self, value: object) -> str | None:
        """See `Store`. boto3 returns bytes as its class `Binary`."""
        return super().spell(bytes(value) if isinstance(value, SupportsBytes) else value)

    def owner_of(self, document: Document) -> str:
        """See `Store`."""
        owner = super().owner_of(document)
        for (field, kind), text in zip(self._key_types.items(), owner.split("/"), strict=True):
            if _TYPES.get(text.rpartition(":")[0]) != kind:
                raise InvalidRequest(
                    f"the key's field {field!r} is {document[field]!r}, but the table gives it the "
                    f"type {kind}",
                    field=field,
                )
        return owner


def _placed(path: str, request: dict[str, Any]) -> str:
    """Adds a placeholder for each part of a dotted path to a request, and returns their path."""
    names = request["ExpressionAttributeNames"]
    added = {f"#f{len(names) + place}": part for place, part in enumerate(path.split("."))}
    names |= added
    return ".".join(added)
