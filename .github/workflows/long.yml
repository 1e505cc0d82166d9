name: Before a release

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  release:
    uses: ./.github/workflows/steps.yml
    with: {tag: release, minutes: 90}

  long:
    uses: ./.github/workflows/steps.yml
    with: {tag: long, minutes: 90}

  matrix:
    uses: ./.github/workflows/steps.yml
    with: {tag: matrix, minutes: 90}
