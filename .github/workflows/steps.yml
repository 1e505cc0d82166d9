# Runs the steps of noxfile.py that have one tag, side by side.
name: Steps

on:
  workflow_call:
    inputs:
      tag: {type: string, required: true}
      minutes: {type: number, required: true}

jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
      - id: list
        env:
          TAG: ${{ inputs.tag }}
        run: echo "steps=$(.ci/run --list --json --tags "$TAG" | jq -c 'map(.session)')" >>"$GITHUB_OUTPUT"

  step:
    needs: list
    name: ${{ matrix.step }}
    runs-on: ubuntu-latest
    timeout-minutes: ${{ inputs.minutes }}
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # Tests run the code of earlier releases.
      - uses: actions/setup-python@v6
      - uses: mamba-org/setup-micromamba@v2
      # As root, because steps install programs, and some tests cut networks in namespaces.
      - run: sudo --preserve-env env "PATH=$PATH" .ci/run "$STEP"
        env:
          STEP: ${{ matrix.step }}
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ inputs.tag }}-${{ strategy.job-index }}
          path: build/logs
