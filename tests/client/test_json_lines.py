"""A page of records has the same JSON as each record alone."""

from datetime import UTC, datetime

from hypothesis import given
from hypothesis import strategies as st

from namestore import NameRecord, Sharer
from namestore.client.json_lines import json_line, json_lines

_TEXTS = st.text('a"\\%s\né\U0001f600', max_size=4)
_TIMES = st.datetimes(timezones=st.just(UTC))
_RECORDS = st.builds(
    NameRecord,
    name=_TEXTS,
    display_name=_TEXTS,
    owner=_TEXTS,
    payload=st.binary(max_size=3),
    create_revision=st.integers(0, 2**63),
    mod_revision=st.integers(0, 2),
    create_time=_TIMES,
    expire_time=st.none() | _TIMES,
    pending=st.booleans(),
    shared_with=st.lists(st.builds(Sharer, _TEXTS, _TEXTS, _TEXTS), max_size=2).map(tuple),
)


@given(st.lists(_RECORDS, min_size=1, max_size=4))
def test_a_page_has_the_lines_of_its_records(records: list[NameRecord]) -> None:
    assert list(json_lines(records)) == [json_line(record) for record in records]


def test_the_line_of_a_record() -> None:
    time = datetime(2030, 1, 2, 3, 4, 5, 678_900, UTC)
    (line,) = json_lines([NameRecord("user:ö", "user:Ö", "", b"x", 1, 2, time, None)])
    assert line == (
        '{"name":"user:\\u00f6","display_name":"user:\\u00d6","owner":"","payload":"eA==",'
        '"create_revision":1,"mod_revision":2,"create_time":"2030-01-02T03:04:05.678Z",'
        '"expire_time":null,"database":"","pending":false,"moving_from":"","adopted":false,'
        '"shared_with":[]}'
    )
