"""The sign-in of the standalone console: one secret token, in a link, a cookie or a header."""

import secrets
from dataclasses import dataclass, field
from urllib.parse import urlencode

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from postroom.web.access import User, set_cookie
from postroom.web.context import read_form
from postroom.web.rendering import HEADERS, html


@dataclass(frozen=True, slots=True)
class TokenLogin:
    """Everybody who has the token is `user`."""

    user: User
    token: str = field(default_factory=lambda: secrets.token_urlsafe(32), repr=False)

    async def authorize(self, request: Request) -> User | Response:
        """Move a token from the URL or the form to a cookie; without one, return the form."""
        # Browsers do not separate cookies by port, and one host may run several consoles.
        cookie = f"postroom_token_{(request.scope.get('server') or ('', 0))[1]}"
        given = request.query_params.get("token")
        others = [one for one in request.query_params.multi_items() if one[0] != "token"]
        if given == "" and request.method == "POST":  # the form keeps the token out of logs
            given = (await read_form(request)).get("token", "")
        if given is not None and self._is_token(given.strip()):
            page = request.scope["path"].rpartition("/")[2]
            url = f"./{page}?{urlencode(others)}".removesuffix("?")
            response = RedirectResponse(url, 303, HEADERS)
            set_cookie(request, response, cookie, self.token)
            return response
        scheme, _, bearer = request.headers.get("authorization", "").partition(" ")
        if self._is_token(request.cookies.get(cookie, "")) or (
            scheme.lower() == "bearer" and self._is_token(bearer)
        ):
            return self.user
        action = f"?{urlencode([*others, ('token', '')])}"
        form = html("login.html", {"wrong": bool(given), "action": action}, status=401)
        form.headers["www-authenticate"] = "Bearer"
        return form

    def _is_token(self, text: str) -> bool:
        return secrets.compare_digest(text.encode(errors="replace"), self.token.encode())
