# Runs the landing tier (.github/CONTRIBUTING.md#hosted-ci).
name: Tests

on:
  push: { branches: [main] }
  pull_request:

permissions: { contents: read }

# A push to a pull request ends its earlier run.
concurrency:
  group: tests-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  landing:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: ./.github/actions/prepare
      - run: .ci/run
        timeout-minutes: 90
      - uses: actions/upload-artifact@v7
        if: failure()
        with: { name: test-logs, path: target/test-logs, overwrite: true }
