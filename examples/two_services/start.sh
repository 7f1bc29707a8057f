#!/bin/sh
# Run the services without containers or servers, until Ctrl-C.
set -eu
cd "$(dirname "$0")"

if [ ! -x .venv/bin/honcho ]; then
  if [ ! -f postroom.tar.gz ]; then
    echo "postroom.tar.gz is missing; README.md has the command that creates it." >&2
    exit 1
  fi
  python3 -m venv .venv
  .venv/bin/pip install --quiet --requirement requirements.txt
fi

. ./local.env
alembic --name shop upgrade head
alembic --name billing upgrade head
postroom --app shop.api:postroom topology --apply
postroom --app billing.worker:postroom topology --apply
exec honcho start
