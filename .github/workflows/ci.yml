name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  checks:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          # The oldest and the newest that pyproject.toml names.
          python-version: |
            3.14
            3.11
      # Some tests are skipped without these.
      - run: sudo apt-get update -qq && sudo apt-get install -qq --yes faketime pgbouncer redis-server
      - run: .ci/run

  other-systems:
    strategy:
      fail-fast: false
      matrix:
        os: [windows-latest, macos-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.14"
      - run: python -m pip install -q -e ".[dev]" -c .ci/lock.txt
      - run: python testproject/manage.py demo --orders 150
      - run: python -m pytest -q -m slow tests/projects/test_startproject.py
