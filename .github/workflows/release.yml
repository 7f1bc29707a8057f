# A pushed tag publishes the package. docs/contributing/releasing.md has the setup that PyPI needs.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    name: Check the tag, build, and run the installed wheel
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: python .ci/check_tag.py "$GITHUB_REF_NAME"
      - run: make dist PYTHON=python
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: dist
          if-no-files-found: error

  ci:
    needs: build
    uses: ./.github/workflows/ci.yml

  # Only this job can get a token from PyPI, and it runs none of the project's code.
  upload:
    name: Upload to PyPI (not yet run)
    needs: [build, ci]
    runs-on: ubuntu-latest
    timeout-minutes: 15
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1
