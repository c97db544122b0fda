"""Settings and tokens are read as Windows saves them, and oversized ones are refused."""

from pathlib import Path

import pytest

from namestore import NameStore
from namestore._platform.text import TEXT_BYTES_MAX
from namestore.api.limits import HEADERS_BYTES_MAX
from namestore.client.credentials import Credentials, endpoints_in_environment
from namestore.errors import ConfigError
from namestore.server.toml_table import read_toml


@pytest.mark.parametrize("newline", ("\r\n", "\r"))
@pytest.mark.parametrize("encoding", ("utf-8-sig", "utf-16"))
def test_settings_and_tokens_are_read_however_they_were_saved(
    tmp_path: Path, encoding: str, newline: str
) -> None:
    file = tmp_path / "file"
    file.write_text('[cluster]\nname = "zo\u00e9"\n', encoding, newline=newline)
    assert read_toml(file, "") == {"cluster": {"name": "zo\u00e9"}}
    file.write_text("0123abcd\n", encoding, newline=newline)
    assert Credentials(token_file=file).arguments()["token"]() == "0123abcd"


def test_an_environment_can_have_the_line_endings_of_windows(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    values = {"ENDPOINTS": "a:1", "TOKEN": "0123", "TOKEN_FILE": "", "CA": "base64:AA//"}
    for name, value in values.items():
        monkeypatch.setenv(f"NAMESTORE_{name}", f"{value}\r")
    assert endpoints_in_environment() == "a:1"
    assert Credentials().arguments() == {"tls": "base64:AA//", "certificate": None, "token": "0123"}


def test_an_oversized_file_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_bytes(b"#" * (TEXT_BYTES_MAX + 1))
    with pytest.raises(ConfigError, match="more than 8,388,608 bytes"):
        read_toml(file, "")
    with pytest.raises(ConfigError, match="more than 65,536 bytes"):
        Credentials(token_file=file).arguments()


def test_a_token_that_no_node_accepts_is_refused_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    token = "t" * (HEADERS_BYTES_MAX + 1)
    with pytest.raises(ConfigError, match="the token has 16,385 characters"):
        NameStore("127.0.0.1:1", tls=True, token=token)
    monkeypatch.setenv("NAMESTORE_ENDPOINTS", "127.0.0.1:1")
    monkeypatch.setenv("NAMESTORE_TOKEN", token)
    with pytest.raises(ConfigError, match="the token has 16,385 characters"):
        NameStore()
