"""URLs in the styles of hosted databases, on every client, against servers that require TLS."""

import re
import sys
from urllib.parse import quote

import psycopg
import pytest

from postroom.lab.servers import mysql
from postroom.lab.servers.postgresql import PostgresqlServer, installed, own
from tests.support.certificates import certificates
from tests.support.engines import engine_query
from tests.support.mysql import query
from tests.support.servers import client as import_client
from tests.support.servers import missing
from tests.system.places.deployment import HERE, source_of

pytestmark = [pytest.mark.soak, pytest.mark.server, pytest.mark.timeout(600)]

PASSWORD = "p@ss/w+rd#?:"  # noqa: S105
LOGIN = f"shop.project:{quote(PASSWORD, safe='')}"
POSTGRESQL = {
    "Heroku, Render, Railway, Supabase": "postgres://{at}",
    "DigitalOcean, Aiven, Azure, Timescale": "postgresql://{at}?sslmode=require",
    "Supabase for Prisma": "postgresql://{at}?pgbouncer=true&connection_limit=1&schema=public",
    "Supabase on Vercel": "postgres://{at}?sslmode=require&supa=base-pooler.x",
    "Neon, verified": "postgresql://{at}?sslmode=require&sslrootcert=system",
    "Neon, with options": "postgres://{at}?connect_timeout=60&options=-c%20work_mem%3D8MB",
    "PlanetScale": "postgresql://{at}?sslmode=verify-full&sslrootcert=system",
    "PlanetScale for Node": "postgresql://{at}?sslmode=verify-full",
    "RDS, Aurora": "postgresql://{at}?sslmode=verify-full&sslrootcert={ca}",
    "Cloud SQL": "postgresql://{at}?sslmode=verify-ca&sslrootcert={ca}",
    "Cloud SQL, socket": "postgresql://{login}@/postgres?host={socket}&port={port}",
    "Heroku for Node": "postgres://{at}?sslmode=no-verify",
    "Render for Node": "postgresql://{at}?ssl=true&application_name=shop&statement_timeout=60000",
}
MYSQL = {
    "Railway, Azure": "mysql://{at}",
    "Heroku": "mysql2://{at}?reconnect=true",
    "DigitalOcean, Aiven": "mysql://{at}?ssl-mode=REQUIRED",
    "PlanetScale for Prisma": "mysql://{at}?sslaccept=strict",
    "PlanetScale for Node": 'mysql://{at}?ssl={{"rejectUnauthorized":true}}',
    "PlanetScale for Go": "mysql://{at}?tls=true&interpolateParams=true",
    "RDS, Aurora": "mysql://{at}?ssl_ca={ca}&charset=utf8mb4&connect_timeout=60",
    "Azure for Java": "mysql://{at}?useSSL=true&serverTimezone=UTC",
    "Cloud SQL": "mysql://{at}?ssl-mode=VERIFY_CA&ssl-ca={ca}",
    "Cloud SQL, socket": "mysql://{login}@/postroom?unix_socket={socket}",
}
POSTGRESQL_CLIENTS = ("psycopg", "psycopg_async", "psycopg2", "asyncpg")
MYSQL_CLIENTS = ("pymysql", "mysqldb", "asyncmy", "aiomysql")


@pytest.fixture(scope="module")
def tls_files():
    with certificates("DNS:localhost,IP:127.0.0.1") as folder:
        own(folder / "server.key")
        (folder / "server.key").chmod(0o600)
        yield folder


@pytest.fixture(scope="module")
def postgresql_urls(tls_files):
    if not installed():
        missing("PostgreSQL")
    rules = (
        "host all postgres all trust",
        "hostssl all all all scram-sha-256",
        "local all all scram-sha-256",
    )
    (tls_files / "hba").write_text("\n".join(rules))
    files = {"hba_file": "hba", "ssl_cert_file": "server.pem", "ssl_key_file": "server.key"}
    settings = {"ssl": "on", **{name: str(tls_files / file) for name, file in files.items()}}
    server = PostgresqlServer(installed()[0], settings=settings)
    try:
        server.start()
        with psycopg.connect(server.url) as admin:
            admin.execute(f"create role \"shop.project\" login password '{PASSWORD}'")
            admin.execute('grant all on schema public to "shop.project"')
            admin.execute('grant all on database postgres to "shop.project"')
            (folder,) = admin.execute("show unix_socket_directories").fetchone()
        (socket := tls_files / "project:region:instance").symlink_to(folder)
        yield filled(POSTGRESQL, server.port, "postgres", socket, tls_files)
    finally:
        server.remove()


@pytest.fixture(scope="module")
def mysql_urls(tls_files):
    if "mysql" not in mysql.installed():
        missing("MySQL")
    server = mysql.MysqlServer(mysql.installed()["mysql"], certificates=tls_files)
    try:
        server.start()
        query(server.url, f"create user 'shop.project' identified by '{PASSWORD}'")
        query(server.url, "grant all on postroom.* to 'shop.project'")
        ((socket,),) = query(server.url, "select @@socket")
        query(server.url, "set global require_secure_transport = on")
        yield filled(MYSQL, server.port, "postroom", socket, tls_files)
    finally:
        server.remove()


def filled(templates, port, database, socket, tls_files):
    at = f"{LOGIN}@127.0.0.1:{port}/{database}"
    values = {"at": at, "login": LOGIN, "port": port, "socket": socket, "ca": tls_files / "ca.pem"}
    return [template.format(**values) for template in templates.values()]


@pytest.fixture(params=[*POSTGRESQL_CLIENTS, *MYSQL_CLIENTS])
def urls(request):
    if request.param == "mysqldb":
        import_client("MySQLdb")
    name = "mysql_urls" if request.param in MYSQL_CLIENTS else "postgresql_urls"
    return [url.replace("://", f"+{request.param}://") for url in request.getfixturevalue(name)]


@pytest.mark.one_case
def test_each_url_works_as_pasted(deployment, urls, tls_files):
    source = source_of(deployment.application, own_engine=False)
    if re.match(r"[^:]*(async|aio)", urls[0]):
        source = re.sub("def (bill|send_welcome)", r"async \g<0>", source)
    (deployment.folder / "shop.py").write_text(source)
    deployment.environ["SSL_CERT_FILE"] = str(tls_files / "ca.pem")  # stands for a public authority

    output = deployment.run(sys.executable, HERE / "each_url.py", *urls)

    assert re.findall(r"job-(\d+)\.", output) == [str(number) for number in range(len(urls))]


async def test_the_engine_refuses_an_unknown_authority(urls, tls_files):
    verifies = r"(?i)verify.(full|ca)|system|strict|reject|tls=|ssl_ca|useSSL|asyncpg.*binding"

    with certificates() as other:
        for url in filter(re.compile(verifies).search, urls):
            with pytest.raises(Exception, match=r"(?i)certificate|Can't connect"):
                async with engine_query(url.replace(str(tls_files), str(other))) as scalar:
                    await scalar("select 1")
