# One image for every process; compose.yaml chooses the command.
# The build context is Postroom's repository, because the package is not on PyPI yet.
FROM python:3.13-slim AS wheel
COPY pyproject.toml PYPI.md LICENSE /postroom/
COPY src /postroom/src
RUN pip wheel --no-deps --wheel-dir /wheels /postroom

FROM python:3.13-slim
ENV PYTHONUNBUFFERED=1
WORKDIR /app
COPY examples/two_services/requirements.txt .
COPY --from=wheel /wheels /wheels
RUN pip install --no-cache-dir /wheels/*.whl --requirement requirements.txt
COPY examples/two_services .
RUN useradd app && install --directory --owner app /alerts
USER app
