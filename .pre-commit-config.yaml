# `make hooks` installs these. They call make, so they use the same pinned tools as CI.
repos:
  - repo: local
    hooks:
      - id: lint
        name: make lint
        entry: make --silent lint
        language: system
        files: \.py$|^pyproject\.toml$
        pass_filenames: false
      - id: imports
        name: make imports
        entry: make --silent imports
        language: system
        files: ^src/.*\.py$|^pyproject\.toml$
        pass_filenames: false
      - id: workflows
        name: make workflows
        entry: make --silent workflows
        language: system
        files: ^\.github/workflows/
        pass_filenames: false
      - id: types
        name: make types
        entry: make --silent types
        language: system
        files: ^(src|tests/typing)/.*\.py$
        pass_filenames: false
        stages: [pre-push]
default_install_hook_types: [pre-commit, pre-push]
default_stages: [pre-commit]
