"""The errors that are both those of namestore and those of SQLAlchemy."""

from typing import Any

import sqlalchemy as sa

from namestore import errors


# Applications catch these by their classes in `namestore.errors`, or by those of SQLAlchemy.
class _WithoutStatement(sa.exc.DBAPIError):
    def __init__(self, message: str) -> None:
        super().__init__(None, None, Exception(message))
        self.args = (message,)

    def __reduce__(self) -> Any:
        return Exception.__reduce__(self)


class NameRefused(errors.NameRefused, _WithoutStatement, sa.exc.IntegrityError):
    pass


class RegistryUnavailable(errors.RegistryUnavailable, _WithoutStatement, sa.exc.OperationalError):
    pass


class InvalidRequest(errors.InvalidRequest, sa.exc.InvalidRequestError):
    pass
