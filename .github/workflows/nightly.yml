# Runs each step of ".ci/run all" as a separate job, with a new seed. To reproduce
# a failure, use the seed on the last line of the job's output.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          steps=$(.ci/run list | jq --raw-input --null-input --compact-output '[inputs]')
          echo "steps=$steps" >>"$GITHUB_OUTPUT"

  step:
    name: ${{ matrix.step }}
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 270
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # the upgrade test builds the last release from Git history
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - name: Install the Debian archive keyring for building test hosts
        run: sudo apt-get update -q && sudo apt-get install -qy debian-archive-keyring
      - name: Run the step as root
        env:
          STEP: ${{ matrix.step }}
        run: |
          sudo git config --system --add safe.directory "$GITHUB_WORKSPACE"
          sudo env "PATH=$PATH" "SEED=$((GITHUB_RUN_ID % 1000000 + 2))" .ci/run "$STEP"
