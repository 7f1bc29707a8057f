"""A site on which `GET /NAME` submits a job. It uses its database before any server forks."""

import asyncio
import os

import shop
from sqlalchemy import text


def respond(path):
    with shop.app.begin() as session:
        backend = session.scalar(text("select pg_backend_pid()"))
        if name := path.strip("/"):
            shop.submit(session, name)
    return f"{os.getpid()} {backend}".encode()


def wsgi(environ, start_response):
    body = respond(environ["PATH_INFO"])
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


async def asgi(scope, _receive, send):
    body = await asyncio.to_thread(respond, scope["path"])
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": body})


respond("/")
