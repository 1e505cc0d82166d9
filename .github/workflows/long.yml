name: Long tier and matrix

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    uses: ./.github/workflows/steps.yml
    with: {tag: long, minutes: 90}

  matrix:
    uses: ./.github/workflows/steps.yml
    with: {tag: matrix, minutes: 90}
