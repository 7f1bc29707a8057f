# One image for every process; compose.yaml chooses the command.
FROM python:3.15-slim
ENV PYTHONUNBUFFERED=1
WORKDIR /app
# README.md has the command that creates postroom.tar.gz.
COPY requirements.txt postroom.tar.gz ./
RUN pip install --no-cache-dir --requirement requirements.txt
COPY . .
RUN useradd app && install --directory --owner app /alerts
USER app
