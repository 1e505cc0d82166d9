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
  first:
    uses: ./.github/workflows/steps.yml
    with: {tag: first, minutes: 10}

  ci:
    needs: first
    uses: ./.github/workflows/steps.yml
    with: {tag: ci, minutes: 30}

  other-systems:
    needs: first
    strategy:
      fail-fast: false
      matrix:
        os: [windows-latest, macos-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # Tests run the code of earlier releases.
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: python -m pip install -q -e ".[dev]" -c .ci/lock.txt
      - run: python testproject/manage.py demo --orders 150
      - run: python -m pytest -q tests/release/projects/test_startproject.py
