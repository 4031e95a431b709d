# Runs all steps of CI with new seeds. The last line of the output has the seed that repeats a failure.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  all:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false
      - name: Install the keys of Debian, from which the tests build fresh machines
        run: sudo apt-get update -q && sudo apt-get install -qy debian-archive-keyring
      - name: Run all steps as root
        run: |
          sudo git config --system --add safe.directory "$GITHUB_WORKSPACE"
          sudo env "PATH=$PATH" .ci/run all
