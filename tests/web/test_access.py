"""Credentials, roles, and the Host and CSRF checks."""

import pytest
from starlette.exceptions import HTTPException
from starlette.responses import RedirectResponse

from postroom.errors import SettingsError
from postroom.web import Console, User
from postroom.web.rendering import ASSETS
from postroom.web.token_login import TokenLogin
from tests.web.visitor import LISTS, PAGES, console_of, visiting


def token_console(system, role="operator"):
    login = TokenLogin(User("alice", role=role))
    return Console(system.postroom, authorize=login.authorize), login.token


def test_these_tests_know_every_page(system):
    assert set(console_of(system.postroom)._pages) == set(PAGES)


@pytest.mark.parametrize(("login", "status"), [("token", 401), ("callback", 403)])
async def test_every_route_refuses_a_caller_without_credentials(system, visitor, login, status):
    head = await system.parked("secret-key")
    form = await visitor.get("preview", action="discard")
    before = system.dump()
    console = token_console(system)[0]
    if login == "callback":
        console = Console(system.postroom, authorize=lambda _: None)
    query = {"id": head, "action": "discard", "route": "parcels", "token": "guess"}
    wrong = {"authorization": "Bearer guess"}

    async with visiting(console, cookies=visitor.client.cookies, headers=wrong) as stranger:
        for page in (*PAGES, "static/", "static/../dead", "static/%2e%2e/templates/dead.html", "x"):
            for method in ("GET", "HEAD", "POST", "PUT", "DELETE"):
                response = await stranger.client.request(
                    method, page, params=query, data=form.fields
                )
                assert response.status_code == status, (method, page)
                assert "secret-key" not in response.text
        for name in ASSETS:
            await stranger.get(f"static/{name}")

    assert system.dump() == before


async def test_the_token_moves_from_the_url_to_a_cookie(system):
    console, token = token_console(system)
    async with visiting(console) as visitor:
        form = await visitor.get("dead", key="a", status=401)
        assert "wrong" in (await visitor.get("dead?token=é", status=401)).text
        page = await visitor.submit(form, token=token)

        assert str(page.response.url) == "http://127.0.0.1/dead?key=a"
        cookie = page.response.history[0].headers["set-cookie"]
        assert "HttpOnly" in cookie
        assert "SameSite=lax" in cookie
        assert token not in (await visitor.get("")).response.text
    async with visiting(console) as visitor:
        assert "token" not in str((await visitor.get("", token=token)).response.url)
    async with visiting(console, headers={"authorization": f"Bearer {token}"}) as script:
        await script.get("audit")


async def test_a_viewer_sees_everything_and_changes_nothing(system, visitor):
    await system.fill()
    head = await system.parked("b")
    form = await visitor.get("preview", action="discard")
    before = system.dump()
    console = console_of(system.postroom, role="viewer")

    async with visiting(console, cookies=visitor.client.cookies) as viewer:
        for url in (*LISTS, f"message?id={head}"):
            assert "preview?" not in (await viewer.get(url)).response.text
        await viewer.get("preview", action="discard", status=403)
        assert "Only an operator" in (await viewer.submit(form, status=403)).text

    assert system.dump() == before


@pytest.mark.parametrize(
    ("fields", "headers"),
    [
        ({"csrf": ""}, {}),
        ({"csrf": "0" * 32}, {}),
        ({"csrf": "é"}, {}),
        ({"csrf": ""}, {"cookie": "postroom_csrf="}),
        ({}, {"origin": "http://127.0.0.1:9"}),
        ({}, {"origin": "null"}),
        ({}, {"sec-fetch-site": "same-site"}),
        ({}, {"sec-fetch-site": "cross-site"}),
    ],
)
async def test_a_forged_form_is_refused(system, visitor, fields, headers):
    await system.dead()
    form = await visitor.get("preview", action="discard")

    await visitor.submit(form, status=403, headers=headers, **fields)
    assert not await system.operations.audit()

    form = await visitor.get("preview", action="discard")
    await visitor.submit(form, headers={"origin": "http://127.0.0.1"})
    assert len(await system.operations.audit()) == 1


async def test_only_known_hosts_are_answered(system):
    console = console_of(system.postroom, allowed_hosts=["Ops.example.com", "*.example.org"])
    known = ("localhost:80", "[::1]:8025", "OPS.example.com.", "a.b.example.org:443")
    unknown = ("example.com", "localhost.example.net", "badexample.org", "a@localhost", "")
    async with visiting(console) as visitor:
        for host in (*known, *unknown):
            response = await visitor.client.get("audit", headers={"host": host})
            assert response.status_code == (200 if host in known else 400), host
        assert "allowed_hosts" in response.text


async def test_what_authorize_may_do(system, caplog):
    async def authorize(request):
        match request.query_params["case"]:
            case "redirect":
                return RedirectResponse("/login")
            case "raise":
                raise HTTPException(401, headers={"www-authenticate": "Basic"})
            case "true":
                return True
        raise RuntimeError("private detail")

    async with visiting(Console(system.postroom, authorize=authorize)) as visitor:
        redirect = await visitor.client.get("?case=redirect", follow_redirects=False)
        challenge = await visitor.get("", case="raise", status=401)
        await visitor.get("", case="true", status=500)
        failure = await visitor.get("", case="bug", status=500)

    assert redirect.headers["location"] == "/login"
    assert challenge.response.headers["www-authenticate"] == "Basic"
    assert "must return a User" in caplog.text
    assert "private detail" in caplog.text
    assert "private detail" not in failure.text


def test_a_console_needs_valid_arguments(system):
    with pytest.raises(TypeError, match="authorize"):
        Console(system.postroom)
    for options, problem in [
        ({"authorize": None}, "authorize must be"),
        ({"redact": "card"}, "redact must be"),
        ({"allowed_hosts": "example.com"}, "list of names"),
        ({"allowed_hosts": ["https://example.com"]}, "leave out the scheme"),
        ({"allowed_hosts": ["example.com:443"]}, "leave out the scheme"),
    ]:
        with pytest.raises(SettingsError, match=problem):
            console_of(system.postroom, **options)
    for arguments in [("",), (7,), ("a\nb",), ("alice", "admin")]:
        with pytest.raises(SettingsError, match="User"):
            User(*arguments)


async def test_every_response_has_a_strict_policy(visitor):
    for url in (*PAGES, "unknown", "a/b", "static/console.js"):
        response = await visitor.client.get(url)
        policy = response.headers["content-security-policy"]
        assert policy.startswith("default-src 'none';")
        assert "unsafe" not in policy
        assert response.headers["x-content-type-options"] == "nosniff"
