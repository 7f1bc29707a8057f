"""MySQL URLs, as the common clients and hosting providers write them."""

import pytest

from postroom._internal.redact import redacted
from postroom.drivers import open_store
from postroom.errors import SettingsError
from postroom.stores.mysql.url import parse


@pytest.mark.parametrize(
    "scheme", ["mysql", "mariadb", "mysql+pymysql", "mysql+mysqldb", "mariadb+asyncmy", "MySQL"]
)
def test_the_url_of_an_engine_opens_the_store(scheme):
    store = open_store(f"{scheme}://app:s3cret@db/shop?charset=utf8mb4&prefix=out_")

    plain = scheme.partition("+")[0].lower()
    assert store.name == "mysql"
    assert store.url == f"{plain}://app:***@db/shop?charset=utf8mb4&prefix=out_"


def test_hosts_and_escapes():
    url = parse("mysql://a%40b:p%3A%2F@one,[::1]:3307, three:3308/my%20shop?connect_timeout=1.5")

    assert url.hosts == (("one", 3306), ("::1", 3307), ("three", 3308))
    assert (url.user, url.password, url.database) == ("a@b", "p:/", "my shop")
    assert url.connect_timeout == 1.5


@pytest.mark.parametrize(
    ("options", "mode"),
    [
        ("", "preferred"),
        ("ssl-mode=REQUIRED", "required"),
        ("sslMode=VERIFY_IDENTITY", "verify_identity"),
        ("ssl_mode=verify-ca&ssl_ca=ca.pem", "verify_ca"),
        ("sslaccept=strict&reconnect=true", "verify_identity"),
        ("useSSL=false&serverTimezone=UTC&allowPublicKeyRetrieval=true", "disabled"),
        ("ssl=true", "verify_identity"),
        ("ssl=true&ssl_mode=required", "required"),
        ("ssl_mode=disabled&ssl_ca=ca.pem", "disabled"),
        ("sslaccept=accept_invalid_certs&ssl_ca=ca.pem", "required"),
        ("tls=true&interpolateParams=true", "verify_identity"),
        ("tls=skip-verify", "required"),
        ("tls=false", "disabled"),
        ("sslmode=require", "required"),
        ("sslmode=verify-full", "verify_identity"),
        ('ssl={"rejectUnauthorized":true}', "verify_identity"),
        ("useSSL=true&requireSSL=false&verifyServerCertificate=false", "required"),
        ("read_timeout=30&init_command=SET+NAMES+latin1&sql_mode=ORACLE", "preferred"),
        ("ssl=false", "disabled"),
        ("ssl_disabled=1", "disabled"),
        ("ssl_ca=ca.pem", "verify_identity"),
        ("ssl_ca=ca.pem&ssl_check_hostname=false", "verify_ca"),
        ("ssl_verify_cert=true&ssl_verify_identity=false", "verify_ca"),
        ("ssl_verify_cert=false", "required"),
        ("ssl_cert=client.pem", "required"),
    ],
)
def test_tls_options_of_other_clients(options, mode):
    assert parse(f"mysql://app@db/shop?{options}").ssl_mode == mode


@pytest.mark.parametrize(
    ("rest", "error"),
    [
        ("", "name a user and a database"),
        ("/shop?ssl_mod=required", "did you mean 'ssl_mode'"),
        ("/shop?schema=other", "unknown option 'schema'"),
        ("/shop?ssl_mode=on", "ssl_mode must be one of disabled, preferred"),
        ("/shop?ssl=maybe", "ssl must be true or false"),
        ("/shop?enable_cleartext_plugin=true", "set ssl_mode=verify_identity"),
        ("/shop?connect_timeout=0", "seconds above 0"),
        ("/shop?poll_interval=0s", "poll_interval"),
        ("/shop?prefix=" + "p" * 49, "at most 48 characters"),
        ("/shop?prefix=a-b", "must match"),
    ],
)
def test_a_bad_url_is_refused_without_its_password(rest, error):
    with pytest.raises(SettingsError, match=error) as refused:
        open_store(f"mysql://app:s3cret@db{rest}")

    assert "s3cret" not in str(refused.value)


def test_a_jdbc_url_is_explained():
    with pytest.raises(SettingsError, match="without 'jdbc:'"):
        open_store("jdbc:mysql://db/shop")


@pytest.mark.parametrize(
    "text",
    [
        "mysql://app:***@db/shop: Access denied for user 'app'@'10.0.0.1' (using password: YES)",
        "add allow_public_key_retrieval=true to the URL",
    ],
)
def test_redaction_keeps_an_error_that_has_no_secret(text):
    assert redacted(text) == text


def test_a_password_that_looks_redacted_is_hidden():
    assert redacted("mysql://app:***@s3cret@db/shop") == "mysql://app:***@db/shop"
