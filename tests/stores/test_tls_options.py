"""When the security options of a database URL disagree, the weaker one never applies."""

from itertools import permutations

import pytest

from postroom.integrations.django.mysql_url import mysql_url
from postroom.stores.mssql import url as mssql
from postroom.stores.mysql import url as mysql
from postroom.stores.postgresql.url import parse_url


def urls(scheme, options):
    return [f"{scheme}://app@db/shop?{'&'.join(order)}" for order in permutations(options.split())]


@pytest.mark.parametrize(
    ("options", "mode"),
    [
        ("ssl-mode=REQUIRED ssl_verify_cert=true ssl_verify_identity=true", "verify_identity"),
        ("ssl-mode=REQUIRED ssl_verify_cert=true", "verify_ca"),
        ("ssl-mode=REQUIRED ssl_ca=ca.pem", "verify_ca"),
        ("ssl-mode=REQUIRED sslaccept=strict", "verify_identity"),
        ("ssl_mode=preferred ssl=true", "required"),
        ("ssl_mode=disabled sslMode=VERIFY_CA", "verify_ca"),
        ("ssl_verify_cert=false ssl_verify_identity=true", "verify_identity"),
        ("ssl_verify_identity=false ssl_check_hostname=true", "verify_identity"),
        ("ssl_disabled=true ssl_verify_cert=true", "verify_identity"),
        ("ssl=true useSSL=false", "verify_identity"),
    ],
)
def test_mysql_takes_the_strictest(options, mode):
    assert {mysql.parse(url).ssl_mode for url in urls("mysql", options)} == {mode}


def test_mysql_fetches_no_public_key_if_one_option_forbids_it():
    for url in urls("mysql", "allow_public_key_retrieval=false allowPublicKeyRetrieval=true"):
        assert "allow_public_key_retrieval" not in mysql.parse(url).enabled


@pytest.mark.parametrize(
    ("options", "mode"),
    [
        ("sslmode=verify-full sslmode=require", "verify-full"),
        ("requiressl=1 requiressl=0", "require"),
        ("sslrootcert=ca.pem", "verify-ca"),
    ],
)
def test_postgresql_takes_the_strictest(options, mode):
    for url in urls("postgresql", options):
        assert parse_url(url, {}).options.get("sslmode") == mode


def test_postgresql_refuses_what_it_does_not_enforce():
    for url in urls("postgresql", "channel_binding=require channel_binding=prefer"):
        with pytest.raises(ValueError, match=r"cannot enforce.*sslmode=verify-full"):
            parse_url(url, {})
    for url in urls("postgresql", "gssencmode=require gssencmode=prefer"):
        with pytest.raises(ValueError, match="cannot enforce"):
            parse_url(url, {})
    for url in urls("postgresql", "sslmode=prefer sslrootcert=ca.pem"):
        with pytest.raises(ValueError, match="ignores sslrootcert"):
            parse_url(url, {})


def test_sql_server_encrypts_or_refuses():
    for url in urls("mssql", "encryption=off Encrypt=yes TrustServerCertificate=yes"):
        assert mssql.parse(url).encryption == "require"
    for url in urls("mssql", "Encrypt=strict encrypt=no"):
        with pytest.raises(ValueError, match="keep one"):
            mssql.parse(url)


def test_djangos_mysql_options_keep_their_verification(tmp_path):
    (tmp_path / "my.cnf").write_text("[client]\nssl-verify-server-cert\n")
    database = {"NAME": "shop", "USER": "app", "PASSWORD": "", "HOST": "db", "PORT": ""}

    for options in (
        {"ssl_verify_cert": True, "ssl": {"cipher": "HIGH"}},
        {"read_default_file": tmp_path / "my.cnf"},
    ):
        url = mysql_url({**database, "OPTIONS": options}, {})
        assert mysql.parse(url).ssl_mode.startswith("verify")
